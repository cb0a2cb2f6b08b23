//! A client's prepared statements, which follow it to another server: the proxy keeps each text, and has it prepared
//! there when a message needs it.

use bytes::{BufMut, BytesMut};
use ogel_pgwire::put_message;

use super::{
    asked::Asked,
    meaning::Meaning,
    messages::{statement_of, until_nul},
    prepared::{Statement, Statements},
    state::Conversation,
};

/// A statement without room for its text is recorded by its name. A longer name is not kept, and pins the session.
const MAX_UNCOUNTED_NAME: usize = 1 << 10;

impl Conversation {
    /// A message that prepares a statement which the server does not have.
    pub(super) fn prepare(&mut self, name: Vec<u8>) -> Option<BytesMut> {
        if self.server.skipping_to_sync {
            return None; // and this, too
        }
        if self.asked.ends(&name) {
            return None;
        }
        let statement = self.prepared.by_name.get_mut(&name).filter(|statement| !statement.is_here)?;
        let mut message = BytesMut::new();
        put_message(&mut message, b'P', |body| body.put_slice(statement.parse.as_deref().unwrap_or_default()));
        (statement.is_here, statement.is_stale, self.prepared.missing) = (true, false, self.prepared.missing - 1);
        statement.is_told_here = false;
        self.prepared.server_has_unnamed |= name.is_empty();
        self.asked.push_back(Asked::OurParse(name));
        Some(message)
    }

    /// Keeps a statement whose Parse the server has answered.
    pub(super) fn remember(&mut self, parse: Vec<u8>) {
        let name = until_nul(&parse).unwrap_or_default().to_vec();
        self.prepared.strays.retain(|stray| *stray != name);
        self.forget(&name);
        let meaning = self.prepared.reads_by.meaning(&parse);
        let parse = Some(parse).filter(|parse| self.room.take(parse.len()));
        if parse.is_none() && name.len() > MAX_UNCOUNTED_NAME {
            self.server.is_out_of_step = true;
            return;
        }
        self.prepared.textless += usize::from(parse.is_none());
        let parsed_in = Some(self.prepared.batch);
        let statement =
            Statement { parse, is_here: true, columns: None, is_stale: false, is_told_here: false, meaning, parsed_in };
        self.prepared.by_name.insert(name, statement);
    }

    /// Keeps a statement that no server has seen. The caller has taken the room for its text.
    pub(super) fn remember_without_server(&mut self, name: Vec<u8>, parse: Vec<u8>) {
        let (meaning, parse) = (self.prepared.reads_by.meaning(&parse), Some(parse));
        let statement = Statement {
            parse,
            is_here: false,
            columns: None,
            is_stale: false,
            is_told_here: false,
            meaning,
            parsed_in: None,
        };
        self.prepared.by_name.insert(name, statement);
        self.prepared.missing += 1;
    }

    /// Forgets the statement of this `name`; without one, all statements that have a name, as `DEALLOCATE ALL` does.
    pub(super) fn forget_statements(&mut self, name: Option<&[u8]>) {
        match name {
            Some(name) => self.forget(name),
            None => {
                let named: Vec<_> = self.prepared.by_name.keys().filter(|name| !name.is_empty()).cloned().collect();
                named.iter().for_each(|name| self.forget(name));
            }
        }
    }

    pub(super) fn forget(&mut self, name: &[u8]) {
        if let Some(statement) = self.prepared.by_name.remove(name) {
            self.prepared.portals.retain(|names| statement_of(names) != Some(name));
            self.prepared.textless -= usize::from(statement.parse.is_none());
            self.room.free(statement.parse.map_or(0, |parse| parse.len()));
            self.prepared.missing -= usize::from(!statement.is_here);
            if self.prepared.misread > 0 {
                self.count_misread();
            }
        }
    }

    /// Applies the settings that the server has just reported.
    pub(super) fn note_reported_settings(&mut self) {
        let Statements { by_name, reads_by, batch, .. } = &mut self.prepared;
        for statement in by_name.values_mut().filter(|one| one.parsed_in == Some(*batch)) {
            if statement.meaning != reads_by.meaning(statement.parse.as_deref().unwrap_or_default()) {
                statement.meaning = Meaning::Unknown;
            }
        }
        self.count_misread();
    }

    /// Counts the statements that another server would read otherwise, since it would read their texts by the settings
    /// of now.
    fn count_misread(&mut self) {
        self.prepared.misread = self.prepared.by_name.values().filter(|one| one.is_here && self.differs(one)).count();
    }

    fn differs(&self, statement: &Statement) -> bool {
        statement.meaning != self.prepared.reads_by.meaning(statement.parse.as_deref().unwrap_or_default())
    }

    /// Whether the server will report the settings that earlier messages have changed, without further input.
    pub(super) fn may_report_settings(&self) -> bool {
        !self.server.in_copy_in && self.asked.iter().any(|one| matches!(one, Asked::Query | Asked::Call | Asked::Sync))
    }

    /// Whether [`Self::would_misread`] cannot decide yet, because a pipelined query may change the settings.
    pub(super) fn needs_settings_for(&self, name: &[u8]) -> bool {
        self.prepared.missing > 0
            && self.prepared.by_name.get(name).is_some_and(|one| one.meaning.depends_on_settings())
            && self.lacks(name)
            && self.may_report_settings()
    }

    /// Whether the server lacks a statement that it would not read as the one before has. Whoever is told so can
    /// prepare it anew.
    pub(super) fn would_misread(&self, name: &[u8]) -> bool {
        self.prepared.missing > 0
            && self.lacks(name)
            && self.prepared.by_name.get(name).is_some_and(|one| self.differs(one))
    }
}
