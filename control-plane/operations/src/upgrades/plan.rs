//! What the catalog allows of an upgrade, before anything is changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use control_plane_catalog::{
    Branch, Endpoint, Project, caller::caller_name, find, imports::StoredImport, new::new_id, problem::Problem,
    secrets, upgrades::StoredUpgrade,
};
use control_plane_core::{
    access,
    branches::{BranchWithChildren, check_name},
    computes::settings,
    projects::limits::check_branches,
};
use fleet::catalog::{ids::Kind, names::numbered};
use jiff::Timestamp;
use ogel_api::{
    copies::{Disposable, NO_WORKERS},
    postgres::PgMajor,
    upgrade::{Findings, TIME_LIMIT},
    upgrades::{DEFAULT_MAX_PAUSE_S, NewUpgrade, UP_TO_DATE, Upgrade, UpgradeState},
    v2::EndpointSettings,
};
use ogel_ids::TimelineId;
use rusqlite::Transaction;

pub struct Plan {
    /// The id of the upgrade.
    pub id: String,
    pub wanted: NewUpgrade,
    pub to: PgMajor,
    pub max_pause: Duration,
    pub project: Project,
    /// The branch as it is before the upgrade.
    pub branch: Branch,
    /// The branch's compute that takes writes. A rehearsal's settings are on top of its own.
    pub writer: Endpoint,
    /// The name of the compute that a rehearsal runs on the new timeline.
    pub tried_compute: Option<String>,
    settings: BTreeMap<String, String>,
}

/// The version that a branch gets, of those that hosts have.
fn target(branch: &Branch, wanted: Option<u32>, there: &BTreeSet<PgMajor>) -> Result<PgMajor, Problem> {
    let Branch { name, pg_version: has, .. } = branch;
    let to = wanted.map(PgMajor).or(there.last().copied().max(Some(*has))).unwrap_or(*has);
    if to == *has {
        let newest =
            if there.last().is_none_or(|newest| newest <= has) { ", the newest installed version" } else { "" };
        return Err(Problem {
            code: UP_TO_DATE,
            ..Problem::rule(format!("{name} already uses PostgreSQL {has}{newest}"))
        });
    }
    if to < *has {
        return Err(Problem::rule(format!(
            "cannot downgrade {name} from PostgreSQL {has} to {to}; hint: reset it to the branch preserved by its \
             upgrade (see `ogel branch list`), or copy the data with pg_dump"
        )));
    }
    if !there.contains(&to) {
        let there = PgMajor::listed(there.iter().copied());
        return Err(Problem::rule(format!("no host has PostgreSQL {to}; hint: specify an installed version: {there}")));
    }
    Ok(to)
}

/// The first free one of `BRANCH-WORD-1`, `BRANCH-WORD-2` and so on.
pub fn free_name(tx: &Transaction<'_>, branch: &Branch, word: &str) -> String {
    let mut names = (1..=u32::MAX).map(|number| numbered(&branch.name, word, number));
    let is_taken = |name: &String| check_name(tx, &branch.project, name).is_err_and(|no| no.code == "ALREADY_EXISTS");
    names.find(|name| !is_taken(name)).expect("there are fewer branches than numbers")
}

