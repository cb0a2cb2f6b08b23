//! Objects of `/api/v2`, written from what the clients of the Neon API need. Many fields mean nothing here and always
//! have the same value: the clients refuse an answer without them. `control-plane/src/request/fields.rs` decides which
//! request fields that are not listed here are ignored, and which are refused.

use std::{collections::BTreeMap, fmt};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::{host::Lag, replicas::ReplicaKind};

pub mod answers;
pub mod consumption;

/// Settings of PostgreSQL by name, as clients send them: texts, numbers and truth values.
pub type PgSettings = BTreeMap<String, Value>;

/// Applies the `pg_settings_changes` of a request. Names are not case-sensitive.
pub fn with_changes(mut settings: PgSettings, changes: &PgSettings) -> PgSettings {
    for (name, value) in changes {
        let name = name.trim().to_ascii_lowercase();
        settings.retain(|stored, _| !stored.trim().eq_ignore_ascii_case(&name));
        if !value.is_null() {
            settings.insert(name, value.clone());
        }
    }
    settings
}

/// Usage counters for external billing.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Counters {
    pub active_time_seconds: i64,
    pub compute_time_seconds: i64,
    pub cpu_used_sec: i64,
    pub written_data_bytes: i64,
    pub data_transfer_bytes: i64,
}

/// A project: a tenant of the storage, with its branches.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Project {
    pub id: String,
    pub name: String,
    pub org_id: String,
    pub owner_id: String,
    pub platform_id: String,
    pub region_id: String,
    pub provisioner: String,
    pub proxy_host: String,
    /// That of its default branch.
    pub pg_version: u32,
    pub store_passwords: bool,
    pub creation_source: String,
    pub history_retention_seconds: u32,
    pub branch_logical_size_limit: i64,
    pub branch_logical_size_limit_bytes: i64,
    pub default_endpoint_settings: EndpointDefaults,
    /// An OgelBase extension.
    #[serde(default)]
    pub bare_names: BareNames,
    /// An OgelBase extension: the project has had a superuser, which limits the access of restricted keys.
    #[serde(default)]
    pub superuser: bool,
    /// An OgelBase extension: the default locale of the databases that the API creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    #[serde(default)]
    pub settings: crate::slots::ProjectSettings,
    pub data_storage_bytes_hour: i64,
    pub active_time: i64,
    #[serde(flatten)]
    pub counters: Counters,
    pub consumption_period_start: Timestamp,
    pub consumption_period_end: Timestamp,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    /// Set for a soft-deleted project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_at: Option<Timestamp>,
    /// When it will be deleted permanently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable_until: Option<Timestamp>,
}

/// How connections that specify only a database name are routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BareNames {
    /// Always to the default branch. Used by projects that predate this setting.
    #[default]
    Default,
    /// To the only branch that has the database and a compute. Refused if there are several.
    Single,
}

/// What the endpoints of a project have unless they say otherwise.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct EndpointDefaults {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub pg_settings: PgSettings,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscaling_limit_min_cu: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscaling_limit_max_cu: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspend_timeout_seconds: Option<i64>,
}

/// A branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Branch {
    pub id: String,
    pub project_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_lsn: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_timestamp: Option<Timestamp>,
    pub name: String,
    /// An OgelBase extension: its major version of PostgreSQL.
    #[serde(default)]
    pub pg_version: crate::postgres::PgMajor,
    pub current_state: String,
    pub state_changed_at: Timestamp,
    pub default: bool,
    pub protected: bool,
    /// An extension of the Neon API: the branch does not share passwords with its parent.
    #[serde(default)]
    pub own_passwords: bool,
    /// An extension of the Neon API: the branch has its own passwords, but keeps the credentials of its parent's user
    /// mappings and subscriptions. A key needs the level `write` to connect.
    #[serde(default)]
    pub keeps_credentials: bool,
    pub creation_source: String,
    #[serde(flatten)]
    pub counters: Counters,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_reset_at: Option<Timestamp>,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    /// Set for a soft-deleted project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
}

