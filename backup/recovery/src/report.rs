//! What has come back, how old it is, and what has not.

use jiff::Timestamp;
use ogel_api::endpoint_cache::{CachedBranch, MAIN};
use ogel_ids::{TenantId, TimelineId};
use serde::{Deserialize, Serialize};

use crate::{
    staged::{Named, Staged},
    storage::Storage,
    text::{AFTER_A_RESTORE, ago},
};

/// The answer of `ogel restore`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Report {
    pub from: String,
    /// When the copy was begun; null for a cluster's own store.
    pub copied_at: Option<String>,
    objects: u64,
    bytes: u64,
    connection_string: String,
    pub projects: Vec<Project>,
    /// Branches whose own changes are lost.
    remade: Vec<String>,
    /// Branches that lack the WAL of their last restored pages. `problems` says if later commits are lost too.
    without_last_wal: Vec<String>,
    /// Passwords that work but cannot be shown.
    passwords_unknown: usize,
    /// Destinations of notifications that receive nothing until `ogel notify enable`.
    #[serde(default)]
    disabled_destinations: usize,
    /// Roles that were deleted after the last restored commit of their branch. They have no password.
    #[serde(default)]
    deleted_roles: Vec<String>,
    /// The IDs of the original cluster's initial API keys, which stay valid.
    #[serde(default)]
    initial_keys: Vec<i64>,
    pub problems: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Project {
    pub name: String,
    #[serde(skip)]
    id: Option<String>,
    /// That of its default branch.
    pub timeline: Option<TimelineId>,
    /// The last one of its default branch; null if there has been none.
    pub last_commit: Option<Timestamp>,
    /// Why it cannot be read.
    pub problem: Option<String>,
}

impl Report {
    /// Call this before any compute runs. `tenant` and `branches` are those of the local project.
    pub async fn gather(
        storage: &Storage<'_>,
        tenant: TenantId,
        branches: &[CachedBranch],
        from: &str,
        staged: &Staged,
    ) -> Report {
        let local = branches.iter().map(|branch| Named {
            project_id: None,
            project: MAIN.into(),
            tenant,
            name: branch.name.clone(),
            timeline: branch.timeline,
            is_default: branch.name == MAIN,
        });
        let others = staged.catalog.branches.iter().filter(|named| named.tenant != tenant);
        let all: Vec<Named> = local.chain(others.cloned()).collect();
        let mut projects = Vec::new();
        for named in all.iter().filter(|named| named.is_default) {
            let found = match staged.is_main_lost && named.tenant == tenant {
                true => Err(anyhow::anyhow!("its data is not restored, and main is a new, empty database")),
                false => storage.last_commit((named.tenant, named.timeline)).await,
            };
            let problem = found.as_ref().err().map(|error| format!("{error:#}"));
            let (name, id) = (named.project.clone(), named.project_id.clone());
            projects.push(Project {
                name,
                id,
                timeline: Some(named.timeline),
                last_commit: found.ok().flatten(),
                problem,
            });
        }
        let name = |timeline: TimelineId| match all
            .iter()
            .chain(&staged.catalog.branches)
            .find(|named| named.timeline == timeline)
        {
            Some(named) => format!("{}/{}", named.project, named.name),
            None => format!("timeline {timeline}"),
        };
        Report {
            from: from.to_owned(),
            copied_at: staged.copied_at.clone(),
            objects: staged.objects,
            bytes: staged.bytes,
            connection_string: branches
                .iter()
                .find(|branch| branch.name == MAIN)
                .map(CachedBranch::url)
                .unwrap_or_default(),
            projects,
            remade: staged.orphans.iter().map(|orphan| name(orphan.timeline)).collect(),
            without_last_wal: staged.filled.iter().map(|filled| name(filled.timeline)).collect(),
            passwords_unknown: staged.catalog.passwords - staged.catalog.passwords_known,
            disabled_destinations: staged.catalog.destinations,
            deleted_roles: staged.catalog.deleted_roles.clone(),
            initial_keys: staged.catalog.initial_keys.clone(),
            problems: staged.problems.clone(),
        }
    }

    /// Omits the projects that the catalog contains but the API does not list.
    pub fn keep_listed(&mut self, listed_ids: &[String]) {
        self.projects.retain(|project| project.id.as_ref().is_none_or(|id| listed_ids.contains(id)));
    }

    pub fn text(&self, now: Timestamp) -> String {
        let when = |time: Timestamp| format!("{time:.0}, {}", ago(now.duration_since(time).as_secs()));
        let copy = self.copied_at.as_ref().and_then(|time| time.parse().ok());
        let copy = copy.map_or(String::new(), |time| format!(", backup taken at {}", when(time)));
        let mut lines = vec![format!("restored from {}{copy}: {}\n", self.from, ogel_util::size(self.bytes))];
        let width = self.projects.iter().map(|project| project.name.chars().count()).fold("project".len(), usize::max);
        lines.push(format!("{:<width$}  last commit", "project"));
        lines.extend(self.projects.iter().map(|Project { name, last_commit, problem, .. }| {
            let age = problem.as_ref().map(|problem| format!("CANNOT BE READ: {problem}"));
            format!("{name:<width$}  {}", age.or(last_commit.map(when)).unwrap_or("none".into()))
        }));
        lines.push(String::new());
        lines.extend(self.problems.iter().map(|problem| format!("Incomplete: {problem}.")));
        lines.extend(self.remarks());
        lines.join("\n")
    }

    /// What else its owner has to know, and at last the connection string.
    pub fn remarks(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.remade.is_empty() {
            lines.push(format!(
                "These branches were created after the last restorable commit. They were recreated at that commit, \
                 without their own changes: {}.",
                self.remade.join(", ")
            ));
        }
        if !self.without_last_wal.is_empty() {
            lines.push(format!(
                "These branches lack the WAL of their last restored commits. Their replication slots are \
                 invalidated: {}.",
                self.without_last_wal.join(", ")
            ));
        }
        if !self.deleted_roles.is_empty() {
            lines.push(format!(
                "These roles were deleted or renamed in or after the last restored commit. If they exist, they have \
                 their earlier privileges and no password: {}.",
                self.deleted_roles.join(", ")
            ));
        }
        lines.extend(self.initial_keys.iter().map(|id| {
            format!(
                "The API key in the original cluster's api.key still has full access. Unless it is in use, run `ogel \
                 key revoke {id}`."
            )
        }));
        lines.push(AFTER_A_RESTORE.to_owned());
        if self.disabled_destinations > 0 {
            lines.push(format!(
                "Notifications and heartbeats are disabled for {} destinations. If this cluster replaces the \
                 original, run `ogel notify enable`.",
                self.disabled_destinations
            ));
        }
        if self.passwords_unknown > 0 {
            lines.push(format!(
                "Passwords that still work but cannot be decrypted for `ogel url` and `ogel psql`: {}. Copy the \
                 original passwords.key into the cluster directory and run `ogel restart`, or run `ogel role \
                 password ROLE --new`.",
                self.passwords_unknown
            ));
        }
        lines.push(format!("The cluster has no backup repository yet.\n\n{}", self.connection_string));
        lines
    }

    /// Whether nothing was left out, and every project can be read.
    pub fn is_complete(&self) -> bool {
        self.problems.is_empty() && self.projects.iter().all(|project| project.problem.is_none())
    }
}
