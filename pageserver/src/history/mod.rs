//! Row history from the WAL: where two positions can show different rows, and which transactions committed.
//!
//! Layers cannot answer either question: they count pages that were only pruned or frozen, and their images have no
//! transaction IDs. The WAL is therefore read again from the safekeepers or the archive.
//!
//! - `scan`: streams the WAL of a timeline and its ancestors.
//! - `states`: finds positions by bisecting the stored running states.
//! - `blocks`: a set of block numbers.
//! - `changes`: the blocks that differ between two positions.
//! - `catalog`: the names of relation files, read from the pages of system catalogs.
//! - `schema_changes`: tells schema changes from other writes to system catalogs.
//! - `transactions`: the list of committed transactions.

mod blocks;
mod catalog;
mod changes;
mod scan;
mod schema_changes;
mod states;
mod transactions;

pub use changes::changes;
pub use transactions::{Filter, find_transaction, list_transactions};

use crate::timeline::ReadError;

/// Why the history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// WAL that the answer needs no longer exists. Not retryable.
    #[error("the WAL between these positions is not complete")]
    MissingWal,
    /// Not retryable.
    #[error("database {0:?} does not exist at this point in time")]
    UnknownDatabase(String),
    /// Retryable.
    #[error("could not read the WAL from any safekeeper: {0}")]
    Safekeepers(String),
    /// Stored data cannot be read or decoded.
    #[error("{0:#}")]
    Storage(#[from] anyhow::Error),
}

impl From<ReadError> for HistoryError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::BelowCutoff { .. } => Self::MissingWal,
            other => Self::Storage(other.into()),
        }
    }
}
