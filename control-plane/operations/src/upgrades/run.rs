//! An upgrade under way: it writes its steps down, and can be cancelled between them and in the long ones.

use std::{
    collections::HashMap,
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{Branch, Store, problem::Problem, upgrades::StoredUpgrade};
use control_plane_core::config::Config;
use ogel_api::upgrades::{BegunStep, UpgradeStep};
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

/// Why an upgrade has not reached its end.
#[derive(Debug)]
pub enum Stop {
    /// Another try would end the same way.
    Refused(String),
    Failed(Problem),
    Cancelled,
}

impl From<Problem> for Stop {
    fn from(problem: Problem) -> Self {
        Self::Failed(problem)
    }
}

struct Running {
    branch: Branch,
    is_rehearsal: bool,
}

struct Claimed {
    /// None once it keeps no other upgrade from beginning.
    running: Option<Running>,
    cancelled: watch::Sender<bool>,
}

/// The upgrades that a task of this process works on, by id. Only that task writes the upgrade's row.
#[derive(Default)]
pub struct UnderWay(Mutex<HashMap<String, Claimed>>);

/// Nobody else works on the upgrade until this is dropped.
pub struct Claim {
    all: Arc<UnderWay>,
    id: String,
    cancelled: watch::Receiver<bool>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.id);
    }
}

impl UnderWay {
    /// Takes on an upgrade that begins now. A branch has one at a time, and a project one rehearsal: the two computes
    /// of a rehearsal are in no catalog, so no limit of the project bounds them.
    pub fn claim_new(self: &Arc<Self>, id: &str, branch: &Branch, is_rehearsal: bool) -> Result<Claim, Problem> {
        let mut all = self.0.lock();
        for other in all.values().filter_map(|claimed| claimed.running.as_ref()) {
            let name = &other.branch.name;
            if other.branch.id == branch.id {
                return Err(Problem::rule(format!(
                    "an upgrade or trial upgrade of {name} is in progress; hint: wait for it to finish"
                )));
            }
            if is_rehearsal && other.is_rehearsal && other.branch.project == branch.project {
                return Err(Problem::rule(format!(
                    "a trial upgrade of {name} is in progress, and a project can run only one at a time; hint: wait \
                     for it to finish"
                )));
            }
        }
        Ok(self.insert(&mut all, id, Some(Running { branch: branch.clone(), is_rehearsal })))
    }

    /// Takes on what is left of an upgrade, unless a task works on it.
    pub fn claim_rest(self: &Arc<Self>, id: &str) -> Option<Claim> {
        let mut all = self.0.lock();
        (!all.contains_key(id)).then(|| self.insert(&mut all, id, None))
    }

    fn insert(self: &Arc<Self>, all: &mut HashMap<String, Claimed>, id: &str, running: Option<Running>) -> Claim {
        let (sender, cancelled) = watch::channel(false);
        all.insert(id.to_owned(), Claimed { running, cancelled: sender });
        Claim { all: self.clone(), id: id.to_owned(), cancelled }
    }

    /// Ignores post-upgrade maintenance, which the next control plane continues.
    pub async fn until_none(&self) {
        while self.0.lock().values().any(|claimed| claimed.running.is_some()) {
            sleep(Duration::from_millis(50)).await;
        }
    }

    pub fn cancel(&self, id: &str) {
        if let Some(claimed) = self.0.lock().get(id) {
            claimed.cancelled.send_replace(true);
        }
    }

    /// Lets the next upgrade of the branch begin: who sees the end of this one may ask for that at once.
    pub fn release_branch(&self, id: &str) {
        self.0.lock().entry(id.to_owned()).and_modify(|claimed| claimed.running = None);
    }
}

pub struct Run {
    /// The row as it is saved with the next step.
    pub stored: StoredUpgrade,
    store: Store,
    claim: Claim,
    /// In a development build, a step waits at its beginning as long as this file holds its name.
    failpoint: PathBuf,
    step_began: Instant,
    /// When clients began to wait, and for how long they may.
    pause: Option<(Instant, Duration)>,
}

