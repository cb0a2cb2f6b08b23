//! Notifications that a feed has heard and some listener has not. No I/O.
//!
//! Each is kept once, however many wait for it. A listener is woken only for its own channels.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    mem,
};

use bytes::{BufMut, Bytes, BytesMut};
use ogel_pgwire::put_message;

use super::{
    loss::Loss,
    memory::{Charge, Limit},
};
use crate::conversation::{Position, Told};

/// What a notification takes beside its text.
const ENTRY_BYTES: usize = 96;
/// Of a notification's body, before the channel.
const SENDER_BYTES: usize = 4;

pub const TOO_SLOW: Loss = "the client did not read them in time";
pub const NOT_KEPT: Loss = "the database discarded them before the proxy reconnected";
pub const RESTARTED: Loss = "the database restarted before confirming that it had sent all notifications";
pub const UNHEARD_RUN: Loss = "the database may have run while the proxy was not listening";
const ACCESS_ENDED: Loss = "the client's role was dropped, has a new password, or may have lost its right to log in";

/// Names a listener.
pub type Id = u64;

/// Who a listener is.
#[derive(Clone, Copy)]
pub struct Who {
    /// By its OID.
    pub role: u32,
    /// The process number that it takes for its own.
    pub process: [u8; 4],
}

struct Entry {
    /// Behind it.
    end: Position,
    /// Of a NotificationResponse: sender, channel, payload.
    body: Bytes,
}

fn channel_of(body: &[u8]) -> &[u8] {
    body.get(SENDER_BYTES..).and_then(|rest| rest.split(|byte| *byte == 0).next()).unwrap_or_default()
}

struct Member<W> {
    waker: W,
    /// Its server has sent it all up to here. While its channels are not known: how far the feed was when it came.
    after: Position,
    /// Sorted. None are known while it leaves its server.
    channels: Vec<Vec<u8>>,
    /// Number of the first entry that it may still need.
    next: Option<u64>,
    who: Who,
    loss: Option<Loss>,
}

/// `first ≤ next ≤ first + entries.len()` for each member, and `entries[0]` is somebody's `next`.
pub struct Backlog<W> {
    /// How far the feed has come; term 0 before its first connection.
    heard: Position,
    /// The compute of that term has stopped, and has sent all.
    is_complete: bool,
    /// Nothing more will be heard.
    loss: Option<Loss>,
    /// Those that there are, by their OIDs.
    roles: HashSet<u32>,
    entries: VecDeque<Entry>,
    first: u64,
    charge: Charge,
    members: HashMap<Id, Member<W>>,
    last_id: Id,
    by_channel: HashMap<Vec<u8>, HashSet<Id>>,
    /// Members whose channels are not known: all is kept for them.
    unsettled: usize,
    /// How many members have each `next`.
    waiting: BTreeMap<u64, usize>,
}

impl<W> Backlog<W> {
    pub fn new(charge: Charge) -> Self {
        Self {
            heard: Position::default(),
            is_complete: false,
            loss: None,
            roles: HashSet::new(),
            entries: VecDeque::new(),
            first: 0,
            charge,
            members: HashMap::new(),
            last_id: 0,
            by_channel: HashMap::new(),
            unsettled: 0,
            waiting: BTreeMap::new(),
        }
    }

    /// How far the feed has come.
    pub fn heard(&self) -> Position {
        self.heard
    }

    /// What the kept notifications take.
    pub fn bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// The shared limit that prevents this backlog from growing.
    pub fn exceeded(&self) -> Option<Limit> {
        self.charge.exceeded()
    }

    /// Whether nothing more will be heard.
    pub fn is_lost(&self) -> bool {
        self.loss.is_some()
    }

