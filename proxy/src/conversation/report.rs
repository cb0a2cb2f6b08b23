//! What a server tells of a session, by the setting `ogel.session` (see `compute-ext/session/session_report.c`), and
//! what a client leaves there.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use ogel_util::quote;

use super::messages::until_nul;

/// Before the value of the setting by which a server tells what it has of the session.
pub const REPORT: &[u8] = b"ogel.session\0";
/// Before the value of the setting by which a server tells with which settings a session has begun.
pub const DEFAULTS: &[u8] = b"ogel.defaults\0";
/// Before the name of a database that a statement needs without other sessions.
pub const EMPTY_DATABASE: &[u8] = b"ogel.empty_database\0";
/// Before the name of a prepared statement that SQL has ended just now; without one, all have ended.
pub const ENDED_STATEMENT: &[u8] = b"ogel.ended_statement\0";
/// Between the parts of the report: a tie, which may be empty, statements, and news, which begin with these bytes.
const SEPARATOR: u8 = 1;
/// How the statement begins that sets what the client has set.
const SET: &[u8] = b"SELECT pg_catalog.set_config(";
/// Part of a session that has defined custom parameters: see `compute-ext/session/session_placeholders.c`.
const PLACEHOLDERS: &[u8] = b"set_config('ogel_proxy.placeholders'";
const ENDED: u8 = 2;
const SETTINGS: u8 = 3;
const NUMBERS: u8 = 4;
/// More statements are ended by one query rather than one by one.
const MOST_CLOSED: usize = 100;

/// What a server tells of a session.
#[derive(Debug, Default)]
pub struct Report {
    /// What binds it to the server, which may be empty, and statements that give another one the same.
    pub session: Vec<u8>,
    /// Statements that SQL has ended; no name: all of them. Servers that say so by [`ENDED_STATEMENT`] repeat it here.
    pub ended: Vec<Option<Vec<u8>>>,
    /// Roles or databases have other settings: who logs in now has them.
    pub has_new_settings: bool,
    /// It may know the last numbers of sequences.
    pub has_numbers: bool,
    /// A transaction has not ended.
    pub is_open: bool,
}

impl Report {
    /// Reads the value of `ogel.session`.
    pub fn parse(value: &[u8]) -> Self {
        let mut report = Self::default();
        let mut parts = until_nul(value).unwrap_or(value).split(|byte| *byte == SEPARATOR);
        report.session.extend_from_slice(parts.next().unwrap_or_default());
        for part in parts {
            match part.first() {
                Some(&ENDED) => {
                    let name = part.iter().position(|byte| *byte == b' ').map(|blank| part[blank + 1..].to_vec());
                    report.ended.push(name);
                }
                Some(&SETTINGS) => report.has_new_settings = true,
                Some(&NUMBERS) => report.has_numbers = true,
                _ => {
                    report.session.push(SEPARATOR);
                    report.session.extend_from_slice(part);
                }
            }
        }
        report
    }

    /// Whether somebody needs this server for it.
    pub fn is_tie(&self) -> bool {
        self.is_open || !matches!(self.session.first(), None | Some(&SEPARATOR))
    }
}

/// With which settings a session has begun, as `compute-ext/session/session_report_defaults.c` writes it; nothing if
/// its server does not tell.
pub type Defaults = Arc<String>;

/// Reads the value of `ogel.defaults`.
pub fn read_defaults(value: &[u8]) -> Defaults {
    let text = until_nul(value).and_then(|text| str::from_utf8(text).ok());
    text.filter(|text| !text.contains(['\'', '\\'])).unwrap_or_default().to_owned().into()
}

/// What a client leaves on a server.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Remains {
    /// Names who has left it, and when. A new server has none.
    pub stamp: u64,
    /// What that client calls itself, if it has told the server.
    pub name: String,
    /// What the server had told of the session.
    pub session: Vec<u8>,
    /// Names of statements that it had prepared by the protocol.
    pub prepared: Vec<Vec<u8>>,
    /// The server may know the last numbers of sequences.
    pub has_numbers: bool,
    /// What `RESET` goes back to.
    pub defaults: Defaults,
}

impl Remains {
    /// Of a server that nobody has used.
    pub fn begun_with(defaults: Defaults) -> Self {
        Self { defaults, ..Self::default() }
    }

    /// Whether no client has used the server.
    pub fn are_none(&self) -> bool {
        self.stamp == 0
    }

    /// Of a session that had no statements but those of SQL, and the one without a name.
    pub fn of(report: Report, defaults: Defaults) -> Self {
        let Report { session, has_numbers, .. } = report;
        Self { stamp: stamp(), session, prepared: vec![Vec::new()], has_numbers, defaults, ..Self::default() }
    }

    /// The settings that a session has to begin with there. Older servers neither tell them nor take others.
    pub fn defaults_for(&self, defaults: &Defaults) -> Defaults {
        if self.defaults.is_empty() || defaults.is_empty() { &self.defaults } else { defaults }.clone()
    }

    /// Whether the next `session` can begin as soon as the server has closed what was prepared: that needs no answer.
    pub fn are_only_prepared(&self, session: &[u8], defaults: &Defaults) -> bool {
        let is_same = self.session == session && statements(session).all(|(_, is_setting)| is_setting);
        is_same
            && self.defaults_for(defaults) == self.defaults
            && !self.has_numbers
            && self.prepared.len() <= MOST_CLOSED
    }

    /// A query that has a server forget them, as far as the next `session` is another one, or has begun with other
    /// settings. None if there is nothing to forget but the statement without a name, which the next one replaces.
    pub fn cleaning(&self, session: &[u8], defaults: &Defaults) -> Option<String> {
        let mut steps = Vec::new();
        if self.has_numbers {
            steps.push("DISCARD SEQUENCES".to_owned());
        }
        if !self.session.is_empty() || self.prepared.iter().any(|name| !name.is_empty()) {
            steps.push("DEALLOCATE ALL".into());
        }
        if self.session != session && !self.session.is_empty() {
            // A parameter cannot be removed after `RESET ALL` has changed it in the same transaction.
            if self.session.windows(PLACEHOLDERS.len()).any(|part| part == PLACEHOLDERS) {
                steps.push("SET LOCAL ogel_proxy.placeholders = '-'".into());
            }
            steps.push("RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL".into());
        }
        let defaults = self.defaults_for(defaults);
        if defaults != self.defaults {
            steps.push(format!("SELECT pg_catalog.set_config('ogel.defaults', '{defaults}', false)"));
        }
        Some(steps.join("; ")).filter(|query| !query.is_empty())
    }
}

/// A query that has a server show the client by this name, in ASCII. `RESET application_name` goes back to it.
pub fn naming(name: &str) -> String {
    format!("SELECT pg_catalog.set_config('ogel.client_name', {}, false)", quote::literal(name))
}

/// The statements that give another server what a session has, and whether each only sets something.
pub fn statements(session: &[u8]) -> impl Iterator<Item = (&[u8], bool)> {
    session.split(|byte| *byte == SEPARATOR).skip(1).map(|statement| (statement, statement.starts_with(SET)))
}

/// What binds a session to its server.
pub fn tie(session: &[u8]) -> &[u8] {
    session.split(|byte| *byte == SEPARATOR).next().unwrap_or_default()
}

/// A number that no other call returns, and never 0.
pub fn stamp() -> u64 {
    static STAMPS: AtomicU64 = AtomicU64::new(1);
    STAMPS.fetch_add(1, Ordering::Relaxed)
}
