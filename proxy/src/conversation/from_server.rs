//! What a server says: which question it answers, what the client hears of it, and what it tells of the session.

use ogel_pgwire::{ServerMessage, sqlstate};

use super::{
    asked::{Asked, Awaited},
    checks,
    messages::until_nul,
    position::{POSITION, Told},
    reading::{Passed, Way},
    report::{EMPTY_DATABASE, ENDED_STATEMENT, REPORT, Report},
    room::{MAX_BACKLOG, MOST_OF_ONE},
    state::Conversation,
};

/// SQLSTATE of a process that ends because another one has crashed.
const CRASH_SHUTDOWN: &str = "57P02";
/// The bytes of a description that are looked at: enough for 65,535 parameters, and for more columns than there can be.
const LONGEST_DESCRIPTION: usize = (256 << 10) + 2;

/// Whether a server that was asked nothing says that it ends: the compute stops, say, or `idle_session_timeout` is
/// over.
fn says_good_bye(tag: u8, body: &[u8]) -> bool {
    // A process that ends at once only warns.
    let is_last = |message: ServerMessage| match tag {
        b'E' => ["FATAL", "PANIC"].contains(&message.severity.as_str()),
        _ => [sqlstate::ADMIN_SHUTDOWN, CRASH_SHUTDOWN].contains(&message.sqlstate.as_str()),
    };
    ServerMessage::parse(body).is_ok_and(is_last)
}

impl Conversation {
    /// What the server says; returns what the client shall hear.
    pub fn server_says(&mut self, bytes: &[u8]) -> Passed {
        let (mut passed, mut at) = (Passed::Part(0..0), 0);
        while at < bytes.len() {
            if !self.server.message.has_begun() {
                if !self.server.message.begin(bytes, &mut at) {
                    break;
                }
                if self.server.may_answer_ignored_syncs
                    && !matches!(self.server.message.tag(), b'Z' | b'E' | b'N' | b'S' | b'A')
                {
                    self.drop_ignored_syncs();
                }
                (self.server.message.way, self.server.message.wanted) = self.way_of_answer();
                self.server.message.pass_head(bytes, at, &mut passed);
            }
            if self.server.message.go_on(bytes, &mut at, &mut passed) {
                self.server.message.end();
                match (self.server.message.way, self.server.message.tag()) {
                    (Way::Waits | Way::Stays, b'S') => self.hear_setting(bytes, &mut passed),
                    (Way::Waits, b'A') => {
                        self.name_sender();
                        self.server.message.release(bytes, &mut passed);
                    }
                    // The client needs nothing of it: another one will do.
                    (Way::Waits, tag) if self.is_free() && says_good_bye(tag, &self.server.message.kept) => {
                        self.server.farewell = self.server.message.whole();
                    }
                    (Way::Waits, _) => self.server.message.release(bytes, &mut passed),
                    (Way::Stays, b'E') if self.asked.front() == Some(&Asked::Refusal) => {
                        passed.insert(bytes, &checks::refusal());
                    }
                    _ => {}
                }
                self.answer();
                self.release_client();
            } else if self.server.message.way == Way::Waits && self.server.message.kept.len() > MOST_OF_ONE {
                if self.server.message.kept.starts_with(REPORT) {
                    (self.server.message.way, self.server.message.wanted) = (Way::Stays, 0);
                } else {
                    self.server.message.release(bytes, &mut passed);
                }
            }
        }
        passed
    }

    /// What becomes of the message that the server has begun, and how many of its bytes the proxy reads.
    #[inline]
    fn way_of_answer(&self) -> (Way, usize) {
        let is_ours = matches!(self.asked.front(), Some(Asked::Ours { .. }));
        match (self.server.message.tag(), self.asked.front()) {
            // A setting may be for the proxy, and so may be an error that answers nothing.
            (b'S' | b'A', _) | (b'E' | b'N', None) => (Way::Waits, 0),
            (b'1', Some(Asked::OurParse(_) | Asked::StandIn(_) | Asked::Wait))
            | (b'2', Some(Asked::OurBind))
            | (b'3', Some(Asked::OurClose(_) | Asked::Leftover | Asked::Mark | Asked::WaitClose)) => (Way::Stays, 0),
            (b't' | b'T' | b'n', Some(Asked::OurDescribe(_))) => (Way::Stays, LONGEST_DESCRIPTION),
            (b't' | b'T', Some(Asked::Describe(_))) => (Way::Passes, LONGEST_DESCRIPTION),
            (b'T', Some(Asked::DescribePortal(_))) if !self.prepared.portals.is_empty() => {
                (Way::Passes, LONGEST_DESCRIPTION)
            }
            (b'E', Some(Asked::Refusal)) => (Way::Stays, 0),
            // The client has heard what there is to say of its statements.
            (b'N', Some(asked)) if asked.is_ours() => (Way::Stays, 0),
            (b'Z', Some(Asked::OurSync)) => (Way::Stays, 1),
            (b'Z', _) => (if is_ours { Way::Stays } else { Way::Passes }, 1),
            (b'E', _) if is_ours => (Way::Stays, usize::MAX),
            _ if is_ours => (Way::Stays, 0),
            _ => (Way::Passes, 0),
        }
    }

