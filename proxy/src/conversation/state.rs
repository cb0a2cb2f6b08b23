//! What a conversation knows, grouped by who sets it, and what can be asked of that.

use std::io;

use bytes::BytesMut;
use ogel_pgwire::{ServerMessage, put_server_message, sqlstate};

use super::{
    asked::{Asked, Awaited, Owed},
    meaning::Settings,
    position::Told,
    prepared::Statements,
    reading::Reading,
    report::{Defaults, statements, tie},
    room::{Room, Taken},
};
use crate::own_writes::OwnWrites;

/// The protocol between one client and its servers, from its login to its end.
#[derive(Debug, Default)]
pub struct Conversation {
    pub(super) client: ClientSide,
    pub(super) server: ServerSide,
    /// The client's messages and the proxy's own that the server has not answered yet.
    pub(super) asked: Owed,
    pub(super) prepared: Statements,
    pub(super) session: SessionState,
    pub(super) waiting: Waiting,
    pub(super) news: News,
    pub(super) room: Room,
}

/// What the client's login and its messages set.
#[derive(Debug, Default)]
pub(super) struct ClientSide {
    pub message: Reading,
    /// The client has sent a message of the extended protocol, and no Sync behind it.
    pub owes_sync: bool,
    /// The client has sent a Query or an Execute since its last CopyDone or CopyFail.
    pub may_begin_copy_in: bool,
    /// The answer that the client's next message has to wait for.
    pub held_for: Option<Awaited>,
    /// The message that was held has had the columns of its statement compared.
    pub has_checked_columns: bool,
    /// The client is in a transaction that only the proxy has answered: see [`super::probe`].
    pub in_probe_transaction: bool,
    pub has_left: bool,
    pub application_name: String,
    /// The process number in the client's BackendKeyData.
    pub process: [u8; 4],
}

/// What the present server's answers set.
#[derive(Debug, Default)]
pub(super) struct ServerSide {
    pub message: Reading,
    /// The status in the last ReadyForQuery is not `I`.
    pub in_transaction: bool,
    /// After an error in the extended protocol, the server discards messages up to the next Sync.
    pub skipping_to_sync: bool,
    /// The server has sent CopyInResponse, and ignores each Sync until the copy ends.
    pub in_copy_in: bool,
    /// Syncs that the server ignores, unless the copy fails before it reads them.
    pub ignored_syncs: usize,
    /// A copy has failed, and nobody knows which Syncs the server has ignored: see [`Asked::MaybeSync`].
    pub may_answer_ignored_syncs: bool,
    /// The server has answered something that nobody has asked. It is never given to another client.
    pub is_out_of_step: bool,
    /// The server tells at once which statements SQL has ended; older ones tell it in their next report.
    pub tells_ended_statements: bool,
    /// The server shows another `application_name` than the client's.
    pub lacks_application_name: bool,
    /// The error with which the server has ended while the client needed nothing of it.
    pub farewell: Vec<u8>,
    /// The settings to which `RESET` goes back on this server.
    pub defaults: Defaults,
    pub process: [u8; 4],
}

/// What servers have reported of the session, so that the next one can be given the same.
#[derive(Debug, Default)]
pub(super) struct SessionState {
    /// The last value of `ogel.session`; none if servers do not report.
    pub report: Option<Vec<u8>>,
    /// The server may know `currval()` of a sequence.
    pub has_numbers: bool,
    /// `report` and `has_numbers` from before the present server was met, in case that one refuses.
    pub before_meeting: (Option<Vec<u8>>, bool),
    /// The settings with which the session has begun.
    pub defaults: Defaults,
    /// Equals the stamp of a server's remains if nothing has changed since the client left that server.
    pub stamp: u64,
    /// What `report` takes of the room.
    pub settings_bytes: usize,
    /// What the channels take of the room to which the client listens by a feed.
    pub channel_bytes: usize,
}

/// A client's waits for its own writes: see [`super::waiting`].
#[derive(Debug, Default)]
pub(super) struct Waiting {
    pub own: Option<Box<OwnWrites>>,
    /// A wait for this position stands in front of the client's next message, with no Sync in between.
    pub asked: Option<ogel_ids::Lsn>,
    pub sync: SyncBehind,
}

/// Whether the proxy sends a Sync behind a simple query or function call that has a wait in front of it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncBehind {
    #[default]
    No,
    Always,
    /// The client's own messages before it have had no Sync: if one of those fails, the server must go on skipping.
    IfWaitFails,
    WaitHasFailed,
}

/// What servers have told the proxy itself. Each piece is taken once.
#[derive(Debug, Default)]
pub(super) struct News {
    /// Roles or databases have got other settings.
    pub has_new_settings: bool,
    /// A statement needs this database without other sessions.
    pub database_to_empty: Option<Vec<u8>>,
    /// The error of a query that the session cannot do without.
    pub failure: Option<String>,
    /// How far the session has heard notifications, when the proxy has asked.
    pub position: Option<Box<Told>>,
}

