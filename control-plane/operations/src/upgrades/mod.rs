//! Major upgrades of branches, and their rehearsals. `docs/major-upgrades.md` has the steps.
//!
//! An upgrade makes one new timeline, and counts from the moment at which a branch has that timeline. Its row in the
//! catalog decides nothing: it tells how far the upgrade has come. So after a crash nothing is carried on or taken
//! back. The branch is served with the timeline that it has, the job `cleanup` removes one that no branch has, and
//! the job `upgrades` writes down which of the two has happened.
//!
//! - `plan`: what the catalog allows, before anything is changed.
//! - `run`: an upgrade under way: its steps, and its cancelling.
//! - `switch`: the upgrade of the branch itself.
//! - `trial`: the upgrade of a copy.
//! - `outcome`: how an upgrade has ended.
//! - `post_upgrade`: what the new version does in the background.
//! - `failed_tasks`: reports the part of that which has failed.

pub mod completion;
mod failed_tasks;
mod outcome;
mod plan;
mod post_upgrade;
mod run;
mod switch;
#[cfg(test)]
mod tests;
mod trial;

use std::{sync::Arc, time::Duration};

use control_plane_catalog::{
    Store,
    caller::{self, CALLER},
    find,
    problem::Problem,
    secrets::Vault,
    upgrades::StoredUpgrade,
};
use control_plane_core::{
    access,
    branches::Branches,
    computes::{
        pauses::Pauses, runs::ComputeRuns, start::Starter, state_changes::StateChanges, suspend::activity::Activity,
        wake::Waker,
    },
    config::Config,
    direct_ports::DirectPorts,
    hosts::Hosts,
    metrics::Metrics,
    projects::locks::ProjectLocks,
    roles::known_roles::KnownRoles,
    storage::{
        Source, Storage,
        pending::{PendingTimeline, PendingTimelines},
    },
    usage::budgets::Budgets,
};
use ogel_api::{
    upgrade::{Finding, Findings, LAGGING_SLOT, UpgradeSpec},
    upgrades::{self, NewUpgrade, Upgrade, UpgradeStep},
};
use ogel_ids::Lsn;
use tokio::time::{Instant, sleep};

pub use self::run::UnderWay;
use self::{
    plan::Plan,
    run::{Run, Stop},
};

/// A compute may be set to sleep after one second.
const USE_EVERY: Duration = Duration::from_millis(200);
/// The time for the proxy to reconnect change streams after a compute has woken.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Upgrades {
    pub config: Arc<Config>,
    pub store: Store,
    pub vault: Arc<Vault>,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub metrics: Arc<Metrics>,
    pub locks: Arc<ProjectLocks>,
    pub state_changes: Arc<StateChanges>,
    pub pauses: Arc<Pauses>,
    pub pending: Arc<PendingTimelines>,
    pub runs: Arc<ComputeRuns>,
    pub budgets: Arc<Budgets>,
    pub activity: Arc<Activity>,
    pub direct_ports: Arc<DirectPorts>,
    pub known_roles: Arc<KnownRoles>,
    pub starter: Arc<Starter>,
    pub waker: Arc<Waker>,
    pub branches: Arc<Branches>,
    pub under_way: Arc<UnderWay>,
}

impl Upgrades {
    /// Begins an upgrade or a rehearsal, and does not wait for its end.
    pub async fn begin(self: &Arc<Self>, project: &str, id: &str, wanted: NewUpgrade) -> Result<Upgrade, Problem> {
        let plan = {
            let _guard = self.locks.take(project).await;
            self.direct_ports.refresh(project).await?;
            let (project, id, there) = (project.to_owned(), id.to_owned(), self.hosts.pg_versions());
            self.store.with(move |tx| Plan::make(tx, (&project, &id), wanted, &there)).await?
        };
        self.budgets.check(&plan.project)?;
        self.starter.check_not_off(&plan.writer.id).await?;
        let claim = self.under_way.claim_new(&plan.id, &plan.branch, plan.wanted.rehearsal)?;
        let pending = self.pending.begin(plan.project.tenant, plan.tried_compute.as_deref()).await?;
        let run = Run::begin(&self.config, &self.store, plan.stored(pending.timeline), claim).await?;
        let (this, begun) = (self.clone(), run.stored.told.clone());
        ogel_service::task::spawn(CALLER.scope(caller::key(), async move { this.carry_out(run, plan, pending).await }));
        Ok(begun)
    }

    async fn carry_out(&self, mut run: Run, plan: Plan, pending: PendingTimeline) {
        let stop = match plan.wanted.rehearsal {
            true => self.rehearse(&mut run, &plan).await.err(),
            false => self.upgrade(&mut run, &plan).await.err(),
        };
        run.end_step();
        if let Err(problem) = self.conclude(run.stored.clone(), stop).await {
            tracing::warn!(
                upgrade = plan.id,
                reason = problem.message,
                "could not record the result of an upgrade; will retry"
            );
        }
        drop((pending, run));
    }