    /// A connection of the feed begins there. That must be where the last one has ended, or the beginning of the very
    /// next compute (H74).
    pub fn begin(&mut self, start: Position) -> Result<(), Loss> {
        match self.heard {
            Position { term: 0, .. } => {}
            heard if heard == start => {}
            heard if heard.term == start.term => return Err(NOT_KEPT),
            _ if !self.is_complete => return Err(RESTARTED),
            heard if heard.term + 1 != start.term => return Err(UNHEARD_RUN),
            _ if start.offset > 0 => return Err(NOT_KEPT),
            _ => {}
        }
        (self.heard, self.is_complete) = (start, false);
        Ok(())
    }

    /// The feed has sent all up to there.
    pub fn advance(&mut self, offset: u64) {
        self.heard.offset = offset;
    }

    /// The compute stops, and has sent all.
    pub fn complete(&mut self) {
        self.is_complete = true;
    }

    /// A notification that ends at this offset. Wakes those who had nothing to hear before.
    pub fn hear(&mut self, offset: u64, body: Bytes, wake: impl Fn(&W)) {
        self.advance(offset);
        let listeners = self.by_channel.get(channel_of(&body));
        if listeners.is_none() && self.unsettled == 0 {
            return;
        }
        let (number, mut woken) = (self.end(), 0);
        for id in listeners.into_iter().flatten() {
            if let Some(member) = self.members.get_mut(id).filter(|member| member.next.is_none()) {
                member.next = Some(number);
                woken += 1;
                wake(&member.waker);
            }
        }
        if woken > 0 {
            *self.waiting.entry(number).or_default() += woken;
        }
        self.charge.add(ENTRY_BYTES + body.len());
        self.entries.push_back(Entry { end: self.heard, body });
    }

    /// Nothing more will be heard. Each listener is told so when it has all that was.
    pub fn lose(&mut self, loss: Loss, wake: impl Fn(&W)) {
        self.loss = Some(loss);
        self.members.values().for_each(|member| wake(&member.waker));
    }

    /// Gives up the slowest listeners, until no more than so much is kept.
    pub fn shed(&mut self, most_bytes: usize, wake: impl Fn(&W)) {
        let (mut left, mut kept_from) = (self.bytes(), self.first);
        for entry in &self.entries {
            if left <= most_bytes {
                break;
            }
            (left, kept_from) = (left - ENTRY_BYTES - entry.body.len(), kept_from + 1);
        }
        self.cut_all(|member| member.next.is_some_and(|next| next < kept_from), TOO_SLOW, wake);
    }

    /// These roles may log in. Listeners of other roles are disconnected, because they have no backend to terminate.
    pub fn note_roles(&mut self, roles: HashSet<u32>, wake: impl Fn(&W)) {
        self.cut_all(|member| !roles.contains(&member.who.role), ACCESS_ENDED, wake);
        self.roles = roles;
    }

    /// A client is about to leave a server of this term. Refused unless the feed hears that one, and has heard of the
    /// client's role.
    pub fn enter(&mut self, term: u64, who: Who, waker: W) -> Option<Id> {
        if self.heard.term != term || self.is_complete || self.is_lost() || !self.roles.contains(&who.role) {
            return None;
        }
        self.last_id += 1;
        let member = Member { waker, after: self.heard, channels: Vec::new(), next: None, who, loss: None };
        self.members.insert(self.last_id, member);
        self.unsettled += 1;
        self.move_next(self.last_id, Some(self.end()));
        Some(self.last_id)
    }

