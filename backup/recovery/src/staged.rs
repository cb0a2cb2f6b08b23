//! The results of the steps of a restore, and the decisions that follow from them.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use jiff::Timestamp;
use ogel_api::{
    endpoint_cache::EndpointCache,
    postgres::PgMajor,
    storage::{
        restore::{Orphan, Plan},
        store::TimelineName,
    },
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};

/// What the steps have found.
#[derive(Clone, Serialize, Deserialize)]
pub struct Staged {
    pub copied_at: Option<String>,
    pub objects: u64,
    pub bytes: u64,
    pub problems: Vec<String>,
    pub has_catalog: bool,
    pub catalog: Catalog,
    /// Each with the nearest ancestor that is no orphan.
    pub orphans: Vec<Orphan>,
    pub filled: Vec<Filled>,
    /// `main` could not be restored, and is a new, empty database.
    #[serde(default)]
    pub is_main_lost: bool,
}

/// What `control-plane restore` prints.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Catalog {
    pub branches: Vec<Named>,
    /// Branches and snapshots, including soft-deleted ones.
    #[serde(default, skip_serializing)]
    pub names: Vec<TimelineName>,
    /// All timelines that it refers to.
    #[serde(default, skip_serializing)]
    pub timelines: Vec<TimelineId>,
    /// The local branches, unless the catalog has no direct ports.
    #[serde(default, skip_serializing)]
    pub local: Option<EndpointCache>,
    /// The tenant, the name and the CPU architecture of each project that has recorded one.
    #[serde(default, skip_serializing)]
    pub architectures: Vec<(TenantId, String, String)>,
    pub passwords: usize,
    pub passwords_known: usize,
    /// The number of destinations of notifications, which are now disabled.
    #[serde(default)]
    pub destinations: usize,
    /// The timelines whose roles have changed recently, each with the time of the last change.
    #[serde(default)]
    pub role_changes: Vec<(TenantId, TimelineId, Timestamp)>,
    /// Roles that were deleted after the last restored commit of their branch.
    #[serde(default)]
    pub deleted_roles: Vec<String>,
    /// The IDs of the original cluster's initial API keys.
    #[serde(default)]
    pub initial_keys: Vec<i64>,
}

impl Catalog {
    /// Describes the projects that cannot run on a machine of the CPU architecture `own`. If the local project is one
    /// of them, this fails, because its computes start without the control plane's check.
    pub fn check_architecture(&self, local: TenantId, own: &str) -> anyhow::Result<Vec<String>> {
        let mut problems = Vec::new();
        for (tenant, name, architecture) in self.architectures.iter().filter(|(.., one)| one != own) {
            let problem = format!(
                "the data of project {name} is for the CPU architecture {architecture}, but this machine is {own}; \
                 hint: restore it on {architecture}, and copy its databases with `ogel import`"
            );
            if *tenant == local {
                bail!(problem);
            }
            problems.push(problem);
        }
        Ok(problems)
    }
}

/// A branch by its names.
#[derive(Clone, Serialize, Deserialize)]
pub struct Named {
    pub project_id: Option<String>,
    pub project: String,
    pub tenant: TenantId,
    pub name: String,
    pub timeline: TimelineId,
    pub is_default: bool,
}

/// One line of what `safekeeper restore` prints: WAL that was lost while its pages were not.
#[derive(Clone, Serialize, Deserialize)]
pub struct Filled {
    pub timeline: TimelineId,
    pub from: Lsn,
    pub to: Lsn,
}

/// A timeline whose WAL is unusable, and the reason.
pub type Failed = (TimelineId, String);

/// What `safekeeper restore` prints.
#[derive(Deserialize)]
pub struct Logs {
    pub filled: Vec<Filled>,
    pub failed: Vec<Failed>,
}

/// The version that a timeline has after the restore. An orphan is made anew from its ancestor, and so loses an
/// upgrade.
pub fn pg_version_in(plan: &Plan, timeline: TimelineId) -> Option<PgMajor> {
    // Ancestors stand before their branches.
    let step = |id, orphan: &Orphan| if orphan.timeline == id { orphan.ancestor } else { id };
    let stored = plan.orphans.iter().rev().fold(timeline, step);
    let planned = plan.timelines.iter().find(|planned| planned.timeline == stored)?;
    Some(PgMajor::of_num(planned.pg_version_num))
}

/// The one that is named, or the only one.
pub fn choose_cluster(mut all: BTreeSet<String>, named: Option<String>) -> anyhow::Result<String> {
    let listed = all.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    match named {
        Some(named) if all.contains(&named) => Ok(named),
        Some(named) => bail!("the object store contains no cluster {named}; hint: set --cluster to one of {listed}"),
        None if all.len() > 1 => {
            bail!("the object store contains several clusters; hint: set --cluster to one of {listed}")
        }
        None => all.pop_first().context("the object store contains no cluster"),
    }
}

/// Those that were being deleted are not made again, so each is made from an ancestor that is certainly there.
pub fn orphans_to_remake(orphans: &[Orphan], deleted: &[TimelineId]) -> Vec<Orphan> {
    let mut all: Vec<Orphan> = Vec::new();
    for orphan in orphans {
        let above = all.iter().find(|other| other.timeline == orphan.ancestor);
        all.push(Orphan { ancestor: above.map_or(orphan.ancestor, |above| above.ancestor), ..*orphan });
    }
    all.retain(|orphan| !deleted.contains(&orphan.timeline));
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_timeline_that_is_made_anew_has_the_version_of_what_is_left() {
        let [stored, upgraded, its_branch, unknown] = [1, 2, 3, 4].map(|number| TimelineId::from_bytes([number; 16]));
        let tenant = TenantId::from_bytes([9; 16]);
        let orphan = |timeline, ancestor| Orphan { tenant, timeline, ancestor };
        let plan = json!({
            "objects": 0, "bytes": 0, "problems": [],
            "orphans": [orphan(upgraded, stored), orphan(its_branch, upgraded)],
            "timelines": [{
                "tenant": tenant, "timeline": stored, "system_identifier": 1, "pg_version_num": 170_011,
                "wal_segment_size": 1 << 24, "start_lsn": "0/28", "prev_record_lsn": "0/0", "pages_lsn": "0/28",
                "term_history": [], "landmarks": [],
            }],
        });
        let plan: Plan = serde_json::from_value(plan).expect("what the pageserver prints");
        let found = [stored, upgraded, its_branch, unknown].map(|timeline| pg_version_in(&plan, timeline));
        assert_eq!(found, [Some(PgMajor::V17), Some(PgMajor::V17), Some(PgMajor::V17), None]);
    }
}
