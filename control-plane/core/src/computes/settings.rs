//! The PostgreSQL settings that a compute gets. Each of these layers overrides the ones before it:
//!
//! 1. In a masked project, the limits of its source.
//! 2. The project's defaults.
//! 3. What the compute inherits from the primary of its branch, and from a trial upgrade (H87).
//! 4. The endpoint's own settings. Those of a new primary begin as a copy of its parent's: see [`inherit`].
//! 5. What extensions, logical replication and the isolation of copies require.
//!
//! A host derives the settings of a direct port from the endpoint cache, because it starts without the control plane.

use std::collections::{BTreeMap, HashSet};

use control_plane_catalog::{
    Branch, Endpoint, Project, Record, find,
    masking::StoredMasking,
    new::{texts, with_defaults},
    problem::Problem,
    upgrades::rehearsal_settings,
};
use ogel_api::{
    copies::{BRANCH_KEY, Disposable, KEPT_STATE, NO_WORKERS, READ_ONLY, REDACT_CREDENTIALS},
    slots::add_publisher_settings,
    v2::PgSettings,
};
use ogel_ids::TimelineId;
use rusqlite::Transaction;

use super::setting_rules::{APPLY_DELAY, affects_only_its_compute};
use crate::{branches::lineage, roles::own_passwords};

/// These determine how many objects and sessions a compute can handle, so every copy of the data needs them.
const LIMITS: [&str; 6] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_pred_locks_per_transaction",
    "max_prepared_transactions",
    "max_stack_depth",
    "max_worker_processes",
];

type Settings = BTreeMap<String, String>;

/// The settings of any compute. An upgrade's own servers do not serve the branch, and pass no `timeline`.
pub fn derive(
    tx: &Transaction<'_>,
    project: &Project,
    endpoint: &Endpoint,
    timeline: Option<TimelineId>,
) -> Result<Settings, Problem> {
    let mut all = source_limits(tx, &project.id)?;
    all.extend(texts(&project.defaults.pg_settings));
    let primary = find::writer_of(tx, &endpoint.branch)?.map(|one| (one.id, one.settings.pg_settings));
    if primary.as_ref().is_none_or(|(id, _)| *id != endpoint.id) && !endpoint.follows {
        // A writable compute other than the primary fills a masked project, or only sets passwords.
        let is_inherited = if endpoint.is_read_only { is_copied } else { is_limit };
        all.extend(texts(&nearest_settings(tx, &endpoint.branch, is_inherited)?));
    }
    if let Some(timeline) = timeline {
        all.extend(texts(&rehearsal_settings(tx, timeline)?));
        all.extend(branch_markers(tx, endpoint)?);
    }
    if endpoint.follows {
        // PostgreSQL replays WAL only with the primary's limits and libraries (H69).
        all.extend(primary.iter().flat_map(|(_, settings)| texts(settings)));
        all.retain(|name, _| applies_to_standby(name));
    }
    all.extend(texts(&endpoint.settings.pg_settings));
    project.extensions.apply(&mut all);
    if project.publishes {
        add_publisher_settings(&mut all);
    }
    if endpoint.shows_a_moment() {
        all.extend(Disposable::PointInTime.settings());
        // The API refuses this setting, so only a temporary compute can have its own value.
        let own = texts(&endpoint.settings.pg_settings).remove(READ_ONLY);
        all.insert(READ_ONLY.into(), own.unwrap_or_else(|| "on".into()));
    }
    Ok(all)
}

/// Completes a new endpoint before it is stored. A primary gets a copy of its parent's settings, so that later changes
/// to either branch do not affect the other. Direct ports get theirs when they are assigned.
pub fn inherit(tx: &Transaction<'_>, project: &Project, mut endpoint: Endpoint) -> Result<Endpoint, Problem> {
    if !endpoint.is_read_only && project.direct_ports.is_none() {
        let own = texts(&endpoint.settings.pg_settings);
        let inherited = nearest_settings(tx, &endpoint.branch, is_copied)?.into_iter();
        endpoint
            .settings
            .pg_settings
            .extend(inherited.filter(|(name, _)| !own.contains_key(&name.to_ascii_lowercase())));
    }
    Ok(with_defaults(endpoint, project))
}