    pub async fn list(&self, project: String) -> Result<upgrades::Upgrades, Problem> {
        let found = self.store.with(move |tx| StoredUpgrade::of_project(tx, &find::project(tx, &project)?.id));
        let upgrades = found.await?.into_iter().map(|stored| stored.told).collect();
        Ok(upgrades::Upgrades { upgrades, newest: self.hosts.pg_versions().last().map(|version| version.0) })
    }

    pub async fn show(&self, project: String, id: String) -> Result<Upgrade, Problem> {
        self.store.with(move |tx| Ok(StoredUpgrade::find(tx, &project, &id)?.told)).await
    }

    /// Has an upgrade end soon. One that has begun to switch, or has ended, is left as it is.
    pub async fn cancel(&self, project: String, id: String) -> Result<Upgrade, Problem> {
        let found = self.store.with(move |tx| {
            let told = StoredUpgrade::find(tx, &project, &id)?.told;
            if let Some(branch) = find::branch(tx, &project, &told.branch_id).ok().filter(|_| !told.rehearsal) {
                access::check_branch(tx, &branch)?;
            }
            Ok(told)
        });
        let told = found.await?;
        self.under_way.cancel(&told.id);
        Ok(told)
    }

    /// Wakes the branch, and asks it what forbids the upgrade. What can fail later is tried now, while nobody waits.
    async fn check(&self, run: &mut Run, plan: &Plan) -> Result<(), Stop> {
        run.step(UpgradeStep::Check).await?;
        let (Plan { project, branch, writer, .. }, new_settings) = (plan, plan.settings());
        self.waker.wake(&writer.id).await?;
        self.storage.logs(project.tenant, branch.timeline).await?;
        self.storage.state(project.tenant, branch.timeline).await?;
        self.hosts.check_settings(new_settings, plan.to).await.map_err(|refused| Stop::Refused(refused.message))?;
        run.stored.told.findings = self.findings(run, plan, Duration::ZERO).await?;
        Ok(())
    }

    /// Waits up to `catch_up` for connected consumers to confirm their changes.
    async fn findings(&self, run: &Run, plan: &Plan, catch_up: Duration) -> Result<Findings, Stop> {
        let (writer, began) = (&plan.writer.id, Instant::now());
        let waits =
            |list: &[Finding], limit| began.elapsed() < limit && list.iter().any(|one| one.kind == LAGGING_SLOT);
        let settled = async {
            loop {
                let found = self.hosts.findings(writer, plan.to).await?;
                if !waits(&found.warnings, catch_up) && !waits(&found.refusals, RECONNECT_TIMEOUT) {
                    return Ok(found);
                }
                sleep(SLOT_POLL_INTERVAL).await;
            }
        };
        run.unless_cancelled(self.keeping_awake(writer, settled)).await
    }

    /// Has a host make the new timeline from the branch as it was at `lsn`, and gives that to the safekeepers.
    async fn make_timeline(&self, run: &mut Run, plan: &Plan, host: &str, lsn: Lsn) -> Result<(), Stop> {
        run.step(UpgradeStep::Upgrade).await?;
        let (tenant, ancestor, new) = (plan.project.tenant, plan.branch.timeline, run.stored.timeline);
        let (pg_version, settings) = (plan.to.0, plan.settings());
        // The host hands the new timeline to this pageserver, so the project must not move meanwhile.
        let lease = self.storage.pageservers.lease(tenant).await?;
        let spec = UpgradeSpec {
            tenant,
            ancestor,
            lsn: Some(lsn),
            pg_version,
            token: None,
            settings,
            time_limit_s: None,
            pageserver: lease.page_address.clone(),
        };
        let host = &self.hosts.choose_for_upgrade(host, plan.branch.pg_version, plan.to);
        let upgraded = run.unless_cancelled(lease.unless_lost(self.hosts.upgrade(host, new, spec))).await?;
        let told = &mut run.stored.told;
        (told.report, told.files, told.host_steps) = (upgraded.report, upgraded.files, upgraded.steps);
        if let Some(refusal) = upgraded.refusal {
            return Err(Stop::Refused(refusal));
        }
        // A slot can be invalidated after the last check, and an earlier release keeps none.
        if let Some(slot) = upgraded.logical_slots.first().filter(|_| !plan.wanted.rehearsal) {
            return Err(Stop::Refused(format!(
                "The logical replication slot {slot} would be lost. Drop it if it is invalidated; otherwise update \
                 the host and the pageserver."
            )));
        }
        if upgraded.ancestor_lsn != lsn && !plan.wanted.rehearsal {
            let problem = format!("host {host} upgraded the branch at LSN {} instead of {lsn}", upgraded.ancestor_lsn);
            return Err(Problem::not_now(problem).into());
        }
        run.step(UpgradeStep::Safekeepers).await?;
        self.storage.make_everywhere(tenant, new, &Source::Upgrade).await?;
        Ok(())
    }

    /// Keeps the job `sleep` from a compute until `work` is done: the supervisor's own sessions count as no use.
    async fn keeping_awake<T>(&self, endpoint: &str, work: impl Future<Output = T>) -> T {
        let used = async {
            loop {
                self.activity.note_wake(endpoint);
                self.state_changes.note_not_due(endpoint);
                sleep(USE_EVERY).await;
            }
        };
        tokio::select! {
            done = work => done,
            never = used => never,
        }
    }
}
