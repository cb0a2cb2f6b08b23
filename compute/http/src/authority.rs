//! Decides whether a catalog change may run in the supervisor's superuser session.
//!
//! Names in a change come from API requests. The check uses what PostgreSQL knows about the named object, so it also
//! covers a renamed superuser and a member of one.

use axum::extract::{Query, rejection::QueryRejection};
use ogel_api::catalog::{Authority, Change, ChangeOptions};
use ogel_pgwire::Client;
use ogel_service::http::{ApiError, asked};

use super::sql::{literal, refused};

/// A condition on the column `oid` of roles: the role is a superuser, can become one, or can access the files and
/// programs of the host. The array is computed once per query, so the cost is linear in the number of roles.
pub const IS_PRIVILEGED: &str = "EXISTS (
    SELECT FROM unnest(ARRAY(
        SELECT granted.oid FROM pg_roles AS granted
        WHERE granted.rolsuper OR granted.rolname ~ '^pg_(execute|read|write)_server_')) AS privileged
    WHERE pg_has_role(oid, privileged, 'MEMBER'))";

/// A condition on a row of `pg_roles`: the API has created the role as an owner, and it is not a superuser.
pub const IS_OWNER: &str = "(NOT rolsuper AND rolcanlogin AND rolcreaterole AND oid IN (
    SELECT member FROM pg_auth_members WHERE roleid = 'pg_checkpoint'::regrole AND admin_option AND grantor = 10))";

pub type Options = Result<Query<ChangeOptions>, QueryRejection>;

pub fn requested(options: Options) -> Result<Option<Authority>, ApiError> {
    Ok(asked(options, "use ?authority=owner or ?authority=superuser")?.authority)
}

/// Refuses a change that exceeds `authority`. PostgreSQL reports objects that do not exist when the change runs.
pub async fn check(client: &mut Client, change: &Change, authority: Authority) -> Result<(), ApiError> {
    let (role, database) = match change {
        Change::RemoveCredentials | Change::RemoveStoredPasswords { .. } if authority == Authority::Owner => {
            return Err(ApiError::conflict(
                "a project owner cannot remove inherited credentials",
                "use ?authority=superuser",
            ));
        }
        Change::CreateSuperuser { .. } | Change::OpenSuperuserSession { .. } | Change::CloseSuperuserSession { .. } => {
            let refusal = || ApiError::conflict("a project owner cannot manage superusers", "use ?authority=superuser");
            return if authority == Authority::Owner { Err(refusal()) } else { Ok(()) };
        }
        Change::CreateCoOwner { .. }
        | Change::CreateRole { .. }
        | Change::CreateRestrictedRole { .. }
        | Change::RemoveCredentials
        | Change::RemoveStoredPasswords { .. } => (None, None),
        Change::SetPassword { name, .. } | Change::ReplacePassword { name, .. } | Change::DropRole { name } => {
            (Some(name), None)
        }
        Change::CreateDatabase { owner, .. } => (Some(owner), None),
        Change::AlterDatabase { name, owner, .. } => (owner.as_ref(), Some(name)),
        Change::AllowConnections { name } | Change::DropDatabase { name } => (None, Some(name)),
    };
    let is_owner = authority == Authority::Owner;
    if let Some(role) = role.filter(|_| is_owner) {
        let query =
            format!("SELECT 1 FROM pg_roles WHERE rolname = {} AND (oid < 16384 OR {IS_PRIVILEGED})", literal(role));
        if has_rows(client, &query).await? {
            let error =
                format!("cannot use role {role:?}, which is built in, is a superuser or has access to the host");
            return Err(ApiError::conflict(error, "use a role of the project"));
        }
    }
    if let Some(database) = database {
        // The built-in templates are never listed, so no caller could see the result of changing one.
        let query = format!(
            "SELECT 1 FROM pg_database WHERE datname = {} AND oid < 16384 AND ({is_owner} OR datistemplate)",
            literal(database)
        );
        if has_rows(client, &query).await? {
            let error = format!("cannot change the built-in database {database:?}");
            return Err(ApiError::conflict(error, "use a database of the project"));
        }
    }
    Ok(())
}

async fn has_rows(client: &mut Client, query: &str) -> Result<bool, ApiError> {
    Ok(!client.simple_query(query).await.map_err(refused)?.rows.is_empty())
}
