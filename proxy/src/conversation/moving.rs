//! A change of servers: what a client leaves on one, and what the next one must hear before the client's own words.

use bytes::{BufMut, BytesMut};
use ogel_pgwire::{put_message, put_text};

use super::{
    asked::{Asked, Owed},
    meaning::Settings,
    messages::put_name,
    reading::Reading,
    report::{self, Defaults, Remains, stamp, statements},
    state::Conversation,
};

/// What binds a session to its server that has more of them than the proxy keeps.
const LONG_SETTINGS: &[u8] = b"long settings";

impl Conversation {
    /// Keeps what another server must have of the session, or remembers that it cannot be given one.
    pub(super) fn keep_session(&mut self, mut session: Vec<u8>) {
        self.room.free(std::mem::take(&mut self.session.settings_bytes));
        if self.room.take(session.len()) {
            self.session.settings_bytes = session.len();
        } else {
            session = LONG_SETTINGS.to_vec();
        }
        self.session.report = Some(session);
    }

    /// Begins the session with the state that the login of its first server produced: `head` has that login's
    /// ParameterStatus messages. Returns whether the client was greeted with other settings.
    pub fn adopt_login(&mut self, head: &[u8], defaults: &Defaults, session: &[u8]) -> bool {
        if self.session.report.is_some() {
            self.keep_session(session.to_vec());
        }
        let differs = self.session.defaults != *defaults;
        if differs {
            (self.session.defaults, self.prepared.reads_by) = (defaults.clone(), Settings::told(head));
        }
        differs
    }

    pub fn application_name(&self) -> &str {
        &self.client.application_name
    }

    /// The client lets go of the server.
    pub fn leave(&mut self) -> Remains {
        self.session.stamp = stamp();
        let named = self.prepared.by_name.iter().filter(|(name, one)| one.is_here && !name.is_empty());
        let mut prepared: Vec<_> = named.map(|(name, _)| name.clone()).collect();
        prepared.extend(self.prepared.server_has_unnamed.then(Vec::new));
        prepared.extend_from_slice(&self.prepared.strays);
        let session = self.session.report.clone().unwrap_or_default();
        let name =
            if self.server.lacks_application_name { String::new() } else { self.client.application_name.clone() };
        let (has_numbers, defaults) = (self.session.has_numbers, self.server.defaults.clone());
        Remains { stamp: self.session.stamp, name, session, prepared, has_numbers, defaults }
    }

    /// The client goes on with another server, or the same one. Returns what that must have answered before it hears
    /// the client's own words: they would mean something else to a server that has refused.
    pub fn meet(&mut self, remains: &Remains) -> BytesMut {
        let mut messages = BytesMut::new();
        self.server.farewell = Vec::new();
        if remains.stamp == self.session.stamp && self.session.stamp != 0 {
            return messages;
        }
        self.server.defaults = remains.defaults_for(&self.session.defaults);
        self.server.lacks_application_name = remains.name != self.client.application_name;
        self.session.before_meeting = (self.session.report.clone(), self.session.has_numbers);
        (self.session.has_numbers, self.prepared.server_has_unnamed) = (false, false);
        for statement in self.prepared.by_name.values_mut() {
            (statement.is_here, statement.is_stale, statement.is_told_here) = (false, false, false);
        }
        (self.prepared.missing, self.prepared.has_stale) = (self.prepared.by_name.len(), false);
        let session = self.session.report.clone().unwrap_or_default();
        self.prepared.to_close.clear();
        self.prepared.strays.clear();
        if remains.are_only_prepared(&session, &self.session.defaults) {
            self.prepared.to_close.clone_from(&remains.prepared);
            return messages;
        }
        let mut ask = |statement: &[u8], is_needed| {
            put_message(&mut messages, b'Q', |body| {
                body.put_slice(statement);
                body.put_u8(0);
            });
            self.asked.push_back(Asked::Ours { is_needed });
        };
        if let Some(query) = remains.cleaning(&session, &self.session.defaults) {
            ask(query.as_bytes(), true);
        }
        // Only the settings must succeed: nothing may be done without them, while a prepared statement may have lost
        // its tables.
        for (statement, is_setting) in statements(&session) {
            if !is_setting || remains.session != session {
                ask(statement, is_setting);
            }
        }
        messages
    }

    /// What the server must hear with the client's next words, or, if it `is_silent`, before it says any.
    pub fn closings(&mut self, is_silent: bool) -> BytesMut {
        self.session.before_meeting = (None, false); // it is here to stay
        let mut messages = BytesMut::new();
        if std::mem::take(&mut self.server.lacks_application_name) {
            put_message(&mut messages, b'Q', |body| put_text(body, &report::naming(&self.client.application_name)));
            self.asked.push_back(Asked::Ours { is_needed: false });
        }
        let is_silent = is_silent && !self.prepared.to_close.is_empty();
        for name in std::mem::take(&mut self.prepared.to_close) {
            put_name(&mut messages, b'C', &name);
            self.asked.push_back(Asked::Leftover);
        }
        if is_silent {
            put_message(&mut messages, b'S', |_| {});
            self.asked.push_back(Asked::OurSync);
        }
        messages
    }

    /// Notes the number of the server process that the client has now.
    pub fn set_process(&mut self, process: [u8; 4]) {
        self.server.process = process;
    }

    /// The server that was met has refused: the client is as it was before.
    pub fn retreat(&mut self) {
        let (session, has_numbers) = std::mem::take(&mut self.session.before_meeting);
        self.session.has_numbers = has_numbers;
        session.into_iter().for_each(|session| self.keep_session(session));
        self.asked = Owed::default();
        (self.server.message, self.news.failure) = (Reading::default(), None);
        self.session.stamp = 0; // the one before, too, has to hear again what it shall have
    }
}
