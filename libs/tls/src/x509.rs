//! Reads some properties of a DER-encoded certificate.

use jiff::{civil::DateTime, tz::Offset};
use ring::digest;

/// The fields `notBefore` and `notAfter` (RFC 5280, section 4.1), in seconds since 1970.
pub fn validity(certificate: &[u8]) -> Option<(i64, i64)> {
    let [_issuer, validity, _subject] = names_and_validity(certificate)?;
    let (from, rest) = der_value(validity)?;
    Some((der_time(from)?, der_time(der_value(rest)?.0)?))
}

/// Whether the issuer is the subject, as in the certificate of a root CA.
pub fn is_self_issued(certificate: &[u8]) -> bool {
    names_and_validity(certificate).is_some_and(|[issuer, _validity, subject]| issuer == subject)
}

/// The contents of the fields `issuer`, `validity` and `subject`.
fn names_and_validity(certificate: &[u8]) -> Option<[&[u8]; 3]> {
    const VERSION: u8 = 0xa0;
    let (mut fields, _) = der_value(der_value(certificate)?.0)?;
    // Skips the optional version, the serial number and the signature algorithm.
    for _ in 0..2 + usize::from(fields.first() == Some(&VERSION)) {
        fields = der_value(fields)?.1;
    }
    let (issuer, fields) = der_value(fields)?;
    let (validity, fields) = der_value(fields)?;
    Some([issuer, validity, der_value(fields)?.0])
}

/// Parses `GeneralizedTime`, and `UTCTime`, whose two digits stand for the years 1950 to 2049.
fn der_time(text: &[u8]) -> Option<i64> {
    let text = str::from_utf8(text).ok()?;
    let century = match text.len() {
        13 if text < "50" => "20",
        13 => "19",
        _ => "",
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{text}")).ok()?;
    // The last day of the year 9999, which stands for no expiry, is outside the range of timestamps.
    Some(Offset::UTC.to_timestamp(time).map_or(i64::MAX / 2, |time| time.as_second()))
}

/// The hash of the certificate that its signature is made with, but SHA-256 for the older ones.
pub fn binding(certificate: &[u8]) -> Option<Vec<u8>> {
    // Certificate ::= SEQUENCE { tbsCertificate, signatureAlgorithm SEQUENCE { OID, parameters }, signature }
    let (inside, _) = der_value(certificate)?;
    let (_, behind_tbs) = der_value(inside)?;
    let (algorithm, _) = der_value(behind_tbs)?;
    let (identifier, parameters) = der_value(algorithm)?;
    const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03];
    const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
    let (&last, family) = identifier.split_last()?;
    let algorithm = match (family, last) {
        (ECDSA, 2) | (RSA, 4 | 5 | 11) => &digest::SHA256,
        (ECDSA, 3) | (RSA, 12) => &digest::SHA384,
        (ECDSA, 4) | (RSA, 13) => &digest::SHA512,
        (RSA, 10) => hash_of_pss(parameters)?,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate).as_ref().to_vec())
}

/// RSASSA-PSS names its hash in its parameters: SEQUENCE { [0] SEQUENCE { OBJECT IDENTIFIER, … } DEFAULT SHA-1, … }
fn hash_of_pss(parameters: &[u8]) -> Option<&'static digest::Algorithm> {
    const SHA2: &[u8] = &[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02];
    const HASH: u8 = 0xa0;
    let (parameters, _) = der_value(parameters)?;
    if parameters.first() != Some(&HASH) {
        return Some(&digest::SHA256);
    }
    let (algorithm, _) = der_value(der_value(parameters)?.0)?;
    let (identifier, _) = der_value(algorithm)?;
    match identifier.strip_prefix(SHA2)? {
        [1] => Some(&digest::SHA256),
        [2] => Some(&digest::SHA384),
        [3] => Some(&digest::SHA512),
        _ => None,
    }
}

/// The content of the first value, and what is behind it.
fn der_value(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&[_tag, first], rest) = bytes.split_first_chunk::<2>()?;
    let (length, rest) = match first {
        short @ ..0x80 => (usize::from(short), rest),
        long => {
            let (digits, rest) =
                rest.split_at_checked(usize::from(long - 0x80)).filter(|(digits, _)| digits.len() <= 4)?;
            (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
        }
    };
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As OpenSSL writes them.
    #[test]
    fn signatures_by_rsa_pss_name_their_hash() {
        let sha_384 = "304106092a864886f70d01010a3034a00f300d06096086480165030402020500a11c301a06092a864886f70d010108\
                       300d06096086480165030402020500a20302014e";
        let sha_1 = "301206092a864886f70d01010a3005a20302016a";
        for (algorithm, hash) in [(sha_384, &digest::SHA384), (sha_1, &digest::SHA256)] {
            let inside = [&b"\x30\0"[..], &hex::decode(algorithm).expect("hex")[..], b"\x03\x01\0"].concat();
            let certificate = [&[0x30, inside.len() as u8][..], &inside].concat();
            let expected = digest::digest(hash, &certificate);
            assert_eq!(binding(&certificate).as_deref(), Some(expected.as_ref()));
        }
    }
}
