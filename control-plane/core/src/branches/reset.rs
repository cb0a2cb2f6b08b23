//! A branch taken back, as people ask for it: to the present of its parent, to a moment of its past, or to the state of
//! another branch.

use control_plane_catalog::{Branch, find, problem::Problem};
use fleet::catalog::deletions::Manner;
use jiff::Timestamp;
use ogel_api::{
    branches::{ResetBranch, WasReset},
    v2::RestoreBranch,
};
use rusqlite::Transaction;

use super::{
    lineage,
    restore::{Restorer, previous_state_name},
};
use crate::{access, direct_ports::ports};

/// The branch that is meant, and the state of it that has the moment.
fn source(tx: &Transaction<'_>, target: &Branch, wanted: &ResetBranch) -> Result<(Branch, Branch), Problem> {
    let source = match (&wanted.from, &wanted.at) {
        (Some(from), _) => find::branch(tx, &target.project, from)?,
        (None, Some(_)) => target.clone(),
        (None, None) => parent(tx, target)?,
    };
    access::check_source(tx, &source)?;
    let state = lineage::state_at(tx, &source, wanted.at.as_deref())?;
    Ok((source, state))
}

/// The branch that a reset without a target copies.
fn parent(tx: &Transaction<'_>, branch: &Branch) -> Result<Branch, Problem> {
    let is_fixed = find::project(tx, &branch.project)?.has_fixed_parents;
    let parent = if is_fixed { ports::origin(tx, &branch.id)? } else { lineage::parent(tx, branch)? };
    parent.ok_or_else(|| {
        Problem::rule(format!(
            "cannot reset branch {} to its parent: it has no parent, or the parent was deleted; hint: specify a \
             recovery target with --to, or another branch with --from",
            branch.name
        ))
    })
}

impl Restorer {
    pub async fn reset(&self, project: &str, id: &str, wanted: ResetBranch) -> Result<WasReset, Problem> {
        let (asked, id, sought) = (project.to_owned(), id.to_owned(), wanted.clone());
        let found = self.store.with(move |tx| {
            let target = find::meant(tx, &asked, &id)?;
            let (source, state) = source(tx, &target, &sought)?;
            let kept_as = if sought.keep { Some(previous_state_name(tx, &target)?) } else { None };
            Ok((target, source, state, kept_as))
        });
        let (target, source, state, kept_as) = found.await?;
        let is_gone = lineage::is_gone(&state, wanted.at.as_deref());
        if is_gone && !wanted.keep {
            return Err(Problem::rule(format!(
                "the state of {} at that time was deleted after a reset; hint: specify a later time, or preserve the \
                 current state",
                source.name
            )));
        }
        let (source_timestamp, source_lsn) = match wanted.at.clone() {
            Some(at) if at.parse::<Timestamp>().is_ok() => (Some(at), None),
            at => (None, at),
        };
        let on_target = self.known_roles.with_password(project, &target.id).await;
        let roles_error = self.known_roles.failure(&target.id);
        let on_source = match source.id == target.id {
            true => on_target.clone(),
            false => self.known_roles.with_password(project, &source.id).await,
        };
        let preserve_under_name = kept_as.clone();
        let restore = RestoreBranch { source_branch_id: source.id, source_lsn, source_timestamp, preserve_under_name };
        self.restore_with(project, &target.id, restore, Manner::ForGood).await?;
        let after = self.known_roles.with_password(project, &target.id).await;
        let new_roles = on_source.zip(after).map(|(on_source, after)| {
            let on_target = on_target.unwrap_or_default();
            after.difference(&on_target).cloned().partition::<Vec<_>, _>(|role| on_source.contains(role))
        });
        let (added_roles, revived_roles) = new_roles.unzip();
        let from = kept_as.clone().filter(|_| state.id == target.id).unwrap_or(state.name);
        let paused = self.paused_jobs(target.id).await;
        Ok(WasReset { branch: target.name, paused, from, kept_as, is_gone, revived_roles, added_roles, roles_error })
    }
}

#[cfg(test)]
mod tests {
    use fleet::catalog::names::{MAX_BRANCH_BYTES, numbered};

    use super::*;
    use crate::testing::World;

    #[test]
    fn names_of_states_fit() {
        assert_eq!(numbered("dev", "before", 2), "dev-before-2");
        let long = numbered(&"ö".repeat(MAX_BRANCH_BYTES / 2), "before", 1);
        assert!(long.len() <= MAX_BRANCH_BYTES && long.ends_with("ö-before-1"), "{long}");
    }

    #[tokio::test]
    async fn the_answer_tells_how_to_undo_it() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let reset = |wanted| world.core.restorer.reset(&project, "main", wanted);
        let to_parent = ResetBranch { from: None, at: None, keep: true };
        let refused = reset(to_parent.clone()).await.expect_err("there is nothing above it").message;
        assert!(refused.contains("has no parent"), "{refused}");
        let back = ResetBranch { at: Some("0/1000000".into()), ..to_parent.clone() };
        let first = reset(back.clone()).await.expect("reset");
        assert_eq!((first.from.as_str(), first.kept_as.as_deref()), ("main-before-1", Some("main-before-1")));
        let second = reset(ResetBranch { from: first.kept_as, ..to_parent }).await.expect("undone");
        assert_eq!((second.from.as_str(), second.kept_as.as_deref()), ("main-before-1", Some("main-before-2")));
        let last = reset(ResetBranch { keep: false, ..back }).await.expect("reset");
        assert_eq!((last.from.as_str(), last.kept_as), ("main", None));
        let id = project.clone();
        let branch = world.core.store.with(move |tx| find::default_branch(tx, &id)).await.expect("there");
        assert_eq!(branch.name, "main");
    }
}
