//! What the rules know about a compute. Names of relations and columns are quoted for SQL, and times are in seconds
//! before the facts were read.

use serde::Deserialize;

pub const PAGE_BYTES: f64 = 8192.0;

#[derive(Debug, Default)]
pub struct Facts {
    pub server: Server,
    pub databases: Vec<Database>,
    /// What could not be read.
    pub incomplete: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Server {
    /// A temporary compute has neither the branch's sessions, nor its caches and its setting of autovacuum.
    pub is_copy: bool,
    pub is_replica: bool,
    pub uptime_s: f64,
    pub autovacuum: bool,
    /// Shared buffers and the file cache.
    pub cache_bytes: f64,
    /// The age of the oldest snapshot, replication slot or prepared transaction, in transactions.
    pub oldest_xmin_age: u64,
}

#[derive(Debug, Default, Deserialize)]
pub struct Database {
    #[serde(skip)]
    pub name: String,
    /// The time since any of its statistics were reset or lost.
    pub covered_s: f64,
    /// The sessions that have been idle for a minute, and hold an advisory lock or a temporary table.
    pub pinned_sessions: u64,
    #[serde(skip)]
    pub tables: Vec<Table>,
    #[serde(skip)]
    pub indexes: Vec<Index>,
    #[serde(skip)]
    pub foreign_keys: Vec<ForeignKey>,
    #[serde(skip)]
    pub sequences: Vec<Sequence>,
}

/// A table, partition or materialized view with its own storage.
#[derive(Debug, Default, Deserialize)]
pub struct Table {
    pub id: u32,
    pub name: String,
    pub pages: f64,
    pub rows: f64,
    pub dead_rows: f64,
    pub inserted_rows: f64,
    pub updated_rows: f64,
    pub hot_updated_rows: f64,
    /// Unknown until all columns have been analyzed, and if most rows were written after that.
    pub row_bytes: Option<f64>,
    pub fillfactor: f64,
    pub autovacuum: bool,
    /// The number of dead rows at which autovacuum processes it.
    pub vacuum_threshold: f64,
    pub vacuumed_ago_s: Option<f64>,
    pub sequential_scans: f64,
    pub sequential_rows: f64,
    pub sequential_scan_ago_s: Option<f64>,
}

#[derive(Debug, Default, Clone, Deserialize)]
pub struct Index {
    pub id: u32,
    pub table: u32,
    pub name: String,
    pub method: String,
    pub pages: f64,
    /// The numbers of its key columns and then of its included columns. An expression has 0.
    pub columns: Vec<i32>,
    /// For each key: its column, operator class, collation and order.
    pub keys: Vec<String>,
    /// Digests, because the texts may contain values.
    pub expressions: Option<String>,
    pub predicate: Option<String>,
    /// The column, if the predicate is only `column IS NOT NULL`.
    pub not_null_column: Option<i32>,
    pub is_unique: bool,
    /// A constraint, the replica identity, `CLUSTER` or a partitioned index depends on it.
    pub is_required: bool,
    pub is_valid: bool,
    pub is_building: bool,
    pub scanned_ago_s: Option<f64>,
    /// The number of transaction IDs that were assigned since its creation.
    pub age: f64,
}

#[derive(Debug, Default, Deserialize)]
pub struct ForeignKey {
    pub table: u32,
    pub name: String,
    pub columns: Vec<i32>,
    pub column_names: String,
    pub referenced: String,
}

/// A sequence that does not cycle.
#[derive(Debug, Default, Deserialize)]
pub struct Sequence {
    pub name: String,
    pub last: f64,
    pub start: f64,
    /// Its maximum, or the minimum of a descending sequence.
    pub end: f64,
    /// The bits of its data type.
    pub bits: i32,
    /// The `smallint` and `integer` columns that receive its values, directly or through a foreign key.
    pub columns: Vec<NarrowColumn>,
}

#[derive(Debug, Default, Deserialize)]
pub struct NarrowColumn {
    pub table: String,
    pub name: String,
    pub bits: i32,
    /// Set if its type is a domain with constraints or a default, which the column must keep.
    pub domain: Option<Domain>,
    /// An object, such as a view, because of which PostgreSQL refuses to change its type.
    pub obstacle: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Domain {
    /// The domain, and then the domains on which it is based.
    pub names: Vec<String>,
    /// The name for its counterpart over `bigint`.
    pub wide_name: String,
}