    /// It has left its server, which has told this.
    pub fn settle(&mut self, id: Id, Told { position, mut channels }: Told) {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.loss.is_none()) else { return };
        // What the feed had heard before is not kept (H73).
        if position < member.after || channels.is_empty() {
            return self.cut(id, NOT_KEPT);
        }
        channels.sort();
        for channel in &channels {
            self.by_channel.entry(channel.clone()).or_default().insert(id);
        }
        (member.after, member.channels) = (position, channels);
        self.unsettled -= 1;
    }

    /// It has a server again, or has gone.
    pub fn leave(&mut self, id: Id) {
        self.cut(id, NOT_KEPT);
        self.members.remove(&id);
    }

    /// Why a listener will not hear everything, even if some is still kept for it.
    pub fn loss_of(&self, id: Id) -> Option<Loss> {
        self.members.get(&id).and_then(|member| member.loss).or(self.loss)
    }

    /// The next messages for a listener, about `most_bytes` of them; nothing behind `until`, where its new server has
    /// begun. Empty when there are none now. None when it has all up to `until`.
    pub fn take(&mut self, id: Id, until: Option<Position>, most_bytes: usize) -> Result<Option<BytesMut>, Loss> {
        let member = self.members.get(&id).ok_or(NOT_KEPT)?;
        member.loss.map_or(Ok(()), Err)?;
        let (mut messages, mut next) = (BytesMut::new(), None);
        let from = member.next.unwrap_or(self.end());
        for (number, entry) in (from..).zip(self.entries.range((from - self.first) as usize..)) {
            let channel = channel_of(&entry.body);
            if entry.end <= member.after || member.channels.binary_search_by(|one| one[..].cmp(channel)).is_err() {
                continue;
            }
            if messages.len() >= most_bytes || until.is_some_and(|until| entry.end > until) {
                next = Some(number);
                break;
            }
            put_notification(&mut messages, &entry.body, member.who.process);
        }
        self.move_next(id, next);
        match self.loss {
            _ if !messages.is_empty() => Ok(Some(messages)),
            _ if until.is_some_and(|until| until <= self.heard) => Ok(None),
            Some(loss) => Err(loss),
            None => Ok(Some(messages)),
        }
    }

    /// The number that the next entry gets.
    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn cut_all(&mut self, is_meant: impl Fn(&Member<W>) -> bool, loss: Loss, wake: impl Fn(&W)) {
        let meant: Vec<Id> = self.members.iter().filter(|(_, member)| is_meant(member)).map(|(id, _)| *id).collect();
        for id in meant {
            self.cut(id, loss);
            self.members.get(&id).into_iter().for_each(|member| wake(&member.waker));
        }
    }

    /// Keeps nothing for a listener any more.
    fn cut(&mut self, id: Id, loss: Loss) {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.loss.is_none()) else { return };
        member.loss = Some(loss);
        self.unsettled -= usize::from(member.channels.is_empty());
        for channel in mem::take(&mut member.channels) {
            if self.by_channel.get_mut(&channel).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.by_channel.remove(&channel);
            }
        }
        self.move_next(id, None);
    }

    /// Forgets the entries that nobody needs afterwards.
    fn move_next(&mut self, id: Id, next: Option<u64>) {
        let before = self.members.get_mut(&id).and_then(|member| mem::replace(&mut member.next, next));
        next.into_iter().for_each(|next| *self.waiting.entry(next).or_default() += 1);
        if let Some((before, count)) = before.and_then(|before| Some((before, self.waiting.get_mut(&before)?))) {
            *count -= 1;
            if *count == 0 {
                self.waiting.remove(&before);
            }
        }
        let needed = self.waiting.first_key_value().map_or(self.end(), |(number, _)| *number);
        for entry in self.entries.drain(..(needed - self.first) as usize) {
            self.charge.release(ENTRY_BYTES + entry.body.len());
        }
        self.first = needed;
        if self.entries.is_empty() {
            self.entries.shrink_to(64);
        }
    }
}

/// Clients pass over what they take for their own, and what comes by the feed never is: somebody else has that process
/// number by now.
fn put_notification(messages: &mut BytesMut, body: &[u8], own_process: [u8; 4]) {
    put_message(messages, b'A', |message| match body.strip_prefix(&own_process) {
        Some(rest) => {
            message.put_i32(i32::MAX);
            message.put_slice(rest);
        }
        None => message.put_slice(body),
    });
}

#[cfg(test)]
mod tests;
