//! What a client and its servers say to each other, message by message. No I/O.
//!
//! A client has one server at a time, and may have another one in its next transaction. Messages pass as they are, with these exceptions:
//!
//! - What a client had prepared on another server is prepared here before the first message that needs it. If it returns other columns by now, the client is
//!   told so as by a server of its own: see [`checks`].
//! - Answers to what only the proxy has asked for are left out, and so is what the server tells the proxy: what it has of the session, and which database
//!   should have none (see `compute-ext/session_report.c`).
//! - Notifications that the client sends itself have its process number, which it was told at its login, whichever server it has.
//! - Good-byes stay here: the server goes on with somebody else, and so does a client that needs nothing of a server which stops.
//!
//! Statements keep the names that the client gave them, since a server has one client at a time. So `DEALLOCATE` and `EXECUTE` find them.
//!
//! This file has the state, and what can be asked of it. [`from_client`] and [`from_server`] change it by what is said, [`statements`](mod@statements)
//! keeps what is prepared, [`moving`] takes it to another server, and [`listening`] does so with `LISTEN`.

mod asked;
mod checks;
mod copies;
mod from_client;
mod from_server;
mod listening;
mod meaning;
mod moving;
mod reading;
mod refusing;
mod report;
mod room;
mod statements;
mod waiting;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use bytes::BytesMut;
use ogel_pgwire::{ServerMessage, put_server_message, sqlstate};

use asked::{Asked, Awaited, Owed};
pub use listening::{Listening, Position, Source, Told};
use meaning::Settings;
pub use reading::Passed;
use reading::Reading;
pub use refusing::Refusing;
pub use report::{DEFAULTS, Defaults, REPORT, Remains, Report, read_defaults};
use report::{statements, tie, until_nul};
use room::Room;
pub use room::Taken;
use statements::Statement;

/// A client's side of it all, from its login to its end.
#[derive(Debug)]
pub struct Conversation {
    client: Reading,
    server: Reading,
    asked: Owed,
    /// After an error, the server reads on until this.
    skips_to_sync: bool,
    waiting: waiting::Waiting,
    /// A copy by the client, within which the server ignores a Sync.
    copies: bool,
    /// The client has run something since it has ended a copy: that may be one, too.
    may_copy: bool,
    /// How many it ignores, unless the copy fails before the server reads them.
    ignored: usize,
    /// That has happened, or not: see [`Asked::MaybeSync`].
    is_unsure: bool,
    /// The client has begun something, and not said that it ends.
    is_open: bool,
    /// What the server said last: `I` outside of a transaction.
    state: u8,
    /// What was answered is none of what was asked.
    is_lost: bool,
    has_left: bool,
    statements: BTreeMap<Vec<u8>, Statement>,
    room: Room,
    /// How many statements have no text.
    textless: usize,
    /// By which a server reads a text, as the client was told.
    reads_by: Settings,
    /// How many statements of the server would mean something else to another one.
    misread: usize,
    /// What the session's settings take of the room.
    settings_bytes: usize,
    /// And the channels to which it listens by a feed.
    channel_bytes: usize,
    /// How many statements the server does not have.
    missing: usize,
    /// Some are stale.
    has_stale: bool,
    /// The client's next message waits for this.
    awaits: Option<Awaited>,
    /// It has waited for what the server says of its statement.
    has_checked: bool,
    /// The last portals of this transaction, with their statements, as in [`Asked::Bind`].
    portals: VecDeque<Vec<u8>>,
    /// The server tells at once which statements SQL has ended.
    tells_ends: bool,
    /// The server has these, though SQL has ended them for the client.
    strays: Vec<Vec<u8>>,
    /// What the server has told of the session; none, if it cannot.
    session: Option<Vec<u8>>,
    has_numbers: bool,
    /// The same two, before the last server was met.
    had: (Option<Vec<u8>>, bool),
    /// The server may have a statement without a name, which is not the client's perhaps.
    has_unnamed: bool,
    /// What others have prepared there.
    to_close: Vec<Vec<u8>>,
    /// What the client calls itself, and whether the server must hear that.
    name: String,
    is_unknown: bool,
    has_new_settings: bool,
    /// One that a statement needs without other sessions.
    database_to_empty: Option<Vec<u8>>,
    failure: Option<String>,
    /// How far the session has heard notifications, when the proxy has asked.
    told: Option<Box<Told>>,
    /// What the server has said of its end while the client needed nothing of it.
    farewell: Vec<u8>,
    /// With which settings the session has begun, and what its server has made of them.
    defaults: Defaults,
    found_defaults: Defaults,
    stamp: u64,
    /// Process numbers: what the client was told, and that of its server.
    told_process: [u8; 4],
    process: [u8; 4],
}

impl Conversation {
    /// That of a client which calls itself so.
    pub fn named(self, name: String) -> Self {
        Self { name, ..self }
    }

    /// Of a client that was told these settings at its login.
    pub fn greeted(self, head: &[u8]) -> Self {
        Self { reads_by: Settings::told(head), ..self }
    }

    /// Of a client whose session has begun with these settings.
    pub fn begun_with(self, defaults: Defaults) -> Self {
        Self { defaults, ..self }
    }

