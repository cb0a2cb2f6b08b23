//! Creates keys and certificates. All use ECDSA with SHA-256, to which every client can bind its login.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// As long as the services' tokens.
const SERVER_DAYS: u32 = 3650;

/// A certificate and its private key, in PEM format.
pub struct Issued {
    /// Public.
    pub certificate: String,
    /// Secret.
    pub key: String,
}

fn sign(parameters: &CertificateParams, issuer: Option<&Issuer<'_, KeyPair>>) -> anyhow::Result<Issued> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = issuer.map_or_else(|| parameters.self_signed(&key), |ca| parameters.signed_by(&key, ca))?;
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// A server certificate that does not expire.
pub fn self_signed() -> anyhow::Result<Issued> {
    sign(&CertificateParams::new(["localhost", "127.0.0.1", "::1"].map(str::to_owned))?, None)
}

fn authority_parameters() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, "OgelBase cluster CA");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

/// A cluster CA, which does not expire.
pub fn authority() -> anyhow::Result<Issued> {
    sign(&authority_parameters(), None)
}

/// A certificate for these DNS names or addresses, from a CA that [`authority`] has created.
pub fn server(ca_key: &str, names: &[String]) -> anyhow::Result<Issued> {
    let (mut parameters, now) = (CertificateParams::new(names)?, SystemTime::now());
    parameters.distinguished_name.push(DnType::CommonName, "OgelBase");
    (parameters.not_before, parameters.not_after) = ((now - DAY).into(), (now + SERVER_DAYS * DAY).into());
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    parameters.use_authority_key_identifier_extension = true;
    sign(&parameters, Some(&Issuer::new(authority_parameters(), KeyPair::from_pem(ca_key)?)))
}
