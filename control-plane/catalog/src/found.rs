//! Enters timelines that the catalog does not know as projects and branches named `found-N`.

use fleet::catalog::ids::Kind;
use jiff::Timestamp;
use ogel_api::{
    postgres::PgMajor,
    v2::{EndpointType, NewEndpointOptions},
};
use ogel_ids::{TenantId, TimelineId};
use rusqlite::Transaction;

use crate::{
    Branch, Record, Unfinished, find,
    new::{new_endpoint, new_id, new_project},
    problem::Problem,
    values::Time,
};

pub type Found = (TenantId, TimelineId, PgMajor);

/// Every timeline that any row refers to, including temporary and deleted ones.
pub fn known_timelines(tx: &Transaction<'_>) -> rusqlite::Result<Vec<String>> {
    let texts = |query: &str| tx.prepare(query)?.query_map([], |row| row.get(0))?.collect::<Result<Vec<String>, _>>();
    let tables = texts(
        "SELECT t.name FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table' AND c.name = 'timeline'",
    )?;
    let queries = tables.iter().map(|table| format!("SELECT timeline FROM {table} WHERE timeline IS NOT NULL"));
    texts(&queries.collect::<Vec<_>>().join(" UNION "))
}

/// Few catalogs need this table, so no migration creates it.
const CREATE_RECOVERED: &str = "CREATE TABLE IF NOT EXISTS recovered_timeline (timeline TEXT PRIMARY KEY)";

/// The unfinished timelines that can have been branches in a lost history. It omits those that were recovered before,
/// those of soft-deleted projects, and those of temporary computes, which can hold unverified masked data.
pub fn recoverable_unfinished(tx: &Transaction<'_>) -> Result<Vec<Unfinished>, Problem> {
    tx.execute_batch(CREATE_RECOVERED)?;
    let query = "SELECT * FROM unfinished
                 WHERE timeline NOT IN (SELECT timeline FROM recovered_timeline)
                   AND tenant NOT IN (SELECT tenant FROM deleted_project)
                   AND (endpoint IS NULL OR tenant NOT IN (SELECT tenant FROM project))";
    Unfinished::all(tx, query, [])
}

/// No branch expires, and no deleted object is purged, before `earliest`.
pub fn postpone_deadlines(tx: &Transaction<'_>, earliest: Timestamp) -> Result<(), Problem> {
    tx.execute("UPDATE branch SET expires_at = ?1 WHERE expires_at < ?1", [Time(earliest)])?;
    Ok(tx.execute("UPDATE deletion SET kept_until = ?1 WHERE kept_until < ?1", [Time(earliest)]).map(drop)?)
}

/// Keeps a recovered timeline known after its deletion, because a rolled-back safekeeper can have it again.
pub fn remember(tx: &Transaction<'_>, timeline: TimelineId) -> rusqlite::Result<()> {
    tx.execute_batch(CREATE_RECOVERED)?;
    tx.execute("INSERT INTO recovered_timeline VALUES (?)", [timeline.to_string()]).map(drop)
}

/// The first timeline of an unknown tenant becomes the default branch of a new project. The control plane learns roles
/// and databases when the compute first starts. Returns `None` if the tenant belongs to a soft-deleted project.
pub fn enter(tx: &Transaction<'_>, (tenant, timeline, pg_version): Found) -> Result<Option<Branch>, Problem> {
    // Two projects cannot have one tenant, so the soft-deleted one could not be undeleted any more.
    if tx.prepare("SELECT 1 FROM deleted_project WHERE tenant = ?")?.exists([tenant.to_string()])? {
        return Ok(None);
    }
    let root = |project: &str, name: &str| {
        Branch::root(project, &new_id(Kind::Branch), name, (timeline, pg_version), Timestamp::now())
    };
    let branch = match find::project_of_tenant(tx, tenant)? {
        Some(project) => Branch { is_default: false, ..root(&project.id, &free_name(tx, "branch")?) },
        None => {
            let project = new_project(tenant, &free_name(tx, "project")?, pg_version);
            project.save(tx)?;
            root(&project.id, "main")
        }
    };
    branch.save(tx)?;
    new_endpoint(&branch.id, &NewEndpointOptions::of(EndpointType::ReadWrite)).save(tx)?;
    Ok(Some(branch))
}

fn free_name(tx: &Transaction<'_>, table: &str) -> rusqlite::Result<String> {
    let next = "coalesce(max(CAST(substr(name, 7) AS INTEGER)), 0) + 1";
    tx.query_row(&format!("SELECT 'found-' || ({next}) FROM {table} WHERE name LIKE 'found-%'"), [], |row| row.get(0))
}
