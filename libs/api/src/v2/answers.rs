//! What `/api/v2` wraps its objects in.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Branch, Database, Endpoint, KeyScope, Operation, Project, Right, Role};

macro_rules! answers {
    ($($(#[$doc:meta])* $name:ident { $($(#[$note:meta])* $field:ident: $type:ty),* $(,)? })*) => { $(
        $(#[$doc])*
        #[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
        #[allow(missing_docs)]
        pub struct $name {
            $($(#[$note])* pub $field: $type),*
        }
    )* };
}

answers! {
    /// Where the next page begins.
    Pagination { cursor: String }
    /// A page of projects. Like the other empty objects, `applications` and `integrations` are there because clients refuse an answer without them.
    Projects {
        projects: Vec<Project>, pagination: Pagination, applications: BTreeMap<String, String>, integrations: BTreeMap<String, String>,
    }
    /// Projects of others.
    SharedProjects { projects: Vec<Project> }
    /// A project.
    OneProject { project: Project }
    /// A project, and what was done to it.
    ChangedProject { project: Project, operations: Vec<Operation> }
    /// A project that was taken back, with its branches.
    RecoveredProject { project: Project, branches: Vec<Branch> }
    /// A branch that was taken back, with its computes.
    RecoveredBranch { branch: Branch, endpoints: Vec<Endpoint> }
    /// The branches of a project.
    Branches { branches: Vec<Branch>, annotations: BTreeMap<String, String>, pagination: BTreeMap<String, String> }
    /// A branch.
    OneBranch { branch: Branch, annotation: Annotation }
    /// Notes on an object; there are none.
    Annotation { object: Annotated, value: BTreeMap<String, String> }
    /// What is noted on.
    Annotated { r#type: String, id: String }
    /// A branch, and what was done to it.
    ChangedBranch { branch: Branch, operations: Vec<Operation> }
    /// The endpoints of a project or of a branch.
    Endpoints { endpoints: Vec<Endpoint> }
    /// An endpoint.
    OneEndpoint { endpoint: Endpoint }
    /// An endpoint, and what was done to it.
    ChangedEndpoint {
        endpoint: Endpoint, operations: Vec<Operation>,
        /// What a suspension or restart has lost.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        warning: Option<String>,
    }
    /// The roles of a branch.
    Roles { roles: Vec<Role> }
    /// A role.
    OneRole { role: Role }
    /// A role, and what was done to it.
    ChangedRole { role: Role, operations: Vec<Operation> }
    /// A role's password.
    Password { password: String }
    /// The databases of a branch.
    Databases { databases: Vec<Database> }
    /// A database.
    OneDatabase { database: Database }
    /// A database, and what was done to it.
    ChangedDatabase { database: Database, operations: Vec<Operation> }
    /// What was done in a project, newest first.
    Operations { operations: Vec<Operation>, pagination: Pagination }
    /// Something that was done.
    OneOperation { operation: Operation }
    /// What was done.
    Done { operations: Vec<Operation> }
    /// How to connect.
    Uri { uri: String }
    /// The schema of a database.
    Schema { sql: String }
    /// The difference between two schemas, as `diff -u` shows it; empty when there is none.
    SchemaDiff { diff: String }
    /// A state that was kept.
    Snapshot { id: String, name: String, source_branch_id: String, created_at: Timestamp, manual: bool, pg_version: u32 }
    /// The snapshots of a project.
    Snapshots { snapshots: Vec<Snapshot> }
    /// A snapshot, and what was done for it.
    MadeSnapshot { snapshot: Snapshot, operations: Vec<Operation> }
    /// Who asks.
    Auth { account_id: String, auth_method: String }
    /// The only user.
    User {
        id: String, name: String, last_name: String, login: String, email: String, image: String, plan: String,
        active_seconds_limit: i64, compute_seconds_limit: i64, projects_limit: i64, branches_limit: i64,
        max_autoscaling_limit: f64, billing_account: BillingAccount, auth_accounts: Vec<String>,
    }
    /// Nobody is billed.
    BillingAccount {
        state: String, payment_source: PaymentSource, subscription_type: String, payment_method: String,
        quota_reset_at_last: Timestamp, name: String, email: String, address_city: String, address_country: String,
        address_line1: String, address_line2: String, address_postal_code: String, address_state: String,
    }
    /// Nobody pays.
    PaymentSource { r#type: String }
    /// The only organisation.
    Organization {
        id: String, name: String, handle: String, plan: String, managed_by: String, created_at: Timestamp, updated_at: Timestamp,
    }
    /// All organisations.
    Organizations { organizations: Vec<Organization> }
    /// The only region.
    Region { region_id: String, name: String, default: bool, geo_lat: String, geo_long: String }
    /// All regions.
    Regions { regions: Vec<Region> }
    /// Who has made a key.
    KeyOwner { id: String, name: String, image: String }
    /// A key, without what it opens the doors with.
    ListedKey {
        id: i64, name: String, created_at: Timestamp, created_by: KeyOwner, last_used_at: Option<Timestamp>, last_used_from_addr: String,
        /// `right` applies only to the scope `all`, which is that of API clients.
        #[serde(default)]
        scope: KeyScope,
        right: Right, projects: Option<Vec<String>>,
        expires_at: Option<Timestamp>,
        #[serde(default)]
        own_branches: bool,
        #[serde(default)]
        on_call: bool,
        #[serde(default)]
        server_log: bool,
    }
    /// A key that was made: it is shown this once.
    NewKey {
        id: i64, key: String, name: String, created_at: Timestamp, created_by: String, right: Right, projects: Option<Vec<String>>,
        expires_at: Option<Timestamp>,
        #[serde(default)]
        own_branches: bool,
        #[serde(default)]
        on_call: bool,
        #[serde(default)]
        server_log: bool,
    }
    /// A key that opens nothing any more.
    RevokedKey {
        id: i64, name: String, created_at: Timestamp, created_by: String, last_used_at: Option<Timestamp>, last_used_from_addr: String,
        revoked: bool,
    }
}