/// Until when a deleted branch can be undeleted.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Recovery {
    pub deleted_at: Timestamp,
    pub recoverable_until: Timestamp,
    /// `user`, or `ttl` when it has expired.
    pub deletion_method: String,
}

/// Whether an endpoint takes writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndpointType {
    /// One for each branch at most.
    ReadWrite,
    /// A replica. A branch can have any number.
    ReadOnly,
}

/// The address of a compute.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Endpoint {
    pub id: String,
    pub host: String,
    pub project_id: String,
    pub branch_id: String,
    pub region_id: String,
    #[serde(rename = "type")]
    pub kind: EndpointType,
    /// The kind of read replica; an OgelBase extension.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_kind: Option<ReplicaKind>,
    /// Replication lag of a running replica, without the blocking query; an OgelBase extension.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<Lag>,
    pub current_state: String,
    pub autoscaling_limit_min_cu: f64,
    pub autoscaling_limit_max_cu: f64,
    pub suspend_timeout_seconds: i64,
    pub settings: EndpointSettings,
    /// Whether the compute runs with other settings than a restart would give it; an OgelBase extension.
    #[serde(default)]
    pub restart_pending: bool,
    /// The stored settings that the running compute ignores; an OgelBase extension.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_settings: Vec<crate::ignored_settings::IgnoredSetting>,
    pub disabled: bool,
    pub pooler_enabled: bool,
    pub pooler_mode: String,
    pub passwordless_access: bool,
    pub provisioner: String,
    pub proxy_host: String,
    pub creation_source: String,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

/// What an endpoint's compute is started with.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EndpointSettings {
    /// PostgreSQL settings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub pg_settings: PgSettings,
}

/// A role of a branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Role {
    pub branch_id: String,
    pub name: String,
    /// Only in answers that make it or change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// An extension of the Neon API. Absent until a compute of the branch has reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileges: Option<crate::roles::Privileges>,
    pub protected: bool,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

/// A database of a branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Database {
    pub id: i64,
    pub branch_id: String,
    pub name: String,
    pub owner_name: String,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

/// An operation. Requests are synchronous, so it is always finished.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Operation {
    pub id: String,
    pub project_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint_id: Option<String>,
    pub action: String,
    pub status: String,
    pub failures_count: u32,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub total_duration_ms: i64,
}

/// How to connect.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct ConnectionUri {
    pub connection_uri: String,
    pub connection_parameters: ConnectionParameters,
}

/// The parts of a connection string.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct ConnectionParameters {
    pub database: String,
    pub role: String,
    pub password: String,
    pub host: String,
    pub pooler_host: String,
}

/// The response to a request that makes a project or a branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct Created {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Project>,
    pub branch: Branch,
    pub endpoints: Vec<Endpoint>,
    pub roles: Vec<Role>,
    pub databases: Vec<Database>,
    pub operations: Vec<Operation>,
    pub connection_uris: Vec<ConnectionUri>,
}

/// `POST /projects`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct CreateProject {
    /// The project to create.
    pub project: NewProject,
}

/// Parameters of a new project.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct NewProject {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub branch: NewProjectBranch,
    /// The major version of PostgreSQL: 17 or 18. Without it, the cluster's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pg_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_retention_seconds: Option<u32>,
    pub default_endpoint_settings: EndpointDefaults,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscaling_limit_min_cu: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscaling_limit_max_cu: Option<f64>,
    /// An OgelBase extension: fail if a project of this name exists, which makes retries safe.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_one: bool,
    /// An OgelBase extension: the owner is a superuser. Requires an unrestricted key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub superuser: bool,
    /// An OgelBase extension: the default locale of the databases that the API creates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    /// An OgelBase extension. Defaults to `single`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bare_names: Option<BareNames>,
    pub settings: crate::slots::ProjectSettings,
}

