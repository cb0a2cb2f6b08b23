//! One database of the temporary compute: its sessions, and the candidates that were built in it.
//!
//! The supervisor's session reads and changes only catalogs. A candidate is built in a session of its table's owner,
//! because its expressions can run a tenant's code (G8).

use std::{collections::HashMap, path::Path, sync::Arc};

use compute::postgres::session;
use compute_http::sql::{identifier, literal, refused};
use compute_migrate::upgrade::care::role_session::{Failure, RoleSession, TimeLimits};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;
use serde_json::Value;

use super::{
    candidates::Candidate,
    limits::{Limits, Stop},
    tables::{self, Table},
};
use crate::{
    advice::{
        facts::PAGE_BYTES,
        read::{AS_UTF8, select},
    },
    comparison::prepare_database,
};

const ROLE_SETTINGS: &str = "SET default_transaction_read_only = off; SET synchronous_commit = off;
    SET transaction_timeout = 0; SET plan_cache_mode = force_custom_plan";
/// A generous size for the entry of a B-tree, and its WAL.
const ENTRY_BYTES: f64 = 64.0;
const WAL_SAMPLE_ROWS: u32 = 2000;

/// Why a statement or a candidate cannot be measured.
pub type Refusal = String;

pub struct Built {
    pub candidate: Candidate,
    pub table: Arc<Table>,
    pub size_bytes: u64,
    search_path: String,
    /// The index, and those of its partitions.
    oids: String,
    is_visible: bool,
}

pub struct DatabaseCopy<'a> {
    socket: &'a Path,
    pub name: &'a str,
    pub limits: &'a mut Limits,
    supervisor: Client,
    tables: HashMap<(String, String), Option<Arc<Table>>>,
    admitted_roles: Vec<String>,
    pub built: Vec<Built>,
}

impl<'a> DatabaseCopy<'a> {
    /// Refuses a compute that is not temporary. Returns `None` if the database is gone or closed.
    pub async fn open(
        compute: &str,
        socket: &'a Path,
        name: &'a str,
        limits: &'a mut Limits,
    ) -> Result<Option<Self>, ApiError> {
        let Some(mut supervisor) = session::connect_to(socket, name).await.map_err(refused)? else { return Ok(None) };
        prepare_database(&mut supervisor, compute).await?;
        limits.is_verifying = false;
        let (tables, admitted_roles, built) = Default::default();
        Ok(Some(Self { socket, name, limits, supervisor, tables, admitted_roles, built }))
    }

    pub async fn table(&mut self, schema: &str, name: &str) -> Result<Option<Arc<Table>>, Stop> {
        let key = (schema.to_owned(), name.to_owned());
        if !self.tables.contains_key(&key) {
            self.supervisor.simple_query(AS_UTF8).await?;
            let selected = select::<Table>(&mut self.supervisor, &tables::query(schema, name)).await;
            self.supervisor.simple_query("RESET client_encoding").await?;
            let mut table = selected?.pop();
            if let Some(table) = &mut table {
                let owner = format!("SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = {}", table.oid);
                table.owner = self.value(&owner).await?;
            }
            self.tables.insert(key.clone(), table.map(Arc::new));
        }
        Ok(self.tables[&key].clone())
    }

    /// Turns a failure into the reason for it, unless the measurement must stop. A message can contain the values of
    /// rows, except in the classes for syntax, privileges and resources (G3).
    pub fn reason(&self, failure: Failure) -> Result<Refusal, Stop> {
        self.limits.remaining()?;
        match failure {
            Failure::Compute(error) => Err(Stop::Compute(error)),
            Failure::Session(reason) => Ok(reason),
            Failure::Statement(said) => {
                let is_safe =
                    ["0A", "25", "28", "42", "53", "55", "57"].iter().any(|one| said.sqlstate.starts_with(one));
                let message = if is_safe { said.message.as_str() } else { "it failed" };
                Ok(format!("{message} (SQLSTATE {})", said.sqlstate))
            }
        }
    }

    /// Owners, and roles that clients assume with `SET ROLE`, often cannot log in. On the copy they can, but only
    /// through the host's socket, because they lose their passwords.
    pub async fn session(&mut self, role: &str, limits: TimeLimits) -> Result<RoleSession, Failure> {
        if !self.admitted_roles.iter().any(|admitted| admitted == role) {
            let (name, database) = (identifier(role), identifier(self.name));
            let admit = format!(
                "ALTER ROLE {name} LOGIN PASSWORD NULL CONNECTION LIMIT -1;
                 GRANT CONNECT ON DATABASE {database} TO {name}"
            );
            self.supervisor.simple_query(&admit).await?;
            self.admitted_roles.push(role.to_owned());
        }
        let mut session = RoleSession::open(self.socket, self.name, role, limits).await?;
        session.query(ROLE_SETTINGS).await.map(|_| session)
    }

    async fn value(&mut self, query: &str) -> Result<String, WireError> {
        Ok(self.supervisor.simple_query(query).await?.rows.pop().and_then(|mut row| row.pop()?).unwrap_or_default())
    }

