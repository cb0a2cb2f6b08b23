//! The events of messages that a destination has refused. They are retried between new messages, in batches that are
//! halved after a refusal and doubled after a success, so that only the events that cause a refusal remain.

use std::{collections::VecDeque, mem};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    event::Event,
    outbox::{BACKOFF_S, MAX_WAITING},
    pace::{Pace, nth_delay},
};

/// A resolved finding that is still refused this long after its end is dropped.
const KEEP_RESOLVED_S: u32 = 24 * 3600;

/// The list from which a retried message was taken.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Untested,
    Isolated,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedEvents {
    /// Refused only together with others.
    untested: VecDeque<Event>,
    /// Refused in a message of their own.
    isolated: VecDeque<Event>,
    batch: usize,
    #[serde(skip)]
    refused_at: Option<Timestamp>,
    #[serde(skip)]
    refusals: usize,
}

impl RefusedEvents {
    pub fn count(&self) -> usize {
        self.untested.len() + self.isolated.len()
    }

    /// Takes the events of a refused message. Returns the number of events that it has dropped.
    pub fn add(&mut self, events: Vec<Event>, now: Timestamp, pace: Pace) -> u64 {
        (self.refused_at, self.refusals) = (Some(now), self.refusals.saturating_add(1));
        let before = self.count() + events.len();
        if events.len() == 1 {
            let is_recent = |event: &Event| event.ended_at.is_none_or(|at| !pace.has_passed(KEEP_RESOLVED_S, at, now));
            self.isolated.extend(events.into_iter().filter(is_recent));
        } else {
            self.batch = events.len() / 2;
            self.untested = events.into_iter().chain(mem::take(&mut self.untested)).collect();
        }
        while self.count() > 2 * MAX_WAITING {
            self.isolated.pop_front().or_else(|| self.untested.pop_back());
        }
        (before - self.count()) as u64
    }

    /// An event must not arrive after a newer one of the same finding.
    pub fn remove(&mut self, is_outdated: impl Fn(&Event) -> bool) {
        self.untested.retain(|event| !is_outdated(event));
        self.isolated.retain(|event| !is_outdated(event));
    }

    /// The events of the next retry, if one is due.
    pub fn take_due(&mut self, now: Timestamp, pace: Pace) -> Option<(Vec<Event>, Source)> {
        let delay_s = if self.untested.is_empty() { nth_delay(&BACKOFF_S, self.refusals) } else { BACKOFF_S[0] };
        if self.refused_at.is_some_and(|at| !pace.has_passed(delay_s, at, now)) {
            None
        } else if self.untested.is_empty() {
            Some((vec![self.isolated.pop_front()?], Source::Isolated))
        } else {
            Some((self.untested.drain(..self.batch.clamp(1, self.untested.len())).collect(), Source::Untested))
        }
    }

    /// The destination has accepted a message. `source` is `None` for a new one.
    pub fn note_accepted(&mut self, source: Option<Source>) {
        match source {
            Some(Source::Untested) => self.batch = self.batch.saturating_mul(2),
            // The receiver has been repaired, so it probably accepts the others too.
            Some(Source::Isolated) => self.retry_all(),
            None => self.refused_at = None,
        }
    }

    /// Makes all events due, in one message.
    pub fn retry_all(&mut self) {
        self.untested.append(&mut self.isolated);
        (self.batch, self.refused_at, self.refusals) = (self.untested.len(), None, 0);
    }
}