/// Some settings of a branch's primary. A branch without one uses those of the branch whose reset preserved it, or else
/// those of its parent, or of the branch whose snapshot it was restored from.
fn nearest_settings(tx: &Transaction<'_>, branch: &str, is_wanted: fn(&str) -> bool) -> Result<PgSettings, Problem> {
    // Resets have left cycles in older catalogs.
    let (mut next, mut seen) = (Some(branch.to_owned()), HashSet::new());
    while let Some(id) = next.filter(|id| seen.insert(id.clone())) {
        if let Some(Endpoint { mut settings, .. }) = find::writer_of(tx, &id)? {
            settings.pg_settings.retain(|name, _| is_wanted(name.trim().to_ascii_lowercase().as_str()));
            return Ok(settings.pg_settings);
        }
        let query = "SELECT * FROM branch WHERE id = (
            SELECT coalesce(kept_from, parent, (SELECT source FROM restored_from WHERE branch = ?1)) FROM branch WHERE id = ?1)";
        next = Branch::one(tx, query, [&id])?.map(|branch| branch.id);
    }
    Ok(PgSettings::new())
}

/// Empty unless the project is masked and its source exists. The source's other settings could contain secrets.
fn source_limits(tx: &Transaction<'_>, project: &str) -> Result<Settings, Problem> {
    let Some(StoredMasking { source, source_branch, .. }) = StoredMasking::of(tx, project)? else {
        return Ok(Settings::new());
    };
    let query = "SELECT * FROM branch WHERE project = ?1 AND (id = ?2 OR ?2 IS NULL AND is_default)";
    let Some(branch) = Branch::one(tx, query, (&source, source_branch))? else { return Ok(Settings::new()) };
    let mut limits = texts(&find::project(tx, &source)?.defaults.pg_settings);
    limits.retain(|name, _| is_limit(name));
    limits.extend(texts(&nearest_settings(tx, &branch.id, is_limit)?));
    Ok(limits)
}

/// The settings that identify the kind of a branch to its computes.
fn branch_markers(tx: &Transaction<'_>, endpoint: &Endpoint) -> Result<Settings, Problem> {
    let (branch, mut markers) = (endpoint.branch.as_str(), Settings::new());
    if lineage::is_retired(tx, branch)? {
        markers.insert(KEPT_STATE.into(), "on".into());
    }
    if tx.prepare_cached("SELECT 1 FROM branch WHERE id = ? AND NOT is_default")?.exists([branch])? {
        markers.insert(BRANCH_KEY.into(), branch.into());
    }
    // The parent's saved statements can contain credentials. A standby can begin its replay before their removal.
    let has_own_passwords = "SELECT 1 FROM branch WHERE id = ? AND has_own_passwords";
    if own_passwords::is_redacted(tx, branch)?
        || endpoint.follows && tx.prepare_cached(has_own_passwords)?.exists([branch])?
    {
        markers.insert(REDACT_CREDENTIALS.into(), "on".into());
    }
    Ok(markers)
}

/// Whether a parameter is known to hold no secret. A custom parameter, a command or a connection string can hold one.
fn cannot_hold_secret(name: &str) -> bool {
    let name = name.trim().to_ascii_lowercase();
    is_limit(&name) || name == "shared_preload_libraries" || affects_only_its_compute(&name)
}

/// Replaces a text that can contain the value of the setting `name`, if the caller has an on-call key.
pub fn hide_secret(name: &str, text: &mut impl From<&'static str>) {
    if crate::access::is_on_call() && !cannot_hold_secret(name) {
        *text = "(hidden)".into();
    }
}

fn is_limit(name: &str) -> bool {
    LIMITS.contains(&name)
}

/// Whether a copy of a branch gets this setting of the primary. A branch can have many copies, so they do not get the
/// sizes of its caches. Nor do they get settings that name files or commands of the host, or that would start the
/// workers of a trial upgrade's branch (H87).
fn is_copied(name: &str) -> bool {
    if name == "shared_buffers" || NO_WORKERS.iter().any(|(fixed, _)| *fixed == name) {
        return false;
    }
    let is_custom = name.contains('.') && !name.starts_with("ogel.");
    is_custom || is_limit(name) || name == "shared_preload_libraries" || affects_only_its_compute(name)
}

/// The other settings do nothing on a primary, and a replica refuses them.
fn applies_to_standby(name: &str) -> bool {
    !["hot_standby_feedback", APPLY_DELAY].contains(&name) && !name.starts_with("recovery_target")
}