    /// Looks whether the client's next message still has to wait.
    fn release_client(&mut self) {
        let is_owed = match self.client.held_for {
            Some(Awaited::Statement) => self.asked.has_ours(),
            Some(Awaited::Parts) => self.asked.has_sync(),
            // The SQL will not end within a copy, which needs the client's next messages.
            Some(Awaited::Sql) => !self.server.in_copy_in && self.asked.iter().any(Asked::is_sql),
            Some(Awaited::Wait) => self.asked.iter().any(Asked::is_part_of_wait),
            Some(Awaited::Settings) => self.may_report_settings(),
            Some(Awaited::Backlog) => !self.server.in_copy_in && self.asked.bytes() > MAX_BACKLOG / 2,
            None => return,
        };
        if !is_owed {
            self.client.has_checked_columns = self.client.held_for.take() == Some(Awaited::Statement);
        }
    }

    /// Has a notification name its sender by the number that the client knows. Whoever has the server that the client
    /// was told of by now gets the other number: clients pass over their own.
    fn name_sender(&mut self) {
        let Some(sender) = self.server.message.kept.first_chunk_mut::<4>() else { return };
        if *sender == self.server.process {
            *sender = self.client.process;
        } else if *sender == self.client.process {
            *sender = self.server.process;
        }
    }

    fn hear_setting(&mut self, bytes: &[u8], passed: &mut Passed) {
        if let Some(report) = self.server.message.kept.strip_prefix(REPORT) {
            let report = Report::parse(report);
            // What only the proxy has ended is still the client's.
            if !self.server.tells_ended_statements && !matches!(self.asked.front(), Some(Asked::Ours { .. })) {
                report.ended.iter().for_each(|name| self.forget_statements(name.as_deref()));
            }
            self.news.has_new_settings |= report.has_new_settings;
            self.session.has_numbers = report.has_numbers;
            self.keep_session(report.session);
        } else if let Some(name) = self.server.message.kept.strip_prefix(ENDED_STATEMENT) {
            self.server.tells_ended_statements = true;
            if !matches!(self.asked.front(), Some(Asked::Ours { .. })) {
                let name = until_nul(name).filter(|name| !name.is_empty()).map(<[u8]>::to_vec);
                self.forget_statements(name.as_deref());
            }
        } else if let Some(name) = self.server.message.kept.strip_prefix(EMPTY_DATABASE) {
            self.news.database_to_empty = until_nul(name).map(<[u8]>::to_vec);
        } else if let Some(value) = self.server.message.kept.strip_prefix(POSITION) {
            self.news.position = Told::parse(value).map(Box::new);
        } else if !self.hear_position() && !matches!(self.asked.front(), Some(Asked::Ours { .. })) {
            if self.prepared.reads_by.hear(&self.server.message.kept) {
                self.note_reported_settings();
            }
            self.server.message.release(bytes, passed);
        }
    }

    /// Notes what the message answers that the server has just ended.
    fn answer(&mut self) {
        let (tag, front) = (self.server.message.tag(), self.asked.front());
        match (tag, front) {
            (b'Z', _) => self.ready(),
            (b'E', Some(Asked::Ours { is_needed })) => {
                let error = ServerMessage::parse(&self.server.message.kept);
                let text = error.map_or_else(|error| error.to_string(), |error| error.message);
                self.news.failure = self.news.failure.take().or(is_needed.then_some(text));
            }
            // An error in a simple query or a Sync skips nothing: ReadyForQuery follows.
            (b'E', None | Some(Asked::Query | Asked::Call | Asked::Sync)) => {}
            (b'E', Some(asked)) if asked.is_part_of_wait() => self.fail_wait(),
            (b'E', _) => self.skip(),
            (b't', Some(Asked::Describe(_))) => self.hear_types(),
            (b'T' | b'n', Some(Asked::OurDescribe(_) | Asked::Describe(_) | Asked::DescribePortal(_))) => {
                self.hear_columns();
            }
            (b'1', Some(Asked::Parse(_) | Asked::OurParse(_) | Asked::StandIn(_) | Asked::Wait))
            | (b'2', Some(Asked::Bind(_) | Asked::OurBind))
            | (b'3', Some(Asked::Close(_) | Asked::OurClose(_) | Asked::Leftover | Asked::Mark | Asked::WaitClose))
            | (b'C' | b's' | b'I', Some(Asked::Execute)) => {
                match self.asked.pop_front() {
                    Some(Asked::Parse(parse)) => self.remember(parse),
                    Some(Asked::OurParse(name)) if !name.is_empty() && !self.prepared.by_name.contains_key(&name) => {
                        self.prepared.strays.push(name);
                    }
                    Some(Asked::WaitClose) => self.note_closed_wait(),
                    Some(Asked::Bind(names)) => self.note_portal(names),
                    Some(Asked::Execute) => self.server.ignored_syncs = 0,
                    Some(Asked::Close(Some(name))) => {
                        self.prepared.strays.retain(|stray| *stray != name);
                        self.forget(&name);
                    }
                    _ => {}
                }
                self.forget_copies();
            }
            (b'1' | b'2' | b'3', _) => self.server.is_out_of_step = true,
            (b'G', Some(Asked::Execute | Asked::Query)) => self.begin_copy(),
            _ => {}
        }
    }

