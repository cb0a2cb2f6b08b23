//! The SQL, the decisions and the output of diff, undo and merge. Pure: the control plane runs the SQL.
//!
//! The pageserver names the blocks in which two states can differ. Two temporary computes read those blocks, so
//! PostgreSQL handles visibility, TOAST and types. The result is a set of pairs `(old_row, new_row)` per table, each
//! row a `text[]`. Undo and merge apply such pairs to a branch, three-way and in one transaction.
//!
//! - [`catalog`]: the tables of one state.
//! - [`pairing`]: which tables of two states to compare, and how.
//! - [`compare`]: the SQL that produces the pairs.
//! - [`plan`]: the SQL that applies the pairs of one table. [`foreign_keys`] and [`sequences`] complete it.
//! - `layout`, [`later_columns`]: the target's columns, if its schema has changed.
//! - [`schema`]: the DDL that reverses `DROP` and `CREATE`. [`definitions`] verifies its result.
//! - [`ledger`]: the record of undos and merges, and the base of a merge.
//! - [`counterparts`]: the parent's table or column for each name of a merged branch.
//! - [`output`]: text and SQL for users.
//!
//! The numbers R1 to R20 refer to `docs/hazards.md`.

pub mod catalog;
pub mod compare;
pub mod conversions;
pub mod counterparts;
pub mod definitions;
pub mod foreign_keys;
pub mod later_columns;
mod layout;
pub mod ledger;
pub mod output;
pub mod pairing;
pub mod plan;
mod quote;
pub mod schema;
pub mod sequences;

/// Why an operation is not possible. Nothing has been changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

/// The first statement of every session (R7). As a startup setting, it would hide the role's own path, which
/// [`plan::BEFORE_WRITES`] needs.
pub const RESTRICT_SEARCH_PATH: &str = "SET search_path = pg_catalog, pg_temp";
/// The hint for changes that cannot be applied.
pub const PRINT_CHANGES: &str = "`ogel history XID --rows` or `ogel diff BRANCH --sql` prints the changes";

/// The settings of every session. They make the text of a value exact and the same on all sides (R7), turn row-level
/// security into an error (R9), and override what users have set for their roles and databases.
pub const SETTINGS: [(&str, &str); 22] = [
    ("row_security", "off"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("lc_monetary", "C"),
    ("array_nulls", "on"),
    ("xmloption", "content"),
    ("standard_conforming_strings", "on"),
    ("quote_all_identifiers", "off"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_isolation", "read committed"),
    ("exit_on_error", "off"),
    ("statement_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("enable_tidscan", "on"),
    // R18: a hashed `EXCEPT` ignores `work_mem`, whereas a sort spills to disk.
    ("enable_hashagg", "off"),
    ("jit", "off"),
    // These two release the locks if the control plane hangs or disconnects.
    ("idle_in_transaction_session_timeout", "1min"),
    ("client_connection_check_interval", "1s"),
];
