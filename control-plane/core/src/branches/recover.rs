//! Continues the branches and snapshots whose safekeepers were rolled back or lost (H140).
//!
//! Each gets a new timeline, which begins after the last committed WAL that still exists. Nothing is ever appended to
//! the old timeline again, so a disk that returns later cannot contradict the new WAL. Unlike a reset, this discards no
//! state: the branch keeps its history, and may be protected.

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, Endpoint, Project, Record, Snapshot, Unfinished, find, imports::StoredImport, operation_log, passwords,
    problem::Problem, start_failures,
};
use jiff::Timestamp;
use ogel_api::{
    recover::{BranchRecovery, ProjectRecovery, RecoverProject},
    storage::continuity::{MISSING_WAL_HINT, Salvage, WalLoss},
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use rusqlite::Transaction;

use super::{Made, restore::Restorer};
use crate::{
    direct_ports::ports,
    storage::{Source, pending::PendingTimeline},
};

enum Subject {
    Branch(Branch),
    Snapshot(Snapshot),
}

/// The options of a request, and what it has found out about one subject so far.
struct Attempt<'a> {
    project: &'a Project,
    options: RecoverProject,
    report: BranchRecovery,
    /// The highest commit position that a safekeeper has reported.
    safekeeper_commit_lsn: Lsn,
    /// Where the subject's own WAL begins.
    start_lsn: Option<Lsn>,
}

/// The old timeline stays for as long as the new one reads it.
fn hand_over(tx: &Transaction<'_>, tenant: TenantId, old: TimelineId, new: TimelineId) -> Result<(), Problem> {
    Unfinished { timeline: old, tenant, endpoint: None }.save(tx)?;
    Unfinished::forget(tx, new)
}

fn lost_timeline(subject: &BranchRecovery) -> Problem {
    let kind = if subject.is_snapshot { "snapshot" } else { "branch" };
    Problem::not_now(format!(
        "neither the object store nor the pageserver has its data, because the store was rolled back to before its \
         creation or last reset; hint: put the current state of the store back, or restore a backup; to give it up, \
         run `ogel {kind} delete {} --permanent`, or delete the project if it is the default branch",
        ogel_util::quote::argument(&subject.name)
    ))
}

fn replaced_timeline(BranchRecovery { name, is_snapshot, .. }: &BranchRecovery) -> Problem {
    let remedy = match is_snapshot {
        true => format!("run `ogel snapshot delete {} --permanent`", ogel_util::quote::argument(name)),
        false => format!("run `ogel branch reset {name} --from found-N --keep no` with its later state, or delete it"),
    };
    Problem::not_now(format!(
        "it was reset or deleted before a rollback of the catalog, and cannot be read; hint: {remedy}"
    ))
}

fn lost_branch_point(cause: &str) -> Problem {
    Problem::not_now(format!(
        "could not read the WAL that leads to its branch point: {cause}; hint: start all safekeepers, or restore a \
         backup; --force continues from the last commit before that point, and gives up all later ones"
    ))
}

impl Attempt<'_> {
    /// Fails if the salvaged WAL contradicts the examination, or if it is incomplete and the loss was not accepted.
    fn accept(&mut self, salvage: &Salvage) -> Result<(), Problem> {
        let Salvage { stored_lsn, error, incomplete_ancestor, .. } = salvage;
        let was_branch_point_lost = self.report.cause == Some(WalLoss::BranchPointLost);
        if was_branch_point_lost && incomplete_ancestor.is_none() {
            return Err(Problem::not_now("the WAL up to its branch point has returned; hint: repeat the command"));
        }
        let is_newly_incomplete = incomplete_ancestor.is_some() && !was_branch_point_lost;
        if error.is_none() && (is_newly_incomplete || *stored_lsn < self.safekeeper_commit_lsn) {
            return Err(Problem::not_now(format!(
                "the safekeeper that has the WAL after {stored_lsn} no longer responds; hint: repeat the command"
            )));
        }
        if is_newly_incomplete {
            self.report.cause = Some(WalLoss::BranchPointLost);
        }
        match error.as_ref().filter(|_| !self.options.force) {
            None => Ok(()),
            Some(error) if is_newly_incomplete => Err(lost_branch_point(error)),
            Some(error) => Err(Problem::not_now(format!(
                "could not ingest the committed WAL after {stored_lsn}: {error}; hint: repair the cause, or give up \
                 that WAL with --force"
            ))),
        }
    }
}

