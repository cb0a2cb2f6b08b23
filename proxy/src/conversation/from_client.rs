//! What a client says: what the server hears of it, and which answers that makes it owe.

use super::{
    asked::{Asked, Awaited},
    messages::{LONGEST_NAMES, describes_portal, names_of, statement_of, until_nul},
    reading::{Passed, Way},
    room::{MAX_BACKLOG, MOST_OF_ONE},
    state::Conversation,
};

/// The bytes of a Bind that are kept for its names.
const BOUND_NAMES: usize = 1 << 10;

/// The statement that a message needs, as far as it was read.
fn needed(tag: u8, body: &[u8]) -> Option<&[u8]> {
    match tag {
        b'B' => until_nul(&body[until_nul(body)?.len() + 1..]),
        // A name that is in use is refused; the empty one is not.
        b'P' => until_nul(body),
        _ => until_nul(body.strip_prefix(b"S")?),
    }
}

impl Conversation {
    /// What the client says; returns what the server shall hear, and how many bytes that covers. The rest must wait
    /// while the conversation [`is_holding_client`](Self::is_holding_client). This is called again then, also if no
    /// byte is left.
    pub fn client_says(&mut self, bytes: &[u8]) -> (Passed, usize) {
        let (mut passed, mut at) = (Passed::Part(0..0), 0);
        if self.client.message.is_between() {
            self.end_wait(bytes, &mut passed);
        }
        while !self.client.has_left {
            if !self.client.message.has_begun() && !self.begin_message(bytes, &mut at, &mut passed) {
                break;
            }
            let has_ended = self.client.message.go_on(bytes, &mut at, &mut passed);
            if self.client.message.way == Way::Waits && !self.provide_statement(bytes, at, has_ended, &mut passed) {
                break;
            }
            if !has_ended {
                break; // all bytes are taken
            }
            self.client.message.end();
            self.ask();
            self.end_wait(bytes, &mut passed);
            if self.client.message.tag() == b'S' {
                self.mark_end_of_copy().into_iter().for_each(|mark| passed.insert(bytes, &mark));
            }
        }
        (passed, at)
    }

    /// Reads the head of the client's next message. False if there is none to go on with.
    #[inline(always)]
    fn begin_message(&mut self, bytes: &[u8], at: &mut usize, passed: &mut Passed) -> bool {
        if *at == bytes.len() || self.is_holding_client() {
            return false;
        }
        if self.asked.bytes() > MAX_BACKLOG && !self.server.in_copy_in {
            // The server can buffer its answers to thousands of messages. The Flush makes it send them.
            passed.insert(bytes, b"H\0\0\0\x04");
            self.client.held_for = Some(Awaited::Backlog);
            return false;
        }
        if !self.client.message.begin(bytes, at) {
            return false;
        }
        let tag = self.client.message.tag();
        match tag {
            b'X' => {
                self.client.message.end();
                self.client.has_left = true;
                return false;
            }
            b'P' => self.client.message.wanted = MOST_OF_ONE + 1,
            b'C' | b'D' => self.client.message.wanted = LONGEST_NAMES,
            b'B' => self.client.message.wanted = BOUND_NAMES,
            _ => {}
        }
        self.wait_before(bytes, *at, passed);
        let prepared = &self.prepared;
        let may_differ =
            prepared.missing > 0 || prepared.has_stale || self.asked.has_ours() || !prepared.strays.is_empty();
        if may_differ && matches!(tag, b'B' | b'D' | b'P') {
            self.client.message.way = Way::Waits;
        }
        self.client.message.pass_head(bytes, *at, passed);
        true
    }

