//! SCRAM-SHA-256 (RFC 5802, RFC 7677) from what PostgreSQL stores of a password.
//!
//! [`Exchange`] is the server's side. Whoever logs in proves to have the key of the client, and [`Login`] logs in elsewhere with that: a proxy needs no
//! password for the server behind it. Nonces come from the caller.

use std::{fmt, num::NonZeroU32, str::FromStr};

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::{digest, hmac, pbkdf2};
use stringprep::saslprep;

/// As PostgreSQL does it.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("not zero");
const MECHANISM: &str = "SCRAM-SHA-256";
/// Only over TLS: the client then also proves which certificate it has seen.
const MECHANISM_PLUS: &str = "SCRAM-SHA-256-PLUS";
const BINDING: &str = "p=tls-server-end-point";

type Key = [u8; digest::SHA256_OUTPUT_LEN];

/// What is stored of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Key,
    server_key: Key,
}

/// What a client that has logged in is known to have.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    client_key: Key,
    stored_key: Key,
    server_key: Key,
}

impl Keys {
    fn of(salted: &Key) -> Self {
        let client_key = sign(salted, b"Client Key");
        Self { client_key, stored_key: hash(&client_key), server_key: sign(salted, b"Server Key") }
    }

    /// Of a password that is as good as random: the server has hashed it once only.
    pub fn of_secret(password: &str, salt: &[u8]) -> Self {
        Self::of(&salted(password, salt, NonZeroU32::MIN))
    }
}

/// Why nobody is let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The password.
    #[error("the password is wrong")]
    WrongPassword,
    /// The client, or the server, does not do what the standard says.
    #[error("SCRAM: {0}")]
    Protocol(&'static str),
}

fn sign(key: &[u8], text: &[u8]) -> Key {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn hash(key: &[u8]) -> Key {
    digest::digest(&digest::SHA256, key).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn xor(left: &Key, right: &Key) -> Key {
    std::array::from_fn(|index| left[index] ^ right[index])
}

/// The password, hashed. It can be typed in several ways: PostgreSQL and its clients make one of them by SASLprep (RFC 4013), and take one for which that
/// does not work as it is.
fn salted(password: &str, salt: &[u8], iterations: NonZeroU32) -> Key {
    let password = saslprep(password).unwrap_or(password.into());
    let mut salted = Key::default();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut salted);
    salted
}

impl Verifier {
    /// Of a password.
    pub fn of(password: &str, salt: &[u8]) -> Self {
        let Keys { stored_key, server_key, .. } = Keys::of(&salted(password, salt, ITERATIONS));
        Self { iterations: ITERATIONS, salt: salt.to_vec(), stored_key, server_key }
    }

    /// What somebody has who shows the password itself; none if it is another one.
    pub fn keys_of(&self, password: &str) -> Option<Keys> {
        let keys = Keys::of(&salted(password, &self.salt, self.iterations));
        (keys.stored_key == self.stored_key).then_some(Keys { server_key: self.server_key, ..keys })
    }

    /// How often the password is hashed.
    pub fn rounds(&self) -> NonZeroU32 {
        self.iterations
    }

    /// Of a role that there is not. Nobody has its password, and whoever asks sees the same salt each time, as of one that there is. `rounds` are those of
    /// others there, if they are not PostgreSQL's usual ones.
    pub fn of_nobody(secret: &[u8], role: &str, rounds: Option<NonZeroU32>) -> Self {
        let key = |purpose: &str| sign(secret, format!("{purpose} {role}").as_bytes());
        let salt = key("salt")[..16].to_vec();
        let iterations = rounds.unwrap_or(ITERATIONS);
        Self { iterations, salt, stored_key: key("client"), server_key: key("server") }
    }
}

/// As in PostgreSQL's `pg_authid`.
impl fmt::Display for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [salt, stored, server] =
            [&self.salt[..], &self.stored_key, &self.server_key].map(|key| STANDARD.encode(key));
        write!(f, "{MECHANISM}${}:{salt}${stored}:{server}", self.iterations)
    }
}

impl FromStr for Verifier {
    type Err = ScramError;

