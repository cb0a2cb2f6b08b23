//! The upgrade of a branch itself: its clients wait, its computes stop, and its name goes to the new timeline.

use std::time::{Duration, Instant};

use control_plane_catalog::{Branch, Endpoint, Record, Unfinished, find, new::new_id, problem::Problem, roles};
use control_plane_core::{
    branches::lineage,
    computes::pauses::Pause,
    computes::quiesce,
    direct_ports::{Hold, ports},
    storage::LogEnd,
};
use fleet::catalog::ids::Kind;
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    busy::Busy,
    upgrade::{Finding, Findings, LAGGING_SLOT},
    upgrades::UpgradeStep,
};
use rusqlite::Transaction;

use super::{
    Upgrades,
    plan::{Plan, free_name},
    run::{Run, Stop, ms_since},
};

/// Open transactions get so long to end. All other clients wait meanwhile.
const TRANSACTION_PATIENCE: Duration = Duration::from_secs(10);
/// The time for consumers of logical slots to confirm the last changes. Many report every 10 seconds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// What keeps the clients of a branch waiting.
struct Waiting {
    pause: Pause,
    /// The direct port of the branch, once its compute has stopped.
    door: Option<Hold>,
}

fn check_findings(Findings { refusals, .. }: &Findings) -> Result<(), Stop> {
    let messages: Vec<&str> = refusals.iter().map(|refusal| refusal.message.as_str()).collect();
    if messages.is_empty() { Ok(()) } else { Err(Stop::Refused(messages.join("\n"))) }
}

/// The branch and the computes on its timeline, the writer first. It must still have the state that was checked.
fn find_unchanged(tx: &Transaction<'_>, before: &Branch) -> Result<(Branch, Vec<Endpoint>), Problem> {
    let branch = find::branch(tx, &before.project, &before.id).ok().filter(|now| now.timeline == before.timeline);
    let branch = branch
        .ok_or_else(|| Problem::rule(format!("branch {} was reset or deleted during the upgrade", before.name)))?;
    let query = "SELECT * FROM endpoint WHERE branch = ? AND (follows OR NOT is_read_only) ORDER BY is_read_only, id";
    Ok((branch, Endpoint::all(tx, query, [&before.id])?))
}

/// Gives a branch its new timeline, and the old one to the branch that keeps it, as a reset does. Roles and passwords
/// are in the data as they were.
fn enter(tx: &Transaction<'_>, branch: &Branch, kept: &Branch) -> Result<(), Problem> {
    branch.save(tx)?; // first: two branches cannot have one timeline
    kept.save(tx)?;
    roles::inherit(tx, &branch.id, &kept.id)?;
    lineage::put_aside(tx, &branch.id, Some(&kept.id), branch.updated_at)?;
    ports::assign(tx, &branch.project)?;
    Unfinished::forget(tx, branch.timeline)
}

fn cut_short(busy: &Busy) -> Finding {
    let who = busy.open_transaction.as_ref().map_or("a client", |open| &open.name);
    let message = format!(
        "A transaction of {who} was still open after {} s: it was rolled back, and its session ended.",
        TRANSACTION_PATIENCE.as_secs()
    );
    Finding { kind: "ended_transaction".into(), database: None, object: who.to_owned(), message }
}

impl Upgrades {
    /// However this ends, the branch is served afterwards, with the timeline that it has then.
    pub(super) async fn upgrade(&self, run: &mut Run, plan: &Plan) -> Result<(), Stop> {
        self.check(run, plan).await?;
        check_findings(&run.stored.told.findings)?;
        let (_, endpoints) = self.unchanged(plan).await?;
        run.step(UpgradeStep::Hold).await?;
        let ids = endpoints.iter().map(|endpoint| endpoint.id.clone()).collect();
        let (began, mut waiting) =
            (Instant::now(), Waiting { pause: self.pauses.begin(&plan.branch.id, ids), door: None });
        run.limit_pause(plan.max_pause);
        let switched = self.while_paused(run, plan, &mut waiting, &endpoints).await;
        let served = self.serve_again(plan, waiting).await;
        run.stored.told.pause_ms = Some(ms_since(began));
        self.metrics.upgrade_pause_seconds.observe(began.elapsed().as_secs_f64());
        switched.and(served.map_err(Stop::from))
    }

    async fn unchanged(&self, plan: &Plan) -> Result<(Branch, Vec<Endpoint>), Problem> {
        let before = plan.branch.clone();
        self.store.with_late_copy(move |tx| find_unchanged(tx, &before)).await
    }

