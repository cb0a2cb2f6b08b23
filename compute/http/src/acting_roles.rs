//! Login roles that act as another role, which thus owns the objects that they create. Each function returns the
//! statements that complete a change.

use ogel_api::roles::SESSION_ROLE;
use ogel_pgwire::Client;
use ogel_service::http::ApiError;

use crate::{
    authority::IS_PRIVILEGED,
    sql::{column, identifier, literal},
};

/// Makes a new role act as the owner of the first database.
pub async fn join_owner(client: &mut Client, role: &str) -> Result<Vec<String>, ApiError> {
    let query = format!(
        "SELECT format('GRANT %1$I TO %2$I; ALTER ROLE %2$I SET role = %1$L', rolname, {}) FROM pg_roles WHERE NOT {IS_PRIVILEGED}
         AND oid = (SELECT datdba FROM pg_database WHERE oid >= 16384 ORDER BY datistemplate, oid LIMIT 1)",
        literal(role)
    );
    let refusal = || {
        ApiError::conflict(
            "a co-owner requires a first database whose owner is not a superuser",
            "create a superuser instead",
        )
    };
    Some(column(client, &query).await?).filter(|statements| !statements.is_empty()).ok_or_else(refusal)
}

/// Makes a new role act as the bootstrap superuser, for a limited time. A branch or a crash can leave such roles
/// behind. Its search path overrides the database's, which could put an owner's operators first.
pub async fn open_session(client: &mut Client, role: &str) -> Result<Vec<String>, ApiError> {
    let query = format!(
        "SELECT format('ALTER ROLE %1$I VALID UNTIL %2$L; ALTER ROLE %1$I SET role = %3$L;
             ALTER ROLE %1$I SET search_path = public', {}, now() + '12 hours', current_user)
         UNION ALL SELECT format('DROP ROLE %I', rolname) FROM pg_roles WHERE rolname ^@ '{SESSION_ROLE}' AND rolsuper
             AND rolvaliduntil < now() AND NOT EXISTS (SELECT FROM pg_shdepend WHERE refobjid = oid)",
        literal(role)
    );
    column(client, &query).await
}

/// Disables a role. That of a superuser session is also dropped, unless the session has given it objects or privileges.
/// Other roles need the checks of [`crate::role_removal`] first.
pub async fn close_session(client: &mut Client, role: &str) -> Result<Vec<String>, ApiError> {
    let name = literal(role);
    column(client, &format!("ALTER ROLE {} NOLOGIN PASSWORD NULL VALID UNTIL 'epoch'", identifier(role))).await?;
    column(client, &format!("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = {name}"))
        .await?;
    let query = format!(
        "SELECT format('DROP ROLE %I', rolname) FROM pg_roles
         WHERE rolname = {name} AND rolname ^@ '{SESSION_ROLE}' AND NOT EXISTS (SELECT FROM pg_shdepend WHERE refobjid = oid)"
    );
    column(client, &query).await
}
