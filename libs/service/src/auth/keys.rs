//! Ed25519 keys in PEM files, as OpenSSL writes them.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use parking_lot::Mutex;
use ring::{
    rand::SystemRandom,
    signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey},
};

use super::{
    Claims, Grant, Scope,
    revocation::{Revocations, TokenId},
    token::{self, TokenError},
};
use crate::{
    health::Job,
    health::credentials::{Credential, CredentialKind, TOKEN_NOTICE_S, Watch},
};

/// DER of an Ed25519 public key up to the key (RFC 8410).
const PUBLIC_HEAD: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
const RELOAD: Job = Job::routine("auth_keys", "could not reload the public keys");

/// Longest key file.
pub(super) const MAX_FILE_BYTES: u64 = 64 << 10;

/// A key that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file.
    #[error("could not read the key file {0}: {1}")]
    File(String, std::io::Error),
    /// Its content.
    #[error(
        "{0} contains no valid Ed25519 {1} key in PEM format: create one with `ogel keys new` or `openssl genpkey \
         -algorithm ed25519`"
    )]
    Content(String, &'static str),
    /// A revocation in it.
    #[error("{0} has an invalid revocation: the line must be `revoked ID`, with 32 hexadecimal digits")]
    Revocation(String),
}

/// Checks tokens. Without keys it lets everybody in.
#[derive(Debug, Clone, Default)]
pub struct Verifier {
    keys: Option<Arc<[KeySource]>>,
    revocations: Arc<Revocations>,
}

/// The keys of one source, as they were last readable.
#[derive(Debug)]
struct KeySource {
    file: Option<PathBuf>,
    keys: Mutex<Vec<[u8; 32]>>,
}

impl KeySource {
    fn current(&self) -> Vec<[u8; 32]> {
        let Some(file) = &self.file else { return self.keys.lock().clone() };
        let found = read(file).and_then(|text| public_keys(&file.display().to_string(), &text));
        RELOAD.report(file.display(), &found);
        found.inspect(|keys| self.keys.lock().clone_from(keys)).unwrap_or_else(|_| self.keys.lock().clone())
    }
}

fn public_keys(name: &str, text: &str) -> Result<Vec<[u8; 32]>, KeyError> {
    let found = pem_blocks(text, "PUBLIC KEY");
    let parsed: Option<Vec<_>> = found.iter().map(|der| der.strip_prefix(&PUBLIC_HEAD)?.try_into().ok()).collect();
    parsed.filter(|keys| !keys.is_empty()).ok_or_else(|| KeyError::Content(name.to_owned(), "public"))
}

impl Verifier {
    /// Reads public keys; each source is a file, or PEM itself. No source at all: tokens are not asked for.
    pub fn load(sources: &[String]) -> Result<Self, KeyError> {
        if sources.is_empty() {
            return Ok(Self::default());
        }
        let (mut keys, mut revocations) = (Vec::new(), Revocations::default());
        for source in sources {
            let (name, text) = match source.contains("-----BEGIN") {
                true => ("the configured key".to_owned(), source.clone()),
                false => {
                    revocations.files.push(source.into());
                    (source.clone(), read(Path::new(source))?)
                }
            };
            if !revocations.add(&text) {
                return Err(KeyError::Revocation(name));
            }
            let file = (name == *source).then(|| source.into());
            keys.push(KeySource { file, keys: Mutex::new(public_keys(&name, &text)?) });
        }
        Ok(Self { keys: Some(keys.into()), revocations: Arc::new(revocations) })
    }

    /// Whether tokens are asked for.
    pub fn is_on(&self) -> bool {
        self.keys.is_some()
    }

    /// What the holder of this token may do. Nobody is asked for one when there are no keys.
    pub fn verify(&self, token: &str) -> Result<Grant, TokenError> {
        let Some(keys) = &self.keys else { return Ok(Grant::Everything) };
        let signed_by_us = |message: &[u8], signature: &[u8]| {
            keys.iter()
                .flat_map(KeySource::current)
                .any(|key| UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok())
        };
        let claims = token::verify(token, signed_by_us)?;
        if self.revocations.contains(TokenId::of(token)) { Err(TokenError::Revoked) } else { Ok(Grant::Token(claims)) }
    }

