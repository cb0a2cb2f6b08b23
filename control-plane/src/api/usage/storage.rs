//! The part of the usage report that shows what each project stores now.

use std::{collections::HashMap, pin::pin, time::Duration};

use control_plane_catalog::{Branch, Project, Record, deleted, problem::Problem, storage_usage};
use control_plane_core::{
    access,
    usage::{
        hours::{HOUR_S, hour_of},
        store_sizes::Sizes,
    },
};
use control_plane_operations::Parts;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::usage::{Measurement, ProjectStorage, StorageUsage};
use ogel_ids::TenantId;
use tokio::time::sleep;

/// A figure that another service does not supply within this time is reported as old or unknown.
const TIMEOUT: Duration = Duration::from_secs(1);
const PARALLEL_REQUESTS: usize = 16;

/// What the catalog knows of the requested projects.
struct Found {
    /// Each with whether it is deleted.
    projects: Vec<(Project, bool)>,
    /// By project ID: the logical size of its deleted branches, and of those that the last hourly count includes.
    kib: HashMap<String, u64>,
    counted_at: Option<Timestamp>,
    uncounted: Vec<(TenantId, Branch)>,
}

async fn find(parts: &Parts, named: Option<String>) -> Result<Found, Problem> {
    let found = parts.store.with_late_copy(move |tx| {
        let mut projects = Vec::new();
        for (table, is_deleted) in [("project", false), ("deleted_project", true)] {
            let query = format!("SELECT * FROM {table} WHERE ?1 IS NULL OR id = ?1 OR name = ?1 AND NOT ?2");
            let visible =
                Project::all(tx, &query, (&named, is_deleted))?.into_iter().filter(|one| access::sees(&one.id));
            projects.extend(visible.map(|project| (project, is_deleted)));
        }
        let tenants: HashMap<_, _> = projects.iter().map(|(project, _)| (&project.id, project.tenant)).collect();
        let (counted, mut kib, mut uncounted) = (storage_usage::current(tx)?, HashMap::new(), Vec::new());
        let mut is_count_used = false;
        for branch in Branch::all(tx, "SELECT * FROM branch", [])? {
            match (tenants.get(&branch.project), counted.get(&branch.id)) {
                (Some(_), Some(size)) => {
                    *kib.entry(branch.project).or_default() += size;
                    is_count_used = true;
                }
                (Some(tenant), None) => uncounted.push((*tenant, branch)),
                (None, _) => {}
            }
        }
        for branch in deleted::stored(tx, Timestamp::MAX)? {
            *kib.entry(branch.project).or_default() += branch.kib;
        }
        let hour = storage_usage::progress(tx, "stored")?.filter(|_| is_count_used);
        let counted_at = hour.and_then(|hour| Timestamp::from_second(hour * HOUR_S).ok());
        Ok(Found { projects, kib, counted_at, uncounted })
    });
    found.await
}

/// Asks the pageserver for the branches that the hourly count lacks. Returns KiB by branch ID.
async fn measure(parts: &Parts, branches: Vec<(TenantId, Branch)>) -> HashMap<String, u64> {
    let requests = stream::iter(branches).map(|(tenant, branch)| async move {
        let kib = parts.meters.stored_kib(tenant, &branch).await.ok()??;
        Some((branch.id, kib))
    });
    let in_time = requests.buffer_unordered(PARALLEL_REQUESTS).take_until(sleep(TIMEOUT));
    pin!(in_time).filter_map(std::future::ready).collect().await
}

/// A project that is newer than the listing has an unknown size.
fn size_of(project: &Project, sizes: &Sizes, bytes: &HashMap<TenantId, u64>) -> Option<u64> {
    let is_listed = sizes.measured_at? > project.created_at || sizes.tenants.contains_key(&project.tenant);
    is_listed.then(|| bytes.get(&project.tenant).copied().unwrap_or_default())
}

/// `projects` are all projects, or `None` if the report covers only some.
fn measurement(sizes: Sizes, projects: Option<&[(Project, bool)]>) -> Measurement {
    let of_projects = |all: &[(Project, bool)]| all.iter().filter_map(|(one, _)| sizes.tenants.get(&one.tenant)).sum();
    let total = sizes.other_bytes + sizes.tenants.values().sum::<u64>();
    Measurement {
        measured_at: sizes.measured_at,
        other_bytes: projects.filter(|_| sizes.measured_at.is_some()).map(|all| total.saturating_sub(of_projects(all))),
        // The cause can name the cluster's buckets and addresses.
        error: sizes.error.map(|error| match access::is_unlimited() {
            true => error,
            false => error.split(": ").next().unwrap_or_default().to_owned(),
        }),
    }
}

/// `named` is the name or ID of the only project to report.
pub async fn report(parts: &Parts, named: Option<String>) -> Result<StorageUsage, Problem> {
    let (shows_all, now) = (named.is_none() && access::is_unlimited(), Timestamp::now());
    let Found { projects, mut kib, counted_at, uncounted } = find(parts, named).await?;
    let (measured, backups) = tokio::join!(measure(parts, uncounted.clone()), parts.store_sizes.backups(TIMEOUT));
    let (store, mut incomplete) = (parts.store_sizes.object_store(), Vec::new());
    for (_, branch) in uncounted {
        match measured.get(&branch.id) {
            Some(size) => *kib.entry(branch.project).or_default() += size,
            None => incomplete.push(branch.project),
        }
    }
    let rows = projects.iter().map(|(project, is_deleted)| {
        let (history_bytes, backup_bytes) =
            (size_of(project, &store, &store.tenants), size_of(project, &backups, &backups.tenants));
        let billed = history_bytes.zip(if parts.config.backup_http.is_some() { backup_bytes } else { Some(0) });
        let cost = billed.and_then(|(history, backups)| parts.prices.of_objects(hour_of(now), history + backups));
        ProjectStorage {
            project: project.id.clone(),
            project_name: project.name.clone(),
            is_deleted: *is_deleted,
            logical_bytes: (!incomplete.contains(&project.id))
                .then(|| kib.get(&project.id).map_or(0, |kib| kib * 1024)),
            history_bytes,
            wal_bytes: size_of(project, &store, &store.wal),
            backup_bytes,
            monthly_cost: cost.map(|cost| cost.normalize().to_string()),
        }
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by(|left, right| left.project_name.cmp(&right.project_name));
    let (all, late) = (shows_all.then_some(&projects[..]), "the pageserver did not report all sizes in time");
    Ok(StorageUsage {
        projects: rows,
        logical: Measurement {
            measured_at: counted_at.or(Some(now)),
            other_bytes: None,
            error: (!incomplete.is_empty()).then(|| late.into()),
        },
        history: measurement(store, all),
        backups: measurement(backups, all),
    })
}
