//! A prepared statement returns what it did when it was prepared, or fails: PostgreSQL promises that, and clients read
//! rows by what they were told then. A statement that is prepared again on another server could return other columns
//! meanwhile. So before a client uses it there, the proxy has it described, and compares. Nobody waits for that where
//! the client has its rows described anew, or was never told what they have.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::{BufMut, BytesMut};
use ogel_pgwire::{put_message, put_text};

use super::{
    asked::{Asked, Awaited},
    messages::{may_deallocate, put_name, sql_of, statement_of, until_nul},
    prepared::Statement,
    state::Conversation,
};

/// The most portals of a transaction that are remembered; the oldest is forgotten first.
const MOST_PORTALS: usize = 100;
/// A statement that fails, whatever the session is like, and the transaction with it: its name, and the rest of its
/// Parse.
const FAILING: &[u8] = b"ogel refuses";
const FAILURE: &[u8] = b"DO $$BEGIN RAISE feature_not_supported; END$$\0\0\0";
/// The client hears this instead, which PostgreSQL says of such a statement. Drivers know it by the last field, and
/// prepare the statement anew.
const REFUSAL: [&str; 5] =
    ["SERROR", "VERROR", "C0A000", "Mcached plan must not change result type", "RRevalidateCachedQuery"];

/// Stands for names and types of the columns that a description has. Tables may have been made anew.
fn columns(mut body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    body = body.get(2..).unwrap_or_default();
    while let Some(name) = until_nul(body) {
        // Table and number there (6 bytes), type (4), its length (2), its modifier (4), format (2).
        let Some(rest) = body.get(name.len() + 1..).filter(|rest| rest.len() >= 18) else { break };
        (name, &rest[6..10], &rest[12..16]).hash(&mut hasher);
        body = &rest[18..];
    }
    hasher.finish()
}

fn error(fields: &[&str]) -> BytesMut {
    let mut message = BytesMut::new();
    put_message(&mut message, b'E', |body| {
        fields.iter().for_each(|field| put_text(body, field));
        body.put_u8(0);
    });
    message
}

/// The error for the client.
pub(super) fn refusal() -> BytesMut {
    error(&REFUSAL)
}

impl Conversation {
    /// Whether the server has the client's statement of this name, or has heard what becomes of it.
    pub(super) fn has(&self, name: &[u8]) -> bool {
        self.asked.ends(name) || self.prepared.by_name.get(name).is_some_and(|one| one.is_here)
    }

    /// Whether the client has a statement of this name that the server lacks, as far as that is known.
    pub(super) fn lacks(&self, name: &[u8]) -> bool {
        let is_missing = self.prepared.by_name.get(name).is_some_and(|one| !one.is_here);
        is_missing && !self.server.skipping_to_sync && !self.asked.ends(name)
    }

    /// What the server must be asked before it hears a message that prepares a statement of this name. The client has
    /// one, which SQL may have ended just now.
    pub(super) fn question_of_new(&mut self, name: &[u8]) -> Option<BytesMut> {
        if !self.lacks(name) || self.server.in_copy_in || !self.asked.iter().any(Asked::is_sql) {
            return None;
        }
        let mut flush = BytesMut::new();
        put_message(&mut flush, b'H', |_| {});
        self.client.held_for = Some(Awaited::Sql);
        Some(flush)
    }

    /// Holds the client before the proxy prepares this statement again, if outstanding SQL may deallocate it. The text
    /// of a simple query is not kept, so any simple query counts.
    pub(super) fn await_deallocation(&mut self, name: &[u8]) -> Option<BytesMut> {
        if name.is_empty() || self.prepared.missing == 0 || !self.lacks(name) {
            return None;
        }
        let deallocates = |parse: &Vec<u8>| sql_of(parse).is_some_and(may_deallocate);
        let is_outstanding = self.asked.iter().any(|asked| match asked {
            Asked::Query => true,
            Asked::Parse(parse) => deallocates(parse),
            _ => false,
        });
        let may_be_running = || {
            self.asked.contains(&Asked::Execute)
                && self.prepared.by_name.values().filter(|one| one.is_here).flat_map(|one| &one.parse).any(deallocates)
        };
        if is_outstanding || may_be_running() { self.question_of_new(name) } else { None }
    }

    /// What the server must hear before a message that prepares a statement of this name, so that it refuses another
    /// one if the client has one.
    pub(super) fn make_way(&mut self, name: &[u8]) -> Option<BytesMut> {
        if !self.lacks(name) {
            return if self.has(name) { None } else { self.close_stray(name) };
        }
        if self.prepared.strays.iter().any(|stray| stray == name) {
            return None;
        }
        let mut message = BytesMut::new();
        put_message(&mut message, b'P', |body| {
            body.put_slice(name);
            body.put_slice(&[0; 4]);
        });
        self.prepared.strays.push(name.to_vec());
        self.asked.push_back(Asked::StandIn(name.to_vec()));
        Some(message)
    }

