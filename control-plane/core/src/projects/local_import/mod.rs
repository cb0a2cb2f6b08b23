//! Imports the endpoint cache into the catalog, in one transaction, before the first request.
//!
//! Once the catalog has direct ports, it takes no branch from the file again unless a restore says so (H38). The file
//! is rewritten only after the commit, so an import that was interrupted is repeated.

mod pairs;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, PortPolicy, Project, Record, Snapshot, Store, Unfinished,
    deleted::{self, Deletion},
    find,
    new::{new_id, new_project},
    passwords,
    problem::Problem,
    roles::{self, POSTGRES},
};
use fleet::catalog::ids::Kind;
use jiff::Timestamp;
use ogel_api::{
    catalog::{Catalog, Database, Role},
    deleted::DeletedKind,
    endpoint_cache::{CATALOG_LOST, CachedBranch, CachedSnapshot, DeletedBranch, EndpointCache, Import, MAIN},
    v2::PgSettings,
};
use ogel_ids::{TenantId, TimelineId};
use rusqlite::{Transaction, params};

use self::pairs::{Pairs, pair};
use crate::{
    branches::lineage::Kept,
    config::Config,
    deletion::removals,
    direct_ports::{DirectPorts, ports},
    storage::Storage,
};

/// Imports what is pending, applies the configuration to the built-in project, and publishes its direct ports.
pub async fn open(config: &Config, store: &Store, storage: &Storage, direct: &DirectPorts) -> Result<(), Problem> {
    let (Some(tenant), Some(directory)) = (config.local_tenant, &config.local_cluster) else {
        return store.with(|tx| set_attributes(tx, None)).await;
    };
    let imported = store.with(move |tx| ports::project(tx, tenant)).await?;
    let cache = EndpointCache::read(directory).unwrap_or_default();
    let policy =
        PortPolicy { reserved: config.local_reserved_ports.clone(), suspend_after_s: config.local_sleep_after };
    let is_new = imported.is_none() || cache.import == Import::Branches;
    if is_new && cache.branches.is_empty() {
        return Err(Problem::rule(
            "neither the catalog nor a current endpoints.json lists the local branches; hint: run `ogel restart` if \
             an earlier release started this cluster, or else `ogel restore` from its object store",
        ));
    }
    if is_new && cache.mirrored_project().is_some() {
        tracing::warn!("{CATALOG_LOST}");
    }
    let gone = if is_new { find_gone(store, storage, tenant, &cache).await? } else { HashSet::new() };
    let project = store.with(move |tx| {
        let project = match imported.filter(|_| !is_new) {
            Some(project) if cache.import == Import::Nothing => project.id,
            Some(project) => import_settings(tx, project, &cache)?,
            None => import(tx, (tenant, &policy), &cache, &gone)?,
        };
        set_attributes(tx, Some((&project, &policy)))?;
        ports::assign(tx, &project).map(|()| project)
    });
    // A failure of the host is retried in the background. An import must not stay pending while the catalog changes.
    let is_pending = || EndpointCache::read(directory).is_some_and(|cache| cache.import != Import::Nothing);
    direct.open(project.await?, directory).await.err().filter(|_| is_pending()).map_or(Ok(()), Err)
}

/// Makes one project the built-in one, and any other an ordinary one: a catalog can move to another kind of deployment.
fn set_attributes(tx: &Transaction<'_>, builtin: Option<(&str, &PortPolicy)>) -> Result<(), Problem> {
    for project in Project::all(tx, "SELECT * FROM project WHERE is_builtin OR id = ?", [builtin.map(|(id, _)| id)])? {
        let direct_ports = builtin.filter(|(id, _)| *id == project.id).map(|(_, policy)| policy.clone());
        if direct_ports != project.direct_ports {
            let is_builtin = direct_ports.is_some();
            Project { direct_ports, is_builtin, has_fixed_parents: is_builtin, ..project }.save(tx)?;
        }
    }
    Ok(())
}

/// The timelines that the list lacks because they were deleted, and not because the list is outdated.
async fn find_gone(
    store: &Store,
    storage: &Storage,
    tenant: TenantId,
    cache: &EndpointCache,
) -> Result<HashSet<TimelineId>, Problem> {
    let query = "SELECT * FROM branch WHERE project = (SELECT id FROM project WHERE tenant = ?)";
    let rows = store.with(move |tx| Branch::all(tx, query, [tenant.to_string()])).await?;
    let mut gone: HashSet<_> = cache.unfinished.iter().copied().collect();
    for Branch { timeline, .. } in rows {
        let is_gone = cache.name_of(timeline).is_none()
            && match storage.state(tenant, timeline).await {
                Err(problem) if problem.status == StatusCode::NOT_FOUND => true,
                state => state?.state == "deleting",
            };
        gone.extend(is_gone.then_some(timeline));
    }
    Ok(gone)
}