    /// One that has room beside others.
    pub fn beside(self, taken: Taken) -> Self {
        Self { room: Room::beside(taken), ..self }
    }

    /// After the login, where the client was told the number of a process. `reports`: the server tells what it has of the session.
    pub fn new(reports: bool, told_process: [u8; 4]) -> Self {
        Self {
            client: Reading::default(),
            server: Reading::default(),
            asked: Owed::default(),
            skips_to_sync: false,
            waiting: waiting::Waiting::default(),
            copies: false,
            may_copy: false,
            ignored: 0,
            is_unsure: false,
            is_open: false,
            state: b'I',
            is_lost: false,
            has_left: false,
            statements: BTreeMap::new(),
            room: Room::default(),
            textless: 0,
            reads_by: Settings::default(),
            misread: 0,
            settings_bytes: 0,
            channel_bytes: 0,
            missing: 0,
            has_stale: false,
            awaits: None,
            has_checked: false,
            portals: VecDeque::new(),
            tells_ends: false,
            strays: Vec::new(),
            session: reports.then(Vec::new),
            has_numbers: false,
            had: (None, false),
            has_unnamed: false,
            to_close: Vec::new(),
            name: String::new(),
            is_unknown: false,
            has_new_settings: false,
            database_to_empty: None,
            failure: None,
            told: None,
            farewell: Vec::new(),
            defaults: Defaults::default(),
            found_defaults: Defaults::default(),
            stamp: 0,
            told_process,
            process: told_process,
        }
    }

    /// Whether the server must answer something before it hears more of the client.
    pub fn checks(&self) -> bool {
        self.awaits.is_some()
    }

    /// Nobody waits for them once what began them is answered.
    #[inline]
    fn forget_copies(&mut self) {
        while self.asked.has_copy_end() && matches!(self.asked.front(), Some(Asked::CopyEnd)) {
            self.asked.pop_front();
        }
    }

    /// The client has said good-bye, or gone.
    pub fn client_leaves(&mut self) {
        self.has_left = true;
    }

    /// Whether it has.
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// Whether the server can answer all that the client has said, and be ready after it, without another word of the client.
    pub fn is_complete(&self) -> bool {
        self.client.is_between() && !self.is_open && !self.copies && !self.is_unsure
    }

    /// Whether the server waits for rows of the client, or may wait for its Sync after a copy that has failed.
    pub fn waits_for_client(&self) -> bool {
        self.copies || self.is_unsure && self.skips_to_sync
    }

    /// Whether the server owes nothing.
    pub fn is_answered(&self) -> bool {
        self.asked.is_empty() && self.server.is_between()
    }

    /// What the server has said last, if it ends.
    pub fn farewell(&self) -> &[u8] {
        &self.farewell
    }

    /// What a client hears whose server has gone while it was asked something. `why`: the connection has broken.
    pub fn last_words(&self, why: Option<io::Error>) -> BytesMut {
        let mut words = BytesMut::from(&self.farewell[..]);
        if let Some(why) = why.filter(|_| words.is_empty() && self.server.is_between()) {
            let error = format!("the connection to the database has broken: {why}");
            let error = ServerMessage::fatal(sqlstate::CONNECTION_FAILURE, error);
            let error = error.with_detail("Nobody knows whether the last statement was carried out.");
            put_server_message(&mut words, &error);
        }
        words
    }

    /// What binds the client to this server.
    pub fn tie(&self) -> Option<&str> {
        let Some(session) = &self.session else { return Some("the server does not tell what the session has") };
        match tie(session) {
            _ if self.is_lost => Some("an answer to nothing that was asked"),
            _ if self.textless > 0 => Some("long prepared statements"),
            _ if self.misread > 0 => Some("a statement that was prepared in another encoding, or with other strings"),
            b"" => None,
            tie => Some(str::from_utf8(tie).unwrap_or("something")),
        }
    }

    /// Whether the client could go on elsewhere: nothing is under way, and nothing ties it to the server.
    pub fn is_free(&self) -> bool {
        self.is_idle() && self.tie().is_none()
    }

    /// Whether nothing is under way.
    fn is_idle(&self) -> bool {
        self.is_answered() && self.is_complete() && self.state == b'I' && !self.skips_to_sync
    }

    /// Whether the client may miss something elsewhere: the last numbers of sequences, or a statement that it has prepared by SQL, whose tables may be
    /// gone for now.
    pub fn may_miss(&self) -> bool {
        let mut statements = self.session.iter().flat_map(|session| statements(session));
        self.has_numbers || statements.any(|(_, is_setting)| !is_setting)
    }

    /// Whether roles or databases have got other settings, once.
    pub fn take_new_settings(&mut self) -> bool {
        std::mem::take(&mut self.has_new_settings)
    }

    /// The database that a statement needs without other sessions, once.
    pub fn take_database_to_empty(&mut self) -> Option<Vec<u8>> {
        self.database_to_empty.take()
    }

    /// Why the session cannot go on, once.
    pub fn take_failure(&mut self) -> Option<String> {
        self.failure.take()
    }
}

#[cfg(test)]
pub mod model;
#[cfg(test)]
mod tests;
