//! Major upgrades: a timeline whose catalogs are new, and whose tables are those of an ancestor of an older version.
//!
//! `pg_upgrade` keeps the file numbers of tables and indexes, so the ancestor has their pages under the right keys. The
//! new timeline begins with one delta layer, which holds what `pg_upgrade` has written and hides all else that the
//! ancestor has (H78). No page of the ancestor is read.
//!
//! ```text
//! ancestor, 17  ──────────────┬ X ─ ─ ─ ─ ─ ─ ─ ─ ─ ─ ─ ▶   WAL behind X is not the upgrade's
//! upgrade, 18                 └┄┄┄┄┄┄┄┄ start_lsn ──────▶   no WAL between the two: that is the first layer
//! ```
//!
//! - `data_directory`: the archive, as it waits on the local disk. `origins`: the one file that no template has.
//! - `fit`: whether it goes on from the ancestor. Pure.
//! - `files`: the layer, `pg_control`, the WAL prefix and the manifest that it becomes.
//! - `unlogged`: the rows of unlogged tables, which the ancestor's last shutdown has saved.
//! - `import`: the order in which that becomes durable.

mod data_directory;
mod files;
mod fit;
mod import;
mod origins;
mod unlogged;

use ogel_ids::TimelineId;

pub use data_directory::DataDirectory;
pub use fit::Misfit;
pub use import::{STAGING_FOLDER, Upgrade};

use crate::{pageserver::TimelineUnavailable, timeline::WaitError};

/// Why there is no upgraded timeline. Nothing was made, unless a variant says otherwise.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// The ancestor, or what has the new id, cannot be used.
    #[error(transparent)]
    Unavailable(#[from] TimelineUnavailable),
    /// The position has not been ingested. Retryable.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// Something else has the id. Not retryable.
    #[error("timeline {0} already exists, and was not created by an upgrade at this LSN")]
    Taken(TimelineId),
    /// The data directory does not go on from the position. Not retryable.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    /// The disk or the object store has failed. Whether the timeline exists is found out by another try.
    #[error("could not store the upgrade: {0:#}")]
    Storage(#[from] anyhow::Error),
}
