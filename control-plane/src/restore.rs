//! `control-plane restore`, a step of `ogel restore`: the catalog in a new store becomes that of a new cluster.

use std::{collections::HashSet, fs, path::PathBuf, process::ExitCode};

use anyhow::{Context, anyhow, ensure};
use clap::Parser;
use control_plane_catalog::{
    Record, Unfinished,
    copy::{Copies, Piece},
    found, lost_role_changes, migrate, notifications,
    problem::Problem,
    secrets::Vault,
    stamp, timelines,
};
use control_plane_core::direct_ports::ports;
use jiff::Timestamp;
use ogel_api::{endpoint_cache::EndpointCache, postgres::PgMajor};
use ogel_ids::{ObjectStoreId, TenantId, TimelineId};
use ogel_object_store::{ObjectStore, RemoteArgs, StoreMetrics, item};
use rusqlite::{Connection, Transaction};
use serde_json::{Value, json};

/// Hosts of the original may still run, and must not be told anything (H56). Databases wake for whoever connects, not
/// at their usual hours, so that no job or subscription runs before its owner has looked. A control plane registers the
/// keys of its own hosts and proxies when it starts.
const FORGET_THE_MACHINES: &str = "
    DELETE FROM host;
    DELETE FROM api_key WHERE (name, scope) IN (VALUES ('host', json_quote('hosts')), ('proxy', json_quote('proxies')));
    DELETE FROM pageserver;
    DELETE FROM served;
    DELETE FROM move;
    UPDATE secondary SET pageserver = NULL;
    DELETE FROM import;
    UPDATE masking SET baseline = NULL, due_at = (unixepoch() + every_s) * 1000000;
    UPDATE habit SET planned_at = NULL, look_at = NULL;
    UPDATE endpoint SET is_awake = 0, reason = 'nobody has connected since the cluster was restored' WHERE is_awake AND (follows OR NOT is_read_only);";
const BRANCHES: &str = "
    SELECT project.name, tenant, branch.name, timeline, is_default, project.id FROM project JOIN branch ON branch.project = project.id
    ORDER BY project.created_at, branch.created_at";

/// Used internally by `ogel restore`: removes the original cluster's machines from a catalog, and prints its branches
#[derive(Debug, Parser)]
#[command(name = "control-plane restore", version)]
struct RestoreCommand {
    /// Object store of the new cluster.
    #[command(flatten)]
    remote: RemoteArgs,
    /// ID of the new object store
    #[arg(long, value_name = "ID")]
    into: ObjectStoreId,
    /// Name of the catalog in the object store
    #[arg(long, value_name = "NAME")]
    catalog: String,
    /// New name of the catalog
    #[arg(long, value_name = "NAME")]
    rename: Option<String>,
    /// Empty working directory
    #[arg(long, value_name = "DIR")]
    work_dir: PathBuf,
    /// Key file for decrypting role passwords
    #[arg(long, value_name = "FILE")]
    passwords_key: Option<PathBuf>,
    /// Timeline that is recreated from its ancestor, and the major version that it inherits; can be repeated
    #[arg(long, value_name = "TIMELINE=MAJOR", value_parser = parse_remade)]
    remade: Vec<(TimelineId, PgMajor)>,
    /// JSON list of timelines (tenant, timeline and major version) to add to the catalog, which is created if missing
    #[arg(long, value_name = "FILE")]
    found: Option<PathBuf>,
    /// JSON list of timelines that may lack role changes, each with the time of its last commit
    #[arg(long, value_name = "FILE")]
    outdated: Option<PathBuf>,
}

fn parse_remade(text: &str) -> Result<(TimelineId, PgMajor), String> {
    let (timeline, major) = text.split_once('=').ok_or("expected TIMELINE=MAJOR")?;
    Ok((timeline.parse().map_err(|error| format!("{error}"))?, major.parse()?))
}

/// Returns `None` for a catalog without direct ports: that of an earlier release, or of another kind of deployment.
fn local_branches(tx: &Transaction<'_>, tenant: TenantId) -> Result<Option<EndpointCache>, Problem> {
    let Some(project) = ports::project(tx, tenant)? else { return Ok(None) };
    let unfinished = Unfinished::all(tx, "SELECT * FROM unfinished WHERE tenant = ?", [tenant.to_string()])?;
    let unfinished = unfinished.into_iter().map(|one| one.timeline).collect();
    Ok(Some(EndpointCache { unfinished, ..ports::derive(tx, &project.id, &HashSet::new())?.0 }))
}

/// The tenant, the name and the CPU architecture of each project that has recorded one.
fn architectures(tx: &Transaction<'_>) -> rusqlite::Result<Vec<(String, String, String)>> {
    let mut query = tx.prepare("SELECT tenant, name, architecture FROM project WHERE architecture IS NOT NULL")?;
    query.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?.collect()
}

