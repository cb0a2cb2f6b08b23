//! The privileges of roles, and changes to a role on all branches.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The prefix of the temporary roles of `ogel psql --superuser`.
pub const SESSION_ROLE: &str = "ogel_session_";

/// The privileges that a new role gets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RoleAccess {
    /// Reads and writes all data, subject to row-level security, and creates roles and databases.
    #[default]
    Owner,
    /// An owner that acts as the owner of the first database, and so can alter its objects.
    CoOwner,
    /// A superuser. It requires an unrestricted key, and marks the project permanently.
    Superuser,
    /// Reads all data, subject to row-level security.
    ReadOnly,
    /// Has only the privileges of `PUBLIC`.
    Unprivileged,
}

/// A role's attributes and memberships. Privileges on individual objects are not included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Privileges {
    /// The attribute `LOGIN`.
    pub login: bool,
    /// The role is a superuser, can become one, or can access the files or programs of the host.
    pub superuser: bool,
    /// The role can use the privileges of `pg_read_all_data`.
    pub read_all_data: bool,
    /// The role can use the privileges of `pg_write_all_data`.
    pub write_all_data: bool,
    /// The attribute `BYPASSRLS`.
    pub bypass_rls: bool,
    /// The attribute `CREATEROLE`.
    pub create_role: bool,
    /// The attribute `CREATEDB`.
    pub create_database: bool,
    /// The attribute `REPLICATION`.
    pub replication: bool,
    /// The roles that were granted to it directly, with the option `INHERIT` or `SET`.
    pub member_of: Vec<String>,
}

/// A temporary superuser role.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SuperuserSession {
    /// The ID of its branch.
    pub branch_id: String,
    /// Its name.
    pub role: String,
    /// With the password; returned only when the role is created.
    pub connection_string: Option<String>,
}

/// The branches of a project that have a role.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RoleBranches {
    /// Their names.
    pub branches: Vec<String>,
}

/// A request to replace a role's password on all branches.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ReplacePasswords {
    /// The branch whose new password is returned. Defaults to the project's default branch.
    pub branch: Option<String>,
}

/// The result of removing a role, or of replacing its password, on all branches.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RevokedRole {
    /// The name of the role.
    pub name: String,
    /// The new password on the requested branch, and on the branches that had the same password.
    pub password: Option<String>,
    /// The branches that had the role, or could not be checked. The proxy refuses the old password on all of them.
    pub branches: Vec<RevokedOnBranch>,
}

/// The result on one branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RevokedOnBranch {
    /// The name of the branch.
    pub branch: String,
    /// What has happened in PostgreSQL.
    pub state: RevocationState,
    /// Why a running compute could not be changed.
    pub error: Option<String>,
}

/// What has happened to a role in a branch's PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RevocationState {
    /// The role was dropped, or has its new password.
    Applied,
    /// The role cannot log in, but could not be dropped.
    Disabled,
    /// The change is applied when the compute next starts or responds.
    Pending,
}
