//! The upgrade of a copy of a branch. The branch's own compute is only asked questions.
//!
//! Both sides run on disposable computes (H87), which are in no catalog. What stays is a branch of the
//! new version that expires. It gets no compute: a second one would keep programs out that name only their database.

use std::time::Instant;

use control_plane_catalog::{Branch, find, new::new_id, problem::Problem};
use control_plane_core::{hosts::Serves, storage::Source};
use fleet::catalog::ids::Kind;
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    postgres::PgMajor,
    upgrade::{Statement, Statements, Trial, TrialMethod, TrialSpec},
    upgrades::{ComparedStatement, UpgradeStep},
};
use ogel_ids::{Lsn, TimelineId};

use super::{
    Upgrades,
    plan::{Plan, free_name},
    post_upgrade::part_of,
    run::{Run, Stop, ms_since},
};

/// How long the branch of a rehearsal stays.
const KEPT_FOR: SignedDuration = SignedDuration::from_hours(24);
const MOST_STATEMENTS: u32 = 10;
/// For each run of a statement.
const STATEMENT_LIMIT_MS: u32 = 10_000;

impl Upgrades {
    pub(super) async fn rehearse(&self, run: &mut Run, plan: &Plan) -> Result<(), Stop> {
        // What would refuse the upgrade is only reported: a copy has no slots, for example, and can be tried.
        self.check(run, plan).await?;
        let Plan { project, branch, writer, .. } = plan;
        let new_compute =
            plan.tried_compute.as_deref().ok_or_else(|| Problem::internal("the trial upgrade has no compute"))?;
        let asked = self.keeping_awake(&writer.id, self.hosts.statements(&writer.id, MOST_STATEMENTS));
        let Statements { statements, unavailable } = run.unless_cancelled(asked).await?;
        run.stored.told.no_statements = unavailable;
        self.known_roles.refresh_unless_hung(&project.id, &branch.id).await?;
        let ((host, _), old_compute) = (self.hosts.host_and_name(&writer.id)?, new_id(Kind::Endpoint));
        // The job `cleanup` stops the computes of both timelines when no branch gets these.
        let old = self.pending.begin(project.tenant, Some(&old_compute)).await?;
        let lsn =
            self.storage.make(project.tenant, old.timeline, &Source::Branch(branch.timeline, None)).await?.start_lsn;

        let began = Instant::now();
        self.make_timeline(run, plan, &host, lsn).await?;
        run.step(UpgradeStep::Start).await?;
        self.start_aside(plan, new_compute, (run.stored.timeline, plan.to)).await?;
        run.stored.told.pause_ms = Some(ms_since(began));

        run.step(UpgradeStep::Aftercare).await?;
        while let Some(part) = part_of(&run.stored) {
            let report = run.unless_cancelled(self.hosts.care(new_compute, &part)).await?;
            run.stored.told.aftercare.extend(report.tasks);
            run.stored.cared_parts += 1;
        }
        if !statements.is_empty() {
            run.step(UpgradeStep::Compare).await?;
            self.start_aside(plan, &old_compute, (old.timeline, branch.pg_version)).await?;
        }
        for statement in statements {
            let compared = async { Ok(self.compare(statement, (&old_compute, new_compute)).await) };
            let compared = run.unless_cancelled(compared).await?;
            run.stored.told.statements.push(compared);
        }
        drop(old);
        self.runs.end(new_compute).await?;
        Ok(self.leave_branch(run, plan, lsn).await?)
    }

    async fn start_aside(&self, plan: &Plan, id: &str, served: (TimelineId, PgMajor)) -> Result<(), Problem> {
        let (timeline, pg_version) = served;
        let tenant = plan.project.tenant;
        let lease = self.storage.pageservers.lease(tenant).await?;
        let serves = Serves {
            tenant,
            timeline,
            pg_version,
            follows: false,
            warms_for: None,
            pageserver: lease.page_address.clone(),
        };
        let life = (self.runs.next_number(id).await?, self.vault.ticket_secret(id, timeline));
        self.hosts.start(id, serves, None, plan.settings(), life).await.map(drop)
    }

    /// One side after the other, so that neither takes the processor from the other.
    async fn compare(&self, statement: Statement, (old, new): (&str, &str)) -> ComparedStatement {
        let failed = |problem: Problem| Trial {
            method: TrialMethod::Failed,
            values: Vec::new(),
            plan: String::new(),
            ms: None,
            error: Some(problem.message),
        };
        let mut spec = TrialSpec { statement, values: Vec::new(), time_limit_ms: STATEMENT_LIMIT_MS };
        let old = self.hosts.try_statement(old, &spec).await.unwrap_or_else(failed);
        spec.values.clone_from(&old.values);
        let new = self.hosts.try_statement(new, &spec).await.unwrap_or_else(failed);
        ComparedStatement { statement: spec.statement, old, new }
    }

    async fn leave_branch(&self, run: &mut Run, plan: &Plan, lsn: Lsn) -> Result<(), Problem> {
        let project = &plan.project.id;
        let _guard = self.locks.take(project).await;
        let (before, word) = (plan.branch.clone(), format!("try{}", plan.to));
        let found = self.store.with(move |tx| {
            let parent = find::branch(tx, &before.project, &before.id)?;
            Ok((free_name(tx, &parent, &word), parent))
        });
        let ((name, parent), now) = (found.await?, Timestamp::now());
        let branch = Branch {
            parent: Some(parent.id.clone()),
            parent_lsn: Some(lsn.to_string()),
            parent_time: Some(run.stored.told.began_at),
            is_default: false,
            has_own_passwords: parent.has_own_passwords,
            keeps_credentials: parent.keeps_credentials,
            expires_at: Some(now + KEPT_FOR),
            ..Branch::root(project, &new_id(Kind::Branch), &name, (run.stored.timeline, plan.to), now)
        };
        (run.stored.told.tried_as, run.stored.told.tried_until) = (Some(name), branch.expires_at);
        run.save().await?;
        self.branches.enter_copy(&branch, &parent).await?;
        self.direct_ports.publish_changes(project).await
    }
}