fn as_settings(settings: &BTreeMap<String, String>) -> PgSettings {
    settings.iter().map(|(name, value)| (name.clone(), value.as_str().into())).collect()
}

/// Returns the id of the project.
fn import_settings(tx: &Transaction<'_>, mut project: Project, cache: &EndpointCache) -> Result<String, Problem> {
    project.defaults.pg_settings = as_settings(&cache.settings);
    project.publishes |= cache.publishes;
    project.save(tx)?;
    for one in &cache.branches {
        let query = "SELECT * FROM branch WHERE project = ? AND name = ?";
        if let Some(branch) = Branch::one(tx, query, [&project.id, &one.name])? {
            ports::set_ports(tx, &branch.id, (one.sql_port, one.http_port))?;
        }
    }
    Ok(project.id)
}

/// Rows that exist keep their ids, and what only the catalog knows. A branch that the list lacks stays unless its
/// timeline is `gone`. Returns the id of the project.
fn import(
    tx: &Transaction<'_>,
    (tenant, policy): (TenantId, &PortPolicy),
    cache: &EndpointCache,
    gone: &HashSet<TimelineId>,
) -> Result<String, Problem> {
    let project = find::project_of_tenant(tx, tenant)?.unwrap_or_else(|| {
        let main = cache.branches.iter().find(|one| one.name == MAIN);
        let new = new_project(tenant, MAIN, main.map(|main| main.pg_version).unwrap_or_default());
        Project { created_at: cache.all().filter_map(|one| one.made_at).min().unwrap_or(new.created_at), ..new }
    });
    project.save(tx)?;
    set_attributes(tx, Some((&project.id, policy)))?;
    let project = find::project(tx, &project.id)?;
    import_deleted(tx, &project, cache)?;
    for stray in import_branches(tx, &project, &cache.branches)?.iter().filter(|one| gone.contains(&one.timeline)) {
        removals::delete_rows(tx, &find::branch(tx, &project.id, &stray.id)?)?;
    }
    cache.unfinished.iter().try_for_each(|&timeline| Unfinished { timeline, tenant, endpoint: None }.save(tx))?;
    for one in cache.all() {
        // An earlier release may have crashed after it began to serve the timeline, and before it told the catalog.
        Unfinished::forget(tx, one.timeline)?;
        for table in ["branch", "deleted_branch"] {
            let update = format!(
                "UPDATE {table} SET origin = (
                     SELECT id FROM branch WHERE timeline = ?2 UNION SELECT id FROM deleted_branch WHERE timeline = ?2)
                 WHERE timeline = ?1"
            );
            tx.execute(&update, params![one.timeline.to_string(), one.parent.map(|parent| parent.to_string())])?;
        }
    }
    // A restore has reconciled the snapshots by itself.
    if cache.mirrored_project().is_some() {
        cache.snapshots.iter().try_for_each(|one| import_snapshot(tx, &project, one))?;
    }
    import_settings(tx, project, cache)
}

fn import_snapshot(tx: &Transaction<'_>, project: &Project, one: &CachedSnapshot) -> Result<(), Problem> {
    let CachedSnapshot { id, name, branch, timeline, pg_version, created_at } = one.clone();
    if tx.prepare("SELECT 1 FROM snapshot WHERE id = ?")?.exists([&id])? {
        return Ok(());
    }
    let query = "SELECT * FROM branch WHERE timeline = ?";
    let branch = Branch::one(tx, query, [branch.map(|timeline| timeline.to_string())])?;
    // A snapshot outlives its branch, and then has an ID that leads nowhere.
    let branch = branch.map_or_else(|| new_id(Kind::Branch), |branch| branch.id);
    Snapshot { id, project: project.id.clone(), branch, name, timeline, pg_version, created_at }.save(tx)
}

