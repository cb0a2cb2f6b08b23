//! The outboxes of one destination. Its recipients share one, but a recipient that the SMTP server has refused
//! continues with a copy, so that it neither delays the others nor causes duplicates for them.

use std::{collections::BTreeMap, iter};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{event::Event, outbox::Outbox, outcome::Outcome, pace::Pace};

/// The recipients of an e-mail, by their index in the destination.
#[derive(Debug, Clone)]
pub enum Recipients {
    AllExcept(Vec<usize>),
    Only(usize),
}

impl Recipients {
    pub fn contains(&self, index: usize) -> bool {
        match self {
            Self::AllExcept(others) => !others.contains(&index),
            Self::Only(one) => *one == index,
        }
    }
}

/// The outcome of a destination's deliveries since the control plane started.
#[derive(Debug, Clone, Default)]
pub struct DeliveryState {
    pub delivered_at: Option<Timestamp>,
    /// Set while a message or a recipient is failing.
    pub error: Option<String>,
    /// The number of events that the slowest recipient has not received.
    pub waiting: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Queues {
    #[serde(flatten)]
    shared: Outbox,
    #[serde(default)]
    by_recipient: BTreeMap<usize, Outbox>,
}

impl Queues {
    pub fn outboxes(&mut self) -> impl Iterator<Item = (Recipients, &mut Outbox)> {
        let others = Recipients::AllExcept(self.by_recipient.keys().copied().collect());
        let own = self.by_recipient.iter_mut().map(|(index, outbox)| (Recipients::Only(*index), outbox));
        iter::once((others, &mut self.shared)).chain(own)
    }

    pub fn push(&mut self, event: &Event) {
        self.outboxes().for_each(|(_, outbox)| outbox.push(event));
    }

    pub fn record(&mut self, recipients: &Recipients, now: Timestamp, pace: Pace, mut outcome: Outcome) {
        if let Recipients::Only(index) = recipients {
            self.by_recipient.entry(*index).and_modify(|outbox| outbox.record(now, pace, outcome.err()));
        } else {
            for (index, failure) in outcome.iter_mut().flat_map(|refused| refused.drain(..)) {
                let mut own = self.shared.clone();
                own.record(now, pace, Some(failure));
                self.by_recipient.insert(index, own);
            }
            self.shared.record(now, pace, outcome.err());
        }
        // A recipient that rejoined a shared outbox with waiting events would receive them twice.
        if self.shared.waiting() == 0 {
            self.by_recipient.retain(|_, outbox| outbox.waiting() > 0);
        }
    }

    pub fn state(&self) -> DeliveryState {
        let all = || iter::once(&self.shared).chain(self.by_recipient.values());
        let mut errors = Vec::from_iter(all().filter_map(Outbox::error));
        errors.dedup();
        DeliveryState {
            delivered_at: all().filter_map(Outbox::delivered_at).max(),
            error: (!errors.is_empty()).then(|| errors.join("; ")),
            waiting: all().map(Outbox::waiting).max().unwrap_or_default(),
        }
    }
}
