//! The activity history, without I/O. In the order in which data flows:
//!
//! - [`snapshot`]: a compute's sessions at one point in time.
//! - [`redact`]: removes literals and comments from statements.
//! - [`differences`]: what `pg_stat_statements` has counted since it was last read.
//! - [`recorder`]: sums both in the compute's supervisor.
//! - [`minute`]: those sums, which are the unit of storage.
//! - [`batch`]: how the control plane collects them.
//! - [`report`]: the totals of a time range.
//! - [`findings`]: the likely causes of its load.

#![warn(missing_docs)]

pub mod batch;
pub mod differences;
pub mod findings;
pub mod minute;
pub mod recorder;
pub mod redact;
pub mod report;
pub mod snapshot;
#[cfg(test)]
mod tests;
