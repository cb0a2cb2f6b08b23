//! The steps of a move. Every order can be repeated, and no step is written down: whenever something fails, the newest
//! claim says whether the move is before its claim or behind it.

use std::time::Duration;

use ogel_api::pageservers::{MoveReason, MoveStep, PageserverState};
use ogel_ids::{Generation, NodeId};

use super::roster::Roster;

/// The new pageserver is warm when it lacks less than this.
const WARM_BYTES: u64 = 64 << 20;
/// A move that gets no further for so long before its claim is given up.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// If the target downloads for this long and then lacks no less, the source writes too fast for it to get any warmer.
const PLATEAU: Duration = Duration::from_secs(60);
/// Computes are told after this time even if the new pageserver is still behind. It then slows their writers down.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

/// What the control plane shall do next for a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Nothing, for a moment.
    Wait,
    /// See to it that the tenant has an owner, by [`Ledger::decide`](super::ledger::Ledger::decide).
    Settle,
    /// Have the new pageserver fetch what the old one has on its disk.
    Warm,
    /// Have the old one upload what it has, and then nothing more.
    Pause,
    /// Have the new one claim the generation after this one.
    Claim(Generation),
    /// Have the new one ingest what the old one has.
    CatchUp,
    /// Give the computes the new address, and ask the hosts what these use.
    Tell,
    /// Have the old one close the tenant.
    LetGo,
    /// The move has ended.
    End,
}

/// What has come of an [`Order`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Warmed {
        /// Without the layers that the source has just written.
        missing_bytes: u64,
        /// What the target has downloaded so far; 0 from an earlier release.
        fetched_bytes: u64,
        /// A request, a start or an upgrade has the old pageserver's address and has not ended.
        is_in_use: bool,
    },
    /// The old pageserver rests, and has this generation.
    Paused(Generation),
    /// The new one is so close behind the old one that no reader would notice.
    CaughtUp,
    /// Every host has reported that all its computes of the tenant read from the new one (H92).
    Reported,
    HasLetGo,
    /// The order was carried out, and the ledger has what came of it; or it has to be repeated.
    Nothing,
    Failed(String),
}

#[derive(Debug, Clone)]
pub struct Move {
    pub from: NodeId,
    pub to: NodeId,
    pub reason: MoveReason,
    pub step: MoveStep,
    /// What the new pageserver had yet to fetch when it last said so.
    pub missing_bytes: Option<u64>,
    /// Why the step is tried again, or why the move was given up.
    pub error: Option<String>,
    /// The generation that the old pageserver had when it paused.
    after: Generation,
    /// When the move last came further than it had been.
    progressed_at: Duration,
    least_missing_bytes: u64,
    last_fetched_bytes: u64,
    /// The start of the current period of uninterrupted downloads, and what was missing then.
    period: Option<(Duration, u64)>,
    has_reached_plateau: bool,
}

impl Move {
    pub fn new(from: NodeId, to: NodeId, reason: MoveReason, now: Duration) -> Self {
        Self {
            from,
            to,
            reason,
            step: MoveStep::Warm,
            missing_bytes: None,
            error: None,
            after: Generation(0),
            progressed_at: now,
            least_missing_bytes: u64::MAX,
            last_fetched_bytes: 0,
            period: None,
            has_reached_plateau: false,
        }
    }

    pub(super) fn is_changing_hands(&self) -> bool {
        matches!(self.step, MoveStep::Pause | MoveStep::Claim)
    }

    /// `owner` is the pageserver that has the tenant for certain, and is not lost.
    pub(super) fn next(&mut self, owner: Option<NodeId>, roster: &Roster, now: Duration) -> Order {
        if let Some(owner) = owner.filter(|_| !self.step.has_ended()) {
            self.follow_claim(owner, now);
        }
        let waited = now.saturating_sub(self.progressed_at);
        if self.step == MoveStep::Warm {
            let to = roster.get(self.to);
            if to.is_none_or(|to| to.is_emptying()) {
                self.give_up(format!("pageserver {} is being drained", self.to));
            } else if self.reason != MoveReason::Asked && to.is_some_and(|to| to.state() == PageserverState::Lost) {
                self.give_up(format!("pageserver {} is lost", self.to));
            } else if waited > PATIENCE {
                let why = self
                    .error
                    .take()
                    .unwrap_or_else(|| "timed out downloading the layer files to the target pageserver".into());
                self.give_up(why);
            }
        }
        let (is_old_well, is_new_well) = (roster.is_well(self.from), roster.is_well(self.to));
        match self.step {
            MoveStep::Done | MoveStep::GivenUp => Order::End,
            _ if owner.is_none() => self.retreat(Order::Settle),
            MoveStep::Warm | MoveStep::Pause if !is_old_well => self.wait_for(self.from),
            _ if !is_new_well => self.wait_for(self.to),
            MoveStep::Warm => Order::Warm,
            MoveStep::Pause => Order::Pause,
            MoveStep::Claim => Order::Claim(self.after),
            MoveStep::CatchUp if is_old_well && waited <= CATCH_UP_LIMIT => Order::CatchUp,
            MoveStep::CatchUp | MoveStep::Tell => {
                self.step = MoveStep::Tell;
                Order::Tell
            }
            MoveStep::LetGo if is_old_well => Order::LetGo,
            // An old pageserver that comes back with the tenant open is a chore of the ledger.
            MoveStep::LetGo => {
                self.advance(MoveStep::Done);
                Order::End
            }
        }
    }

