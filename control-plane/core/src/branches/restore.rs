//! Branches taken back to a moment, or to the state of another one.

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Endpoint, Operation, Project, Record, Store, Unfinished, deleted::Deletion, find, imports::StoredImport,
    new::new_id, operation_log, passwords, problem::Problem, roles,
};
use fleet::catalog::{deletions::Manner, ids::Kind, names::numbered};
use jiff::Timestamp;
use ogel_api::{deleted::DeletedKind, postgres::PgMajor, v2::RestoreBranch};
use ogel_ids::TimelineId;
use rusqlite::Transaction;

use super::{BranchWithChildren, Made, check_name, lineage, moment};
use crate::{
    access,
    computes::{pauses::Pauses, runs::ComputeRuns, start::Starter},
    deletion::Deletions,
    direct_ports::ports,
    hosts::Hosts,
    projects::{limits::check_branches, locks::ProjectLocks, restrictions},
    roles::{known_roles::KnownRoles, own_passwords::Replacement},
    storage::{Source, Storage, pending::PendingTimelines},
};

pub struct Restorer {
    pub store: Store,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub pauses: Arc<Pauses>,
    pub pending: Arc<PendingTimelines>,
    pub runs: Arc<ComputeRuns>,
    pub known_roles: Arc<KnownRoles>,
    pub starter: Arc<Starter>,
    pub deletions: Arc<Deletions>,
}

/// What the catalog knows of a restore before anything is changed.
struct Plan {
    project: Project,
    /// The branch as it is before the restore.
    old: Branch,
    source: Branch,
    /// The timeline in which the source had the moment.
    state: TimelineId,
    /// The parent of the branch afterwards, unless its old state is kept.
    above: Option<String>,
    /// The computes that are stopped for it. The writer is first: the others are made from what it has then.
    endpoints: Vec<Endpoint>,
    /// The ID of the branch's primary, also if that has a direct port.
    primary: Option<String>,
}

impl Plan {
    fn make(
        tx: &Transaction<'_>,
        target: BranchWithChildren,
        wanted: &RestoreBranch,
        at: Option<&str>,
    ) -> Result<Self, Problem> {
        access::check_branch(tx, &target.0)?;
        target.rules().may_change().map_err(Problem::rule)?;
        let old = target.0;
        StoredImport::check_not_target(tx, &old)?;
        let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only, id";
        let mut endpoints = Endpoint::all(tx, query, [&old.id])?;
        let project = find::project(tx, &old.project)?;
        let primary = endpoints.iter().find(|endpoint| !endpoint.is_read_only).map(|endpoint| endpoint.id.clone());
        // A direct port is held instead, so that its clients wait.
        endpoints.retain(|endpoint| project.direct_ports.is_none() || endpoint.is_read_only);
        if let Some(name) = &wanted.preserve_under_name {
            restrictions::check_branch_name(tx, &project.id, name)?;
            check_branches(tx, &project)?;
            check_name(tx, &project.id, name)?;
        }
        let source = find::branch(tx, &project.id, &wanted.source_branch_id)?;
        access::check_source(tx, &source)?;
        let state = lineage::state_at(tx, &source, at)?.timeline;
        // A branch's own child cannot be its parent.
        let stays = project.has_fixed_parents || source.id == old.id || lineage::lies_below(tx, &source, &old.id)?;
        let above = if stays { old.parent.clone() } else { Some(source.id.clone()) };
        Ok(Self { project, old, source, state, above, endpoints, primary })
    }
}

/// An unused name for the state from before a restore.
pub(super) fn previous_state_name(tx: &Transaction<'_>, branch: &Branch) -> Result<String, Problem> {
    let mut names = (1..=u32::MAX).map(|number| numbered(&branch.name, "before", number));
    let free = names.find(|name| check_name(tx, &branch.project, name).is_ok());
    free.ok_or_else(|| {
        Problem::rule(
            "could not find an unused name for the branch's previous state; hint: delete \
         some of the branches preserved by earlier resets",
        )
    })
}

/// The branch that preserves the state from before a restore.
fn previous_state(old: &Branch, name: String, at: Timestamp) -> Branch {
    Branch { id: new_id(Kind::Branch), name, is_default: false, created_at: at, updated_at: at, ..old.clone() }
}