impl Restorer {
    /// Safe to repeat. A subject that fails does not keep the others from being recovered.
    pub async fn recover(&self, project: &str, options: RecoverProject) -> Result<ProjectRecovery, Problem> {
        let _announced = self.locks.announce_recovery(project);
        let (_guard, id) = (self.locks.take(project).await, project.to_owned());
        let found = self.store.with(move |tx| {
            let query = "SELECT * FROM branch WHERE project = ? ORDER BY is_default DESC, created_at";
            let branches = Branch::all(tx, query, [&id])?.into_iter().map(Subject::Branch);
            let snapshots = Snapshot::all(tx, "SELECT * FROM snapshot WHERE project = ? ORDER BY created_at", [&id])?;
            let subjects: Vec<_> = branches.chain(snapshots.into_iter().map(Subject::Snapshot)).collect();
            Ok((find::project(tx, &id)?, subjects))
        });
        let (project, subjects) = found.await?;
        let mut recovery = ProjectRecovery { project: project.name.clone(), intact: 0, branches: Vec::new() };
        for subject in subjects {
            let mut attempt = Attempt {
                project: &project,
                options,
                report: BranchRecovery::default(),
                safekeeper_commit_lsn: Lsn::INVALID,
                start_lsn: None,
            };
            let error = self.recover_one(subject, &mut attempt).await.err().map(|problem| problem.message);
            match (attempt.report.cause, error) {
                (None, None) => recovery.intact += 1,
                (_, error) => recovery.branches.push(BranchRecovery { error, ..attempt.report }),
            }
        }
        Ok(recovery)
    }