impl Plan {
    /// `there` are the versions that hosts have.
    pub fn make(
        tx: &Transaction<'_>,
        (project, id): (&str, &str),
        wanted: NewUpgrade,
        there: &BTreeSet<PgMajor>,
    ) -> Result<Self, Problem> {
        let (project, branch) = (find::project(tx, project)?, find::meant(tx, project, id)?);
        let to = target(&branch, wanted.to, there)?;
        let max_pause = Duration::from_secs(wanted.max_pause_s.unwrap_or(DEFAULT_MAX_PAUSE_S).into());
        if max_pause.is_zero() || max_pause > TIME_LIMIT {
            let most = TIME_LIMIT.as_secs();
            return Err(Problem::bad_request(format!(
                "max_pause_s (--max-pause) must be between 1 and {most} seconds"
            )));
        }
        if !wanted.rehearsal {
            access::check_branch(tx, &branch)?;
            BranchWithChildren(branch.clone(), Vec::new()).rules().may_change().map_err(Problem::rule)?;
            StoredImport::check_not_target(tx, &branch)?;
        }
        // Either kind leaves one more branch.
        check_branches(tx, &project)?;
        let mut writer = find::writer_of(tx, &branch.id)?.ok_or_else(|| {
            Problem::rule(format!(
                "cannot run the upgrade checks: branch {0} has no compute; hint: create one with `ogel compute start \
                 {0} -p {1}`",
                branch.name, project.id
            ))
        })?;
        if wanted.rehearsal {
            let quiet = NO_WORKERS.map(|(name, value)| (name.to_owned(), value.into()));
            writer.settings.pg_settings.retain(|name, _| !quiet.iter().any(|one| one.0.eq_ignore_ascii_case(name)));
            writer.settings.pg_settings.extend(quiet);
        }
        let tried_compute = wanted.rehearsal.then(|| new_id(Kind::Endpoint));
        let settings = settings::derive(tx, &project, &writer, None)?;
        Ok(Self { id: secrets::uuid(), wanted, to, max_pause, project, branch, writer, tried_compute, settings })
    }

    /// The PostgreSQL settings of the computes on either side.
    pub fn settings(&self) -> BTreeMap<String, String> {
        let mut all = self.settings.clone();
        if self.wanted.rehearsal {
            all.extend(Disposable::TrialUpgrade.settings());
        }
        all
    }

    /// The row of an upgrade that begins now, and makes this timeline.
    pub fn stored(&self, timeline: TimelineId) -> StoredUpgrade {
        let told = Upgrade {
            id: self.id.clone(),
            project: self.project.id.clone(),
            branch_id: self.branch.id.clone(),
            branch: self.branch.name.clone(),
            from: self.branch.pg_version.0,
            to: self.to.0,
            rehearsal: self.wanted.rehearsal,
            no_reindex: self.wanted.no_reindex,
            state: UpgradeState::Running,
            steps: Vec::new(),
            problem: None,
            findings: Findings::default(),
            report: String::new(),
            files: BTreeMap::new(),
            host_steps: Vec::new(),
            pause_ms: None,
            kept_as: None,
            tried_as: None,
            tried_until: None,
            statements: Vec::new(),
            no_statements: None,
            aftercare: Vec::new(),
            is_aftercare_due: false,
            began_at: Timestamp::now(),
            ended_at: None,
            by: caller_name(),
        };
        let settings: Option<EndpointSettings> = self.wanted.rehearsal.then(|| self.writer.settings.clone());
        let (id, project, tenant) = (self.id.clone(), self.project.id.clone(), self.project.tenant);
        StoredUpgrade { id, project, tenant, timeline, is_open: true, cared_parts: 0, sweep_at: None, settings, told }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_version_that_is_installed_is_a_target() {
        let target = |has, wanted, there: &[u32]| {
            let served = (TimelineId::from_bytes([1; 16]), PgMajor(has));
            let branch = Branch::root("project", "br", "main", served, Timestamp::UNIX_EPOCH);
            let found = target(&branch, wanted, &there.iter().copied().map(PgMajor).collect());
            found.map_or_else(|refused| format!("{}: {}", refused.code, refused.message), |to| to.to_string())
        };
        assert_eq!([target(17, None, &[17, 18]), target(17, Some(18), &[17, 18])], ["18", "18"]);
        let newest =
            |version| format!("UP_TO_DATE: main already uses PostgreSQL {version}, the newest installed version");
        assert_eq!([target(18, None, &[17, 18]), target(17, None, &[17])], [newest(18), newest(17)]);
        assert_eq!(target(17, Some(17), &[17, 18]), "UP_TO_DATE: main already uses PostgreSQL 17");
        assert!(target(18, Some(17), &[17, 18]).contains("cannot downgrade main from PostgreSQL 18 to 17"));
        assert!(
            target(17, Some(19), &[17, 18])
                .contains("no host has PostgreSQL 19; hint: specify an installed version: 17 and 18")
        );
    }
}
