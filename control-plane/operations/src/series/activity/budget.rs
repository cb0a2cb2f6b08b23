//! How many bytes of activity history each branch may keep (G4). Pure.
//!
//! When a limit is exceeded, only the largest users shrink, so one project cannot displace another's history.

use std::collections::HashMap;

pub struct Limits {
    pub branch: i64,
    pub project: i64,
    pub total: i64,
}

pub const LIMITS: Limits = Limits { branch: 45_000_000, project: 200_000_000, total: 2_000_000_000 };

pub struct Usage {
    pub branch: i64,
    pub project: String,
    pub bytes: i64,
}

/// The largest cap with which the sizes sum to at most the budget.
fn cap(mut sizes: Vec<i64>, mut budget: i64) -> i64 {
    sizes.sort_unstable();
    for (left, size) in (1..=sizes.len() as i64).rev().zip(&sizes) {
        if *size > budget / left {
            return budget / left;
        }
        budget -= size;
    }
    i64::MAX
}

/// The branches that must shrink, each with the bytes that it may keep.
pub fn allowances(all: &[Usage], limits: &Limits) -> Vec<(i64, i64)> {
    let mut projects = HashMap::<&str, Vec<i64>>::new();
    for usage in all {
        projects.entry(&usage.project).or_default().push(usage.bytes.min(limits.branch));
    }
    let totals = projects.values().map(|sizes| sizes.iter().sum::<i64>().min(limits.project));
    let per_project = cap(totals.collect(), limits.total).min(limits.project);
    let per_branch: HashMap<&str, i64> =
        projects.into_iter().map(|(project, sizes)| (project, cap(sizes, per_project).min(limits.branch))).collect();
    let allowed = all.iter().map(|usage| (usage, per_branch[usage.project.as_str()]));
    allowed.filter(|(usage, allowed)| usage.bytes > *allowed).map(|(usage, allowed)| (usage.branch, allowed)).collect()
}