    fn follow_claim(&mut self, owner: NodeId, now: Duration) {
        if owner == self.to {
            if self.step < MoveStep::CatchUp {
                self.advance(MoveStep::CatchUp);
                self.progressed_at = now;
            }
        } else if owner != self.from && self.reason != MoveReason::Asked {
            self.give_up(format!("pageserver {owner} acquired the project during the move"));
        } else if owner != self.from || self.step > MoveStep::Claim {
            *self = Self::new(owner, self.to, self.reason, now);
        }
    }

    /// Requests for the tenant must not wait for a pageserver that may stay away. The ledger has the old one resume.
    fn retreat(&mut self, order: Order) -> Order {
        self.period = None;
        if self.is_changing_hands() {
            self.step = MoveStep::Warm;
        }
        order
    }

    fn wait_for(&mut self, number: NodeId) -> Order {
        self.error = Some(format!("pageserver {number} is not responding"));
        self.retreat(Order::Wait)
    }

    fn advance(&mut self, step: MoveStep) {
        (self.step, self.error, self.missing_bytes) = (step, None, None);
    }

    fn give_up(&mut self, why: String) {
        (self.step, self.error) = (MoveStep::GivenUp, Some(why));
    }

    /// Returns whether the target is as warm as it can get.
    fn note_downloads(&mut self, missing_bytes: u64, fetched_bytes: u64, now: Duration) -> bool {
        let is_downloading = fetched_bytes > self.last_fetched_bytes;
        let (since, missing_then) = *self.period.get_or_insert((now, missing_bytes));
        if is_downloading && now.saturating_sub(since) >= PLATEAU {
            self.period = Some((now, missing_bytes));
            if !self.has_reached_plateau && missing_bytes >= missing_then {
                (self.has_reached_plateau, self.progressed_at) = (true, now);
            }
        }
        let is_warm = missing_bytes < WARM_BYTES || self.has_reached_plateau;
        if missing_bytes < self.least_missing_bytes || is_downloading && !is_warm {
            self.progressed_at = now;
        }
        self.least_missing_bytes = self.least_missing_bytes.min(missing_bytes);
        // The count starts again when the target restarts.
        self.last_fetched_bytes = fetched_bytes;
        is_warm
    }

    pub(super) fn note(&mut self, outcome: Outcome, now: Duration) {
        match (self.step, outcome) {
            (MoveStep::Warm, Outcome::Warmed { missing_bytes, fetched_bytes, is_in_use }) => {
                self.missing_bytes = Some(missing_bytes);
                match (self.note_downloads(missing_bytes, fetched_bytes, now), is_in_use) {
                    (true, false) => self.advance(MoveStep::Pause),
                    (true, true) => {
                        self.error = Some("a compute start or an upgrade of the project is still in progress".into())
                    }
                    (false, _) => self.error = None,
                }
            }
            (MoveStep::Pause, Outcome::Paused(generation)) => {
                self.after = generation;
                self.advance(MoveStep::Claim);
            }
            (MoveStep::CatchUp, Outcome::CaughtUp) => self.advance(MoveStep::Tell),
            (MoveStep::Tell, Outcome::Reported) => self.advance(MoveStep::LetGo),
            (MoveStep::LetGo, Outcome::HasLetGo | Outcome::Failed(_)) => self.advance(MoveStep::Done),
            (_, Outcome::Failed(why)) => {
                self.error = Some(why);
                self.retreat(Order::Wait);
            }
            _ => {}
        }
    }
}
