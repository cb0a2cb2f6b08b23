//! What one of two control planes is at this moment, and how it tells that.

use std::{
    sync::atomic::AtomicBool,
    time::{Duration, Instant},
};

use control_plane_catalog::copy::Backlog;
use ogel_api::standby::{Lead, PlaneRole};
use ogel_service::metrics::{metrics::gauge::Gauge, registry::Registry};
use tokio::sync::watch;

use super::rules::SURE_FOR;

/// A change of the catalog that has waited so long for the store is a reason to let the other look.
const LONGEST_COPY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Standby,
    TakingOver,
    Serving,
    /// The term is given back.
    Ended,
}

#[derive(Clone, Copy)]
struct Now {
    phase: Phase,
    term: u64,
    /// When it was last asked whether there is a newer term, with the answer no.
    sure_at: Option<Instant>,
}

impl Now {
    fn is_sure(&self) -> bool {
        matches!(self.phase, Phase::TakingOver | Phase::Serving)
            && self.sure_at.is_some_and(|asked| asked.elapsed() < SURE_FOR)
    }

    fn role(&self) -> PlaneRole {
        match self.phase {
            Phase::Standby => PlaneRole::Standby,
            _ if !self.is_sure() => PlaneRole::CutOff,
            Phase::Serving => PlaneRole::Active,
            Phase::TakingOver | Phase::Ended => PlaneRole::TakingOver,
        }
    }
}

pub struct State {
    /// The random id of the data folder.
    pub id: String,
    /// The fingerprint of `passwords.key`.
    pub passwords_key: String,
    pub backlog: Backlog,
    /// The result of the standby's last look at the object store and the safekeepers.
    pub can_take_over: AtomicBool,
    now: watch::Sender<Now>,
    is_active: Gauge,
    term: Gauge,
    other_answers: Gauge,
}

impl State {
    pub fn new(id: String, passwords_key: String) -> Self {
        let now = watch::Sender::new(Now { phase: Phase::Standby, term: 0, sure_at: None });
        let [is_active, term, other_answers] = [(); 3].map(|()| Gauge::default());
        Self {
            id,
            passwords_key,
            backlog: Backlog::default(),
            can_take_over: AtomicBool::new(false),
            now,
            is_active,
            term,
            other_answers,
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("ogel_control_plane");
        registry.register("active", "1 if this control plane is the active one of its pair", self.is_active.clone());
        registry.register("term", "Latest known leadership term; each failover starts a new term", self.term.clone());
        registry.register("other_answers", "1 if the other control plane is responding", self.other_answers.clone());
    }

    pub fn role(&self) -> PlaneRole {
        self.now.borrow().role()
    }

    pub fn term(&self) -> u64 {
        self.now.borrow().term
    }

    pub fn waits_for_store(&self) -> bool {
        self.backlog.age() > LONGEST_COPY
    }

    pub fn lead(&self) -> Lead {
        let now = *self.now.borrow();
        let (id, passwords_key) = (self.id.clone(), self.passwords_key.clone());
        Lead { role: now.role(), term: now.term, waits_for_store: self.waits_for_store(), id, passwords_key }
    }

    pub fn set_term(&self, term: u64) {
        self.now.send_modify(|now| now.term = term);
    }

    pub fn set_phase(&self, phase: Phase) {
        self.now.send_modify(|now| now.phase = phase);
        self.set_gauges();
    }

    /// A question of this moment was answered: there is no newer term.
    pub fn note_sure(&self, asked_at: Instant) {
        self.now.send_modify(|now| now.sure_at = now.sure_at.max(Some(asked_at)));
    }

    /// The other control plane was asked. The gauges follow at this pace.
    pub fn note_other(&self, has_answered: bool) {
        self.other_answers.set(has_answered.into());
        self.set_gauges();
    }

    pub fn does_other_respond(&self) -> bool {
        self.other_answers.get() == 1
    }

    fn set_gauges(&self) {
        self.is_active.set((self.role() == PlaneRole::Active).into());
        self.term.set(i64::try_from(self.term()).unwrap_or(i64::MAX));
    }

    /// Returns at a moment at which no other control plane can act.
    pub async fn until_sure(&self) {
        let _the_sender_lives = self.now.subscribe().wait_for(Now::is_sure).await.is_ok();
    }
}
