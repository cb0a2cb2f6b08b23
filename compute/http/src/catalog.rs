//! Roles and databases, seen and changed by the supervisor (`GET` and `POST /v1/catalog`): whoever runs this compute
//! needs no password for that, and the roles that it makes are no superusers.

use std::path::Path;

use compute::{life::redaction, postgres::session::NOT_SYSTEM_TEMPLATE};
use ogel_api::catalog::{Authority, Catalog, Change, Database};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;

use super::{
    acting_roles,
    authority::IS_OWNER,
    role_removal,
    sql::{all_rows, column, connect, identifier, literal, refused},
};

/// What the owner of a database expects to do beyond it: to see and change all data, to see what the server does, to
/// end sessions, to subscribe.
const OWNERS_ROLES: &str = "pg_read_all_data, pg_write_all_data, pg_monitor, pg_signal_backend, pg_checkpoint, pg_maintain, pg_create_subscription";
/// Statements with verifiers must not reach Postgres' log.
const QUIET: &str =
    "SET log_statement = 'none'; SET log_min_duration_statement = -1; SET log_min_error_statement = 'panic'";
/// Names of PostgreSQL's own objects have so many bytes at most; what is longer would be cut.
const MAX_NAME_BYTES: usize = 63;

/// When the role and the database `postgres`, which every new cluster has, are among those that there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum First {
    /// When somebody has given the role a password: before, nobody can use them.
    WithPassword,
    /// Clients need none.
    Always,
}

/// Lists all databases, and all roles or only the one of this name.
pub async fn read(socket: Option<&Path>, first: First, only_role: Option<&str>) -> Result<Catalog, ApiError> {
    let mut client = connect(socket).await?;
    read_with(&mut client, first, only_role).await.map_err(refused)
}

/// Makes the changes in order, up to the first that fails. Returns what there is then.
pub async fn change(
    socket: Option<&Path>,
    changes: &[Change],
    first: First,
    authority: Authority,
) -> Result<Catalog, ApiError> {
    for name in changes.iter().flat_map(names) {
        check_name(name)?;
    }
    changes.iter().filter_map(new_name).try_for_each(check_new_name)?;
    let mut client = connect(socket).await?;
    client.simple_query(QUIET).await.map_err(refused)?;
    for change in changes {
        super::authority::check(&mut client, change, authority).await?;
        if let (Change::DropRole { name }, Some(socket)) = (change, socket) {
            role_removal::prepare(&mut client, socket, name).await?;
        }
        let removed = match (change, socket) {
            (Change::RemoveCredentials, Some(socket)) => redaction::remove_credentials(socket).await,
            (Change::RemoveStoredPasswords { roles }, Some(socket)) => {
                redaction::remove_stored_passwords(socket, roles).await
            }
            _ => Ok(()),
        };
        removed.map_err(|error| {
            let error = format!("could not remove the credentials of the parent branch: {error:#}");
            ApiError::conflict(error, "finish the parent's prepared transactions, and try again")
        })?;
        let mut statements = statements(change);
        statements.extend(match change {
            Change::CreateRole { name, .. } | Change::CreateRestrictedRole { name, .. } => {
                let_owners_grant(&mut client, name).await?
            }
            Change::CreateCoOwner { name, .. } => acting_roles::join_owner(&mut client, name).await?,
            Change::OpenSuperuserSession { name, .. } => acting_roles::open_session(&mut client, name).await?,
            Change::CloseSuperuserSession { name } => acting_roles::close_session(&mut client, name).await?,
            Change::CreateDatabase { locale: Some(locale), .. } => {
                super::collations::check_locale(&mut client, locale).await.map(|()| Vec::new())?
            }
            _ => Vec::new(),
        });
        if !statements.is_empty() {
            client.simple_query(&statements.join("; ")).await.map_err(refused)?;
        }
        if let (Change::CreateDatabase { name, .. }, Some(socket)) = (change, socket) {
            super::collations::refresh_unused(&mut client, socket, name).await.map_err(refused)?;
        }
        if matches!(change, Change::CreateRole { .. } | Change::CreateCoOwner { .. }) {
            compute::postgres::log_parameters::grant_to_owners(&mut client).await;
            compute::postgres::publishers::let_owners_replicate(&mut client).await.map_err(refused)?;
        }
    }
    read_with(&mut client, first, None).await.map_err(refused)
}

