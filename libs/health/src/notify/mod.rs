//! Turns the findings of successive assessments into messages for each destination (G7).
//!
//! | Module | Purpose |
//! |---|---|
//! | [`event`] | The beginning or end of a finding, and the message that contains several of them |
//! | `tracker` | Decides when a finding has begun and when it has ended |
//! | `queues` | The outboxes of one destination: one for each refused recipient, and one for the others |
//! | `outbox` | One queue, with grouping and backoff |
//! | `refused` | Retries the events of refused messages in smaller batches |
//! | [`outcome`] | The result of an attempt |
//! | [`format`] | Formats a message for a webhook, a chat or an e-mail |

pub mod event;
pub mod format;
mod outbox;
pub mod outcome;
mod pace;
mod queues;
mod refused;
#[cfg(test)]
mod tests;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use ogel_diagnostics::cluster::DiagnosticStatus::Failed;
use serde::{Deserialize, Serialize};

use self::{
    event::{Event, Message},
    outcome::Outcome,
    queues::Queues,
    tracker::Tracker,
};
pub use self::{
    pace::Pace,
    queues::{DeliveryState, Recipients},
};
use crate::findings::{self, Finding};

/// The check of the finding that represents all failures of the cluster for a project's destinations.
const REDACTED_CHECK: &str = "cluster";
const HEARTBEAT_S: u32 = 60;

/// An enabled destination.
#[derive(Debug, Clone, Default)]
pub struct Subscriber {
    pub id: i64,
    /// The ID of the only project that it is notified of.
    pub project: Option<String>,
    pub failures_only: bool,
    pub is_heartbeat: bool,
}

impl Subscriber {
    fn wants(&self, event: &Event) -> bool {
        let is_in_scope = match &self.project {
            None => event.check != REDACTED_CHECK,
            Some(_) => event.check == REDACTED_CHECK || event.project == self.project,
        };
        let is_about_itself = event.project.is_none() && event.subject == findings::destination_subject(self.id);
        is_in_scope && !is_about_itself && !self.is_heartbeat && (event.status == Failed || !self.failures_only)
    }
}

/// What to send to a destination.
#[derive(Debug, Clone)]
pub enum Delivery {
    Message(Message),
    Heartbeat,
}

/// A delivery that has begun.
#[derive(Debug, Clone)]
pub struct Attempt {
    pub destination: i64,
    pub recipients: Recipients,
    pub delivery: Delivery,
}

/// The serialized part survives a restart or a failover of the control plane.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Notifier {
    tracker: Tracker,
    outboxes: BTreeMap<i64, Queues>,
    #[serde(skip)]
    subscribers: Vec<Subscriber>,
    /// The time of the last assessment, and the projects of its failures. `None` stands for the cluster.
    #[serde(skip)]
    failures: Option<(Timestamp, BTreeSet<Option<String>>)>,
    #[serde(skip)]
    pub pace: Pace,
    /// Set when the serialized part needs to be saved.
    #[serde(skip)]
    pub has_changed: bool,
}

impl Notifier {
    /// A new subscriber is notified of the findings that are already open.
    pub fn set_subscribers(&mut self, subscribers: Vec<Subscriber>) {
        let (ids, before) = (BTreeSet::from_iter(subscribers.iter().map(|one| one.id)), self.outboxes.len());
        self.outboxes.retain(|id, _| ids.contains(id));
        self.has_changed |= self.outboxes.len() != before || ids.len() != before;
        for subscriber in &subscribers {
            self.outboxes.entry(subscriber.id).or_insert_with(|| {
                let mut outbox = Queues::default();
                self.tracker.open().filter(|event| subscriber.wants(event)).for_each(|event| outbox.push(event));
                outbox
            });
        }
        // Nothing is assessed without a subscriber, so the findings would become outdated.
        if subscribers.is_empty() {
            (self.tracker, self.failures) = Default::default();
        }
        self.subscribers = subscribers;
    }

    /// Takes the result of an assessment.
    pub fn observe(&mut self, now: Timestamp, mut found: Vec<Finding>) {
        let failures = found.iter().filter(|one| one.result.status == Failed);
        self.failures = Some((now, failures.map(|one| one.project.clone()).collect()));
        let of_cluster = Vec::from_iter(found.iter().filter(|one| one.project.is_none()).map(|one| one.result.clone()));
        if let Some(mut redacted) = findings::redacted(&of_cluster) {
            redacted.check = REDACTED_CHECK.into();
            found.push(redacted.into());
        }
        let events = self.tracker.observe(now, self.pace, found);
        self.has_changed |= !events.is_empty();
        for subscriber in &self.subscribers {
            let Some(outbox) = self.outboxes.get_mut(&subscriber.id) else { continue };
            events.iter().filter(|event| subscriber.wants(event)).for_each(|event| outbox.push(event));
        }
    }

    /// Begins at most `limit` attempts, each of which the caller must report with [`Self::record`]. An outbox has one
    /// attempt at a time. Failing destinations come last, so that they cannot delay the others.
    pub fn begin_due(&mut self, now: Timestamp, limit: usize) -> Vec<Attempt> {
        let (pace, mut all) = (self.pace, Vec::new());
        let failures = self.failures.as_ref().filter(|(at, _)| !pace.has_passed(HEARTBEAT_S, *at, now));
        let subscribers = BTreeMap::from_iter(self.subscribers.iter().map(|one| (one.id, one)));
        for (id, queues) in &mut self.outboxes {
            let Some(Subscriber { project, is_heartbeat, .. }) = subscribers.get(id) else { continue };
            for (recipients, outbox) in queues.outboxes() {
                outbox.report_if_slow(now);
                let is_due = if !outbox.is_ready(now, pace) {
                    false
                } else if *is_heartbeat {
                    let affects = |failed: &Option<String>| project.is_none() || failed.is_none() || failed == project;
                    failures.is_some_and(|(_, failed)| !failed.iter().any(affects))
                        && outbox.delivered_at().is_none_or(|at| pace.has_passed(HEARTBEAT_S, at, now))
                } else {
                    self.has_changed |= outbox.compose(*id, now, pace);
                    outbox.message().is_some()
                };
                if is_due {
                    let order = (outbox.error().is_some(), project.is_some(), outbox.attempted_at());
                    all.push((order, *id, recipients, outbox));
                }
            }
        }
        all.sort_by_key(|(order, ..)| *order);
        let attempts = all.into_iter().take(limit).map(|(_, destination, recipients, outbox)| {
            outbox.begin(now);
            let delivery = outbox.message().cloned().map_or(Delivery::Heartbeat, Delivery::Message);
            Attempt { destination, recipients, delivery }
        });
        attempts.collect()
    }

    /// Takes the result of an attempt that has ended at `now`.
    pub fn record(&mut self, attempt: &Attempt, now: Timestamp, outcome: Outcome) {
        let Some(queues) = self.outboxes.get_mut(&attempt.destination) else { return };
        self.has_changed |= outcome.is_ok() && matches!(attempt.delivery, Delivery::Message(_));
        queues.record(&attempt.recipients, now, self.pace, outcome);
    }

    /// Ends the backoff of a destination that has accepted a test message.
    pub fn retry_now(&mut self, id: i64) {
        let queues = self.outboxes.get_mut(&id).into_iter();
        queues.flat_map(Queues::outboxes).for_each(|(_, outbox)| outbox.retry_now());
    }

    pub fn state_of(&self, id: i64) -> DeliveryState {
        self.outboxes.get(&id).map(Queues::state).unwrap_or_default()
    }
}
