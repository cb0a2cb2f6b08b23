//! Direct ports in the catalog.

use std::collections::{BTreeMap, HashMap, HashSet};

use control_plane_catalog::{
    Branch, Endpoint, PortPolicy, Project, Record, Snapshot,
    deleted::Deletion,
    find,
    new::{new_endpoint, texts},
    problem::Problem,
    upgrades::rehearsal_settings,
};
use jiff::Timestamp;
use ogel_api::{
    doors::{Door, Reason},
    endpoint_cache::{CachedBranch, CachedSnapshot, DeletedBranch, EndpointCache},
    v2::{EndpointSettings, EndpointType, NewEndpointOptions},
};
use ogel_ids::TenantId;
use ogel_process::ports::{FreePorts, is_served};
use rusqlite::{Row, Transaction, params};

/// The ports of this many recently deleted branches stay reserved. Those of a whole week could exhaust a range.
const RESERVED_FOR_DELETED: usize = 32;

/// A branch, joined with its primary if it has one.
struct Joined {
    branch: Branch,
    origin: Option<String>,
    kept_from: Option<String>,
    kept_until: Option<Timestamp>,
    endpoint: Option<String>,
    settings: EndpointSettings,
    suspend_s: Option<i64>,
    ports: Option<(u16, u16)>,
}

impl Record for Joined {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        let (settings, kept_until): (Option<String>, Option<i64>) = (row.get("settings")?, row.get("kept_until")?);
        Ok(Self {
            branch: Branch::read(row)?,
            origin: row.get("origin")?,
            kept_from: row.get("kept_from")?,
            kept_until: kept_until.and_then(|us| Timestamp::from_microsecond(us).ok()),
            endpoint: row.get("endpoint")?,
            settings: settings.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default(),
            suspend_s: row.get("suspend_s")?,
            ports: Option::zip(row.get("direct_port")?, row.get("http_port")?),
        })
    }
}

/// The live and the soft-deleted branches of a project.
fn joined(tx: &Transaction<'_>, project: &str) -> Result<(Vec<Joined>, Vec<Joined>), Problem> {
    let read = |prefix: &str| {
        let query = format!(
            "SELECT b.*, e.id AS endpoint, settings, suspend_s, direct_port, http_port
             FROM {prefix}branch b LEFT JOIN {prefix}endpoint e ON e.branch = b.id AND NOT is_read_only
             WHERE project = ? ORDER BY b.rowid"
        );
        Joined::all(tx, &query, [project])
    };
    Ok((read("")?, read("deleted_")?))
}

/// The project of a tenant, if it has direct ports, and so has been imported.
pub fn project(tx: &Transaction<'_>, tenant: TenantId) -> Result<Option<Project>, Problem> {
    let query = "SELECT * FROM project WHERE tenant = ? AND id IN (
                     SELECT project FROM branch JOIN endpoint ON branch = branch.id WHERE direct_port IS NOT NULL)";
    Project::one(tx, query, [tenant.to_string()])
}

/// The primary of a branch, or a new one that is not saved yet.
pub fn primary(tx: &Transaction<'_>, branch: &str) -> Result<Endpoint, Problem> {
    let new = || new_endpoint(branch, &NewEndpointOptions::of(EndpointType::ReadWrite));
    Ok(find::writer_of(tx, branch)?.unwrap_or_else(new))
}

/// Sets the ports of a live or soft-deleted branch.
pub fn set_ports(tx: &Transaction<'_>, branch: &str, (sql, http): (u16, u16)) -> Result<(), Problem> {
    for table in ["endpoint", "deleted_endpoint"] {
        let update = format!(
            "UPDATE {table} SET direct_port = ?2, http_port = ?3, address = '127.0.0.1:' || ?2
             WHERE branch = ?1 AND NOT is_read_only"
        );
        tx.execute(&update, params![branch, sql, http])?;
    }
    Ok(())
}

