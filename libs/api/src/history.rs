//! Row history in the control plane's API (diff, undo and merge), and what hosts contribute to it.

use jiff::Timestamp;
use ogel_ids::Lsn;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::postgres::PgMajor;

/// The query of `GET …/branches/BRANCH/transactions`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TransactionsQuery {
    /// Defaults to the first database of the branch.
    pub database: Option<String>,
    /// A time (RFC 3339) or an LSN after which the transactions committed.
    pub since: Option<String>,
    /// A time or an LSN by which they committed. Pass the `next` of one page to get the following page.
    pub until: Option<String>,
    /// A table that they changed: `NAME` or `SCHEMA.NAME`.
    pub table: Option<String>,
    /// Their minimum number of row operations. A schema change or a `TRUNCATE` always qualifies.
    pub min_rows: Option<u64>,
    /// The maximum number of transactions, from 1 to 1000. Defaults to 50.
    pub limit: Option<usize>,
}

/// The tables that a diff, undo or merge considers, and the role that accesses them.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HistoryScope {
    /// Defaults to the first database of the branch.
    pub database: Option<String>,
    /// Defaults to the owner of the database.
    pub role: Option<String>,
    /// `NAME` or `SCHEMA.NAME`. A partitioned table includes its partitions. Defaults to all tables.
    pub tables: Vec<String>,
    /// Tables to omit, named like `tables`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude_tables: Vec<String>,
    /// Compares entire tables instead of the blocks that the WAL names.
    pub full: bool,
}

/// `POST …/branches/BRANCH/diff`. Without `from`, `from_at` and `xid`, it returns what a merge would bring.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DiffRequest {
    /// ID or name of the branch with the old state. Defaults to this branch.
    pub from: Option<String>,
    /// Time or LSN of the old state. Defaults to now.
    pub from_at: Option<String>,
    /// Time or LSN of the new state, which is on this branch. Defaults to now.
    pub at: Option<String>,
    /// Compares the states before and after this transaction instead.
    pub xid: Option<u64>,
    /// Also returns the changed rows.
    pub rows: bool,
    /// The maximum number of rows returned per table. Defaults to all.
    pub max_rows: Option<u64>,
    /// What to compare.
    pub scope: HistoryScope,
}

/// What happens to a row that was also changed on the target branch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnConflict {
    /// Nothing is changed.
    #[default]
    Stop,
    /// The row stays as it is, and the other rows are changed.
    Keep,
    /// The row is changed anyway.
    Overwrite,
}

/// `POST …/branches/BRANCH/undo` and `POST …/branches/BRANCH/merge`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyRequest {
    /// The transaction to undo. Required for an undo, and not allowed for a merge.
    pub xid: Option<u64>,
    /// The `source_lsn` of a preview, or the `lsn` of a listed transaction, so that only what was reviewed is applied.
    pub source_lsn: Option<Lsn>,
    /// A time at which `xid` denoted the transaction to undo. The undo fails with `XID_REUSED` if a later restore may
    /// have given that ID to another one. Without this and `source_lsn`, all restores of the last seven days count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub known_at: Option<Timestamp>,
    /// Previews the result on a temporary copy of the target, and changes nothing.
    pub dry_run: bool,
    /// Defaults to `stop`.
    pub on_conflict: OnConflict,
    /// The `conflict_count` of a preview. If the number of conflicts has changed since, `on_conflict` does not resolve
    /// them, and the request fails with `CONFLICTS_CHANGED`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflict_count: Option<u64>,
    /// `COLUMN` or `TABLE.COLUMN`. If the target has changed such a column too, its value stays without a conflict.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keep_columns: Vec<String>,
    /// Required only if the control plane has not stored the role's password.
    pub password: Option<String>,
    /// What to apply.
    pub scope: HistoryScope,
}

/// A line of the response to a diff, undo or merge. The last is `diff`, `apply` or `error`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryLine {
    /// The step that has begun.
    Progress(String),
    /// The table of the `row` lines that follow.
    Table(TableColumns),
    /// A changed row.
    Row(RowChange),
    /// The result of a diff.
    Diff(DiffReport),
    /// The result of an undo or merge.
    Apply(ApplyReport),
    /// Why the request failed.
    Error(HistoryError),
}

impl From<HistoryError> for HistoryLine {
    fn from(error: HistoryError) -> Self {
        Self::Error(error)
    }
}

/// A failure after the response has begun.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct HistoryError {
    /// A stable identifier of the kind of failure.
    pub code: String,
    /// The cause, and a hint.
    pub message: String,
}