/// Rows get placeholder names here, because a live branch may have the real one.
fn import_deleted(tx: &Transaction<'_>, project: &Project, cache: &EndpointCache) -> Result<(), Problem> {
    let known = deleted::timelines(tx, &project.id)?;
    for DeletedBranch { branch: one, deleted_at, kept_until } in &cache.deleted {
        if let Some((_, id)) = known.iter().find(|(timeline, _)| *timeline == one.timeline) {
            ports::set_ports(tx, id, (one.sql_port, one.http_port))?;
            continue;
        }
        let row = Branch::one(tx, "SELECT * FROM branch WHERE timeline = ?", [one.timeline.to_string()])?;
        let row = row.unwrap_or_else(|| new_row(project, one));
        Branch { name: format!(" {}", row.id), is_default: false, ..row.clone() }.save(tx)?;
        import_primary(tx, &row.id, one)?;
        let deletion = Deletion {
            id: row.id,
            kind: DeletedKind::Branch,
            project: project.id.clone(),
            tenant: project.tenant,
            name: one.name.clone(),
            deleted_at: *deleted_at,
            kept_until: *kept_until,
            has_expired: false,
            by: None,
        };
        deletion.hide(tx)?;
        tx.execute("UPDATE deleted_branch SET name = ?2 WHERE id = ?1", [&deletion.id, &one.name])?;
    }
    for (_, id) in known.iter().filter(|(timeline, _)| cache.name_of(*timeline).is_some()) {
        if let Some(deletion) = Deletion::find(tx, &project.id, id)? {
            deletion.bring_back(tx, &format!(" {id}"))?;
        }
    }
    Ok(())
}

fn new_row(project: &Project, one: &CachedBranch) -> Branch {
    let created_at = one.made_at.unwrap_or(project.created_at);
    Branch {
        is_protected: one.is_protected,
        expires_at: one.expires_at,
        has_own_passwords: one.has_own_passwords,
        keeps_credentials: one.keeps_credentials,
        ..Branch::root(&project.id, &new_id(Kind::Branch), "", (one.timeline, one.pg_version), created_at)
    }
}

/// Returns the rows that the list lacks.
fn import_branches(tx: &Transaction<'_>, project: &Project, listed: &[CachedBranch]) -> Result<Vec<Branch>, Problem> {
    let before = Branch::all(tx, "SELECT * FROM branch WHERE project = ? ORDER BY rowid", [&project.id])?;
    let Pairs { rows, strays } = pair(listed, before);
    let all: Vec<_> =
        listed.iter().zip(rows).map(|(one, row)| (one, row.unwrap_or_else(|| new_row(project, one)))).collect();
    let id_of = |timeline| all.iter().find(|(one, _)| Some(one.timeline) == timeline).map(|(_, row)| row.id.clone());
    let changed =
        || all.iter().filter(|(one, row)| row.name != one.name || row.served() != (one.timeline, one.pg_version));
    for (_, row) in changed() {
        // Names and timelines are unique, and another row may get these first.
        tx.execute("UPDATE branch SET name = ' ' || id, timeline = id WHERE id = ?", [&row.id])?;
    }
    strays.iter().try_for_each(|stray| Branch { is_default: false, ..stray.clone() }.save(tx))?;
    for (one, row) in changed() {
        let (parent, is_default) = (id_of(one.parent), one.name == MAIN);
        let branch = Branch {
            name: one.name.clone(),
            timeline: one.timeline,
            pg_version: one.pg_version,
            parent_lsn: row.parent_lsn.clone().filter(|_| row.timeline == one.timeline),
            parent_time: one.made_at.filter(|_| parent.is_some()),
            parent,
            is_default,
            expires_at: row.expires_at.filter(|_| !is_default),
            last_reset_at: one.made_at.filter(|_| one.was_reset),
            updated_at: Timestamp::now(),
            ..row.clone()
        };
        branch.save(tx)?;
        if row.timeline != one.timeline {
            passwords::keep(tx, &row.id)?;
        }
    }
    for (one, row) in &all {
        Kept::note(one.kept_until.map(|until| Kept { from: id_of(one.kept_from), until }).as_ref(), tx, &row.id)?;
        import_primary(tx, &row.id, one)?;
    }
    Ok(strays)
}

fn import_primary(tx: &Transaction<'_>, branch: &str, one: &CachedBranch) -> Result<(), Problem> {
    let mut endpoint = ports::primary(tx, branch)?;
    endpoint.settings.pg_settings = as_settings(&one.settings);
    endpoint.save(tx)?;
    ports::set_ports(tx, branch, (one.sql_port, one.http_port))?;
    enter_first_database(tx, branch)
}

/// Until its PostgreSQL has been asked, a branch has what every new cluster has.
fn enter_first_database(tx: &Transaction<'_>, branch: &str) -> Result<(), Problem> {
    if control_plane_catalog::Database::one(tx, "SELECT * FROM database WHERE branch = ? LIMIT 1", [branch])?.is_some()
    {
        return Ok(());
    }
    let first = Catalog {
        roles: vec![Role { name: POSTGRES.into(), verifier: None, privileges: None }],
        databases: vec![Database { name: POSTGRES.into(), owner: POSTGRES.into() }],
    };
    roles::enter(tx, branch, &first, Timestamp::now())
}