    async fn while_paused(
        &self,
        run: &mut Run,
        plan: &Plan,
        waiting: &mut Waiting,
        endpoints: &[Endpoint],
    ) -> Result<(), Stop> {
        let Plan { project, branch, writer, .. } = plan;
        let drained = self.keeping_awake(&writer.id, async {
            Ok(quiesce::drain(&self.hosts, &waiting.pause, endpoints, TRANSACTION_PATIENCE).await)
        });
        let still_busy = run.unless_cancelled(drained).await?;
        // The transactions that have ended meanwhile may have made an index, a slot or a password.
        let mut found = self.findings(run, plan, CATCH_UP_TIMEOUT).await?;
        found.refusals.extend(found.warnings.extract_if(.., |warning| warning.kind == LAGGING_SLOT));
        run.stored.told.findings = found;
        check_findings(&run.stored.told.findings)?;
        run.unless_cancelled(self.known_roles.refresh(&project.id, &branch.id)).await?;
        let (host, _) = self.hosts.host_and_name(&writer.id)?;

        let stop = self.hosts.permit_stop(&writer.id, false).await?;
        run.step(UpgradeStep::Stop).await?;
        run.stored.told.findings.warnings.extend(still_busy.as_ref().map(cut_short));
        self.stop_computes(plan, waiting).await?;
        let unsaved =
            |message| Finding { kind: "unsaved_state".into(), database: None, object: writer.id.clone(), message };
        run.stored.told.findings.warnings.extend(self.hosts.warn_of_loss(stop).map(unsaved));
        let end = run.unless_cancelled(self.storage.log_end(project.tenant, branch.timeline)).await?;

        self.make_timeline(run, plan, &host, end.lsn).await?;
        self.storage.continue_terms(project.tenant, run.stored.timeline, end.term).await;

        run.step(UpgradeStep::Switch).await?;
        self.switch(run, plan, end).await?;
        Ok(run.note_step(UpgradeStep::Start).await?)
    }

    async fn stop_computes(&self, plan: &Plan, waiting: &mut Waiting) -> Result<(), Problem> {
        let _guard = self.locks.take(&plan.project.id).await;
        let (branch, endpoints) = self.unchanged(plan).await?;
        waiting.pause.forbid_starts();
        let (replicas, writers): (Vec<_>, Vec<_>) = endpoints.iter().partition(|endpoint| endpoint.follows);
        let stop_writer = async {
            waiting.door = self.direct_ports.hold(&branch, "its branch is being upgraded").await?;
            for writer in writers.iter().filter(|_| waiting.door.is_none()) {
                self.hosts.check_reachable(&writer.id, writer.is_awake)?;
                self.runs.end(&writer.id).await?;
                self.hosts.check_reachable(&writer.id, false)?;
            }
            Ok(())
        };
        // A replica writes nothing, and the job `start_missing` moves one that was left on the old timeline.
        let stop_replicas = join_all(replicas.iter().filter(|one| one.is_awake).map(|one| self.runs.end(&one.id)));
        tokio::join!(stop_writer, stop_replicas).0
    }

    /// The point of no return: one transaction of the catalog.
    async fn switch(&self, run: &mut Run, plan: &Plan, end: LogEnd) -> Result<(), Problem> {
        let (project, new) = (&plan.project, run.stored.timeline);
        let _guard = self.locks.take(&project.id).await;
        let (old, _) = self.unchanged(plan).await?;
        let (named, word) = (old.clone(), format!("pg{}", old.pg_version));
        let kept_as = self.store.with_late_copy(move |tx| Ok(free_name(tx, &named, &word))).await?;
        run.stored.told.kept_as = Some(kept_as.clone());
        run.save().await?;
        self.storage.seal(project.tenant, old.timeline, end).await?;
        self.pauses.note_upgraded(old.timeline, new);
        let (now, id) = (Timestamp::now(), new_id(Kind::Branch));
        let kept = Branch { id, name: kept_as, is_default: false, created_at: now, updated_at: now, ..old.clone() };
        let branch = Branch {
            timeline: new,
            pg_version: plan.to,
            parent: Some(kept.id.clone()),
            parent_lsn: Some(end.lsn.to_string()),
            parent_time: Some(now),
            last_reset_at: Some(now),
            updated_at: now,
            ..old.clone()
        };
        self.store.with(move |tx| enter(tx, &branch, &kept)).await
    }

    /// Ends the pause, and starts the writer. Replicas start for their next client, or by the job `start_missing`.
    async fn serve_again(&self, plan: &Plan, Waiting { pause, door }: Waiting) -> Result<(), Problem> {
        if let Some(door) = door {
            door.release().await?;
        }
        let (project, branch) = (&plan.project.id, plan.branch.id.clone());
        let _guard = self.locks.take(project).await;
        self.direct_ports.refresh(project).await?;
        // Clients that have waited get the lock after the start.
        drop(pause);
        let writer = self.store.with_late_copy(move |tx| find::writer_of(tx, &branch)).await?;
        match writer.filter(|writer| writer.is_awake) {
            Some(writer) => self.starter.start(project, &writer.id, "its branch was upgraded").await.map(drop),
            None => Ok(()),
        }
    }
}