    fn from_str(text: &str) -> Result<Self, ScramError> {
        let parse = || {
            let (salted, keys) = text.strip_prefix(MECHANISM)?.strip_prefix('$')?.split_once('$')?;
            let ((iterations, salt), (stored_key, server_key)) = (salted.split_once(':')?, keys.split_once(':')?);
            let key = |text| STANDARD.decode(text).ok()?.try_into().ok();
            Some(Self {
                iterations: iterations.parse().ok()?,
                salt: STANDARD.decode(salt).ok()?,
                stored_key: key(stored_key)?,
                server_key: key(server_key)?,
            })
        };
        parse().ok_or(ScramError::Protocol(
            "the password is not stored as a SCRAM-SHA-256 verifier: set the password again",
        ))
    }
}

/// Names of what a client may choose from. `binds`: it is connected by TLS, and our certificate can be bound to.
pub fn mechanisms(binds: bool) -> &'static [&'static str] {
    if binds { &[MECHANISM_PLUS, MECHANISM] } else { &[MECHANISM] }
}

/// A client that logs in.
pub struct Exchange {
    verifier: Verifier,
    client_first: String,
    question: String,
    binding: Vec<u8>,
}

impl Exchange {
    /// From the client's first message. `certificate` is the hash of ours, where [`mechanisms`] offered to bind to it.
    pub fn begin(
        verifier: Verifier,
        mechanism: &str,
        message: &str,
        nonce: &str,
        certificate: Option<&[u8]>,
    ) -> Result<Self, ScramError> {
        let wrong = ScramError::Protocol;
        let mut parts = message.splitn(3, ',');
        let (flag, identity) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let client_first = parts.next().ok_or(wrong("SCRAM client-first-message is too short"))?;
        let mut binding = format!("{flag},{identity},").into_bytes();
        match (mechanism, flag, certificate) {
            (MECHANISM_PLUS, BINDING, Some(certificate)) => binding.extend_from_slice(certificate),
            (MECHANISM, "n", _) | (MECHANISM, "y", None) => {}
            (MECHANISM, "y", Some(_)) => {
                return Err(wrong(
                    "SCRAM channel binding negotiation failed: the client assumes that the server does not support \
                     it, but the server does",
                ));
            }
            _ => return Err(wrong("the client selected an unsupported SASL mechanism")),
        }
        if !identity.is_empty() {
            return Err(wrong("SCRAM authorization identities are not supported"));
        }
        let client_nonce = client_first.split(',').nth(1).and_then(|part| part.strip_prefix("r="));
        let client_nonce = client_nonce.filter(|nonce| !nonce.is_empty() && client_first.starts_with("n="));
        let client_nonce = client_nonce.ok_or(wrong("SCRAM client-first-message has no nonce"))?;
        let (salt, iterations) = (STANDARD.encode(&verifier.salt), verifier.iterations);
        let question = format!("r={client_nonce}{nonce},s={salt},i={iterations}");
        Ok(Self { verifier, client_first: client_first.to_owned(), question, binding })
    }

    /// What the client is asked.
    pub fn question(&self) -> &str {
        &self.question
    }

    /// Checks its answer. Returns what it has proven, and the proof that we know the password too.
    pub fn finish(&self, message: &str) -> Result<(Keys, String), ScramError> {
        let wrong = ScramError::Protocol;
        let (plain, proof) = message.rsplit_once(",p=").ok_or(wrong("SCRAM client-final-message has no proof"))?;
        let nonce = self.question.split(',').next().unwrap_or_default();
        let expected = format!("c={},{nonce}", STANDARD.encode(&self.binding));
        if plain != expected {
            return Err(wrong("SCRAM channel binding or nonce does not match"));
        }
        let proof: Key = STANDARD
            .decode(proof)
            .ok()
            .and_then(|proof| proof.try_into().ok())
            .ok_or(wrong("malformed SCRAM proof"))?;
        let conversation = [&self.client_first, &self.question, plain].join(",");
        let Verifier { stored_key, server_key, .. } = self.verifier;
        let client_key = xor(&proof, &sign(&stored_key, conversation.as_bytes()));
        // Of a hash: how long the comparison takes tells nothing of the key.
        if hash(&client_key) != stored_key {
            return Err(ScramError::WrongPassword);
        }
        let signature = STANDARD.encode(sign(&server_key, conversation.as_bytes()));
        Ok((Keys { client_key, stored_key, server_key }, format!("v={signature}")))
    }
}