    /// What the server must be asked before it hears a message that needs this statement: the client knows what it
    /// returns, and the server has none, or one that was prepared later.
    pub(super) fn question(&mut self, name: &[u8]) -> Option<BytesMut> {
        let needs_it = |one: &&mut Statement| one.columns.is_some() && (!one.is_here || one.is_stale);
        let is_replaced = self.asked.ends(name);
        let statement = self
            .prepared
            .by_name
            .get_mut(name)
            .filter(needs_it)
            .filter(|_| !is_replaced && !self.server.skipping_to_sync)?;
        if statement.is_here {
            (statement.is_here, self.prepared.missing) = (false, self.prepared.missing + 1);
            self.prepared.strays.push(name.to_vec());
        }
        let mut messages = self.close_stray(name).unwrap_or_default();
        messages.extend_from_slice(&self.prepare(name.to_vec())?);
        put_name(&mut messages, b'D', name);
        self.asked.push_back(Asked::OurDescribe(name.to_vec()));
        put_message(&mut messages, b'H', |_| {});
        self.client.held_for = Some(Awaited::Statement);
        Some(messages)
    }

    /// Has the server forget a statement that SQL has ended for the client, but that was prepared there after it.
    pub(super) fn close_stray(&mut self, name: &[u8]) -> Option<BytesMut> {
        let at =
            self.prepared.strays.iter().position(|stray| stray == name).filter(|_| !self.server.skipping_to_sync)?;
        self.prepared.strays.swap_remove(at);
        let mut message = BytesMut::new();
        put_name(&mut message, b'C', name);
        self.asked.push_back(Asked::OurClose(name.to_vec()));
        Some(message)
    }

    /// A portal was made: the last one of its name counts.
    pub(super) fn note_portal(&mut self, names: Vec<u8>) {
        let name = until_nul(&names).unwrap_or_default();
        self.prepared.portals.retain(|known| until_nul(known) != Some(name));
        if names.is_empty() {
            return;
        }
        if self.prepared.portals.len() == MOST_PORTALS {
            self.prepared.portals.pop_front();
        }
        self.prepared.portals.push_back(names);
    }

    /// The server has told the types of a statement's parameters. Another server shall not choose others, from tables
    /// that have changed meanwhile.
    pub(super) fn hear_types(&mut self) {
        let Some(Asked::Describe(name)) = self.asked.front() else { return };
        let Some(statement) = self.prepared.by_name.get_mut(name) else { return };
        let Some(parse) = &mut statement.parse else { return };
        let texts = parse.split_inclusive(|byte| *byte == 0).take(2).map(<[u8]>::len).sum();
        self.room.free(parse.len());
        parse.truncate(texts);
        parse.extend_from_slice(&self.server.message.kept);
        if !self.room.take(parse.len()) {
            (statement.parse, self.prepared.textless) = (None, self.prepared.textless + 1);
        }
    }

    /// The server has told what a statement returns.
    pub(super) fn hear_columns(&mut self) {
        let asked = self.asked.pop_front();
        let name = match &asked {
            Some(Asked::Describe(name) | Asked::OurDescribe(name)) => Some(&name[..]),
            Some(Asked::DescribePortal(portal)) => self
                .prepared
                .portals
                .iter()
                .find(|names| until_nul(names) == Some(&portal[..]))
                .and_then(|names| statement_of(names)),
            _ => None,
        };
        if let Some(statement) = name.and_then(|name| self.prepared.by_name.get_mut(name)) {
            let now = if self.server.message.tag() == b'T' { columns(&self.server.message.kept) } else { 0 };
            if matches!(asked, Some(Asked::OurDescribe(_))) {
                statement.is_stale = statement.columns.is_some_and(|before| before != now);
                self.prepared.has_stale |= statement.is_stale;
            } else {
                (statement.columns, statement.is_stale) = (Some(now), false);
            }
            statement.is_told_here = !statement.is_stale;
        }
        self.forget_copies();
    }

    pub(super) fn is_stale(&self, name: &[u8]) -> bool {
        let is_replaced = || self.asked.ends(name);
        let is_stale = || self.prepared.by_name.get(name).is_some_and(|one| one.is_here && one.is_stale);
        self.prepared.has_stale && !self.server.skipping_to_sync && is_stale() && !is_replaced()
    }

    /// Messages whose answer is the error that a server of the client's own would give. It reads on behind the next
    /// Sync.
    pub(super) fn refuse(&mut self) -> BytesMut {
        let mut messages = self.close_stray(FAILING).unwrap_or_default();
        if messages.is_empty() {
            // The statement of an earlier refusal may not be answered yet, so its name is freed first.
            put_name(&mut messages, b'C', FAILING);
            self.asked.push_back(Asked::Leftover);
        }
        let name = |body: &mut BytesMut| body.put_slice(&[FAILING, b"\0"].concat());
        put_message(&mut messages, b'P', |body| {
            name(body);
            body.put_slice(FAILURE);
        });
        put_message(&mut messages, b'B', |body| {
            body.put_u8(0);
            name(body);
            body.put_slice(&[0; 6]);
        });
        put_message(&mut messages, b'E', |body| body.put_slice(&[0; 5]));
        for asked in [Asked::OurParse(FAILING.to_vec()), Asked::OurBind, Asked::Refusal] {
            self.asked.push_back(asked);
        }
        messages
    }
}
