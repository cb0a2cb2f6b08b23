//! Imports of databases.

use ogel_import_api::Import;
use rusqlite::Transaction;

use crate::{
    Branch,
    caller::seen_projects,
    problem::Problem,
    table::{Record, table},
};

/// The number of ended imports that are kept.
const KEPT: u32 = 100;

table! {
    struct StoredImport in "import" {
        id: String = Key,
        project: String = Once,
        /// Encrypted. None once the import has ended.
        plan: Option<Vec<u8>>,
        shown: Import,
    }
}

impl StoredImport {
    pub fn find(tx: &Transaction<'_>, id: &str) -> Result<Self, Problem> {
        Self::one(tx, "SELECT * FROM import WHERE id = ?", [id])?.ok_or_else(|| Problem::not_found("import", id))
    }

    /// The imports that the current key may see, the most recent first.
    pub fn visible(tx: &Transaction<'_>) -> Result<Vec<Self>, Problem> {
        let query = "SELECT * FROM import WHERE ?1 IS NULL OR project IN (SELECT value FROM json_each(?1))
                     ORDER BY rowid DESC";
        Self::all(tx, query, [seen_projects()])
    }

    pub fn open(tx: &Transaction<'_>) -> Result<Vec<Self>, Problem> {
        Self::all(tx, "SELECT * FROM import WHERE plan IS NOT NULL", [])
    }

    /// The IDs of the primary endpoints that open imports write to.
    pub fn target_endpoints(tx: &Transaction<'_>) -> Result<Vec<String>, Problem> {
        let mut query = tx.prepare_cached("SELECT id FROM endpoint WHERE branch = ? AND NOT is_read_only")?;
        let mut endpoints = Vec::new();
        for import in Self::open(tx)? {
            for id in query.query_map([import.shown.branch_id], |row| row.get(0))? {
                endpoints.push(id?);
            }
        }
        Ok(endpoints)
    }

    /// Refuses to change a branch that an import is filling, because the branch would then differ from the source.
    pub fn check_not_target(tx: &Transaction<'_>, branch: &Branch) -> Result<(), Problem> {
        if Self::open(tx)?.iter().any(|import| import.shown.branch_id == branch.id) {
            return Err(Problem::rule(format!(
                "cannot change branch {}, because an import into it is in progress; hint: complete the import with \
                 `ogel import cutover`, or cancel it with `ogel import abort`",
                branch.name
            )));
        }
        Ok(())
    }

    /// Whether an import has created the branch with this ID.
    pub fn has_filled(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
        Ok(tx.prepare_cached("SELECT 1 FROM import WHERE shown ->> 'branch_id' = ?")?.exists([branch])?)
    }

    /// Keeps the imports that a reset needs for [`Self::has_filled`].
    pub fn prune(tx: &Transaction<'_>) -> Result<(), Problem> {
        let delete = "DELETE FROM import WHERE plan IS NULL
                      AND shown ->> 'branch_id' NOT IN (SELECT id FROM branch WHERE has_own_passwords
                          UNION ALL SELECT id FROM deleted_branch WHERE has_own_passwords)
                      AND id NOT IN (SELECT id FROM import WHERE plan IS NULL ORDER BY rowid DESC LIMIT ?)";
        Ok(tx.execute(delete, [KEPT]).map(drop)?)
    }
}
