//! The temporary roles of `ogel psql --superuser`.
//!
//! The name of such a role contains the ID of the key that requested it. Every branch that copies the role therefore
//! identifies that key too.

use jiff::Timestamp;
use ogel_api::roles::SESSION_ROLE;
use rusqlite::{Transaction, params};

use crate::{Record, caller, problem::Problem, secrets, table::table, values::Time};

table! {
    /// A branch's copy of a role that still has a password, although its key is revoked or has expired.
    struct Orphan {
        project: String,
        branch: String,
        role: String,
        key_id: i64,
        /// The primary is running, or a client can start it through a direct port.
        is_in_use: bool,
    }
}

/// A new name, for the key of the current request.
pub fn new_role_name() -> String {
    let key = caller::key_id().map(|id| format!("{id}_")).unwrap_or_default();
    format!("{SESSION_ROLE}{key}{}", hex::encode(secrets::random::<6>()))
}

pub fn orphans(tx: &Transaction<'_>, now: Timestamp) -> Result<Vec<Orphan>, Problem> {
    // The pattern must equal that of the index.
    let query =
        "SELECT project, branch.id AS branch, role.name AS role, CAST(substr(role.name, ?1) AS INTEGER) AS key_id,
            EXISTS (SELECT 1 FROM endpoint WHERE endpoint.branch = branch.id AND NOT is_read_only AND NOT is_off
                    AND (is_awake OR direct_port IS NOT NULL)) AS is_in_use
        FROM role INDEXED BY role_of_session JOIN branch ON branch.id = role.branch
        WHERE role.name GLOB 'ogel_session_*_*' AND verifier IS NOT NULL AND privileges ->> 'superuser' AND key_id > 0
            AND key_id NOT IN (SELECT id FROM api_key WHERE expires_at IS NULL OR expires_at > ?2)";
    Orphan::all(tx, query, params![SESSION_ROLE.len() as u32 + 1, Time(now)])
}
