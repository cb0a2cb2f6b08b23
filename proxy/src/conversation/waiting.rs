//! Where among a client's messages a replica is asked to wait for what was written (see [`crate::own_writes`]).
//!
//! The wait is a Parse and a Close in front of the first message that may read. If it fails, the server skips everything up to the next Sync, and the client
//! takes the error for that of its own message. So each part of a pipeline has a wait of its own, until the server has said that it is far enough.
//!
//! A simple query or a function call has no Sync, so the proxy adds one. The client hears its answer only in place of that of a query which was skipped.

use bytes::BytesMut;
use ogel_ids::Lsn;
use ogel_pgwire::put_message;

use super::{Asked, Conversation, checks, reading::Passed, until_nul};
use crate::own_writes::{OwnWrites, STATEMENT, may_end_transaction, reads_nothing};

/// A client's waits.
#[derive(Debug, Default)]
pub struct Waiting {
    own: Option<Box<OwnWrites>>,
    /// A wait for this stands in front of the client's next message, with no Sync in between.
    asked: Option<Lsn>,
    /// The message that is being read has a wait in front of it, and needs a Sync behind it.
    owes_sync: bool,
}

/// The SQL in the body of a Parse.
fn sql_of(parse: &[u8]) -> Option<&[u8]> {
    until_nul(&parse[until_nul(parse)?.len() + 1..])
}

impl Conversation {
    /// What the client has to do with the writes of its branch.
    pub fn own_writes(&mut self) -> &mut Option<Box<OwnWrites>> {
        &mut self.waiting.own
    }

    /// Whether the setting that the server has just told is about positions.
    pub(super) fn hear_position(&mut self) -> bool {
        OwnWrites::hear(self.waiting.own.as_deref_mut(), &self.server.kept)
    }

    /// Puts a wait in front of the client's message, if it needs one. Its head ends `at` this place.
    #[inline]
    pub(super) fn wait_before(&mut self, bytes: &[u8], at: usize, passed: &mut Passed) {
        if self.waiting.own.as_ref().is_some_and(|own| own.is_replica())
            && let Some(wait) = self.wait(&bytes[at..])
        {
            passed.insert(bytes, &wait);
        }
    }

    /// `body`: as much of the message as has arrived, and what follows it.
    fn wait(&mut self, body: &[u8]) -> Option<BytesMut> {
        let tag = self.client.tag();
        let sql = match tag {
            b'S' => {
                self.waiting.asked = None;
                return None;
            }
            _ if self.skips_to_sync => return None,
            b'Q' => until_nul(body),
            b'P' => sql_of(body),
            b'B' => checks::statement_of(body).and_then(|name| self.sql_named(name)),
            b'D' if body.first() == Some(&b'P') => return None,
            b'D' => body.get(1..).and_then(until_nul).and_then(|name| self.sql_named(name)),
            b'F' => None,
            _ => return None,
        };
        // A transaction may end with this message. If its snapshot was taken, the server has not waited for it, and the next one must.
        let (is_harmless, is_simple) = (sql.is_some_and(reads_nothing), matches!(tag, b'Q' | b'F'));
        let may_end = is_harmless || is_simple || tag == b'B' && sql.is_none_or(may_end_transaction);
        let asked = self.waiting.asked.take_if(|_| may_end).or(self.waiting.asked);
        if is_harmless {
            return None;
        }
        let (wait, newest) = self.waiting.own.as_ref()?.wait(asked)?;
        self.asked.push_back(Asked::StandIn(STATEMENT.into()));
        self.asked.push_back(Asked::Leftover);
        self.waiting.asked = (!may_end).then_some(newest);
        // After messages that have had no Sync yet, the client has to send one itself.
        self.waiting.owes_sync = is_simple && !self.is_open;
        Some(wait)
    }

    /// The SQL of a prepared statement, if that is known without an answer of the server.
    fn sql_named(&self, name: &[u8]) -> Option<&[u8]> {
        let mut last = self.asked.iter().rev().take(2).skip_while(|asked| matches!(asked, Asked::Describe(_)));
        match last.next() {
            Some(Asked::Parse(parse)) if until_nul(parse) == Some(name) => sql_of(parse),
            _ if self.asked.ends(name) => None,
            _ => sql_of(self.statements.get(name)?.parse.as_deref()?),
        }
    }

    /// Puts a Sync behind the message that the client has just ended, if a wait needs it.
    #[inline]
    pub(super) fn end_wait(&mut self, bytes: &[u8], passed: &mut Passed) {
        if !std::mem::take(&mut self.waiting.owes_sync) {
            return;
        }
        let mut sync = BytesMut::new();
        put_message(&mut sync, b'S', |_| {});
        passed.insert(bytes, &sync);
        // The wait has failed while the query was still arriving.
        let has_failed = std::mem::take(&mut self.skips_to_sync);
        self.asked.push_back(if has_failed { Asked::Sync } else { Asked::OurSync });
    }

    /// Whether the server's next answer is that to a wait.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.asked.front(), Some(Asked::StandIn(name)) if name == STATEMENT.as_bytes())
    }

    /// A wait has failed, and what was behind it is skipped.
    pub(super) fn note_failed_wait(&mut self) {
        if self.asked.front() == Some(&Asked::OurSync) {
            self.asked.pop_front();
            self.asked.push_front(Asked::Sync);
        }
    }
}

#[cfg(test)]
mod tests;