/// A direct port and an HTTP port that nothing in the cluster has.
pub fn free_ports(tx: &Transaction<'_>, project: &str, policy: &PortPolicy) -> Result<(u16, u16), Problem> {
    let (live, deleted) = joined(tx, project)?;
    let taken = live.iter().chain(deleted.iter().rev().take(RESERVED_FOR_DELETED)).filter_map(|one| one.ports);
    let mut free = FreePorts::besides(taken.flat_map(<[u16; 2]>::from).chain(policy.reserved.clone()));
    let mut take = || free.take().map_err(|error| Problem::rule(format!("{error:#}")));
    Ok((take()?, take()?))
}

/// Applies the project's port policy, if it has one: gives each branch a primary with a direct port and the idle
/// timeout. Every transaction that adds a branch calls this.
pub fn assign(tx: &Transaction<'_>, project: &str) -> Result<(), Problem> {
    let Some(policy) = find::project(tx, project)?.direct_ports else { return Ok(()) };
    let (all, mut used) = (joined(tx, project)?.0, HashSet::from([0]));
    for one in &all {
        if one.ports.is_none() {
            inherit(tx, one, &all)?;
        }
        if !one.ports.is_some_and(|(sql, http)| used.insert(sql) && used.insert(http)) {
            set_ports(tx, &one.branch.id, free_ports(tx, project, &policy)?)?;
        }
        // A negative timeout means never, as in the API.
        let timeout = policy.suspend_after_s.filter(|_| !one.branch.is_default);
        let suspend_s = Some(timeout.map_or(-1, |seconds| i64::try_from(seconds).unwrap_or(i64::MAX)));
        if one.suspend_s != suspend_s {
            Endpoint { suspend_s, ..primary(tx, &one.branch.id)? }.save(tx)?;
        }
    }
    Ok(())
}

/// A new branch inherits the settings of its parent. A kept state inherits those of the branch that was reset, which is
/// its only child so far. The branch of a trial upgrade gets those of the trial, which turn off its workers.
fn inherit(tx: &Transaction<'_>, new: &Joined, all: &[Joined]) -> Result<(), Problem> {
    let is_parent = |parent: &Joined, child: &Joined| child.branch.parent.as_ref() == Some(&parent.branch.id);
    let (source, origin) = if new.kept_until.is_some() {
        let reset = all.iter().find(|other| is_parent(new, other));
        (reset, reset.and_then(|reset| reset.origin.as_ref()))
    } else {
        (all.iter().find(|other| is_parent(other, new)), new.branch.parent.as_ref())
    };
    tx.execute("UPDATE branch SET origin = ?2 WHERE id = ?1", params![new.branch.id, origin])?;
    let mut endpoint = primary(tx, &new.branch.id)?;
    let trial = rehearsal_settings(tx, new.branch.timeline)?;
    let inherited = source.filter(|_| trial.is_empty()).map_or(&trial, |source| &source.settings.pg_settings);
    for (name, value) in inherited {
        endpoint.settings.pg_settings.entry(name.clone()).or_insert_with(|| value.clone());
    }
    endpoint.save(tx)
}

/// Before an undelete: gives up the branch's direct port if another server has taken it.
pub fn release_taken_port(tx: &Transaction<'_>, deletion: &str) -> Result<(), Problem> {
    let query = "SELECT max(direct_port) FROM deleted_endpoint WHERE branch = ?";
    let port: Option<u16> = tx.query_row(query, [deletion], |row| row.get(0))?;
    if port.is_some_and(is_served) { set_ports(tx, deletion, (0, 0)) } else { Ok(()) }
}

/// The branch that a branch with a fixed parent was created from, unless it is deleted.
pub fn origin(tx: &Transaction<'_>, branch: &str) -> Result<Option<Branch>, Problem> {
    Branch::one(tx, "SELECT * FROM branch WHERE id = (SELECT origin FROM branch WHERE id = ?)", [branch])
}