/// The first branch of a project.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct NewProjectBranch {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_name: Option<String>,
}

/// `PATCH /projects/P`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UpdateProject {
    /// What shall change.
    pub project: ProjectChanges,
}

/// What can change in a project.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct ProjectChanges {
    pub name: Option<String>,
    pub history_retention_seconds: Option<u32>,
    pub default_endpoint_settings: Option<EndpointDefaults>,
    /// An OgelBase extension: sets these PostgreSQL settings, removes those whose value is null, and keeps all others.
    /// Concurrent changes of different settings all apply. Cannot be combined with `default_endpoint_settings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, Value>>)]
    pub pg_settings_changes: Option<PgSettings>,
    /// An OgelBase extension.
    pub bare_names: Option<BareNames>,
    pub settings: crate::slots::ProjectSettings,
}

/// `POST /projects/P/branches`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct CreateBranch {
    pub branch: NewBranch,
    pub endpoints: Vec<NewEndpointOptions>,
}

/// Parameters of a new branch.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct NewBranch {
    pub name: Option<String>,
    pub parent_id: Option<String>,
    pub parent_lsn: Option<String>,
    pub parent_timestamp: Option<String>,
    /// An extension of the Neon API. By default, the branch gets new passwords. `true` also removes the credentials of
    /// user mappings and subscriptions, and `false` keeps the parent's passwords.
    pub own_passwords: Option<bool>,
    pub protected: bool,
    pub expires_at: Option<Timestamp>,
}

/// Parameters of a new endpoint.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct NewEndpointOptions {
    #[serde(rename = "type")]
    pub kind: EndpointType,
    /// The kind of read replica; an OgelBase extension [default: follow]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_kind: Option<ReplicaKind>,
    #[serde(default)]
    pub settings: EndpointSettings,
    #[serde(default)]
    pub autoscaling_limit_min_cu: Option<f64>,
    #[serde(default)]
    pub autoscaling_limit_max_cu: Option<f64>,
    #[serde(default)]
    pub suspend_timeout_seconds: Option<i64>,
}

impl NewEndpointOptions {
    /// Of this kind, with the project's defaults.
    pub fn of(kind: EndpointType) -> Self {
        Self {
            kind,
            replica_kind: None,
            settings: EndpointSettings::default(),
            autoscaling_limit_min_cu: None,
            autoscaling_limit_max_cu: None,
            suspend_timeout_seconds: None,
        }
    }
}

/// `PATCH /projects/P/branches/B`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UpdateBranch {
    /// What shall change.
    pub branch: BranchChanges,
}

/// What can change in a branch.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct BranchChanges {
    pub name: Option<String>,
    pub protected: Option<bool>,
    /// Cannot change. A value other than the current one is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub own_passwords: Option<bool>,
    /// `null` removes the expiry time.
    #[serde(deserialize_with = "present")]
    #[schema(value_type = Option<Timestamp>)]
    pub expires_at: Option<Option<Timestamp>>,
}

/// Tells a field that is null from one that is not there.
fn present<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Option<Timestamp>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

/// `POST /projects/P/branches/B/restore`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct RestoreBranch {
    pub source_branch_id: String,
    #[serde(default)]
    pub source_lsn: Option<String>,
    #[serde(default)]
    pub source_timestamp: Option<String>,
    #[serde(default)]
    pub preserve_under_name: Option<String>,
}

/// `POST /projects/P/endpoints`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CreateEndpoint {
    /// The project to create.
    pub endpoint: NewEndpoint,
}

/// Parameters of a new endpoint, with its branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct NewEndpoint {
    pub branch_id: String,
    #[serde(flatten)]
    pub options: NewEndpointOptions,
}

/// `PATCH /projects/P/endpoints/E`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UpdateEndpoint {
    /// What shall change.
    pub endpoint: EndpointChanges,
}

