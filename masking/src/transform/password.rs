//! Replaces a password hash with that of a fixed test password, in the format that the application wrote.

use std::num::NonZeroU32;

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::pbkdf2::{self, Algorithm, PBKDF2_HMAC_SHA256, PBKDF2_HMAC_SHA512};

/// These costs are low, because the rules contain the password anyway.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(1000).expect("it is not zero");
const BCRYPT_COST: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    /// With the letter of its variant.
    Bcrypt(char),
    Django,
    MediaWiki,
    Werkzeug,
}

/// Django and Werkzeug accept PBKDF2 besides their other algorithms.
pub(crate) const PREFIXES: [(&str, Format); 10] = [
    ("$2a$", Format::Bcrypt('a')),
    ("$2b$", Format::Bcrypt('b')),
    ("$2y$", Format::Bcrypt('y')),
    ("pbkdf2_sha", Format::Django),
    ("argon2$", Format::Django),
    ("bcrypt_sha256$", Format::Django),
    ("scrypt$", Format::Django),
    (":pbkdf2:", Format::MediaWiki),
    ("pbkdf2:", Format::Werkzeug),
    ("scrypt:", Format::Werkzeug),
];

impl Format {
    pub fn of(hash: &[u8]) -> Option<Self> {
        PREFIXES.iter().find(|(prefix, _)| hash.starts_with(prefix.as_bytes())).map(|(_, format)| *format)
    }

    pub fn hash(self, password: &str, seed: u128) -> Option<String> {
        let salt = format!("{seed:032x}")[..22].to_owned();
        let derive = |algorithm: Algorithm, length: usize| {
            let mut key = vec![0; length];
            pbkdf2::derive(algorithm, ITERATIONS, salt.as_bytes(), password.as_bytes(), &mut key);
            key
        };
        Some(match self {
            Self::Bcrypt(variant) => {
                let hash = bcrypt::hash_with_salt_bytes(password, BCRYPT_COST, seed.to_be_bytes()).ok()?;
                format!("$2{variant}{}", str::from_utf8(&hash[3..]).ok()?)
            }
            Self::Django => {
                format!("pbkdf2_sha256${ITERATIONS}${salt}${}", STANDARD.encode(derive(PBKDF2_HMAC_SHA256, 32)))
            }
            Self::MediaWiki => {
                let key = STANDARD.encode(derive(PBKDF2_HMAC_SHA512, 64));
                format!(":pbkdf2:sha512:{ITERATIONS}:64:{}:{key}", STANDARD.encode(&salt))
            }
            Self::Werkzeug => {
                format!("pbkdf2:sha256:{ITERATIONS}${salt}${}", hex::encode(derive(PBKDF2_HMAC_SHA256, 32)))
            }
        })
    }
}
