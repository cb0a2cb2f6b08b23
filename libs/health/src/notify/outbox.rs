//! The queue of one destination: one message that is retried until it is accepted, and the events for the next one.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    event::{Event, Message},
    pace::{Pace, nth_delay},
};

/// Further events about projects are dropped and counted. Those about the cluster have as many places again.
pub const MAX_WAITING: usize = 2000;
/// The pause after each message about projects that fail, or recover, in the same check.
const GROUP_PAUSE_S: [u32; 4] = [15, 30, 300, 1800];
/// A group is forgotten if it has had no message for this long after its pause.
const GROUP_MEMORY_S: u32 = 600;
const BACKOFF_S: [u32; 7] = [5, 10, 20, 40, 60, 120, 300];

/// The outcome of a destination's deliveries since the control plane started.
#[derive(Debug, Clone, Default)]
pub struct DeliveryState {
    pub delivered_at: Option<Timestamp>,
    /// Set if the last attempt failed.
    pub error: Option<String>,
    pub(super) attempted_at: Option<Timestamp>,
    failed_attempts: usize,
}

#[derive(Serialize, Deserialize)]
struct Group {
    messages: usize,
    sent_at: Timestamp,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbox {
    message: Option<Message>,
    /// The last event of each finding. An end replaces a beginning, whose time it also contains.
    waiting: BTreeMap<String, Event>,
    dropped: u64,
    groups: BTreeMap<String, Group>,
    #[serde(skip)]
    pub state: DeliveryState,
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
        } else {
            self.dropped += 1;
        }
    }

    pub fn message(&self) -> Option<&Message> {
        self.message.as_ref()
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len() + self.message.as_ref().map_or(0, |message| message.events.len())
    }

    pub fn is_backing_off(&self, now: Timestamp, pace: Pace) -> bool {
        let DeliveryState { attempted_at, failed_attempts, .. } = self.state;
        let delay_s = nth_delay(&BACKOFF_S, failed_attempts);
        failed_attempts > 0 && attempted_at.is_some_and(|at| !pace.has_passed(delay_s, at, now))
    }

    /// Puts all waiting events into a new message, if any of them is due. Returns whether it did.
    pub fn compose(&mut self, destination: i64, now: Timestamp, pace: Pace) -> bool {
        let has_paused = |group: &Group, further_s: u32| {
            pace.has_passed(nth_delay(&GROUP_PAUSE_S, group.messages) + further_s, group.sent_at, now)
        };
        self.groups.retain(|_, group| !has_paused(group, GROUP_MEMORY_S));
        let is_due = |event| group_of(event).and_then(|key| self.groups.get(&key)).is_none_or(|one| has_paused(one, 0));
        if self.message.is_some() || !self.waiting.values().any(is_due) {
            return false;
        }
        let events: Vec<Event> = mem::take(&mut self.waiting).into_values().collect();
        for key in BTreeSet::from_iter(events.iter().filter_map(group_of)) {
            let messages = self.groups.get(&key).map_or(1, |group| group.messages.saturating_add(1));
            self.groups.insert(key, Group { messages, sent_at: now });
        }
        self.message = Some(Message::new(destination, now, events, mem::take(&mut self.dropped)));
        true
    }

    pub fn record(&mut self, at: Timestamp, result: Result<(), String>) {
        let state = &mut self.state;
        (state.attempted_at, state.error) = (Some(at), result.err());
        if state.error.is_some() {
            state.failed_attempts = state.failed_attempts.saturating_add(1);
        } else {
            (state.delivered_at, state.failed_attempts, self.message) = (Some(at), 0, None);
        }
    }
}
