//! Roles and databases of a running PostgreSQL: `GET` and `POST /v1/catalog` of its supervisor.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::roles::{Privileges, RoleAccess};

/// A user-created role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// The password verifier, as PostgreSQL stores it.
    pub verifier: Option<String>,
    /// Hosts of earlier releases do not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileges: Option<Privileges>,
}

/// A user-created database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Database {
    /// Its name.
    pub name: String,
    /// The role that it belongs to.
    pub owner: String,
}

/// The roles and databases of a compute.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Catalog {
    /// In the order in which they were created.
    pub roles: Vec<Role>,
    /// Likewise, with templates last: the first database is the default for connections.
    pub databases: Vec<Database>,
}

/// The query string of a request for a [`Catalog`]. Earlier releases ignore it, and list all roles.
#[derive(Debug, Clone, Deserialize, ToSchema)]
pub struct CatalogQuery {
    /// Lists only the role of this name.
    pub role: Option<String>,
}

/// The query string with its `?`, or nothing.
impl fmt::Display for CatalogQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(role) = &self.role else { return Ok(()) };
        f.write_str("?role=")?;
        role.bytes().try_for_each(|byte| write!(f, "%{byte:02X}"))
    }
}

/// Something to be changed. Names are taken as they are; a verifier has PostgreSQL's form for SCRAM-SHA-256.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Change {
    /// A role that may do what the owner of a database expects, but is no superuser.
    CreateRole {
        /// Its name.
        name: String,
        /// None: it cannot log in.
        verifier: Option<String>,
    },
    /// Creates a role without the privileges of an owner.
    CreateRestrictedRole {
        /// The name of the role.
        name: String,
        /// Without a verifier, the role cannot log in.
        verifier: Option<String>,
        /// Whether the role can read all data.
        reads_all_data: bool,
    },
    /// Creates an owner that acts as the owner of the first database.
    CreateCoOwner {
        /// The name of the role.
        name: String,
        /// Without a verifier, the role cannot log in.
        verifier: Option<String>,
    },
    /// Creates a superuser.
    CreateSuperuser {
        /// The name of the role.
        name: String,
        /// Without a verifier, the role cannot log in.
        verifier: Option<String>,
    },
    /// Creates a temporary role that acts as the bootstrap superuser, and drops expired ones.
    OpenSuperuserSession {
        /// The name of the role.
        name: String,
        /// The verifier of its password.
        verifier: String,
    },
    /// Terminates the sessions of such a role, and drops it.
    CloseSuperuserSession {
        /// The name of the role.
        name: String,
    },
    /// Removes all role passwords, subscription connection strings and user mapping options.
    RemoveCredentials,
    /// Removes the copies of some roles' passwords from user mappings, subscriptions and saved statements.
    RemoveStoredPasswords {
        /// The names of the roles.
        roles: Vec<String>,
    },
    /// Sets the password, and grants `LOGIN`.
    SetPassword {
        /// The role.
        name: String,
        /// Of the new password.
        verifier: String,
    },
    /// Sets or removes the password. A role with `NOLOGIN` keeps that attribute.
    ReplacePassword {
        /// The role.
        name: String,
        /// The verifier of the new password; none removes the password.
        verifier: Option<String>,
    },
    /// Refused while anything belongs to the role.
    DropRole {
        /// Its name.
        name: String,
    },
    /// An empty database.
    CreateDatabase {
        /// Its name.
        name: String,
        /// Its owner.
        owner: String,
        /// A locale of the operating system, or an ICU language tag.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        locale: Option<String>,
    },
    /// Another name, another owner, or both.
    AlterDatabase {
        /// As it is.
        name: String,
        /// As it will be.
        new_name: Option<String>,
        /// The new owner.
        owner: Option<String>,
    },
    /// Lets a database accept connections.
    AllowConnections {
        /// Its name.
        name: String,
    },
    /// Drops the database and terminates its sessions.
    DropDatabase {
        /// Its name.
        name: String,
    },
}

impl Change {
    /// The change that disables a role, terminates its sessions, and drops it if nothing depends on it.
    pub fn disable_role(name: String) -> Self {
        Self::CloseSuperuserSession { name }
    }

    /// The change that creates a role with this access.
    pub fn create_role(name: String, verifier: Option<String>, access: RoleAccess) -> Self {
        match access {
            RoleAccess::Owner => Self::CreateRole { name, verifier },
            RoleAccess::CoOwner => Self::CreateCoOwner { name, verifier },
            RoleAccess::Superuser => Self::CreateSuperuser { name, verifier },
            _ => Self::CreateRestrictedRole { name, verifier, reads_all_data: access == RoleAccess::ReadOnly },
        }
    }
}

/// Changes, made in this order up to the first that fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Changes {
    /// What is to be changed.
    pub changes: Vec<Change>,
}

/// Which roles and databases a request may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Authority {
    /// Those that users have created, except roles that can become superuser or access the host.
    Owner,
    /// Also superusers and built-in objects.
    Superuser,
}

impl Authority {
    /// The query string that requests this authority.
    pub fn query(self) -> &'static str {
        match self {
            Self::Owner => "?authority=owner",
            Self::Superuser => "?authority=superuser",
        }
    }
}

/// The query string of a request with [`Changes`]. It is not part of the body, because hosts of earlier releases reject
/// unknown fields there.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
pub struct ChangeOptions {
    /// A host defaults to `owner` for the computes of projects. Otherwise the default is `superuser`.
    pub authority: Option<Authority>,
}