    /// Lets a Parse, Bind or Describe go on once its statement's name is read, behind what gives the server that
    /// statement. False if the client is held until the server has answered something.
    fn provide_statement(&mut self, bytes: &[u8], at: usize, has_ended: bool, passed: &mut Passed) -> bool {
        let (tag, kept) = (self.client.message.tag(), &self.client.message.kept);
        let name = needed(tag, kept);
        if name.is_none() && !has_ended && kept.len() <= LONGEST_NAMES {
            return true;
        }
        let name = name.filter(|name| tag != b'P' || !name.is_empty()).map(<[u8]>::to_vec);
        let is_told = tag == b'B' && has_ended && describes_portal(&bytes[at..], kept);
        let has_checked = std::mem::take(&mut self.client.has_checked_columns);
        if let Some(name) = name {
            let has_one = self.prepared.by_name.contains_key(&name);
            if !self.server.skipping_to_sync && self.asked.leaves_open(&name, has_one) {
                self.client.held_for = Some(Awaited::Parts);
                return false;
            }
            if tag != b'P' && self.needs_settings_for(&name) {
                self.client.held_for = Some(Awaited::Settings);
                return false;
            }
            let is_misread = tag != b'P' && self.would_misread(&name);
            let question = match tag {
                b'P' => self.question_of_new(&name),
                _ if has_checked || is_told || is_misread => self.await_deallocation(&name),
                _ => self.question(&name).or_else(|| self.await_deallocation(&name)),
            };
            if let Some(question) = question {
                passed.insert(bytes, &question);
                return false;
            }
            let first = match tag {
                b'P' => self.make_way(&name),
                _ if is_misread || has_checked && self.is_stale(&name) => Some(self.refuse()),
                _ => {
                    let close = if self.has(&name) { None } else { self.close_stray(&name) };
                    close.into_iter().for_each(|close| passed.insert(bytes, &close));
                    self.prepare(name)
                }
            };
            first.into_iter().for_each(|first| passed.insert(bytes, &first));
        }
        self.client.message.release(bytes, passed);
        true
    }

    /// Notes what the message asks for that the client has just ended.
    fn ask(&mut self) {
        let (tag, kept) = (self.client.message.tag(), &mut self.client.message.kept);
        match tag {
            b'E' | b'Q' => self.client.may_begin_copy_in = true,
            b'c' | b'f' => self.client.may_begin_copy_in = false,
            _ => {}
        }
        let asked = match tag {
            b'S' if self.server.in_copy_in => {
                self.server.ignored_syncs += 1;
                return;
            }
            b'S' => {
                (self.server.skipping_to_sync, self.client.owes_sync) = (false, false);
                Asked::Sync
            }
            _ if self.server.skipping_to_sync => return,
            b'Q' => {
                self.prepared.server_has_unnamed = false;
                Asked::Query
            }
            b'F' => Asked::Call,
            b'P' => {
                self.prepared.server_has_unnamed |= kept.first() == Some(&0);
                Asked::Parse(std::mem::take(kept))
            }
            b'B' => {
                let names = names_of(kept);
                let statement = statement_of(names).filter(|_| names[0] == 0);
                let is_told = statement.is_some_and(|name| {
                    self.prepared.by_name.get(name).is_some_and(|one| one.is_told_here) && !self.asked.ends(name)
                });
                Asked::Bind(if is_told { Vec::new() } else { names.to_vec() })
            }
            b'D' => {
                let name = kept.get(1..).and_then(until_nul).unwrap_or_default().to_vec();
                if kept.first() == Some(&b'S') { Asked::Describe(name) } else { Asked::DescribePortal(name) }
            }
            b'E' => Asked::Execute,
            b'C' => Asked::Close(kept.strip_prefix(b"S").and_then(until_nul).map(<[u8]>::to_vec)),
            b'c' | b'f' if self.server.in_copy_in => {
                self.server.in_copy_in = false;
                return;
            }
            b'c' | b'f' => Asked::CopyEnd,
            _ => return, // a part of a copy, or a wish to hear what there is
        };
        self.client.owes_sync |= matches!(tag, b'P' | b'B' | b'D' | b'E' | b'C');
        self.asked.push_back(asked);
        self.forget_copies();
    }
}