    /// Whether the disk limit allows further bytes. If not, the report says so.
    pub async fn has_space(&mut self, bytes: f64) -> Result<bool, Stop> {
        let position = self.value("SELECT pg_current_wal_insert_lsn() - '0/0'").await?.parse().unwrap_or(f64::MAX);
        Ok(self.limits.check_disk(position, bytes).map_err(|limit| self.limits.note(limit)).is_ok())
    }

    async fn owner_session(&mut self, table: &Table, search_path: &str) -> Result<Result<RoleSession, Failure>, Stop> {
        let time = self.limits.remaining()?;
        let opened = async {
            let mut session = self.session(&table.owner, TimeLimits { statement: 2 * time, session: time }).await?;
            let set = format!("SELECT pg_catalog.set_config('search_path', {}, false)", literal(search_path));
            session.query(&set).await.map(|_| session)
        };
        Ok(opened.await)
    }

    /// Returns the candidate's position in `built`. Its expressions are resolved with `search_path`.
    pub async fn build(
        &mut self,
        candidate: &Candidate,
        table: &Arc<Table>,
        search_path: &str,
    ) -> Result<Result<usize, Refusal>, Stop> {
        if let Some(known) = self.built.iter().position(|built| built.candidate == *candidate) {
            return Ok(Ok(known));
        }
        if !self.has_space((table.rows * ENTRY_BYTES).min(table.pages * PAGE_BYTES)).await? {
            return Ok(Err("the disk limit does not allow its candidates".into()));
        }
        self.limits.count_candidate()?;
        let name = format!("ogel_candidate_{}", self.built.len());
        let analyze = if candidate.needs_analyze() { format!("; ANALYZE {}", table.name) } else { String::new() };
        let create = format!("CREATE INDEX {name} ON {} {}{analyze}", table.name, candidate.definition());
        let created = match self.owner_session(table, search_path).await? {
            Ok(mut session) => session.query(&create).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = created {
            return Ok(Err(format!("could not build an index on {}: {}", table.name, self.reason(failure)?)));
        }
        // The index of a partitioned table may have adopted existing indexes, which must stay visible.
        let oids = format!(
            "SELECT array_agg(member) FROM pg_index JOIN pg_class ON oid = indexrelid,
                 LATERAL (SELECT oid UNION SELECT relid FROM pg_partition_tree(oid) WHERE relid > oid) AS _ (member)
             WHERE relname = '{name}' AND indrelid = {}",
            table.oid
        );
        let oids = format!("{}::oid[]", literal(&self.value(&oids).await?));
        let size = self.value(&format!("SELECT sum(pg_relation_size(id)) FROM unnest({oids}) AS id")).await?;
        let (candidate, table, search_path) = (candidate.clone(), table.clone(), search_path.to_owned());
        let size_bytes = size.parse().unwrap_or_default();
        self.built.push(Built { candidate, table, size_bytes, search_path, oids, is_visible: true });
        Ok(Ok(self.built.len() - 1))
    }

    /// Hides all other candidates from later sessions. A hidden index stays consistent, because all writes to the copy
    /// are rolled back.
    pub async fn show(&mut self, visible: &[usize]) -> Result<(), Stop> {
        for (at, built) in self.built.iter_mut().enumerate() {
            let is_visible = visible.contains(&at);
            if std::mem::replace(&mut built.is_visible, is_visible) != is_visible {
                let flags = format!("indisvalid = {is_visible}, indisready = {is_visible}, indislive = {is_visible}");
                let update = format!("UPDATE pg_index SET {flags} WHERE indexrelid = ANY ({})", built.oids);
                self.supervisor.simple_query(&update).await?;
            }
        }
        Ok(())
    }

    /// Inserts rows of the table into a scratch table, without and with the index. Triggers and unique constraints
    /// prevent doing that in the table itself.
    pub async fn wal_bytes_per_row(&mut self, index: usize) -> Result<Option<f64>, Stop> {
        let Built { candidate, table, search_path, .. } = &self.built[index];
        let (table, search_path) = (table.clone(), search_path.clone());
        let name = format!("{}.ogel_scratch", table.schema);
        let create = format!("CREATE TABLE {name} (LIKE {})", table.name);
        let rows = format!("SELECT * FROM {} LIMIT {WAL_SAMPLE_ROWS}", table.name);
        let insert = format!("EXPLAIN (ANALYZE, WAL, FORMAT JSON) INSERT INTO {name} {rows}");
        let index = format!("TRUNCATE {name}; CREATE INDEX ON {name} {}", candidate.definition());
        let results = match self.owner_session(&table, &search_path).await? {
            Ok(mut session) => session.rolled_back(&[&create, &insert, &index, &insert]).await,
            Err(failure) => Err(failure),
        };
        let per_row = |lines: &[String]| {
            let plan = &serde_json::from_str::<Value>(&lines.concat()).ok()?[0]["Plan"];
            let source = &plan["Plans"][0];
            Some(
                (plan["WAL Bytes"].as_f64()? - source["WAL Bytes"].as_f64()?)
                    / source["Actual Rows"].as_f64()?.max(1.0),
            )
        };
        match results {
            Ok(results) => Ok(per_row(&results[3]).zip(per_row(&results[1])).map(|(with, without)| with - without)),
            Err(Failure::Compute(error)) => Err(Stop::Compute(error)),
            Err(_) => Ok(None),
        }
    }
}