/// Lets the project's first owner, and the owners that have a database, grant a new role, as its creator could. Without
/// that, no role could give it a table. An ordinary role that has a database is left out: it could take the privileges.
async fn let_owners_grant(client: &mut Client, role: &str) -> Result<Vec<String>, ApiError> {
    let query = format!(
        "WITH owners AS (SELECT oid, rolname FROM pg_roles WHERE {IS_OWNER})
         SELECT format('GRANT %I TO %I WITH ADMIN TRUE, INHERIT FALSE, SET FALSE', {}, rolname) FROM owners
         WHERE oid IN (SELECT datdba FROM pg_database) OR oid = (SELECT min(oid) FROM owners)",
        literal(role),
    );
    column(client, &query).await
}

async fn read_with(client: &mut Client, first: First, only_role: Option<&str>) -> Result<Catalog, WireError> {
    let always = first == First::Always;
    let named = match only_role {
        None => "true".to_owned(),
        Some(name) if name.contains('\0') => "false".to_owned(),
        Some(name) => format!("rolname = {}", literal(name)),
    };
    let listed = format!("(oid >= 16384 OR rolpassword IS NOT NULL OR {always} AND rolname = 'postgres') AND {named}");
    let roles = super::privileges::roles(client, &listed).await?;
    let databases = format!(
        "SELECT datname, pg_get_userbyid(datdba) FROM pg_database WHERE {NOT_SYSTEM_TEMPLATE}
         AND ({always} OR oid >= 16384 OR datdba IN (SELECT oid FROM pg_authid WHERE rolpassword IS NOT NULL))
         ORDER BY datistemplate, oid",
    );
    let databases = all_rows(client, &databases)
        .await?
        .into_iter()
        .filter_map(|mut row| Some(Database { owner: row.pop()??, name: row.pop()?? }))
        .collect();
    Ok(Catalog { roles, databases })
}

/// The statements of a change. They run in one transaction.
fn statements(change: &Change) -> Vec<String> {
    let login = |verifier: &Option<String>| {
        verifier.as_ref().map_or("NOLOGIN".into(), |text| format!("LOGIN PASSWORD {}", literal(text)))
    };
    match change {
        Change::CreateRole { name, verifier } | Change::CreateCoOwner { name, verifier } => {
            let (name, login) = (identifier(name), login(verifier));
            vec![format!(
                "CREATE ROLE {name} CREATEDB CREATEROLE {login}; GRANT {OWNERS_ROLES} TO {name} WITH ADMIN OPTION"
            )]
        }
        Change::CreateRestrictedRole { name, verifier, reads_all_data } => {
            let membership = if *reads_all_data { " IN ROLE pg_read_all_data" } else { "" };
            vec![format!("CREATE ROLE {} {}{membership}", identifier(name), login(verifier))]
        }
        Change::CreateSuperuser { name, verifier } => {
            vec![format!(
                "CREATE ROLE {} SUPERUSER CREATEDB CREATEROLE REPLICATION BYPASSRLS {}",
                identifier(name),
                login(verifier)
            )]
        }
        Change::OpenSuperuserSession { name, verifier } => {
            vec![format!("CREATE ROLE {} SUPERUSER LOGIN PASSWORD {}", identifier(name), literal(verifier))]
        }
        Change::RemoveCredentials | Change::RemoveStoredPasswords { .. } | Change::CloseSuperuserSession { .. } => {
            Vec::new()
        }
        Change::SetPassword { name, verifier } => {
            vec![format!("ALTER ROLE {} LOGIN PASSWORD {}", identifier(name), literal(verifier))]
        }
        Change::ReplacePassword { name, verifier } => {
            let password = verifier.as_deref().map_or("NULL".into(), literal);
            vec![format!("ALTER ROLE {} PASSWORD {password}", identifier(name))]
        }
        Change::DropRole { name } => vec![format!("DROP ROLE {}", identifier(name))],
        Change::CreateDatabase { name, owner, locale } => {
            let options = locale.as_deref().map(super::collations::database_options).unwrap_or_default();
            vec![format!("CREATE DATABASE {} OWNER {}{options}", identifier(name), identifier(owner))]
        }
        Change::AlterDatabase { name, new_name, owner } => {
            let name = identifier(name);
            let owner = owner.as_ref().map(|owner| format!("ALTER DATABASE {name} OWNER TO {}", identifier(owner)));
            let renamed = new_name.as_ref().map(|new| format!("ALTER DATABASE {name} RENAME TO {}", identifier(new)));
            owner.into_iter().chain(renamed).collect()
        }
        Change::AllowConnections { name } => {
            vec![format!("ALTER DATABASE {} ALLOW_CONNECTIONS true", identifier(name))]
        }
        Change::DropDatabase { name } => vec![format!("DROP DATABASE {} WITH (FORCE)", identifier(name))],
    }
}

