//! What the text of a statement means to a server depends on two settings: bytes beyond ASCII are characters of the
//! client's encoding, and a backslash in a literal may be one, or begin an escape. PostgreSQL reads a text once. So a
//! statement that was prepared with others of these settings cannot be prepared again elsewhere, if it has such bytes.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::messages::until_nul;

const ENCODING: &[u8] = b"client_encoding\0";
const STRINGS: &[u8] = b"standard_conforming_strings\0";
/// Tag and length.
const HEAD: usize = 5;

/// Stands for the settings that matter to a text, with their values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    Independent,
    Under(u64),
    /// The settings changed between the same two ReadyForQuery as the Parse, so either value may have applied.
    Unknown,
}

impl Meaning {
    pub fn depends_on_settings(self) -> bool {
        self != Self::Independent
    }
}

/// The two, as a client was told.
#[derive(Debug, Default)]
pub struct Settings {
    encoding: Vec<u8>,
    strings: Vec<u8>,
}

impl Settings {
    /// By messages that a server sends after a login.
    pub fn told(mut messages: &[u8]) -> Self {
        let mut settings = Self::default();
        while let Some(([tag, length @ ..], _)) = messages.split_first_chunk::<HEAD>() {
            let length = u32::from_be_bytes(*length) as usize;
            let Some(body) = messages.get(HEAD..=length) else { break };
            if *tag == b'S' {
                settings.hear(body);
            }
            messages = &messages[length + 1..];
        }
        settings
    }

    /// The body of a ParameterStatus. Tells whether it is one of these.
    pub fn hear(&mut self, body: &[u8]) -> bool {
        let known = [(ENCODING, &mut self.encoding), (STRINGS, &mut self.strings)];
        let heard = known.into_iter().find_map(|(name, value)| Some((body.strip_prefix(name)?, value)));
        heard.map(|(now, value)| *value = now.to_vec()).is_some()
    }

    /// What they make of the texts in a Parse: the statement's name, and SQL.
    pub fn meaning(&self, parse: &[u8]) -> Meaning {
        let name = until_nul(parse).unwrap_or_default().len();
        let sql = parse.get(name + 1..).and_then(until_nul).unwrap_or_default();
        let texts = &parse[..(name + 1 + sql.len()).min(parse.len())];
        let relevant = [(!texts.is_ascii()).then_some(&self.encoding), texts.contains(&b'\\').then_some(&self.strings)];
        let mut hasher = DefaultHasher::new();
        relevant.hash(&mut hasher);
        if relevant == [None, None] { Meaning::Independent } else { Meaning::Under(hasher.finish()) }
    }
}