/// Enters a restored branch, and the branch that keeps its old state.
fn enter(
    tx: &Transaction<'_>,
    (branch, kept): (&Branch, Option<&Branch>),
    (source, replacement): (&str, &Replacement),
    is_of_the_past: bool,
) -> Result<Operation, Problem> {
    let began_at = branch.updated_at;
    branch.save(tx)?; // first: two branches cannot have one timeline
    if let Some(kept) = kept {
        kept.save(tx)?;
        roles::inherit(tx, &branch.id, &kept.id)?;
        // No compute has run since the previous restore, so the kept data still has outdated passwords.
        if passwords::is_due(tx, &branch.id)? {
            passwords::keep(tx, &kept.id)?;
        }
    }
    // The old state took commits until its compute stopped, which is after the request began.
    lineage::put_aside(tx, &branch.id, kept.map(|kept| kept.id.as_str()), Timestamp::now())?;
    if source != branch.id {
        let current = passwords::surviving(tx, &branch.id)?;
        tx.execute("DELETE FROM role WHERE branch = ?", [&branch.id])?;
        tx.execute("DELETE FROM database WHERE branch = ?", [&branch.id])?;
        roles::inherit(tx, source, &branch.id)?;
        replacement.apply(tx, &branch.id)?;
        let is_current = !is_of_the_past && !passwords::is_due(tx, source)?;
        passwords::retain(tx, &branch.id, current, is_current)?;
    }
    // The data has the passwords of that moment.
    passwords::keep(tx, &branch.id)?;
    ports::assign(tx, &branch.project)?;
    Unfinished::forget(tx, branch.timeline)?;
    operation_log::note(tx, "create_branch", branch, None, began_at)
}

impl Restorer {
    /// Gives a branch the state that another, or it itself, had at a moment. Its addresses stay. The state that it had
    /// becomes a branch when it is given a name, and otherwise a deleted branch.
    pub async fn restore(&self, project_id: &str, id: &str, wanted: RestoreBranch) -> Result<Made, Problem> {
        self.restore_with(project_id, id, wanted, Manner::Asked).await
    }