impl Conversation {
    /// A conversation after the login, where the client was told the number of a `process`. `reports`: servers tell
    /// what they have of the session.
    pub fn new(reports: bool, process: [u8; 4]) -> Self {
        let mut talk = Self::default();
        (talk.client.process, talk.server.process) = (process, process);
        talk.session.report = reports.then(Vec::new);
        talk
    }

    pub fn named(mut self, application_name: String) -> Self {
        self.client.application_name = application_name;
        self
    }

    /// Takes the settings by which a server reads texts from `head`, the ParameterStatus messages of the client's
    /// login.
    pub fn greeted(mut self, head: &[u8]) -> Self {
        self.prepared.reads_by = Settings::told(head);
        self
    }

    pub fn begun_with(mut self, defaults: Defaults) -> Self {
        self.session.defaults = defaults;
        self
    }

    /// The conversation shares its room with the other clients of its compute.
    pub fn beside(self, taken: Taken) -> Self {
        Self { room: Room::beside(taken), ..self }
    }

    /// Whether the server must answer something before it hears more of the client.
    pub fn is_holding_client(&self) -> bool {
        self.client.held_for.is_some()
    }

    /// Drops the ends of copies that the server never began: they get no answer of their own.
    #[inline]
    pub(super) fn forget_copies(&mut self) {
        while self.asked.has_copy_end() && matches!(self.asked.front(), Some(Asked::CopyEnd)) {
            self.asked.pop_front();
        }
    }

    /// The client has said good-bye, or gone.
    pub fn client_leaves(&mut self) {
        self.client.has_left = true;
    }

    pub fn has_left(&self) -> bool {
        self.client.has_left
    }

    /// Whether the server can answer all that the client has said, and be ready after it, without another word of the
    /// client.
    pub fn is_complete(&self) -> bool {
        self.client.message.is_between()
            && !self.client.owes_sync
            && !self.server.in_copy_in
            && !self.server.may_answer_ignored_syncs
    }

    /// Whether the server waits for rows of the client, or may wait for its Sync after a copy that has failed.
    pub fn waits_for_client(&self) -> bool {
        self.server.in_copy_in || self.server.may_answer_ignored_syncs && self.server.skipping_to_sync
    }

    /// Whether the server owes nothing.
    pub fn is_answered(&self) -> bool {
        self.asked.is_empty() && self.server.message.is_between()
    }

    /// What the server has said last, if it ends.
    pub fn farewell(&self) -> &[u8] {
        &self.server.farewell
    }

    /// What a client hears whose server has gone while it was asked something. `why`: the connection has broken.
    pub fn last_words(&self, why: Option<io::Error>) -> BytesMut {
        let mut words = BytesMut::from(&self.server.farewell[..]);
        if let Some(why) = why.filter(|_| words.is_empty() && self.server.message.is_between()) {
            let error = format!("lost the connection to the database: {why}");
            let error = ServerMessage::fatal(sqlstate::CONNECTION_FAILURE, error);
            let error = error.with_detail("The last statement may or may not have been executed.");
            put_server_message(&mut words, &error);
        }
        words
    }

    /// What binds the client to this server.
    pub fn tie(&self) -> Option<&str> {
        let Some(session) = &self.session.report else { return Some("the server does not report session state") };
        match tie(session) {
            _ if self.server.is_out_of_step => Some("an unexpected server response"),
            _ if self.prepared.textless > 0 => Some("long prepared statements"),
            _ if self.prepared.misread > 0 => {
                Some("a statement prepared with different encoding or string literal settings")
            }
            b"" => None,
            tie => Some(str::from_utf8(tie).unwrap_or("something")),
        }
    }

    /// Whether the client could go on elsewhere: nothing is under way, and nothing ties it to the server.
    pub fn is_free(&self) -> bool {
        self.is_idle() && self.tie().is_none()
    }

    /// Whether the client has received only complete messages.
    pub fn is_between_messages(&self) -> bool {
        self.server.message.is_between()
    }

    /// Whether nothing is under way.
    pub fn is_idle(&self) -> bool {
        self.is_answered() && self.is_complete() && !self.server.in_transaction && !self.server.skipping_to_sync
    }

    /// Whether the client may miss something elsewhere: the last numbers of sequences, or a statement that it has
    /// prepared by SQL, whose tables may be gone for now.
    pub fn may_miss(&self) -> bool {
        let mut statements = self.session.report.iter().flat_map(|session| statements(session));
        self.session.has_numbers || statements.any(|(_, is_setting)| !is_setting)
    }

    /// Whether roles or databases have got other settings, once.
    pub fn take_new_settings(&mut self) -> bool {
        std::mem::take(&mut self.news.has_new_settings)
    }

    /// The database that a statement needs without other sessions, once.
    pub fn take_database_to_empty(&mut self) -> Option<Vec<u8>> {
        self.news.database_to_empty.take()
    }

    /// Why the session cannot go on, once.
    pub fn take_failure(&mut self) -> Option<String> {
        self.news.failure.take()
    }
}