    /// As [`Self::verify`], for a connection that stays open. The future completes when the token is revoked.
    pub fn verify_connection(
        &self,
        token: &str,
    ) -> Result<(Grant, impl Future<Output = ()> + Send + use<>), TokenError> {
        let (grant, id) = (self.verify(token)?, TokenId::of(token));
        let (expiry, revoked) = (watch_expiry(&grant, id), self.revocations.clone().until_revoked(id));
        Ok((grant, async move {
            let _reported_while_connected = expiry;
            revoked.await;
        }))
    }
}

/// Readers are outside the cluster, so no service reports the expiry of their tokens as its own.
fn watch_expiry(grant: &Grant, id: TokenId) -> Option<Watch> {
    let Grant::Token(Claims { scope: Scope::Reader, exp, .. }) = grant else { return None };
    let (name, expires_unix_s) = (format!("the token {id} of a connected reader"), i64::try_from(*exp).ok()?);
    Some(Watch::new(move || Credential::if_due(&name, CredentialKind::ClientToken, expires_unix_s, TOKEN_NOTICE_S)))
}

/// Signs tokens.
pub struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    /// Makes a key: PEM of the private and of the public one.
    pub fn generate() -> (String, String) {
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new())
            .expect("the kernel's random numbers are always there after boot");
        let pair = Ed25519KeyPair::from_pkcs8(document.as_ref()).expect("it was made right above");
        let public = [&PUBLIC_HEAD[..], pair.public_key().as_ref()].concat();
        (pem("PRIVATE KEY", document.as_ref()), pem("PUBLIC KEY", &public))
    }

    /// Reads a private key: from a file, or PEM itself.
    pub fn load(source: &Path) -> Result<Self, KeyError> {
        let (name, text) = match source.to_str().filter(|text| text.contains("-----BEGIN")) {
            Some(text) => ("the configured key".to_owned(), text.to_owned()),
            None => (source.display().to_string(), read(source)?),
        };
        let blocks = pem_blocks(&text, "PRIVATE KEY");
        let pair = blocks.first().and_then(|der| Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok());
        pair.map(Self).ok_or(KeyError::Content(name, "private"))
    }
}

/// Makes a token.
pub fn sign(key: &SigningKey, claims: &Claims) -> String {
    token::encode(claims, |message| key.0.sign(message).as_ref().to_vec())
}

pub(super) fn read(path: &Path) -> Result<String, KeyError> {
    let failed = |error| KeyError::File(path.display().to_string(), error);
    let size = fs::metadata(path).map_err(failed)?.len();
    if size > MAX_FILE_BYTES {
        return Err(failed(std::io::Error::other(format!("the file is too large ({size} bytes)"))));
    }
    fs::read_to_string(path).map_err(failed)
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).expect("base64 is ASCII")).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// The contents of all blocks of this kind; one that is broken is an empty one.
fn pem_blocks(text: &str, label: &str) -> Vec<Vec<u8>> {
    let (begin, end) = (format!("-----BEGIN {label}-----"), format!("-----END {label}-----"));
    let bodies = text.split(&begin).skip(1).map(|rest| rest.split_once(&end).map_or("", |(body, _)| body));
    bodies.map(|body| STANDARD.decode(body.split_whitespace().collect::<String>()).unwrap_or_default()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `openssl genpkey -algorithm ed25519 | openssl pkey -pubout`
    const OPENSSL: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n-----END PUBLIC KEY-----\n";

    #[test]
    fn keys_are_read_from_pem() {
        let both = format!("{OPENSSL}{}", SigningKey::generate().1);
        assert_eq!(Verifier::load(&[both]).unwrap().keys.unwrap()[0].current().len(), 2);
        assert!(!Verifier::load(&[]).unwrap().is_on());
        let private = SigningKey::generate().0;
        assert!(SigningKey::load(Path::new(&private)).is_ok(), "as a platform without files has it");
        assert!(SigningKey::load(Path::new(OPENSSL)).is_err());
        let cut = OPENSSL.replace("MCow", "MCo");
        for wrong in ["-----BEGIN PUBLIC KEY-----", "/nowhere/key.pem", &cut, &SigningKey::generate().0] {
            assert!(Verifier::load(&[wrong.to_owned()]).is_err(), "no key must not mean no check");
        }
    }
}