pub fn ms_since(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl Run {
    pub async fn begin(config: &Config, store: &Store, stored: StoredUpgrade, claim: Claim) -> Result<Self, Problem> {
        let failpoint = config.data_dir.join("upgrades.failpoint");
        let run = Self { stored, store: store.clone(), claim, failpoint, step_began: Instant::now(), pause: None };
        run.save().await.map(|()| run)
    }

    /// Clients may be waiting, so nobody waits for the copy. The switch does, and that covers all before it.
    pub async fn save(&self) -> Result<(), Problem> {
        let stored = self.stored.clone();
        self.store.with_late_copy(move |tx| stored.save(tx)).await
    }

    /// After `limit`, the upgrade stops wherever it can be cancelled.
    pub fn limit_pause(&mut self, limit: Duration) {
        self.pause = Some((Instant::now(), limit));
    }

    fn pause_left(&self) -> Duration {
        self.pause.map_or(Duration::MAX, |(began, limit)| limit.saturating_sub(began.elapsed()))
    }

    fn pause_exceeded(&self) -> Stop {
        let limit_s = self.pause.map_or(0, |(_, limit)| limit.as_secs());
        Stop::Failed(Problem::not_now(format!(
            "the client pause exceeded its limit of {limit_s} s; measure it with --try, and raise --max-pause \
             (max_pause_s)"
        )))
    }

    /// Begins the next step, unless the upgrade is cancelled.
    pub async fn step(&mut self, step: UpgradeStep) -> Result<(), Stop> {
        if *self.claim.cancelled.borrow() {
            return Err(Stop::Cancelled);
        }
        if self.pause_left().is_zero() {
            return Err(self.pause_exceeded());
        }
        Ok(self.note_step(step).await?)
    }

    /// Begins a step that cancelling does not keep from being done.
    pub async fn note_step(&mut self, step: UpgradeStep) -> Result<(), Problem> {
        self.end_step();
        tracing::info!(upgrade = self.stored.id, branch = self.stored.told.branch, ?step, "starting upgrade step");
        self.stored.told.steps.push(BegunStep { step, ms: None });
        self.step_began = Instant::now();
        self.save().await?;
        let is_named = |name: String| name.eq_ignore_ascii_case(&format!("{step:?}"));
        while cfg!(debug_assertions) && fs::read_to_string(&self.failpoint).is_ok_and(is_named) {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    pub fn end_step(&mut self) {
        if let Some(last) = self.stored.told.steps.last_mut() {
            last.ms.get_or_insert(ms_since(self.step_began));
        }
    }

    /// Does `work`, which can be dropped at any point.
    pub async fn unless_cancelled<T>(&self, work: impl Future<Output = Result<T, Problem>>) -> Result<T, Stop> {
        let mut cancelled = self.claim.cancelled.clone();
        tokio::select! {
            done = work => Ok(done?),
            () = sleep(self.pause_left()) => Err(self.pause_exceeded()),
            _ = cancelled.wait_for(|is_cancelled| *is_cancelled) => Err(Stop::Cancelled),
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use ogel_api::postgres::PgMajor;
    use ogel_ids::TimelineId;

    use super::*;

    #[test]
    fn a_branch_has_one_upgrade_at_a_time_and_a_project_one_rehearsal() {
        let under_way = Arc::<UnderWay>::default();
        let claim = |id: &str, project, name, is_rehearsal| {
            let served = (TimelineId::from_bytes([1; 16]), PgMajor(17));
            let branch = Branch::root(project, &format!("{project}-{name}"), name, served, Timestamp::UNIX_EPOCH);
            under_way.claim_new(id, &branch, is_rehearsal).map_err(|refused| refused.message)
        };
        let _first = claim("1", "shop", "main", true).expect("the first");
        assert!(claim("2", "shop", "main", false).is_err_and(|no| no.contains("an upgrade or trial upgrade of main")));
        assert!(claim("2", "shop", "dev", true).is_err_and(|no| no.contains("only one at a time")));
        assert!(claim("2", "shop", "dev", false).is_ok() && claim("3", "blog", "main", true).is_ok());
        under_way.release_branch("1");
        assert!(claim("2", "shop", "main", true).is_ok());
        assert!(under_way.claim_rest("1").is_none(), "its task still writes its row");
    }
}
