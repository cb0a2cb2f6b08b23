//! Which state a branch had when.
//!
//! A reset gives a branch a new timeline, and the state that it had can stay under another name. So the past of a
//! branch by the clock runs through several timelines: a moment lies in the one that the branch had then.

use control_plane_catalog::{Branch, Record, problem::Problem};
use jiff::Timestamp;
use rusqlite::{Transaction, params};

/// What a state was before a reset put it aside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    /// Id of the branch that had it, as long as that is there.
    pub from: Option<String>,
    /// When the reset put it aside.
    pub until: Timestamp,
}

impl Kept {
    /// Reads what a branch was before a reset put it aside; none if no reset has.
    pub fn of(tx: &Transaction<'_>, branch: &str) -> Result<Option<Self>, Problem> {
        let mut query = tx.prepare_cached("SELECT kept_from, kept_until FROM branch WHERE id = ?")?;
        let (from, until): (_, Option<i64>) = query.query_row([branch], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let until = until.map(Timestamp::from_microsecond).transpose().map_err(Problem::internal)?;
        Ok(until.map(|until| Self { from, until }))
    }

    /// Notes that a branch keeps a state; with none, that it does not.
    pub fn note(this: Option<&Self>, tx: &Transaction<'_>, branch: &str) -> Result<(), Problem> {
        let until = this.map(|kept| kept.until.as_microsecond());
        let from = this.and_then(|kept| kept.from.as_ref());
        let mut update = tx.prepare_cached("UPDATE branch SET kept_from = ?2, kept_until = ?3 WHERE id = ?1")?;
        Ok(update.execute(params![branch, from, until]).map(drop)?)
    }
}

/// Whether a reset or an upgrade has kept this branch, and its owner has not made it the default branch since.
pub fn is_retired(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    let query = "SELECT 1 FROM branch WHERE id = ? AND kept_until IS NOT NULL AND NOT is_default";
    Ok(tx.prepare_cached(query)?.exists([branch])?)
}

/// Notes that a branch was reset, and which branch keeps the state that it had.
pub fn put_aside(tx: &Transaction<'_>, branch: &str, kept: Option<&str>, now: Timestamp) -> Result<(), Problem> {
    // A state that was put aside itself stays what it was for another branch.
    let before = Kept::of(tx, branch)?;
    let this = before.clone().unwrap_or_else(|| Kept { from: Some(branch.to_owned()), until: now });
    kept.map_or(Ok(()), |kept| Kept::note(Some(&this), tx, kept))?;
    before.map_or(Ok(()), |_| Kept::note(None, tx, branch))
}

/// The states that resets have kept of a branch go when it goes at its time: they follow when that is moved, unless
/// somebody has given them another one.
pub fn move_end_of_states(tx: &Transaction<'_>, branch: &Branch, before: Option<Timestamp>) -> Result<(), Problem> {
    let us = |at: Option<Timestamp>| at.map(Timestamp::as_microsecond);
    let mut update = tx.prepare_cached("UPDATE branch SET expires_at = ?3 WHERE kept_from = ?1 AND expires_at = ?2")?;
    Ok(update.execute(params![branch.id, us(before), us(branch.expires_at)]).map(drop)?)
}

/// The state of a branch in which a moment lies: that of the time, or the present one for a position. One that was put
/// aside has its own past only.
pub fn state_at(tx: &Transaction<'_>, branch: &Branch, at: Option<&str>) -> Result<Branch, Problem> {
    let time = at.and_then(|at| at.parse::<Timestamp>().ok());
    let Some(time) = time else { return Ok(branch.clone()) };
    if Kept::of(tx, &branch.id)?.is_some() {
        return Ok(branch.clone());
    }
    let query = "SELECT * FROM branch WHERE kept_from = ?1 AND kept_until > ?2 ORDER BY kept_until LIMIT 1";
    Ok(Branch::one(tx, query, params![branch.id, time.as_microsecond()])?.unwrap_or_else(|| branch.clone()))
}

/// Whether the state that the branch had at that time is deleted: this one of it began later.
pub fn is_gone(state: &Branch, at: Option<&str>) -> bool {
    let time = at.and_then(|at| at.parse::<Timestamp>().ok());
    time.zip(state.last_reset_at).is_some_and(|(time, began)| began > time)
}

/// Whether a branch was made from another one, or from what was made from that. Resets have left circles in older
/// catalogs.
pub fn lies_below(tx: &Transaction<'_>, branch: &Branch, other: &str) -> Result<bool, Problem> {
    let (mut above, mut seen) = (branch.parent.clone(), Vec::new());
    while let Some(id) = above.filter(|id| !seen.contains(id)) {
        if id == other {
            return Ok(true);
        }
        above = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&id])?.and_then(|parent| parent.parent);
        seen.push(id);
    }
    Ok(false)
}

