//! A queue: the message that is being delivered, the events for the next one, and the events that were refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    event::{Event, Message},
    outcome::{Failure, FailureKind},
    pace::{Pace, nth_delay},
    refused::{RefusedEvents, Source},
};

/// Further events about projects are dropped and counted. Those about the cluster have as many places again.
pub const MAX_WAITING: usize = 2000;
/// The pause after each message about projects that fail, or recover, in the same check.
const GROUP_PAUSE_S: [u32; 4] = [15, 30, 300, 1800];
/// A group is forgotten if it has had no message for this long after its pause.
const GROUP_MEMORY_S: u32 = 600;
pub const BACKOFF_S: [u32; 7] = [5, 10, 20, 40, 60, 120, 300];
/// A refused message is set aside after this many attempts. Until then it keeps its ID, in case the refusal is brief.
const UNCHANGED_ATTEMPTS: usize = 3;
const MAX_THROTTLED_S: u32 = 3600;
const GONE_S: u32 = 24 * 3600;
/// A new event shortens this pause to the usual backoff.
const NO_MAILBOX_S: u32 = 1800;
/// A longer attempt is reported as an error while it continues.
const SLOW_S: u32 = 60;

/// Not saved, so a restart retries at once.
#[derive(Clone, Default)]
struct Attempts {
    sending_since: Option<Timestamp>,
    delivered_at: Option<Timestamp>,
    attempted_at: Option<Timestamp>,
    /// Set if the last attempt failed.
    failure: Option<Failure>,
    failed: usize,
    /// Why the last message was set aside.
    refusal: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Group {
    messages: usize,
    sent_at: Timestamp,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbox {
    message: Option<Message>,
    /// Set if `message` consists of refused events.
    source: Option<Source>,
    /// The last event of each finding. An end replaces a beginning, whose time it also contains.
    waiting: BTreeMap<String, Event>,
    refused: RefusedEvents,
    dropped: u64,
    groups: BTreeMap<String, Group>,
    #[serde(skip)]
    attempts: Attempts,
}

/// Findings about the cluster are few and urgent, so they belong to no group.
fn group_of(event: &Event) -> Option<String> {
    event.project.as_ref().map(|_| format!("{} {:?}", event.check, event.state))
}

impl Outbox {
    pub fn push(&mut self, event: &Event) {
        let limit = if event.project.is_some() { MAX_WAITING } else { 2 * MAX_WAITING };
        if self.waiting.len() < limit || self.waiting.contains_key(&event.id) {
            self.waiting.insert(event.id.clone(), event.clone());
            self.refused.remove(|older| older.id == event.id);
        } else {
            self.dropped += 1;
        }
        if let Some(Failure { kind: kind @ FailureKind::NoMailbox, .. }) = &mut self.attempts.failure {
            *kind = FailureKind::Unavailable;
        }
    }

    pub fn message(&self) -> Option<&Message> {
        self.message.as_ref()
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len() + self.refused.count() + self.message.as_ref().map_or(0, |message| message.events.len())
    }

    pub fn delivered_at(&self) -> Option<Timestamp> {
        self.attempts.delivered_at
    }

    pub fn attempted_at(&self) -> Option<Timestamp> {
        self.attempts.attempted_at
    }

    pub fn error(&self) -> Option<&str> {
        let refusal = self.attempts.refusal.as_ref().filter(|_| self.source.is_some() || self.refused.count() > 0);
        self.attempts.failure.as_ref().map(|failure| &failure.reason).or(refusal).map(String::as_str)
    }

    /// Whether an attempt may begin.
    pub fn is_ready(&self, now: Timestamp, pace: Pace) -> bool {
        let Attempts { sending_since, attempted_at, failure, failed, .. } = &self.attempts;
        let has_paused = |(failure, at): (&Failure, Timestamp)| {
            pace.has_passed(nth_delay(&BACKOFF_S, *failed), at, now)
                && match failure.kind {
                    FailureKind::Throttled(seconds) => {
                        Pace::default().has_passed(seconds.min(MAX_THROTTLED_S), at, now)
                    }
                    FailureKind::Gone => pace.has_passed(GONE_S, at, now),
                    FailureKind::NoMailbox => pace.has_passed(NO_MAILBOX_S, at, now),
                    FailureKind::Unavailable | FailureKind::Refused => true,
                }
        };
        sending_since.is_none() && failure.as_ref().zip(*attempted_at).is_none_or(has_paused)
    }

    pub fn report_if_slow(&mut self, now: Timestamp) {
        if self.attempts.sending_since.is_some_and(|since| Pace::default().has_passed(SLOW_S, since, now)) {
            self.attempts.failure.get_or_insert_with(|| "the server has not responded for a minute".into());
        }
    }

    /// Creates the next message if there is none, and events are due. New events come first. Returns whether it did.
    pub fn compose(&mut self, destination: i64, now: Timestamp, pace: Pace) -> bool {
        if self.message.is_some() {
            return false;
        }
        if let Some(events) = self.take_due(now, pace) {
            self.message = Some(Message::new(destination, now, events, mem::take(&mut self.dropped)));
        } else if let Some((events, source)) = self.refused.take_due(now, pace) {
            (self.message, self.source) = (Some(Message::new(destination, now, events, 0)), Some(source));
        }
        self.message.is_some()
    }

    /// All waiting events, if any of them is due.
    fn take_due(&mut self, now: Timestamp, pace: Pace) -> Option<Vec<Event>> {
        let has_paused = |group: &Group, further_s: u32| {
            pace.has_passed(nth_delay(&GROUP_PAUSE_S, group.messages) + further_s, group.sent_at, now)
        };
        self.groups.retain(|_, group| !has_paused(group, GROUP_MEMORY_S));
        let is_due = |event| group_of(event).and_then(|key| self.groups.get(&key)).is_none_or(|one| has_paused(one, 0));
        if !self.waiting.values().any(is_due) {
            return None;
        }
        let events: Vec<Event> = mem::take(&mut self.waiting).into_values().collect();
        for key in BTreeSet::from_iter(events.iter().filter_map(group_of)) {
            let messages = self.groups.get(&key).map_or(1, |group| group.messages.saturating_add(1));
            self.groups.insert(key, Group { messages, sent_at: now });
        }
        Some(events)
    }

    /// No other attempt begins until [`Self::record`] is called.
    pub fn begin(&mut self, now: Timestamp) {
        self.attempts.sending_since = Some(now);
    }

    /// Takes the result of the attempt that has just ended.
    pub fn record(&mut self, now: Timestamp, pace: Pace, failure: Option<Failure>) {
        let attempts = &mut self.attempts;
        // The destination was disabled and enabled meanwhile, so the result is that of another queue.
        if attempts.sending_since.take().is_none() {
            return;
        }
        (attempts.attempted_at, attempts.failed) = (Some(now), attempts.failed.saturating_add(1));
        let is_last = self.source.is_some() || attempts.failed >= UNCHANGED_ATTEMPTS;
        match failure {
            None => {
                (attempts.delivered_at, attempts.failure, attempts.failed) = (Some(now), None, 0);
                self.message = None;
                self.refused.note_accepted(self.source.take());
            }
            Some(Failure { kind: FailureKind::Refused, reason }) if is_last && self.message.is_some() => {
                (attempts.refusal, attempts.failure, attempts.failed) = (Some(reason), None, 0);
                self.set_aside(now, pace);
            }
            failure => attempts.failure = failure,
        }
    }

    fn set_aside(&mut self, now: Timestamp, pace: Pace) {
        let Some(Message { events, dropped, .. }) = self.message.take() else { return };
        self.source = None;
        self.dropped += dropped + self.refused.add(events, now, pace);
        self.refused.remove(|event| self.waiting.contains_key(&event.id));
    }

    pub fn retry_now(&mut self) {
        self.attempts.attempted_at = None;
        self.refused.retry_all();
    }
}
