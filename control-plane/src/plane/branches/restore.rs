//! Branches taken back to a moment, or to the state of another one.

use fleet::catalog::ids::Kind;
use jiff::Timestamp;
use ogel_api::{local::Change, v2::RestoreBranch};

use super::{BranchWithChildren, Made, check_name, moment, past};
use crate::{
    plane::{Plane, access, branch, catalog, limits::check_branches, new_id, note, passwords, project},
    problem::Problem,
    storage::Source,
    store::{Branch, Endpoint, Record, Unfinished},
};

impl Plane {
    /// Gives a branch the state that another, or it itself, had at a moment. Its addresses stay. The state that it had becomes a branch when it is given
    /// a name, else it goes.
    pub async fn restore(&self, project_id: &str, id: &str, wanted: RestoreBranch) -> Result<Made, Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project_id).await;
        let (asked, id, source_id) = (project_id.to_owned(), id.to_owned(), wanted.source_branch_id);
        let at = moment(wanted.source_lsn, wanted.source_timestamp.as_deref())?;
        let (old_name, then) = (wanted.preserve_under_name.clone(), at.clone());
        old_name.iter().try_for_each(|name| self.check_branch_name(project_id, name))?;
        let is_local = self.is_local(project_id);
        let found = self.store.with(move |tx| {
            let target = BranchWithChildren::find(tx, &asked, &id)?;
            access::check_branch(tx, &target.0)?;
            target.rules().may_change().map_err(Problem::rule)?;
            // The one that takes writes first: the others are made from what it has then.
            let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only, id";
            let mut endpoints = Endpoint::all(tx, query, [&target.0.id])?;
            // The daemon stops and starts a door, and has its clients wait in between.
            endpoints.retain(|endpoint| !is_local || endpoint.is_read_only);
            let project = project(tx, &asked)?;
            if let Some(name) = &old_name {
                check_branches(tx, &project)?;
                check_name(tx, &project.id, name)?;
            }
            let source = branch(tx, &asked, &source_id)?;
            let state = past::state_at(tx, &source, then.as_deref())?.timeline;
            // Its own child cannot be its parent.
            let stays = is_local || source.id == target.0.id || past::lies_below(tx, &source, &target.0.id)?;
            let above = if stays { target.0.parent.clone() } else { Some(source.id.clone()) };
            Ok((project, target.0, (state, above), source, endpoints))
        });
        let (project, old, (state, above), source, endpoints) = found.await?;
        // Terms fence a compute when another one takes its timeline. After this nobody would take the old one.
        let mut writable = endpoints.iter().filter(|one| !one.follows);
        writable.try_for_each(|one| self.hosts.check_reachable(&one.id, one.is_awake))?;
        self.settle_passwords(project_id, &old.id).await?;
        if source.id != old.id {
            self.settle_passwords(project_id, &source.id).await?;
        }
        // A local one gets a copy of its present that way.
        if source.id == old.id && at.is_none() && !is_local {
            return Err(Problem::rule(format!("branch {} is as it is: name a moment of its past", old.name)));
        }
        let kept = wanted.preserve_under_name.map(|name| {
            let id = new_id(Kind::Branch);
            Branch { id, name, is_default: false, created_at: began_at, updated_at: began_at, ..old.clone() }
        });
        let making = self.begin(project.tenant, None).await?;
        let made = self.storage.make(project.tenant, making.timeline, &Source::Branch(state, at)).await?;
        for endpoint in &endpoints {
            let ended = self.end(&endpoint.id).await;
            if endpoint.follows {
                continue; // It writes nothing, and `tidy` moves one that was left on the old timeline.
            }
            ended?;
            self.hosts.check_reachable(&endpoint.id, false)?;
        }
        let replacing = self.begin_replacing(project_id, old.timeline);
        if is_local {
            let kept_as = kept.as_ref().map(|kept| kept.name.clone());
            self.change_local(project_id, Change::Replace { timeline: old.timeline, by: making.timeline, kept_as })
                .await?;
        } else {
            // Nor does a compute go on that nobody knows of any more.
            self.storage.depose(project.tenant, old.timeline).await?;
        }
        // Clients learn from it which branch keeps the old state. That can be deleted all the same.
        let parent = kept.as_ref().map(|kept| kept.id.clone()).or(above);
        let branch = Branch {
            timeline: making.timeline,
            parent,
            parent_lsn: Some(made.start_lsn.to_string()),
            parent_time: Some(wanted.source_timestamp.and_then(|time| time.parse().ok()).unwrap_or(began_at)),
            last_reset_at: Some(began_at),
            updated_at: began_at,
            ..old.clone()
        };
        let (entered, source_id) = (branch.clone(), source.id);
        let operation = self.enter_change(project_id, move |tx| {
            entered.save(tx)?; // first: two branches cannot have one timeline
            match &kept {
                Some(kept) => {
                    kept.save(tx)?;
                    catalog::inherit(tx, &entered.id, &kept.id)?;
                }
                None if is_local => {}
                None => Unfinished { timeline: old.timeline, tenant: project.tenant, endpoint: None }.save(tx)?,
            }
            past::put_aside(tx, &entered.id, kept.as_ref().map(|kept| kept.id.as_str()), began_at)?;
            if source_id != entered.id {
                tx.execute("DELETE FROM role WHERE branch = ?", [&entered.id])?;
                tx.execute("DELETE FROM database WHERE branch = ?", [&entered.id])?;
                catalog::inherit(tx, &source_id, &entered.id)?;
            }
            // The data has those of that moment.
            passwords::keep(tx, &entered.id, is_local)?;
            Unfinished::forget(tx, entered.timeline)?;
            note(tx, "create_branch", &entered, None, began_at)
        });
        let mut made = Made { branch, endpoints: Vec::new(), operations: vec![operation.await?] };
        drop((making, replacing));
        self.catch_up(project_id).await?;
        if is_local {
            // Later they would replace what the client that wakes it has set.
            self.settle_passwords(project_id, &made.branch.id).await?;
        }
        self.start_restored(endpoints, &mut made).await?;
        Ok(made)
    }

    /// Starts those computes of a restored branch again that ran before.
    async fn start_restored(&self, endpoints: Vec<Endpoint>, made: &mut Made) -> Result<(), Problem> {
        for endpoint in endpoints.into_iter().filter(|endpoint| endpoint.is_awake) {
            match self.start(&made.branch.project, &endpoint.id, "its branch was restored").await {
                Ok(started) => {
                    made.endpoints.push(started.endpoint);
                    made.operations.push(started.operation);
                }
                // The branch is restored, and who hears otherwise would do it again.
                Err(problem) if endpoint.follows => {
                    tracing::warn!(
                        endpoint = endpoint.id,
                        reason = problem.message,
                        "a replica does not start; trying again"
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

    use fleet::catalog::deletions::Manner;

    use super::*;
    use crate::{
        plane::{default_branch, testing::World},
        store::{Database, Role},
    };
    use ogel_api::{
        catalog::{Catalog, Role as There},
        host::HostState,
    };

    async fn branch_of(world: &World, project: &str) -> Branch {
        let project = project.to_owned();
        world.plane.store.with(move |tx| default_branch(tx, &project)).await.expect("there")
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
        let refused = world.plane.restore(&project, &branch.id, to_the_past(&branch, Some("main"))).await;
        let refused = refused.err().expect("the name is taken").message;
        assert!(refused.contains("branch main already exists"), "{refused}");
    }

    /// Its clients would go on, and be told that what they write is safe.
    #[tokio::test]
    async fn nothing_is_restored_under_a_compute_that_cannot_be_reached() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let branch = branch_of(&world, &project).await;
        world.machines.is_silent.store(true, Ordering::Relaxed);
        while world.plane.hosts.known()[0].state != HostState::Lost {
            drop(world.plane.hosts.look().await);
        }
        let restore = || world.plane.restore(&project, &branch.id, to_the_past(&branch, None));
        let refused = restore().await.err().expect("it may run").message;
        assert!(refused.contains("may still take writes"), "{refused}");
        assert_eq!(branch_of(&world, &project).await.timeline, branch.timeline);
        // Nor after somebody has put it to sleep, as far as that goes.
        drop(world.plane.suspend(&project, "ep").await);
        assert!(restore().await.is_err_and(|problem| problem.message.contains("may still take writes")));
        world.machines.is_silent.store(false, Ordering::Relaxed);
        world.plane.hosts.look().await.expect("it is back");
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
            world.plane.restore(&project, &id, to_the_past(&branch, Some(name))).await.expect("restored");
        }
        for name in ["second", "third", "first"] {
            world
                .plane
                .delete_branch(&project, name, Manner::Asked)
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
            created_at: now,
            updated_at: now,
        };
        world.plane.store.with(move |tx| role.save(tx)).await.expect("saved");
        // What the data has of that moment: the role with its old password, and one that is not known any more.
        let old = [("shop", "old"), ("gone", "other")];
        let roles = old.map(|(name, text)| There { name: name.into(), verifier: verifier(text) }).to_vec();
        let past = Catalog { roles, databases: Vec::new() };
        let set_by_sql = |text: &str| {
            let roles = vec![There { name: "shop".into(), verifier: verifier(text) }];
            world.machines.catalogs.lock().insert("ep".into(), Catalog { roles, databases: Vec::new() });
        };
        set_by_sql("new");
        for wakes in [false, true] {
            if wakes {
                world.plane.suspend(&project, "ep").await.expect("it sleeps");
            }
            world.machines.stored.lock().insert("ep".into(), past.clone());
            world.plane.restore(&project, &branch.id, to_the_past(&branch, None)).await.expect("restored");
            if wakes {
                world.plane.wake("ep").await.expect("somebody connects");
            }
            let there = world.machines.catalogs.lock()["ep"].roles.clone();
            assert_eq!(there[0].verifier, verifier("new"), "PostgreSQL has been told, {wakes}");
            assert_eq!(there[1].verifier, verifier("other"));
            let id = known.clone();
            let found = world.plane.store.with(move |tx| catalog::role(tx, &id, "shop")).await.expect("there");
            assert_eq!((found.verifier, found.password), (verifier("new"), Some(vec![1])), "{wakes}");
        }
        // Nobody has logged in since.
        set_by_sql("newest");
        world.machines.stored.lock().insert("ep".into(), past);
        world.plane.restore(&project, &branch.id, to_the_past(&branch, None)).await.expect("restored");
        assert_eq!(world.machines.catalogs.lock()["ep"].roles[0].verifier, verifier("newest"));
        let databases = world.plane.store.with(|tx| Database::all(tx, "SELECT * FROM database", [])).await;
        assert!(databases.expect("read").is_empty());
    }
}