/// The columns of a table's changed rows. Generated columns are omitted.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TableColumns {
    /// The qualified name, quoted for SQL.
    pub table: String,
    /// Names of the columns.
    pub columns: Vec<String>,
    /// Names of the key columns. Empty if the table has no key.
    pub key: Vec<String>,
}

/// One row before and after. The values are in PostgreSQL's text format.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RowChange {
    /// Null for an inserted row.
    pub old: Option<Vec<Option<String>>>,
    /// Null for a deleted row.
    pub new: Option<Vec<Option<String>>>,
}

/// The net changes of one table.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TableChanges {
    /// The qualified name, quoted for SQL.
    pub table: String,
    /// Rows inserted.
    pub inserted: u64,
    /// Rows updated.
    pub updated: u64,
    /// Rows deleted.
    pub deleted: u64,
}

/// The differences between two states.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DiffReport {
    /// LSN of the old state.
    pub from_lsn: Lsn,
    /// LSN of the new state.
    pub lsn: Lsn,
    /// The tables whose rows differ.
    pub tables: Vec<TableChanges>,
    /// A unified diff of the schema dumps. Empty if they are equal.
    pub schema: String,
    /// Unlogged tables, foreign tables and materialized views.
    pub not_compared: Vec<String>,
    /// Large objects may differ. They are not compared.
    pub large_objects_changed: bool,
}

/// How an undo or merge ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ApplyOutcome {
    /// The changes were committed.
    Applied,
    /// A dry run found that the changes can be applied.
    Ready,
    /// Conflicts prevent the changes, and nothing was changed.
    Conflicts,
    /// There is nothing to apply.
    NoChanges,
}

/// A row that the target has changed too, or a constraint that the changes would violate.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RowConflict {
    /// The qualified name, quoted for SQL.
    pub table: String,
    /// The row's key, such as `id=7`. Empty for a constraint.
    pub key: String,
    /// The conflicting values, or the constraint.
    pub message: String,
    /// Whether `keep` and `overwrite` resolve it.
    pub can_override: bool,
}

/// The result of an undo or merge.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ApplyReport {
    /// How it ended.
    pub outcome: ApplyOutcome,
    /// Name of the branch that is changed.
    pub target: String,
    /// The LSN of the undone commit, or up to which the branch is merged.
    pub source_lsn: Lsn,
    /// ID of the transaction that applied the changes. Undoing it reverses them.
    pub xid: Option<u64>,
    /// When that transaction was applied. Pass it as `known_at` to undo the transaction.
    #[serde(default)]
    pub applied_at: Option<Timestamp>,
    /// The rows that are written. Unresolved conflicts are not included.
    pub tables: Vec<TableChanges>,
    /// The number of conflicts, including those that `on_conflict` resolved.
    pub conflict_count: u64,
    /// At most 100 of them per table.
    pub conflicts: Vec<RowConflict>,
    /// The number of rows in which the target had already made the same change.
    pub already_equal_count: u64,
    /// At most 100 of them per table, each as its table and key.
    pub already_equal: Vec<String>,
    /// The dropped objects that are created again.
    pub restored: Vec<String>,
    /// The created objects that are dropped.
    pub dropped: Vec<String>,
    /// The tables that are locked against all other writes during the operation.
    pub locked: Vec<String>,
    /// Unlogged tables, foreign tables and materialized views.
    pub not_compared: Vec<String>,
    /// What the user should check afterward.
    pub warnings: Vec<String>,
}

/// `POST /v1/computes/ID/prepare_comparison` of a host.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PrepareComparison {
    /// The database that is compared.
    pub database: String,
}

/// `POST /v1/computes/ID/schema_entries` of a host.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SchemaEntriesRequest {
    /// The database to dump.
    pub database: String,
    /// The role whose privileges the dump uses.
    pub role: String,
    /// The version of `pg_dump`. Two dumps are comparable only if it is the same.
    pub pg_version: PgMajor,
    /// The entries of the dump that this one is compared with. Defaults to this dump's own.
    pub other: Option<Vec<String>>,
}

/// A schema dump, divided into the entries that another dump also has and the rest.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct SchemaEntries {
    /// All entries, as `pg_restore --list` names them: catalog OID, object OID, type, schema, name and owner.
    pub entries: Vec<String>,
    /// SQL that creates the entries that both dumps have.
    pub common: String,
    /// SQL that creates the other entries of the sections pre-data and post-data.
    pub create: [String; 2],
    /// SQL that drops the other entries of the sections pre-data and post-data.
    pub drop: [String; 2],
    /// Those of the other entries that `drop` does not reverse, such as a privilege on a common table.
    pub irreversible: Vec<String>,
}
