//! Advice on a branch's tables and indexes, and indexes that were measured on a temporary copy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{history::HistoryError, upgrade::Statement};

/// The default of [`AdviceQuery::unused_days`].
pub const DEFAULT_UNUSED_DAYS: u32 = 7;
/// The default of [`MeasureRequest::time_limit_s`].
pub const DEFAULT_TIME_LIMIT_S: u32 = 600;
/// The maximum of [`MeasureRequest::time_limit_s`].
pub const MAX_TIME_LIMIT_S: u32 = 4 * 3600;
/// The default of [`MeasureRequest::disk_limit_mb`].
pub const DEFAULT_DISK_LIMIT_MB: u32 = 10_240;

/// The query of `GET …/branches/BRANCH/advice`.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdviceQuery {
    /// The number of days without a scan after which an index counts as unused; 7 by default.
    pub unused_days: Option<u32>,
}

/// The findings for all databases of a branch.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Advice {
    /// Ordered by rule, the most urgent rule first.
    pub findings: Vec<AdviceFinding>,
    /// The rules that did not apply, each with its reason.
    pub notes: Vec<String>,
    /// What could not be read. If this is not empty, findings may be missing.
    pub incomplete: Vec<String>,
}

/// A rule of the advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "docs/advice.md describes each rule")]
pub enum AdviceRule {
    SequenceExhaustion,
    AutovacuumDisabled,
    AutovacuumStarved,
    InvalidIndex,
    UnindexedForeignKey,
    Bloat,
    SmallCache,
    PinnedSessions,
    DuplicateIndex,
    UnusedIndex,
}

/// One result of a rule. It contains names and counts, but no statement texts and no values of rows.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AdviceFinding {
    /// The rule that found it.
    pub rule: AdviceRule,
    /// Null if the finding concerns the whole compute.
    pub database: Option<String>,
    /// The table, index or sequence, qualified and quoted for SQL.
    pub object: Option<String>,
    /// The problem, in a few words.
    pub title: String,
    /// What was observed.
    pub evidence: String,
    /// What to do, and what to consider first.
    pub remedy: String,
    /// The statements of the remedy. Run each one separately, outside a transaction block.
    pub sql: Vec<String>,
}

/// The request for a host's `POST /v1/computes/ID/advice`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AdviceSpec {
    /// See [`AdviceQuery::unused_days`].
    pub unused_days: u32,
    /// Seconds since the branch was created or reset. Older statistics are those of another branch.
    pub branch_age_s: f64,
    /// One entry for each replica, which is null if the replica is static or its statistics could not be read.
    pub replicas: Vec<Option<IndexUse>>,
}

/// The scans of indexes on a replica.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct IndexUse {
    /// By database: the seconds that its statistics cover.
    pub covered_s: BTreeMap<String, f64>,
    /// By database and OID: the seconds since the last scan. Indexes without a scan are omitted.
    pub scanned_ago_s: BTreeMap<String, BTreeMap<String, f64>>,
}

/// The body of `POST …/branches/BRANCH/advice/measure`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MeasureRequest {
    /// The longest time for the measurement, in seconds; 600 by default.
    pub time_limit_s: Option<u32>,
    /// The most WAL that the temporary copy may write, in MiB; 10,240 by default.
    pub disk_limit_mb: Option<u32>,
}

/// What a compute has executed: the response to a host's `GET /v1/computes/ID/advice/workload`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Workload {
    /// The statements that read or write tables, the most expensive first.
    pub statements: Vec<Statement>,
    /// By database and OID: the tables that were written in the period of the statements.
    pub writes: BTreeMap<String, BTreeMap<String, TableWrites>>,
}

/// The rows that were written to a table, also by functions and triggers.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct TableWrites {
    /// The inserted rows.
    pub inserted: f64,
    /// The updated rows.
    pub updated: f64,
    /// The updated rows that needed no new index entries.
    pub hot_updated: f64,
}

/// The request for a host's `POST /v1/computes/ID/advice/measure`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MeasureSpec {
    /// That of the branch's primary.
    pub workload: Workload,
    /// See [`MeasureRequest::time_limit_s`].
    pub time_limit_s: u32,
    /// See [`MeasureRequest::disk_limit_mb`].
    pub disk_limit_mb: u32,
}

/// A line of the response to a measurement. The last is `measurement` or `error`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MeasureLine {
    /// The step that has begun.
    Progress(String),
    /// The result.
    Measurement(Measurement),
    /// Why the request failed.
    Error(HistoryError),
}

impl From<HistoryError> for MeasureLine {
    fn from(error: HistoryError) -> Self {
        Self::Error(error)
    }
}

/// The result of a measurement.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Measurement {
    /// The recommended indexes. Each one was measured to help.
    pub indexes: Vec<MeasuredIndex>,
    /// The statements that were considered, the most expensive first.
    pub statements: Vec<MeasuredStatement>,
    /// The limits that were reached. If this is not empty, useful indexes may be missing.
    pub incomplete: Vec<String>,
}

/// A recommended index.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MeasuredIndex {
    /// The database of its table.
    pub database: String,
    /// Qualified and quoted for SQL.
    pub table: String,
    /// The statements that create it. Run each one separately, outside a transaction block.
    pub sql: Vec<String>,
    /// Its size on the copy.
    pub size_bytes: u64,
    /// The WAL that it adds to the insertion of a row. Null if that could not be measured.
    pub wal_bytes_per_row: Option<f64>,
    /// The statements that need it, as positions in `statements`.
    pub statements: Vec<usize>,
}

/// What a measurement found for a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StatementOutcome {
    /// The recommended indexes at least halve the pages that it reads.
    Improved,
    /// An index may help, but the measurement could not prove that.
    Unproven,
    /// No index was found that helps.
    NotImproved,
    /// It could not be measured.
    Skipped,
}

/// A statement of a measurement. The values of its parameters are not reported.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MeasuredStatement {
    /// The database in which it ran.
    pub database: String,
    /// The role that ran it.
    pub role: String,
    /// Without comments and string literals.
    pub query: String,
    /// Its executions on the branch.
    pub calls: u64,
    /// The result.
    pub outcome: StatementOutcome,
    /// The reason for the outcome, or an assumption of the measurement.
    pub note: Option<String>,
    /// With the branch's indexes.
    pub before: Option<ExecutionCost>,
    /// With the recommended indexes, or with those of `unproven_sql`.
    pub after: Option<ExecutionCost>,
    /// If it could not be run: the planner's estimate of its cost with the indexes of `unproven_sql`, as a fraction of
    /// the cost without them.
    pub estimated_cost_ratio: Option<f64>,
    /// Indexes that may help, and are not recommended.
    pub unproven_sql: Vec<String>,
}

/// The mean cost of an execution on the copy.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct ExecutionCost {
    /// Page accesses, including those of triggers and foreign keys.
    pub pages: f64,
    /// The time for planning and execution.
    pub ms: f64,
}
