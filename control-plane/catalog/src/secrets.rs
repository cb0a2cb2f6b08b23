//! Randomness, passwords and keys.
//!
//! A role's password is kept encrypted, because clients ask for it again; PostgreSQL gets its SCRAM verifier only. An
//! API key is kept as a hash.

use std::{fs, path::Path};

use anyhow::{Context, ensure};
use ogel_api::proxy::TicketSecret;
use ogel_ids::{TenantId, TimelineId};
use ogel_pgwire::scram::Verifier;
use ogel_service::durable_file;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    digest, hmac,
};

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789Aa";
const KEY_BYTES: usize = 32;

/// Bytes of the system's randomness.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel's random numbers are always there after boot");
    bytes
}

/// Letters and digits that nobody guesses, and that need no quoting anywhere.
pub fn password() -> String {
    random::<24>().iter().map(|byte| char::from(LETTERS[usize::from(byte % 64)])).collect()
}

/// A random UUID.
pub fn uuid() -> String {
    written_as_uuid(random())
}

/// A UUID that stays the same for a text.
pub fn uuid_of(text: &str) -> String {
    let digest = digest::digest(&digest::SHA256, text.as_bytes());
    written_as_uuid(*digest.as_ref().first_chunk().expect("32 bytes"))
}

fn written_as_uuid(mut bytes: [u8; 16]) -> String {
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let digits = hex::encode(bytes);
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

/// What is kept of an API key. It is random and long: a plain hash is enough.
pub fn hash(key: &str) -> String {
    hex::encode(digest::digest(&digest::SHA256, key.as_bytes()))
}

/// What PostgreSQL stores of a password. The password must be ASCII, as [`password`]s are: others would have to be
/// normalised.
pub fn verifier(password: &str) -> String {
    Verifier::of(password, &random::<16>()).to_string()
}

/// The control plane's own key.
pub struct Vault {
    cipher: LessSafeKey,
    /// Makes secrets that need not be kept: the same ones each time.
    source: hmac::Key,
}

impl Vault {
    /// Reads the key, or makes it.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        if !path.exists() {
            durable_file::replace_secret(path, &random::<KEY_BYTES>())
                .with_context(|| format!("could not write {}", path.display()))?;
        }
        let bytes = fs::read(path).with_context(|| format!("could not read {}", path.display()))?;
        ensure!(
            bytes.len() == KEY_BYTES,
            "key file {}, which decrypts role passwords, is corrupt; hint: restore it from a backup",
            path.display()
        );
        Ok(Self::of(&bytes))
    }

    fn of(bytes: &[u8]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, bytes).expect("the key has 32 bytes");
        Self { cipher: LessSafeKey::new(key), source: hmac::Key::new(hmac::HMAC_SHA256, bytes) }
    }

    /// For the catalog's copy of `passwords.key`. `secret` must be random. Its white space is ignored.
    pub(crate) fn for_passwords_key(secret: &str) -> Self {
        let text = format!("passwords.key {}", String::from_iter(secret.split_whitespace()));
        Self::of(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
    }

    /// For a stored response, which can contain an API key. The catalog and this vault do not suffice to read it.
    pub fn for_response(&self, idempotency_key: &str) -> Self {
        Self::of(hmac::sign(&self.source, format!("response to {idempotency_key}").as_bytes()).as_ref())
    }

    /// What a compute has in common with the proxies, as long as it serves this timeline.
    pub fn ticket_secret(&self, compute: &str, timeline: TimelineId) -> TicketSecret {
        let text = format!("tickets of {compute} for {timeline}");
        TicketSecret(hex::encode(hmac::sign(&self.source, text.as_bytes())))
    }

    /// The key of the rules that mask a project's data (M2).
    pub fn masking_key(&self, source: TenantId) -> String {
        hex::encode(hmac::sign(&self.source, format!("masking of {source}").as_bytes()))
    }

    /// What tells this key from others, and may be shown to anybody.
    pub fn fingerprint(&self) -> String {
        hex::encode(&hmac::sign(&self.source, b"fingerprint").as_ref()[..8])
    }

    /// Encrypts. The nonce is in front; a random one repeats once in 2^48 passwords.
    pub fn close(&self, text: &str) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = random();
        let mut sealed = text.as_bytes().to_vec();
        self.cipher
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .expect("a password is far shorter than the cipher's limit");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts. None: another key has encrypted it.
    pub fn reveal(&self, sealed: &[u8]) -> Option<String> {
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut text = text.to_vec();
        let plain = self.cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut text).ok()?;
        String::from_utf8(plain.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_reveals_a_password() {
        let folder = tempfile::tempdir().expect("folder");
        let (file, other) = (folder.path().join("key"), folder.path().join("other"));
        let sealed = Vault::open(&file).expect("made").close("secret");
        assert_eq!(Vault::open(&file).expect("read").reveal(&sealed).as_deref(), Some("secret"));
        assert_eq!(Vault::open(&other).expect("made").reveal(&sealed), None);
        assert_eq!(Vault::open(&file).expect("read").reveal(&sealed[..5]), None);
        fs::write(&file, "short").expect("written");
        assert!(Vault::open(&file).err().is_some_and(|error| error.to_string().contains("corrupt")));
    }

    #[test]
    fn each_compute_has_its_own_secret_and_keeps_it() {
        let folder = tempfile::tempdir().expect("folder");
        let [file, other] = ["key", "other"].map(|name| folder.path().join(name));
        let [one, another] = [1, 2].map(|number| TimelineId::from_bytes([number; 16]));
        let secret = |file, compute, timeline| Vault::open(file).expect("a key").ticket_secret(compute, timeline);
        let expected = secret(&file, "ep-a", one);
        assert_eq!(secret(&file, "ep-a", one), expected, "also after a restart");
        for different in [secret(&file, "ep-b", one), secret(&file, "ep-a", another), secret(&other, "ep-a", one)] {
            assert_ne!(different, expected);
        }
        assert!(!format!("{expected:?}").contains(&expected.0), "no log shows it");
    }
}