/// Logging in with what somebody else has proven, at a server that stores the same [`Verifier`].
pub struct Login<'a> {
    keys: &'a Keys,
    nonce: String,
    binding: Option<Vec<u8>>,
}

impl<'a> Login<'a> {
    /// With a fresh nonce.
    pub fn new(keys: &'a Keys, nonce: String) -> Self {
        Self { keys, nonce, binding: None }
    }

    /// With the hash of a certificate, the login succeeds only on the server that has its key.
    #[must_use]
    pub fn bound_to(self, binding: Option<Vec<u8>>) -> Self {
        Self { binding, ..self }
    }

    fn mechanism_and_flag(&self) -> (&'static str, &'static str) {
        if self.binding.is_some() { (MECHANISM_PLUS, BINDING) } else { (MECHANISM, "n") }
    }

    /// The mechanism and the first message.
    pub fn first(&self) -> (&'static str, String) {
        let (mechanism, flag) = self.mechanism_and_flag();
        (mechanism, format!("{flag},,n=,r={}", self.nonce))
    }

    /// The answer to the server's question, and what the server must say then.
    pub fn answer(&self, question: &str) -> Result<(String, String), ScramError> {
        let nonce = question.split(',').next().unwrap_or_default();
        if !nonce
            .strip_prefix("r=")
            .is_some_and(|nonce| nonce.len() > self.nonce.len() && nonce.starts_with(&self.nonce))
        {
            return Err(ScramError::Protocol("the server's SCRAM nonce does not match"));
        }
        let channel = [self.mechanism_and_flag().1.as_bytes(), b",,", self.binding.as_deref().unwrap_or_default()];
        let plain = format!("c={},{nonce}", STANDARD.encode(channel.concat()));
        let conversation = format!("n=,r={},{question},{plain}", self.nonce);
        let Keys { client_key, stored_key, server_key } = self.keys;
        let proof = xor(client_key, &sign(stored_key, conversation.as_bytes()));
        let signature = STANDARD.encode(sign(server_key, conversation.as_bytes()));
        Ok((format!("{plain},p={}", STANDARD.encode(proof)), format!("v={signature}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What PostgreSQL 17.11 stored for this password with this salt.
    #[test]
    fn verifiers_are_postgres_verifiers() {
        let salt = STANDARD.decode("FgRnYWE62J4YBi4BaqVqfA==").unwrap();
        let expected = "SCRAM-SHA-256$4096:FgRnYWE62J4YBi4BaqVqfA==$nbsaBAqTlyUFoveURKzYVy5ika5FDPznV+JKNLjEu+Y=:\
                        6xesOkPOen5ASHYrNGypy1sFM+X0UhxnW1Wd7iB7EuA=";
        assert_eq!(Verifier::of("pencil", &salt).to_string(), expected);
    }

    #[test]
    fn a_secret_is_a_password_that_was_hashed_once() {
        let stored = "SCRAM-SHA-256$1:c2FsdA==$wN56iZgRmJc8bLR+mwOwuVJuCvu3CIrVguKdgdp7J6s=:\
                      ywJYVz0nm/y3tcyI3qXB89hBjaX1PJEJLUzrN3+/5aM=";
        let stored: Verifier = stored.parse().expect("as PostgreSQL stores it");
        assert!(stored.keys_of("secret") == Some(Keys::of_secret("secret", b"salt")));
    }

    /// The same word from other keyboards: a no-break space, a soft hyphen, an accent by itself, a ligature.
    #[test]
    fn a_password_may_be_typed_in_several_ways() {
        let verifier = Verifier::of("caf\u{e9} de fi\u{e8}re", b"salt");
        assert!(verifier.keys_of("cafe\u{301}\u{a0}de\u{a0}\u{fb01}\u{e8}\u{ad}re").is_some());
        assert!(verifier.keys_of("cafe de fiere").is_none());
        // Which SASLprep forbids.
        assert!(Verifier::of("a\u{7}b", b"salt").keys_of("a\u{7}b").is_some());
    }

    #[test]
    fn a_role_that_there_is_not_looks_like_the_others() {
        let asked = |role, rounds| Verifier::of_nobody(b"secret", role, rounds).to_string();
        assert_eq!(asked("a", None), asked("a", None));
        assert_ne!(asked("a", None), asked("b", None));
        let rounds = NonZeroU32::new(10_000);
        assert!(
            asked("a", rounds).starts_with("SCRAM-SHA-256$10000:")
                && asked("a", None).starts_with("SCRAM-SHA-256$4096:")
        );
    }

    /// The conversation of RFC 7677 §3.
    #[test]
    fn it_speaks_as_the_standard_shows() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let verifier = Verifier::of("pencil", &salt);
        assert!(verifier.to_string().parse::<Verifier>().ok().as_ref() == Some(&verifier));
        let first = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
        let ours = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let exchange = Exchange::begin(verifier.clone(), MECHANISM, first, ours, None).unwrap();
        assert_eq!(
            exchange.question(),
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
        );
        let last = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let (keys, signature) = exchange.finish(last).unwrap();
        assert_eq!(signature, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");

        assert!(verifier.keys_of("pencil") == Some(keys.clone()) && verifier.keys_of("pencils").is_none());

        // What was proven there opens another server with the same verifier, and none with another one.
        for (stored, expected) in
            [(verifier, Ok(())), (Verifier::of_nobody(b"s", "user", None), Err(ScramError::WrongPassword))]
        {
            let login = Login::new(&keys, "abc".into());
            let (mechanism, first) = login.first();
            let exchange = Exchange::begin(stored, mechanism, &first, "def", Some(b"unused")).unwrap();
            let (answer, signature) = login.answer(exchange.question()).unwrap();
            let finished = exchange.finish(&answer).map(|(_, proof)| assert_eq!(proof, signature));
            assert_eq!(finished, expected);
        }
    }

    #[test]
    fn a_client_that_was_lied_to_is_refused() {
        let begin = |mechanism, message, certificate: Option<&[u8]>| {
            Exchange::begin(Verifier::of("x", b"salt"), mechanism, message, "n", certificate).map(drop)
        };
        assert!(begin(MECHANISM_PLUS, "p=tls-server-end-point,,n=,r=a", Some(b"hash")).is_ok());
        assert!(begin(MECHANISM, "y,,n=,r=a", None).is_ok());
        for (mechanism, message) in [
            (MECHANISM, "y,,n=,r=a"),
            (MECHANISM, "p=tls-server-end-point,,n=,r=a"),
            (MECHANISM_PLUS, "n,,n=,r=a"),
            (MECHANISM_PLUS, "p=tls-unique,,n=,r=a"),
            ("PLAIN", "n,,n=,r=a"),
            (MECHANISM, "n,a=root,n=,r=a"),
            (MECHANISM, "n,,n=,r="),
            (MECHANISM, "n,,r=a"),
            (MECHANISM, "n"),
            (MECHANISM, ""),
        ] {
            assert!(matches!(begin(mechanism, message, Some(b"hash")), Err(ScramError::Protocol(_))), "{message}");
        }
        let certificate_seen = |seen: &[u8]| {
            let message = "p=tls-server-end-point,,n=,r=a";
            let exchange =
                Exchange::begin(Verifier::of("x", b"s"), MECHANISM_PLUS, message, "b", Some(b"ours")).unwrap();
            let bound = STANDARD.encode([b"p=tls-server-end-point,,", seen].concat());
            exchange.finish(&format!("c={bound},r=ab,p={}", STANDARD.encode([0; 32]))).map(drop)
        };
        assert_eq!(certificate_seen(b"ours"), Err(ScramError::WrongPassword));
        assert!(matches!(certificate_seen(b"another"), Err(ScramError::Protocol(_))));
    }
}