/// The branch to whose present a reset without a moment goes.
pub fn parent(tx: &Transaction<'_>, branch: &Branch) -> Result<Option<Branch>, Problem> {
    let (mut above, mut seen) = (branch.parent.clone(), vec![branch.id.clone()]);
    // Resets have left circles in older catalogs.
    while let Some(id) = above.filter(|id| !seen.contains(id)) {
        let parent = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&id])?;
        let Some(parent) = parent else { return Ok(None) };
        // What the branch itself was stands between.
        if Kept::of(tx, &id)?.is_none_or(|kept| kept.from.as_ref() != Some(&branch.id)) {
            // A branch that was made from this one is not its parent, though a reset may have entered it as such.
            let is_child = parent.created_at > branch.created_at && lies_below(tx, &parent, &branch.id)?;
            return Ok((!is_child).then_some(parent));
        }
        seen.push(id);
        above = parent.parent;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::find;
    use ogel_api::v2::RestoreBranch;

    use super::*;
    use crate::testing::World;

    async fn reset(world: &World, project: &str, keeps_as: Option<&str>) -> Timestamp {
        let (id, before) = (project.to_owned(), Timestamp::now());
        let branch = world.core.store.with(move |tx| find::default_branch(tx, &id)).await.expect("there");
        let wanted = RestoreBranch {
            source_branch_id: branch.id.clone(),
            source_lsn: Some("0/1000000".into()),
            source_timestamp: None,
            preserve_under_name: keeps_as.map(str::to_owned),
        };
        world.core.restorer.restore(project, &branch.id, wanted).await.expect("restored");
        before
    }

    /// The name of the state that the default branch had, and whether that is deleted.
    fn state(tx: &Transaction<'_>, project: &str, at: Timestamp) -> Result<(String, bool), Problem> {
        let at = at.to_string();
        let state = state_at(tx, &find::default_branch(tx, project)?, Some(&at))?;
        Ok((state.name.clone(), is_gone(&state, Some(&at))))
    }

    #[tokio::test]
    async fn a_moment_lies_in_the_state_that_the_branch_had_then() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let first = reset(&world, &project, Some("one")).await;
        let second = reset(&world, &project, Some("two")).await;
        let migration = include_str!("../../../catalog/src/migrations/0011.sql");
        let of_earlier_versions = migration.split_once("WITH RECURSIVE").expect("it looks for them").1;
        let id = project.clone();
        let read = world.core.store.with(move |tx| {
            for is_migrated in [false, true] {
                let found = [first, second, Timestamp::now()].map(|at| state(tx, &id, at).expect("read"));
                assert_eq!(found, ["one", "two", "main"].map(|name| (name.to_owned(), false)), "{is_migrated}");
                assert!(parent(tx, &find::default_branch(tx, &id)?)?.is_none(), "it has none but itself");
                tx.execute("UPDATE branch SET kept_from = NULL, kept_until = NULL", [])?;
                assert_eq!(state(tx, &id, first)?, ("main".to_owned(), true));
                tx.execute_batch(&format!("WITH RECURSIVE{of_earlier_versions}"))?;
            }
            Ok(())
        });
        read.await.expect("read");
        let third = reset(&world, &project, None).await;
        let found = world.core.store.with(move |tx| state(tx, &project, third)).await;
        assert_eq!(found.expect("read"), ("main".to_owned(), true), "nothing was kept");
    }

    #[tokio::test]
    async fn a_state_lasts_as_long_as_its_branch() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let at = |second| Timestamp::from_second(second).ok();
        let found = world.core.store.with(move |tx| {
            let main = find::default_branch(tx, &project)?;
            let state = |name: &str, expires_at| Branch {
                id: name.to_owned(),
                name: name.to_owned(),
                timeline: ogel_ids::TimelineId::from_bytes(control_plane_catalog::secrets::random()),
                is_default: false,
                expires_at,
                ..main.clone()
            };
            for state in [state("as-its-branch", at(10)), state("of-its-own", at(20)), state("for-good", None)] {
                state.save(tx)?;
                put_aside(tx, &main.id, Some(&state.id), Timestamp::now())?;
            }
            let mut ends = Vec::new();
            for (before, now) in [(at(10), at(30)), (at(30), None), (None, at(40))] {
                move_end_of_states(tx, &Branch { expires_at: now, ..main.clone() }, before)?;
                let all = Branch::all(tx, "SELECT * FROM branch WHERE kept_from = ? ORDER BY rowid", [&main.id])?;
                ends.push(all.into_iter().map(|state| state.expires_at).collect::<Vec<_>>());
            }
            Ok(ends)
        });
        assert_eq!(found.await.expect("moved"), [[at(30), at(20), None], [None, at(20), None], [None, at(20), None]]);
    }

    /// Older catalogs have circles of parents: a branch was reset to the state of its child, and nothing was kept.
    #[tokio::test]
    async fn a_circle_of_parents_has_an_end() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        let read = world.core.store.with(move |tx| {
            let main = find::default_branch(tx, &project)?;
            let of = |id: &str, parent: &str, made_after: i64| Branch {
                id: id.to_owned(),
                name: id.to_owned(),
                timeline: ogel_ids::TimelineId::from_bytes(control_plane_catalog::secrets::random()),
                parent: Some(parent.to_owned()),
                is_default: false,
                created_at: Timestamp::from_second(main.created_at.as_second() + made_after).expect("a time"),
                ..main.clone()
            };
            let (dev, deep) = (of("dev", &main.id, 10), of("deep", "dev", 20));
            [&dev, &deep].into_iter().try_for_each(|branch| branch.save(tx))?;
            let main = Branch { parent: Some("deep".into()), ..main.clone() };
            main.save(tx)?;
            let name = |branch: &Branch| Ok::<_, Problem>(parent(tx, branch)?.map(|parent| parent.name));
            assert_eq!([name(&main)?, name(&dev)?, name(&deep)?], [None, Some("main".into()), Some("dev".into())]);
            let own = Branch { parent: Some("dev".into()), ..dev };
            own.save(tx)?;
            assert_eq!(name(&own)?, None);
            assert!(!lies_below(tx, &deep, "nobody")?);
            Ok(())
        });
        read.await.expect("read");
    }
}
