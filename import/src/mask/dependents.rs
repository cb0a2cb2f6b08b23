//! Finds the tables whose unchanged rows are affected when a row of a parent enters or leaves a condition (M15).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, hash_map::Entry};

use anyhow::Context;
use masking::{conditions::Dependency, plan::DatabasePlan};
use row_history::compare::{Comparison, NEW, OLD};

use super::update::exchange_versions;
use crate::wire::Connection;

/// The changed tables by position. A table without a comparison is copied again.
pub type Changed = BTreeMap<usize, Option<Comparison>>;

/// Returns the positions of the tables that must be copied again.
pub fn affected(
    plan: &DatabasePlan<'_>,
    changed: &Changed,
    [old, new]: [&mut Connection; 2],
) -> anyhow::Result<BTreeSet<usize>> {
    let (mut answers, mut affected) = (HashMap::new(), BTreeSet::new());
    for dependency in plan.tables.iter().flat_map(|table| &table.dependencies) {
        if let Entry::Vacant(entry) = answers.entry(dependency) {
            let leaves = plan.leaves(dependency.parent);
            let comparisons = Vec::from_iter(leaves.iter().filter_map(|at| changed.get(at)));
            entry.insert((has_flipped(dependency, &comparisons, [old, new])?, leaves));
        }
    }
    let is_affected = |affected: &BTreeSet<usize>, at: usize| {
        let mut answers = plan.tables[at].dependencies.iter().filter_map(|dependency| answers.get(dependency));
        answers.any(|(has_flipped, leaves)| *has_flipped || leaves.iter().any(|leaf| affected.contains(leaf)))
    };
    while let Some(at) = (0..plan.tables.len()).find(|at| !affected.contains(at) && is_affected(&affected, *at)) {
        affected.insert(at);
    }
    Ok(affected)
}

/// Whether a key that an unchanged row can reference satisfies the condition in only one of the states.
fn has_flipped(
    Dependency { key, condition, is_enforced, .. }: &Dependency,
    comparisons: &[&Option<Comparison>],
    [old, new]: [&mut Connection; 2],
) -> anyhow::Result<bool> {
    // Some collations consider texts equal that differ in case.
    let key = if *is_enforced { format!("lower({key}::text)") } else { format!("{key}::text") };
    // By state, and by the result of the condition.
    let mut keys: [[HashSet<String>; 2]; 2] = Default::default();
    for comparison in comparisons {
        let Some(comparison) = comparison else { return Ok(true) };
        exchange_versions(old, new, comparison)?;
        for (side, session) in [(OLD, &mut *old), (NEW, &mut *new)] {
            let rows = comparison.changed_rows(side, &format!("md5({key}), {condition}"));
            for [key, holds] in session.query(&rows.context("both states must have the table")?)? {
                keys[side][usize::from(holds == "t")].insert(key);
            }
        }
    }
    let [[old_outside, old_inside], [new_outside, new_inside]] = &keys;
    let has_moved = !old_inside.is_disjoint(new_outside) || !old_outside.is_disjoint(new_inside);
    Ok(has_moved || !is_enforced && old_inside != new_inside)
}