fn names(change: &Change) -> Vec<&str> {
    match change {
        Change::CreateRole { name, .. }
        | Change::CreateRestrictedRole { name, .. }
        | Change::CreateCoOwner { name, .. }
        | Change::CreateSuperuser { name, .. }
        | Change::OpenSuperuserSession { name, .. }
        | Change::CloseSuperuserSession { name }
        | Change::SetPassword { name, .. }
        | Change::ReplacePassword { name, .. }
        | Change::DropRole { name }
        | Change::AllowConnections { name }
        | Change::DropDatabase { name } => vec![name],
        Change::RemoveCredentials | Change::RemoveStoredPasswords { .. } => Vec::new(),
        Change::CreateDatabase { name, owner, .. } => vec![name, owner],
        Change::AlterDatabase { name, new_name, owner } => {
            [Some(name), new_name.as_ref(), owner.as_ref()].into_iter().flatten().map(String::as_str).collect()
        }
    }
}

/// The name that a change gives to a role or a database.
fn new_name(change: &Change) -> Option<&str> {
    match change {
        Change::CreateRole { name, .. }
        | Change::CreateRestrictedRole { name, .. }
        | Change::CreateCoOwner { name, .. }
        | Change::CreateSuperuser { name, .. }
        | Change::CreateDatabase { name, .. } => Some(name),
        Change::AlterDatabase { new_name, .. } => new_name.as_deref(),
        _ => None,
    }
}

/// A blank name is invisible in lists, and clients remove `.` and `..` from the path of a request.
fn check_new_name(name: &str) -> Result<(), ApiError> {
    if name.trim().is_empty() || [".", ".."].contains(&name) {
        let error = format!("invalid role or database name {name:?}");
        return Err(ApiError::bad_request(error, "use a name that is not blank, `.` or `..`"));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), ApiError> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        let error = format!("invalid role or database name {name:?}");
        return Err(ApiError::bad_request(
            error,
            format!("use 1 to {MAX_NAME_BYTES} bytes, without control characters"),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_texts_cannot_end_their_quotes() {
        let verifier = Some("x', SUPERUSER --".into());
        let role = statements(&Change::CreateRole { name: "a\" SUPERUSER --".into(), verifier }).remove(0);
        assert!(role.starts_with("CREATE ROLE \"a\"\" SUPERUSER --\" CREATEDB"), "{role}");
        assert!(role.contains("LOGIN PASSWORD 'x'', SUPERUSER --';"), "{role}");
    }

    #[test]
    fn names_that_would_be_cut_are_refused() {
        for bad in ["", &"x".repeat(64), "a\0b", "a\nb"] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
        assert!(check_name("Größe \"1\"").is_ok());
    }
}
