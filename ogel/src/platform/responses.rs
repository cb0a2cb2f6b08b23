//! The API's responses, where a command cannot read them with the types of [`ogel_api`] alone.

use jiff::Timestamp;
use ogel_api::{
    audit::AuditEntry,
    branches::BranchState,
    deleted::Deleted,
    host::KnownHost,
    overview::ProjectCard,
    pageservers::{Pageserver, Secondary},
    platform::Drill,
    replicas::Replica,
    upgrades::Upgrade,
    v2::{
        Branch, ConnectionUri, Database, KeyScope, Project, Right, Role,
        answers::{Pagination, Snapshot},
    },
};
use ogel_diagnostics::cluster::DiagnosticCheck;
use ogel_import_api::{Import, masking::Masking};
use serde::Deserialize;

use crate::received::Received;

macro_rules! responses {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* $(,)? })*) => { $(
        $(#[$doc])*
        #[derive(Deserialize)]
        pub struct $name {
            $(pub $field: $type),*
        }
    )* };
}

// Commands print these objects apart from the response that contains them, so each keeps its own JSON.
responses! {
    AuditPage { entries: Vec<Received<AuditEntry>>, next: Option<String>, retention_s: u32 }
    BranchStateList { branches: Vec<Received<BranchState>> }
    CheckList { checks: Vec<Received<DiagnosticCheck>> }
    CreatedProject { project: Received<Project>, branch: Received<Object>, connection_uris: Vec<ConnectionUri> }
    DatabaseResponse { database: Received<Database> }
    DeletedList { deleted: Vec<Received<Deleted>>, keep_s: u32 }
    DrillList { drills: Vec<Received<Drill>> }
    HostList { hosts: Vec<Received<KnownHost>> }
    ImportList { imports: Vec<Received<Import>> }
    MaskingResponse { masking: Option<Received<Masking>> }
    OverviewPage { projects: Vec<Received<ProjectCard>>, next: Option<String> }
    PageserverList { pageservers: Vec<Received<Pageserver>>, secondaries: Option<Vec<Received<Secondary>>> }
    ProjectPage { projects: Vec<Received<Project>>, pagination: Option<Pagination> }
    ProjectResponse { project: Received<Project> }
    ReplicaList { replicas: Vec<Received<Replica>> }
    RoleResponse { role: Received<Role> }
    SnapshotList { snapshots: Vec<Received<Snapshot>> }
    SnapshotResponse { snapshot: Received<Object> }
    UpgradeList { upgrades: Vec<Received<Upgrade>>, newest: Option<u32> }
}

// Earlier releases omit fields that the API's types require or replace with a default. `None` identifies them.
responses! {
    /// A listed, created or revoked API key. Only the response that creates it has `key`.
    ApiKey {
        id: i64, name: String, key: Option<String>, right: Option<Right>, projects: Option<Vec<String>>,
        expires_at: Option<Timestamp>, own_branches: Option<bool>, on_call: Option<bool>, server_log: Option<bool>,
        scope: Option<KeyScope>, last_used_at: Option<Timestamp>,
    }
    ProjectFeatures { superuser: Option<bool> }
    ProjectFeaturesResponse { project: ProjectFeatures }
    BranchFeatures { id: String, name: String, own_passwords: Option<bool>, keeps_credentials: Option<bool> }
    BranchFeaturesList { branches: Vec<BranchFeatures> }
    CreatedBranch { branch: BranchFeatures, connection_uris: Option<Vec<ConnectionUri>> }
}

// Parts that several responses have in common.
responses! {
    Object { id: String }
    BranchResponse { branch: Branch }
    /// A refusal of the control plane, or of a proxy or another server in front of it.
    ErrorBody { code: Option<String>, message: Option<String> }
}

// SQL sessions, whose types belong to the control plane.
responses! {
    OpenedSession { session: String, branch: String, database: String }
    /// A line of the result of a statement. Other kinds of lines have none of these fields.
    SqlLine { error: Option<SqlError>, complete: Option<SqlCompletion>, lost: Option<String> }
    SqlError { severity: Option<String>, message: Option<String> }
    SqlCompletion { tag: Option<String> }
}
