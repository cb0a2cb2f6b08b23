//! The extension bundles of the cluster.

use ogel_api::extensions::Bundle;
use ring::digest;
use rusqlite::Transaction;

use crate::{Record, problem::Problem, table::table};

table! {
    struct StoredBundle in "bundle" {
        /// The SHA-256 of its file.
        id: String = Key,
        /// Its key in the object store.
        object: String,
        bundle: Bundle,
    }
}

impl StoredBundle {
    pub fn id_of(content: &[u8]) -> String {
        hex::encode(digest::digest(&digest::SHA256, content))
    }

    /// Oldest first, which is the order of installation.
    pub fn list(tx: &Transaction<'_>) -> Result<Vec<Self>, Problem> {
        Self::all(tx, "SELECT * FROM bundle ORDER BY rowid", [])
    }

    /// Deletes the matching rows, and returns them.
    pub fn delete(tx: &Transaction<'_>, matches: impl Fn(&Bundle) -> bool) -> Result<Vec<Self>, Problem> {
        let mut all = Self::list(tx)?;
        all.retain(|stored| matches(&stored.bundle));
        all.iter().try_for_each(|stored| tx.execute("DELETE FROM bundle WHERE id = ?", [&stored.id]).map(drop))?;
        Ok(all)
    }
}