/// Derives the endpoint cache, in which the branches with the `paused` ids are paused. Also returns the name of each
/// compute by the id of its endpoint.
pub fn derive(
    tx: &Transaction<'_>,
    project: &str,
    paused: &HashSet<String>,
) -> Result<(EndpointCache, HashMap<String, String>), Problem> {
    let (live, deleted) = joined(tx, project)?;
    let by_id: HashMap<_, _> = live.iter().chain(&deleted).map(|one| (&one.branch.id, &one.branch)).collect();
    let cached = |Joined { branch, origin, kept_from, kept_until, settings, suspend_s, ports, .. }: &Joined| {
        let [origin, kept_from] = [origin, kept_from].map(|id| id.as_ref().and_then(|id| by_id.get(id)));
        // The row of a kept state is only as old as the reset.
        let created_at = kept_from.map_or(branch.created_at, |from| from.created_at.min(branch.created_at));
        Some(CachedBranch {
            pg_version: branch.pg_version,
            settings: texts(&settings.pg_settings),
            sleeps_after_s: suspend_s.and_then(|seconds| seconds.try_into().ok()),
            is_paused: paused.contains(&branch.id),
            parent: origin.map(|origin| origin.timeline),
            made_at: Some(branch.last_reset_at.unwrap_or(created_at)),
            was_reset: branch.last_reset_at.is_some(),
            kept_from: kept_from.map(|from| from.timeline),
            kept_until: *kept_until,
            is_protected: branch.is_protected,
            expires_at: branch.expires_at,
            has_own_passwords: branch.has_own_passwords,
            keeps_credentials: branch.keeps_credentials,
            ..CachedBranch::new(&branch.name, branch.timeline, (*ports)?)
        })
    };
    let Project { defaults, publishes, extensions, .. } = find::project(tx, project)?;
    let settings = texts(&defaults.pg_settings);
    let (mut cache, mut names) =
        (EndpointCache { settings, publishes, extensions, ..EndpointCache::default() }, HashMap::new());
    cache.project = Some(project.to_owned());
    for one in Snapshot::all(tx, "SELECT * FROM snapshot WHERE project = ? ORDER BY rowid", [project])? {
        let Snapshot { id, name, branch, timeline, pg_version, created_at, .. } = one;
        let branch = by_id.get(&branch).map(|branch| branch.timeline);
        cache.snapshots.push(CachedSnapshot { id, name, branch, timeline, pg_version, created_at });
    }
    for (endpoint, branch) in live.iter().filter_map(|one| one.endpoint.clone().zip(cached(one))) {
        names.insert(endpoint, branch.node());
        cache.branches.push(branch);
    }
    for one in &deleted {
        if let Some((branch, Deletion { deleted_at, kept_until, .. })) =
            cached(one).zip(Deletion::find(tx, project, &one.branch.id)?)
        {
            cache.deleted.push(DeletedBranch { branch, deleted_at, kept_until });
        }
    }
    Ok((cache, names))
}

/// Records what the host reports, by endpoint id. Returns the endpoints that it has resumed.
pub fn record(
    tx: &Transaction<'_>,
    doors: &BTreeMap<String, Door>,
    began: Timestamp,
) -> Result<Vec<Endpoint>, Problem> {
    let update = "UPDATE endpoint SET is_off = ?2, http_port = ?3
                  WHERE id = ?1 AND ?3 > 0 AND (is_off, http_port) <> (?2, ?3)";
    let mut resumed = Vec::new();
    for (id, door) in doors {
        let Some(old) = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [id])? else { continue };
        let (Reason { text: reason, since }, is_awake, was_awake) = (door.explain(began), door.is_awake, old.is_awake);
        if (was_awake, &old.reason, old.since.as_microsecond()) != (is_awake, &reason, since.as_microsecond()) {
            let new = Endpoint { is_awake, reason, since, updated_at: Timestamp::now(), ..old };
            new.save(tx)?;
            resumed.extend((is_awake && !was_awake).then_some(new));
        }
        tx.prepare_cached(update)?.execute(params![id, !door.wakes, door.http_port])?;
    }
    Ok(resumed)
}