    /// `manner` determines whether a previous state without a name can be undeleted.
    pub(super) async fn restore_with(
        &self,
        project_id: &str,
        id: &str,
        wanted: RestoreBranch,
        manner: Manner,
    ) -> Result<Made, Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project_id).await;
        let at = moment(wanted.source_lsn.clone(), wanted.source_timestamp.as_deref())?;
        let (asked, id, sought, then) = (project_id.to_owned(), id.to_owned(), wanted.clone(), at.clone());
        let plan = self
            .store
            .with(move |tx| Plan::make(tx, BranchWithChildren::find(tx, &asked, &id)?, &sought, then.as_deref()));
        let plan = plan.await?;
        let is_of_the_past = at.is_some();
        self.prepare(&plan, is_of_the_past).await?;
        let Plan { project, old, source, state, above, endpoints, primary } = plan;
        let deletion = || self.deletions.deletion(&project, DeletedKind::Branch, (&old.id, &old.name), manner);
        if let Some(primary) = primary.filter(|_| wanted.preserve_under_name.is_some() || deletion().is_kept()) {
            self.hosts.permit_stop(&primary, false).await?;
        }
        let replacement = Replacement::prepare(&self.store, &self.starter.launcher.vault, &source, &old).await?;
        let kept = wanted.preserve_under_name.map(|name| previous_state(&old, name, began_at));
        let pending = self.pending.begin(project.tenant, None).await?;
        let made = self.storage.make(project.tenant, pending.timeline, &Source::Branch(state, at)).await?;
        self.hosts.check_pg_version(PgMajor::of_num(made.pg_version_num))?;
        self.end_all(&endpoints).await?;
        let hold = self.starter.launcher.direct_ports.hold(&old, "its branch is being reset").await?;
        // A compute that nobody knows of any more must not go on writing either.
        self.storage.depose(project.tenant, old.timeline).await?;
        let branch = Branch {
            timeline: pending.timeline,
            pg_version: PgMajor::of_num(made.pg_version_num),
            // Clients learn from the parent which branch keeps the old state. That can be deleted all the same.
            parent: kept.as_ref().map(|kept| kept.id.clone()).or(above),
            parent_lsn: Some(made.start_lsn.to_string()),
            parent_time: Some(wanted.source_timestamp.and_then(|time| time.parse().ok()).unwrap_or(began_at)),
            last_reset_at: Some(began_at),
            updated_at: began_at,
            ..old.clone()
        };
        let entered = branch.clone();
        let unnamed = deletion();
        let operation = self.store.with(move |tx| {
            let (mut kept, mut deletion) = (kept, None);
            if kept.is_none() && unnamed.is_kept() {
                let state = kept.insert(previous_state(&old, previous_state_name(tx, &old)?, began_at));
                deletion = Some(Deletion { id: state.id.clone(), name: state.name.clone(), ..unnamed });
            } else if kept.is_none() {
                Unfinished { timeline: old.timeline, tenant: project.tenant, endpoint: None }.save(tx)?;
            }
            let operation = enter(tx, (&entered, kept.as_ref()), (&source.id, &replacement), is_of_the_past)?;
            deletion.map(|deletion| deletion.hide(tx)).transpose().map(|_no_compute_runs| operation)
        });
        let mut made = Made { branch, endpoints: Vec::new(), operations: vec![operation.await?] };
        drop(pending);
        if let Some(hold) = hold {
            hold.release().await?;
            // Given later, the passwords would replace what the client that wakes the branch has set.
            self.known_roles.settle_passwords(project_id, &made.branch.id).await?;
        }
        self.start_restored(endpoints, &mut made).await?;
        Ok(made)
    }

    /// Refuses a restore that is unsafe or useless, and learns the passwords that have to outlive it.
    async fn prepare(&self, plan: &Plan, is_of_the_past: bool) -> Result<(), Problem> {
        let Plan { project, old, source, endpoints, .. } = plan;
        self.prepare_to_leave(old, endpoints).await?;
        if source.id != old.id {
            self.known_roles.settle_passwords(&project.id, &source.id).await?;
        }
        // Restoring a branch to its own present is useless, but `ogel branch reset` accepts it in the built-in project.
        if source.id == old.id && !is_of_the_past && !project.is_builtin {
            return Err(Problem::rule(format!(
                "cannot restore branch {} to its own current state; hint: specify an earlier time or LSN",
                old.name
            )));
        }
        Ok(())
    }

    /// Checks that the computes of a branch can be stopped, and learns their passwords.
    pub(super) async fn prepare_to_leave(&self, old: &Branch, endpoints: &[Endpoint]) -> Result<(), Problem> {
        self.check_can_stop(old, endpoints)?;
        self.known_roles.settle_passwords(&old.project, &old.id).await
    }

    pub(super) fn check_can_stop(&self, old: &Branch, endpoints: &[Endpoint]) -> Result<(), Problem> {
        self.pauses.check_branch(&old.id)?;
        // Terms fence a compute when another one takes its timeline. After a restore nobody would take the old one.
        let mut writable = endpoints.iter().filter(|one| !one.follows);
        // A suspended compute has no clients, so the fence on the safekeepers suffices if an unknown host has it.
        writable.try_for_each(|one| {
            if one.is_awake { self.hosts.check_reachable(&one.id, true) } else { self.hosts.check_stopped(&one.id) }
        })
    }

    pub(super) async fn end_all(&self, endpoints: &[Endpoint]) -> Result<(), Problem> {
        for endpoint in endpoints {
            let ended = self.runs.end(&endpoint.id).await;
            // A follower writes nothing, and the job `start_missing` moves one that was left on the old timeline.
            if !endpoint.follows {
                ended?;
                self.hosts.check_stopped(&endpoint.id)?;
            }
        }
        Ok(())
    }

    /// Starts those computes of a restored branch again that ran before.
    pub(super) async fn start_restored(&self, endpoints: Vec<Endpoint>, made: &mut Made) -> Result<(), Problem> {
        for endpoint in endpoints.into_iter().filter(|endpoint| endpoint.is_awake) {
            match self.starter.start(&made.branch.project, &endpoint.id, "its branch was restored").await {
                Ok(started) => {
                    made.endpoints.push(started.endpoint);
                    made.operations.push(started.operation);
                }
                // The branch is restored, and who hears otherwise would do it again.
                Err(problem) if endpoint.follows => {
                    tracing::warn!(
                        endpoint = endpoint.id,
                        reason = problem.message,
                        "could not start a replica; retrying"
                    );
                }
                Err(problem) => return Err(problem),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use control_plane_catalog::{Database, Role};
    use ogel_api::{
        catalog::{Catalog, Role as There},
        host::HostState,
    };

    use super::*;
    use crate::testing::World;

    async fn branch_of(world: &World, project: &str) -> Branch {
        let project = project.to_owned();
        world.core.store.with(move |tx| find::default_branch(tx, &project)).await.expect("there")
    }

    fn to_the_past(branch: &Branch, preserve_under_name: Option<&str>) -> RestoreBranch {
        RestoreBranch {
            source_branch_id: branch.id.clone(),
            source_lsn: Some("0/1000000".into()),
            source_timestamp: None,
            preserve_under_name: preserve_under_name.map(str::to_owned),
        }
    }

    #[tokio::test]
    async fn a_restore_that_is_refused_cuts_nobody() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let branch = branch_of(&world, &project).await;
        world.machines.stuck.lock().insert("ep".into()); // whoever would stop it fails otherwise
        let refused = world.core.restorer.restore(&project, &branch.id, to_the_past(&branch, Some("main"))).await;
        let refused = refused.err().expect("the name is taken").message;
        assert!(refused.contains("branch main already exists"), "{refused}");
    }

    /// The clients of such a compute would go on, and be told that what they write is safe.
    #[tokio::test]
    async fn nothing_is_restored_under_a_compute_that_cannot_be_reached() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let branch = branch_of(&world, &project).await;
        world.machines.is_silent.store(true, Ordering::Relaxed);
        while world.core.hosts.known()[0].state != HostState::Lost {
            drop(world.core.hosts.look().await);
        }
        let restore = || world.core.restorer.restore(&project, &branch.id, to_the_past(&branch, None));
        let refused = restore().await.err().expect("it may run").message;
        assert!(refused.contains("may still accept writes"), "{refused}");
        assert_eq!(branch_of(&world, &project).await.timeline, branch.timeline);
        // The restore is still refused after somebody has tried to put the compute to sleep.
        drop(world.core.stopper.suspend(&project, "ep").await);
        assert!(restore().await.is_err_and(|problem| problem.message.contains("may still accept writes")));
        world.machines.is_silent.store(false, Ordering::Relaxed);
        world.core.hosts.look().await.expect("it is back");
        restore().await.expect("restored");
        assert_ne!(branch_of(&world, &project).await.timeline, branch.timeline);
    }

    #[tokio::test]
    async fn states_that_were_kept_can_go_in_any_order() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let id = branch_of(&world, &project).await.id;
        for name in ["first", "second", "third"] {
            let branch = branch_of(&world, &project).await;
            world.core.restorer.restore(&project, &id, to_the_past(&branch, Some(name))).await.expect("restored");
        }
        for name in ["second", "third", "first"] {
            world
                .core
                .branches
                .delete(&project, name, Manner::Asked)
                .await
                .unwrap_or_else(|refused| panic!("{name}: {refused:?}"));
        }
    }

    #[tokio::test]
    async fn passwords_outlive_a_restore() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let branch = branch_of(&world, &project).await;
        let verifier = |text: &str| Some(text.to_owned());
        let (now, known) = (Timestamp::now(), branch.id.clone());
        let role = Role {
            branch: known.clone(),
            name: "shop".into(),
            verifier: verifier("new"),
            password: Some(vec![1]),
            privileges: None,
            created_at: now,
            updated_at: now,
        };
        world.core.store.with(move |tx| role.save(tx)).await.expect("saved");
        // What the data has of that moment: the role with its old password, and one that is not known any more.
        let old = [("shop", "old"), ("gone", "other")];
        let roles =
            old.map(|(name, text)| There { name: name.into(), verifier: verifier(text), privileges: None }).to_vec();
        let past = Catalog { roles, databases: Vec::new() };
        let set_by_sql = |text: &str| {
            let roles = vec![There { name: "shop".into(), verifier: verifier(text), privileges: None }];
            world.machines.catalogs.lock().insert("ep".into(), Catalog { roles, databases: Vec::new() });
        };
        set_by_sql("new");
        for wakes in [false, true] {
            if wakes {
                world.core.stopper.suspend(&project, "ep").await.expect("it sleeps");
            }
            world.machines.stored.lock().insert("ep".into(), past.clone());
            world.core.restorer.restore(&project, &branch.id, to_the_past(&branch, None)).await.expect("restored");
            if wakes {
                world.core.waker.wake("ep").await.expect("somebody connects");
            }
            let there = world.machines.catalogs.lock()["ep"].roles.clone();
            assert_eq!(there[0].verifier, verifier("new"), "PostgreSQL has been told, {wakes}");
            assert_eq!(there[1].verifier, verifier("other"));
            let id = known.clone();
            let found = world.core.store.with(move |tx| find::role(tx, &id, "shop")).await.expect("there");
            assert_eq!((found.verifier, found.password), (verifier("new"), Some(vec![1])), "{wakes}");
        }
        // Nobody has logged in since.
        set_by_sql("newest");
        world.machines.stored.lock().insert("ep".into(), past);
        world.core.restorer.restore(&project, &branch.id, to_the_past(&branch, None)).await.expect("restored");
        assert_eq!(world.machines.catalogs.lock()["ep"].roles[0].verifier, verifier("newest"));
        let databases = world.core.store.with(|tx| Database::all(tx, "SELECT * FROM database", [])).await;
        assert!(databases.expect("read").is_empty());
    }
}
