//! Logging in with a password that neither side sends.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::BufMut;
use ring::rand::{SecureRandom, SystemRandom};

use crate::{
    MessageWriter, WireError,
    frame::Fields,
    scram::{Keys, Login},
    unbuffered::put_text,
};

const STRANGER: WireError = WireError::Malformed("the server did not prove that it knows the password");

/// What has been said so far.
pub(super) struct Proof<'a> {
    login: Login<'a>,
    /// What only a server can answer that knows the password.
    expected: Option<String>,
    is_proven: bool,
}

impl<'a> Proof<'a> {
    pub(super) fn new(keys: &'a Keys, binding: Option<Vec<u8>>) -> Self {
        let mut nonce = [0; 18];
        SystemRandom::new().fill(&mut nonce).expect("the kernel's random numbers are always there after boot");
        Self { login: Login::new(keys, STANDARD.encode(nonce)).bound_to(binding), expected: None, is_proven: false }
    }

    /// Whether the server has proven itself: one that asks for nothing has not.
    pub(super) fn check(&self) -> Result<(), WireError> {
        if self.is_proven { Ok(()) } else { Err(STRANGER) }
    }

    /// Answers a message of the server.
    pub(super) fn answer(&mut self, body: &[u8], writer: &mut MessageWriter) -> Result<(), WireError> {
        let mut fields = Fields(body);
        let kind = fields.u32()?;
        let said = str::from_utf8(fields.0).map_err(|_| STRANGER)?;
        match kind {
            0 => self.check()?,
            10 => writer.message(b'p', |body| {
                let (mechanism, first) = self.login.first();
                put_text(body, mechanism);
                body.put_u32(u32::try_from(first.len()).expect("it is short"));
                body.put_slice(first.as_bytes());
            }),
            11 => {
                let (answer, expected) = self.login.answer(said).map_err(|_| STRANGER)?;
                self.expected = Some(expected);
                writer.message(b'p', |body| body.put_slice(answer.as_bytes()));
            }
            12 if self.expected.as_deref() == Some(said) => self.is_proven = true,
            12 => return Err(STRANGER),
            other => return Err(WireError::Authentication(other)),
        }
        Ok(())
    }
}