/// What can change in an endpoint.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct EndpointChanges {
    /// Cannot change. A value other than the current one is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub branch_id: Option<String>,
    pub settings: Option<EndpointSettings>,
    /// An OgelBase extension: sets these PostgreSQL settings, removes those whose value is null, and keeps all others.
    /// Concurrent changes of different settings all apply. Cannot be combined with `settings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, Value>>)]
    pub pg_settings_changes: Option<PgSettings>,
    pub autoscaling_limit_min_cu: Option<f64>,
    pub autoscaling_limit_max_cu: Option<f64>,
    pub suspend_timeout_seconds: Option<i64>,
}

/// `POST …/roles`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CreateRole {
    /// The project to create.
    pub role: NewRole,
}

/// Parameters of a new role.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct NewRole {
    pub name: String,
    #[serde(default)]
    pub no_login: bool,
    /// An extension of the Neon API.
    #[serde(default)]
    pub access: crate::roles::RoleAccess,
}

/// `POST …/databases`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CreateDatabase {
    /// The project to create.
    pub database: NewDatabase,
}

/// Parameters of a new database.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)]
pub struct NewDatabase {
    pub name: String,
    pub owner_name: String,
    /// An OgelBase extension: a locale of the operating system, or an ICU language tag. Defaults to the project's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
}

/// `PATCH …/databases/D`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct UpdateDatabase {
    /// What shall change.
    pub database: DatabaseChanges,
}

/// What can change in a database.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct DatabaseChanges {
    pub name: Option<String>,
    pub owner_name: Option<String>,
}

/// `POST /api_keys`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CreateApiKey {
    /// Its name.
    pub key_name: String,
    /// The key's scope; an OgelBase extension.
    #[serde(default)]
    pub scope: KeyScope,
    /// The key's permission level; an OgelBase extension.
    #[serde(default)]
    pub right: Right,
    /// Ids of the accessible projects; by default all, including future ones. An OgelBase extension.
    #[serde(default)]
    pub projects: Option<Vec<String>>,
    /// When the key stops working; by default never. An OgelBase extension.
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
    /// Limits the key to the branches that it creates. Requires the level `branches`. An OgelBase extension.
    #[serde(default)]
    pub own_branches: bool,
    /// Lets a key with the scope `on_call` read the server log, which contains row data. An OgelBase extension.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub server_log: bool,
}

/// The permission level of an API key in its projects. Each level includes the preceding ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// See everything but passwords, and run SQL on a copy that is thrown away.
    Read,
    /// Make snapshots and branches; change, reset, delete and undelete branches that are neither protected nor the default.
    Branches,
    /// See passwords, and change data, roles, computes, settings and all branches.
    Write,
    /// Delete projects, delete permanently, and set limits.
    #[default]
    All,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Branches => "branches",
            Self::Write => "write",
            Self::All => "all",
        })
    }
}

/// The scope of an API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum KeyScope {
    /// Everything.
    #[default]
    All,
    /// Host registration.
    Hosts,
    /// Proxy operations: routing logins and resuming computes.
    Proxies,
    /// Diagnosis: seeing sessions, activity and advice, and ending clients' sessions, but no SQL, rows or passwords.
    // Not a level or a flag, because an earlier control plane refuses an unknown scope but ignores an unknown field.
    #[serde(rename = "on_call")]
    OnCall,
}

impl KeyScope {
    /// Whether the key belongs to a host or a proxy.
    pub fn is_service(self) -> bool {
        matches!(self, Self::Hosts | Self::Proxies)
    }
}

/// The code of the refusal of a branch that the key did not create.
pub const NOT_OWN_BRANCH: &str = "NOT_OWN_BRANCH";

/// An error response. Clients print `message`, and some match on its text.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Refusal {
    /// Of the request.
    pub request_id: String,
    /// A stable error code; may be empty.
    pub code: String,
    /// The error, its cause and a hint.
    pub message: String,
}
