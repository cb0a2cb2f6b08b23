//! Decides when a finding has begun and when it has ended, so that a brief or flapping one causes few events.

use std::collections::BTreeMap;

use jiff::Timestamp;
use ogel_diagnostics::cluster::DiagnosticStatus::{Failed, Warning};
use serde::{Deserialize, Serialize};

use super::{
    event::{Event, FindingState},
    pace::{Pace, nth_delay},
};
use crate::findings::Finding;

/// A finding begins when it is seen again after this time, which is shorter than the pause between two assessments.
const CONFIRM_S: u32 = 5;
/// A finding ends when it has been absent for this long. The delay grows each time that it returns.
const ABSENT_S: [u32; 4] = [20, 20, 300, 1800];
/// A finding that has been absent for this long no longer counts as returning.
const MEMORY_S: u32 = 3600;
/// A control plane that has just started needs some time to detect the failures of its jobs again.
const STARTUP_S: u32 = 60;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Phase {
    Unconfirmed,
    Open,
    Ended,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    event: Event,
    phase: Phase,
    seen_at: Timestamp,
    /// How often the finding has begun.
    episodes: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Tracker {
    entries: BTreeMap<String, Entry>,
    /// The time of this process's first assessment.
    #[serde(skip)]
    started_at: Option<Timestamp>,
}

impl Tracker {
    pub fn open(&self) -> impl Iterator<Item = &Event> {
        self.entries.values().filter(|entry| entry.phase == Phase::Open).map(|entry| &entry.event)
    }

    /// Returns the findings that have begun or ended with this assessment.
    pub fn observe(&mut self, now: Timestamp, pace: Pace, found: Vec<Finding>) -> Vec<Event> {
        let started_at = *self.started_at.get_or_insert(now);
        let mut current = BTreeMap::<String, Event>::new();
        for event in found.into_iter().map(|finding| Event::opening(finding, now)) {
            current.entry(event.id.clone()).and_modify(|first| first.merge(&event)).or_insert(event);
        }
        let mut events = Vec::new();
        for entry in self.entries.values_mut().filter(|entry| !current.contains_key(&entry.event.id)) {
            let is_undetected = entry.event.began_at < started_at && !pace.has_passed(STARTUP_S, started_at, now);
            if entry.phase == Phase::Open && current.values().any(|cause| hides(cause, &entry.event)) {
                entry.seen_at = now;
            } else if !is_undetected {
                events.extend(entry.note_absent(now, pace));
            }
        }
        for (id, event) in current {
            let new = || Entry { event: event.clone(), phase: Phase::Ended, seen_at: now, episodes: 0 };
            events.extend(self.entries.entry(id).or_insert_with(new).note_present(event, now, pace));
        }
        self.entries.retain(|_, entry| {
            entry.phase != Phase::Ended || entry.episodes > 0 && !pace.has_passed(MEMORY_S, entry.seen_at, now)
        });
        events
    }
}

impl Entry {
    fn note_present(&mut self, event: Event, now: Timestamp, pace: Pace) -> Option<Event> {
        let began_at = if self.phase == Phase::Ended { now } else { self.event.began_at };
        (self.event, self.seen_at) = (Event { began_at, ..event }, now);
        match self.phase {
            Phase::Ended => self.phase = Phase::Unconfirmed,
            Phase::Unconfirmed if pace.has_passed(CONFIRM_S, began_at, now) => {
                (self.phase, self.episodes) = (Phase::Open, self.episodes.saturating_add(1));
                return Some(self.event.clone());
            }
            Phase::Unconfirmed | Phase::Open => {}
        }
        None
    }

    fn note_absent(&mut self, now: Timestamp, pace: Pace) -> Option<Event> {
        let is_open = self.phase == Phase::Open;
        // An unconfirmed finding is kept for longer than two assessments, in case it appears in every other one.
        let delay_s = if is_open { nth_delay(&ABSENT_S, self.episodes) } else { 2 * ABSENT_S[0] };
        if !pace.has_passed(delay_s, self.seen_at, now) {
            return None;
        }
        self.phase = Phase::Ended;
        is_open.then(|| Event { state: FindingState::Resolved, ended_at: Some(self.seen_at), ..self.event.clone() })
    }
}

/// Whether `cause` explains why an assessment lacks the finding `absent`, which then must not count as resolved.
fn hides(cause: &Event, absent: &Event) -> bool {
    let has_escalated = (cause.status, absent.status) == (Failed, Warning)
        && (&cause.check, &cause.subject, &cause.project) == (&absent.check, &absent.subject, &absent.project);
    has_escalated
        || match cause.check.as_str() {
            "health" => true,
            "catalog" => absent.status == Warning && absent.project.is_some(),
            "service" if absent.check == "process" => cause.subject.starts_with("host"),
            "service" | "pageserver" if absent.project.is_none() && absent.check != cause.check => {
                absent.subject.ends_with(&cause.subject)
                    || absent.check == "backup" && cause.subject.starts_with("copier")
            }
            _ => false,
        }
}