    async fn recover_one(&self, subject: Subject, attempt: &mut Attempt<'_>) -> Result<(), Problem> {
        let (name, timeline) = match &subject {
            Subject::Branch(branch) => (&branch.name, branch.timeline),
            Subject::Snapshot(snapshot) => (&snapshot.name, snapshot.timeline),
        };
        let report = &mut attempt.report;
        (report.name, report.is_snapshot) = (name.clone(), matches!(subject, Subject::Snapshot(_)));
        let found = match self.storage.continuity(attempt.project.tenant, timeline).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => return Err(lost_timeline(report)),
            found => found?,
        };
        // The subject can have been deleted, or reset, only in a history that the catalog has lost.
        let state = self.storage.state(attempt.project.tenant, timeline).await?;
        if state.state == "deleting" {
            return Err(replaced_timeline(report));
        }
        (report.cause, report.unavailable_safekeepers) = (found.loss, found.unavailable);
        (attempt.safekeeper_commit_lsn, attempt.start_lsn) = (found.safekeeper_commit_lsn, state.start_lsn);
        match found.loss {
            None if found.has_quorum => {
                return self.storage.check_ingest(attempt.project.tenant, timeline, found.safekeeper_commit_lsn).await;
            }
            None => {
                return Err(Problem::not_now(
                    "could not check the WAL: no majority of the safekeepers can serve it; hint: start the \
                     safekeepers, with empty directories if their disks are lost",
                ));
            }
            Some(WalLoss::BranchPointLost) if !attempt.options.force => {
                return Err(lost_branch_point("it no longer exists"));
            }
            Some(WalLoss::WalMissing) if !attempt.options.force => {
                let lsn = found.committed_lsn;
                return Err(Problem::not_now(format!(
                    "WAL was committed up to {lsn}, but a part of it no longer exists; hint: {MISSING_WAL_HINT}"
                )));
            }
            Some(_) if found.unavailable > 0 && !attempt.options.force => {
                return Err(Problem::not_now(
                    "a safekeeper is unavailable, and may have later commits; hint: start it, or give up those \
                     commits with --force",
                ));
            }
            Some(_) => {}
        }
        // In a dry run, it is not known how much of the WAL before a gap can be ingested.
        let has_gap = matches!(found.loss, Some(WalLoss::WalMissing | WalLoss::BranchPointLost));
        let is_known = !has_gap || !attempt.options.dry_run;
        report.kept_lsn = is_known.then_some(found.committed_lsn);
        report.discarded_lsn = Some(found.safekeeper_flush_lsn).filter(|end| *end > found.committed_lsn);
        match subject {
            _ if attempt.options.dry_run => Ok(()),
            Subject::Branch(branch) => self.recover_branch(branch, attempt).await,
            Subject::Snapshot(snapshot) => self.recover_snapshot(snapshot, attempt).await,
        }
    }

    async fn recover_branch(&self, old: Branch, attempt: &mut Attempt<'_>) -> Result<(), Problem> {
        let (project, branch) = (attempt.project, old.clone());
        let endpoints = self.store.with(move |tx| {
            StoredImport::check_not_target(tx, &branch)?;
            Endpoint::all(tx, "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only, id", [&branch.id])
        });
        let mut endpoints = endpoints.await?;
        let ids: Vec<String> = endpoints.iter().map(|endpoint| endpoint.id.clone()).collect();
        // A direct port is held instead, so that its clients wait.
        endpoints.retain(|endpoint| project.direct_ports.is_none() || endpoint.is_read_only);
        self.check_can_stop(&old, &endpoints)?;
        self.end_all(&endpoints).await?;
        let hold = self.starter.launcher.direct_ports.hold(&old, "its branch is being recovered").await?;
        let pending = self.continue_timeline(old.timeline, attempt).await?;
        let (tenant, timeline, now) = (project.tenant, pending.timeline, Timestamp::now());
        let has_lost_own_wal = attempt.report.kept_lsn <= attempt.start_lsn;
        let switched = self.store.with(move |tx| {
            let branch = Branch { timeline, updated_at: now, ..find::branch(tx, &old.project, &old.id)? };
            branch.save(tx)?;
            hand_over(tx, tenant, old.timeline, timeline)?;
            // The first commits of a branch replace the passwords that it has inherited.
            if has_lost_own_wal {
                passwords::keep(tx, &branch.id)?;
            }
            ports::assign(tx, &branch.project)?;
            ids.iter().try_for_each(|endpoint| start_failures::forget(tx, endpoint))?;
            operation_log::note(tx, "create_branch", &branch, None, now)?;
            Ok(branch)
        });
        let mut made = Made { branch: switched.await?, endpoints: Vec::new(), operations: Vec::new() };
        attempt.report.is_recovered = true;
        drop(pending);
        if let Some(hold) = hold {
            hold.release().await?;
        }
        self.start_restored(endpoints, &mut made).await?;
        attempt.report.paused = self.paused_jobs(made.branch.id).await;
        Ok(())
    }

    async fn recover_snapshot(&self, old: Snapshot, attempt: &mut Attempt<'_>) -> Result<(), Problem> {
        let pending = self.continue_timeline(old.timeline, attempt).await?;
        let (tenant, timeline) = (attempt.project.tenant, pending.timeline);
        let switched = self.store.with(move |tx| {
            tx.execute("UPDATE snapshot SET timeline = ? WHERE id = ?", [timeline.to_string(), old.id])?;
            hand_over(tx, tenant, old.timeline, timeline)
        });
        switched.await?;
        attempt.report.is_recovered = true;
        Ok(())
    }

    /// Fences a timeline, and creates a branch of it that has all its committed WAL.
    async fn continue_timeline(&self, old: TimelineId, attempt: &mut Attempt<'_>) -> Result<PendingTimeline, Problem> {
        let tenant = attempt.project.tenant;
        self.storage.depose(tenant, old).await?;
        let salvage = self.storage.salvage(tenant, old).await?;
        attempt.accept(&salvage)?;
        let Salvage { stored_lsn, last_commit, error, incomplete_ancestor } = salvage;
        let (source, report) = (incomplete_ancestor.unwrap_or(old), &mut attempt.report);
        // Otherwise the archive ends within a record, which is no loss.
        let unreadable = report.kept_lsn.filter(|_| error.is_some());
        report.discarded_lsn = report.discarded_lsn.max(unreadable).filter(|end| *end > stored_lsn);
        (report.kept_lsn, report.last_commit) = (Some(stored_lsn), last_commit);
        let pending = self.pending.begin(tenant, None).await?;
        self.storage.make(tenant, pending.timeline, &Source::Branch(source, Some(stored_lsn.to_string()))).await?;
        Ok(pending)
    }
}