    /// Takes a ReadyForQuery: all that is owed up to the answer to a query or a Sync is answered.
    fn ready(&mut self) {
        self.prepared.batch += 1;
        self.server.in_transaction = self.server.message.kept.first() != Some(&b'I');
        (self.server.in_copy_in, self.server.ignored_syncs) = (false, 0);
        if !self.server.in_transaction {
            self.prepared.portals.clear();
        }
        let is_sync = |asked: &Asked| matches!(asked, Asked::Sync | Asked::OurSync | Asked::MaybeSync);
        let ends = |asked: &Asked| is_sync(asked) || matches!(asked, Asked::Query | Asked::Call | Asked::Ours { .. });
        let Some(at) = self.asked.iter().position(ends) else {
            self.server.is_out_of_step = true;
            return;
        };
        match self.asked.pop_up_to(at) {
            Some(Asked::Query) => self.forget(b""), // a simple query ends the statement without a name
            Some(Asked::MaybeSync) => self.note_read_sync(),
            _ => {}
        }
        self.server.may_answer_ignored_syncs &= !self.asked.is_empty();
        self.forget_copies();
    }

    /// An error has answered a part of a wait, and what was behind it is skipped.
    fn fail_wait(&mut self) {
        self.note_failed_wait();
        self.skip();
        // The client hears the answer to the proxy's Sync in place of its query's ReadyForQuery.
        if self.asked.front() == Some(&Asked::OurSync) {
            self.asked.pop_front();
            self.asked.push_front(Asked::Sync);
        }
    }

    /// After an error the server skips everything up to the next Sync, queries included.
    fn skip(&mut self) {
        self.server.in_copy_in = false;
        self.skip_to_sync();
        self.note_failed_copy();
    }

    fn skip_to_sync(&mut self) {
        if matches!(self.asked.front(), Some(Asked::Parse(parse)) if parse.first() == Some(&0)) {
            self.forget(b""); // the server has done so before it read the new one
        }
        while let Some(asked) = self.asked.front() {
            if matches!(asked, Asked::Sync | Asked::OurSync | Asked::MaybeSync) {
                return;
            }
            match self.asked.pop_front() {
                Some(Asked::OurParse(name)) => {
                    if let Some(statement) = self.prepared.by_name.get_mut(&name).filter(|statement| statement.is_here)
                    {
                        (statement.is_here, self.prepared.missing) = (false, self.prepared.missing + 1);
                    }
                }
                Some(Asked::OurDescribe(name)) => {
                    if let Some(statement) = self.prepared.by_name.get_mut(&name).filter(|statement| statement.is_here)
                    {
                        // Nobody knows what the statement returns by now.
                        (statement.is_stale, self.prepared.has_stale) = (true, true);
                    }
                }
                Some(Asked::OurClose(name)) if !name.is_empty() => self.prepared.strays.push(name),
                Some(Asked::StandIn(name)) => self.prepared.strays.retain(|stray| *stray != name),
                Some(Asked::Query) => self.prepared.server_has_unnamed = true, // it may still be there
                _ => {}
            }
        }
        self.server.skipping_to_sync = true;
    }

    /// Some clients send a Sync with the query that begins a copy, and another one after the copy. The server ignores
    /// the first.
    fn begin_copy(&mut self) {
        let end = self.asked.iter().position(|asked| *asked == Asked::CopyEnd);
        self.server.in_copy_in = end.is_none();
        let mut left = end.map_or(self.asked.len(), |end| end + 1);
        let ignored = &mut self.server.ignored_syncs;
        self.asked.retain(|asked| {
            let is_within = left > 0;
            left = left.saturating_sub(1);
            *ignored += usize::from(is_within && *asked == Asked::Sync);
            !(is_within && matches!(asked, Asked::Sync | Asked::CopyEnd))
        });
        // A copy that was begun by the extended protocol still needs a Sync.
        self.client.owes_sync |= self.asked.front() == Some(&Asked::Execute) && !self.asked.has_sync();
    }
}