/// The IDs of the keys from `api.key`. They stay valid, because applications can use them.
fn initial_keys(tx: &Transaction<'_>) -> rusqlite::Result<Vec<i64>> {
    let mut query =
        tx.prepare("SELECT id FROM api_key WHERE name = 'local' AND scope = json_quote('all') ORDER BY id")?;
    query.query_map([], |row| row.get(0))?.collect()
}

/// Does what the command line says.
pub fn main() -> ExitCode {
    let command = RestoreCommand::parse_from(std::env::args_os().skip(1));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(command.run())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

impl RestoreCommand {
    /// Safe to repeat unless it renames.
    async fn run(self) -> anyhow::Result<()> {
        let store = ObjectStore::open(&self.remote, &self.work_dir, StoreMetrics::default())?;
        ensure!(
            store.identity().await? == Some(self.into),
            "object store {} does not have the expected ID {}",
            store.url(),
            self.into
        );
        let path = self.work_dir.join("catalog.sqlite");
        let mut copies = Copies::open(store.clone(), &self.catalog, &path).await?;
        ensure!(path.exists() || self.found.is_some(), "{} has no catalog {}", store.url(), self.catalog);
        let mut connection = Connection::open(&path)?;
        migrate(&mut connection).context("could not migrate the catalog")?;
        connection.execute_batch(FORGET_THE_MACHINES)?;
        stamp::renew_identity(&connection)?;
        self.note_remade(&connection)?;
        let tx = connection.transaction()?;
        if let Some(file) = &self.found {
            for found in serde_json::from_slice::<Vec<found::Found>>(&fs::read(file)?)? {
                found::enter(&tx, found).map_err(|problem| anyhow!(problem.message))?;
            }
        }
        let mut told = self.describe(&tx)?;
        told["role_changes"] = json!(lost_role_changes::last_changes(&tx).map_err(|problem| anyhow!(problem.message))?);
        told["deleted_roles"] = self.repeat_role_changes(&tx)?.into();
        told["initial_keys"] = initial_keys(&tx)?.into();
        told["destinations"] = notifications::disable_all(&tx)?.into();
        told["architectures"] = json!(architectures(&tx)?);
        told["timelines"] = found::known_timelines(&tx)?.into();
        told["names"] = json!(timelines::names(&tx).map_err(|problem| anyhow!(problem.message))?.timelines);
        if let Ok(tenant) = self.rename.as_ref().unwrap_or(&self.catalog).parse() {
            told["local"] = json!(local_branches(&tx, tenant).map_err(|problem| anyhow!(problem.message))?);
        }
        tx.commit()?;
        connection.close().map_err(|(_, error)| error)?;
        let renamed = self.rename.as_ref().filter(|name| **name != self.catalog);
        if let Some(name) = renamed {
            copies = Copies::open(store.clone(), name, &self.work_dir.join("renamed.sqlite")).await?;
        }
        copies.put(&Piece::Base(fs::read(&path)?)).await?;
        if renamed.is_some() {
            let old = store.list_all(&item::catalog(&self.catalog)).await?;
            store.delete_all(old.into_iter().map(|object| object.key)).await?;
        }
        println!("{told}");
        Ok(())
    }

    fn repeat_role_changes(&self, tx: &Transaction<'_>) -> anyhow::Result<Vec<String>> {
        let Some(file) = &self.outdated else { return Ok(Vec::new()) };
        let last_commits: Vec<(TimelineId, Timestamp)> = serde_json::from_slice(&fs::read(file)?)?;
        lost_role_changes::repeat(tx, &last_commits).map_err(|problem| anyhow!(problem.message))
    }

    fn note_remade(&self, connection: &Connection) -> rusqlite::Result<()> {
        for (timeline, version) in &self.remade {
            for table in ["branch", "deleted_branch", "snapshot", "deleted_snapshot"] {
                let update = format!("UPDATE {table} SET pg_version = ?2 WHERE timeline = ?1");
                connection.execute(&update, (timeline.to_string(), version.0))?;
            }
        }
        Ok(())
    }

    fn describe(&self, connection: &Connection) -> anyhow::Result<Value> {
        let mut query = connection.prepare(BRANCHES)?;
        let branches = query.query_map([], |row| {
            let text = |column| row.get::<_, String>(column);
            Ok(json!({
                "project_id": text(5)?, "project": text(0)?, "tenant": text(1)?, "name": text(2)?, "timeline": text(3)?, "is_default": row.get::<_, bool>(4)?,
            }))
        })?;
        let branches: Vec<Value> = branches.collect::<Result<_, _>>()?;
        let mut query = connection.prepare("SELECT password FROM role WHERE password IS NOT NULL")?;
        let sealed: Vec<Vec<u8>> = query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
        let vault = self.passwords_key.as_deref().map(Vault::open).transpose()?;
        let known =
            sealed.iter().filter(|sealed| vault.as_ref().is_some_and(|vault| vault.reveal(sealed).is_some())).count();
        Ok(json!({ "branches": branches, "passwords": sealed.len(), "passwords_known": known }))
    }
}
