//! The rows of the catalog, one type for each table.

use jiff::Timestamp;
use ogel_api::{
    extensions::Enabled,
    platform::{Limits, Tier},
    postgres::PgMajor,
    roles::Privileges,
    v2::{BareNames, EndpointDefaults, EndpointSettings, KeyScope, Right},
};
use ogel_ids::{TenantId, TimelineId};
use rusqlite::{Transaction, params};

use crate::{
    port_policy::PortPolicy,
    problem::Problem,
    table::{Record, table},
    values::{Json, Text, Time},
};

/// Rows that belong to an endpoint are not saved when that was deleted meanwhile.
const HAS_ENDPOINT: &str = "EXISTS (SELECT 1 FROM endpoint WHERE id = ?1)";

table! {
    struct Project in "project" {
        id: String = Key,
        tenant: TenantId = Once,
        name: String,
        history_retention_s: u32,
        defaults: EndpointDefaults,
        limits: Limits,
        bare_names: BareNames,
        /// Whether the project's owners may publish changes.
        publishes: bool,
        /// If set, every branch has a primary with a direct port, which its host starts without the control plane.
        direct_ports: Option<PortPolicy>,
        /// The project was created with the cluster, and is owned by the superuser. Its name and its default branch
        /// are fixed. Other projects take precedence over it in lists and in lookups by name.
        is_builtin: bool,
        /// A branch keeps the parent that it was created from when it is reset, and only the branches that read its
        /// current timeline prevent its deletion.
        has_fixed_parents: bool,
        /// The project has had a superuser, or an extension that is not reviewed. Only `roles::mark_project` changes
        /// it.
        has_superuser: bool = Once,
        /// The default for the databases that the API creates.
        locale: Option<String> = Once,
        extensions: Enabled,
        /// The CPU architecture on which its computes run, such as `x86_64`. See `core/src/hosts/architectures.rs`.
        architecture: Option<String> = Once,
        /// That of the default branch. Triggers change it with that branch.
        pg_version: PgMajor = Once,
        created_at: Timestamp = Once,
        updated_at: Timestamp,
    }
}

table! {
    struct Branch in "branch" unique by name {
        id: String = Key,
        project: String = Once,
        name: String,
        timeline: TimelineId,
        /// Of that timeline, as the pageserver has said when it made it (H82).
        pg_version: PgMajor,
        parent: Option<String>,
        parent_lsn: Option<String>,
        parent_time: Option<Timestamp>,
        is_default: bool,
        is_protected: bool,
        /// See `core/src/roles/own_passwords.rs`.
        has_own_passwords: bool = Once,
        /// Although it has its own passwords, the branch keeps the inherited credentials for other systems.
        keeps_credentials: bool = Once,
        /// The ID of the API key that created the branch. A state that a reset preserves has that of its branch.
        created_by_key: Option<i64> = Once,
        expires_at: Option<Timestamp>,
        last_reset_at: Option<Timestamp>,
        created_at: Timestamp = Once,
        updated_at: Timestamp,
    }
}

table! {
    /// A compute of a branch, awake or asleep.
    struct Endpoint in "endpoint" {
        id: String = Key,
        branch: String = Once,
        is_read_only: bool = Once,
        /// Whether a read-only compute replays its branch's WAL.
        follows: bool = Once,
        /// The copy of the branch on which a compute shows a moment.
        timeline: Option<TimelineId>,
        /// Whether the compute shall run.
        is_awake: bool,
        /// Why the compute is awake, or asleep, and since when.
        reason: String,
        since: Timestamp,
        /// Where the compute serves SQL, or did last.
        address: Option<String>,
        settings: EndpointSettings,
        min_cu: Option<f64>,
        max_cu: Option<f64>,
        suspend_s: Option<i64>,
        created_at: Timestamp = Once,
        updated_at: Timestamp,
    }
}

table! {
    struct Role in "role" {
        branch: String = Key,
        name: String = Key,
        verifier: Option<String>,
        /// The password, encrypted by the vault, if it was set here.
        password: Option<Vec<u8>>,
        privileges: Option<Privileges>,
        created_at: Timestamp = Once,
        updated_at: Timestamp,
    }
}

table! {
    struct Database in "database" {
        id: i64 = Never,
        branch: String = Key,
        name: String = Key,
        owner: String,
        created_at: Timestamp = Once,
        updated_at: Timestamp,
    }
}

table! {
    /// A moment of a branch that is kept.
    struct Snapshot in "snapshot" {
        id: String,
        project: String,
        branch: String,
        name: String,
        timeline: TimelineId,
        pg_version: PgMajor,
        created_at: Timestamp,
    }
}

table! {
    /// An entry in the log of what was done.
    struct Operation in "operation" {
        id: String,
        project: String,
        branch: Option<String>,
        endpoint: Option<String>,
        action: String,
        began_at: Timestamp,
        ended_at: Timestamp,
        by: Option<String>,
    }
}

table! {
    /// A key that lets programs in. Its hash stays in the table.
    struct ApiKey {
        id: i64,
        name: String,
        scope: KeyScope,
        right as "may": Right,
        /// The ids of the projects that it opens; none for all.
        projects: Option<Vec<String>>,
        /// The key is limited to the branches that it created.
        own_branches: bool,
        /// An on-call key may also read the server log.
        server_log: bool,
        expires_at: Option<Timestamp>,
        created_at: Timestamp,
        used_at: Option<Timestamp>,
    }
}

table! {
    /// A host that has made itself known.
    struct Host in "host" {
        address: String = Key,
        registered_at: Timestamp = Once,
    }
}

table! {
    /// What was learnt of an endpoint's use.
    struct Habit in "habit" if HAS_ENDPOINT {
        endpoint: String = Key,
        /// The bytes of a `fleet::tier::watch::Watch`.
        learnt: Vec<u8>,
        /// When the sleep of the endpoint was planned.
        planned_at: Option<Timestamp>,
        /// When the endpoint is woken, or its sleep is planned anew.
        look_at: Option<Timestamp>,
    }
}

table! {
    /// The tier of an endpoint.
    struct StoredTier in "standing" if HAS_ENDPOINT {
        endpoint: String = Key,
        by_use as "level": Tier,
        since: Timestamp,
        /// The evidence for `by_use`, as people read it.
        because: String,
        /// When `by_use` has changed of late.
        changes: Vec<Timestamp>,
        /// The tier that somebody has set, which counts instead.
        set as "set_level": Option<Tier>,
        set_at: Option<Timestamp>,
    }
}

table! {
    /// A timeline that is neither whole nor gone.
    struct Unfinished in "unfinished" {
        timeline: TimelineId = Key,
        tenant: TenantId = Once,
        /// The compute that is stopped before the timeline goes.
        endpoint: Option<String> = Once,
    }
}

impl Branch {
    /// The first branch of a project, which nothing lies behind.
    pub fn root(
        project: &str,
        id: &str,
        name: &str,
        (timeline, pg_version): (TimelineId, PgMajor),
        now: Timestamp,
    ) -> Self {
        Self {
            id: id.to_owned(),
            project: project.to_owned(),
            name: name.to_owned(),
            timeline,
            pg_version,
            parent: None,
            parent_lsn: None,
            parent_time: None,
            is_default: true,
            is_protected: false,
            has_own_passwords: false,
            keeps_credentials: false,
            created_by_key: None,
            expires_at: None,
            last_reset_at: None,
            created_at: now,
            updated_at: now,
        }
    }

    /// Whether the branch has no password and no stored credential of its parent, so that a `branches` key may use it.
    pub fn is_redacted(&self) -> bool {
        self.has_own_passwords && !self.keeps_credentials
    }

    /// The timeline with its version, as a compute is started on it.
    pub fn served(&self) -> (TimelineId, PgMajor) {
        (self.timeline, self.pg_version)
    }
}

impl Endpoint {
    /// Whether the compute runs on a copy of its branch, which each start makes anew.
    pub fn shows_a_moment(&self) -> bool {
        self.is_read_only && !self.follows
    }
}

impl Role {
    pub fn is_superuser(&self) -> bool {
        self.name == "postgres" || self.privileges.as_ref().is_some_and(|has| has.superuser)
    }
}

impl ApiKey {
    /// A key without limits, which is not entered yet.
    pub fn new(name: &str, scope: KeyScope, now: Timestamp) -> Self {
        Self {
            id: 0,
            name: name.to_owned(),
            scope,
            right: Right::All,
            projects: None,
            own_branches: false,
            server_log: false,
            expires_at: None,
            created_at: now,
            used_at: None,
        }
    }

    /// Enters the key by its hash, and gives it its number.
    pub fn enter(self, tx: &Transaction<'_>, hash: &str) -> Result<Self, Problem> {
        let Self { name, scope, right, projects, created_at, own_branches, server_log, expires_at, .. } = &self;
        let values = params![
            name,
            hash,
            Json(scope),
            Json(right),
            projects.as_ref().map(Json),
            Time(*created_at),
            own_branches,
            server_log,
            expires_at.map(Time)
        ];
        tx.execute(
            "INSERT INTO api_key (name, hash, scope, may, projects, created_at, own_branches, server_log, expires_at)
             VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            values,
        )?;
        Ok(Self { id: tx.last_insert_rowid(), ..self })
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Whether the key has no limit at all.
    pub fn opens_everything(&self) -> bool {
        self.scope == KeyScope::All && self.right == Right::All && self.projects.is_none()
    }

    /// The key of a hash. Notes that it was used, once a minute at most.
    pub fn used(tx: &Transaction<'_>, hash: &str, now: Timestamp) -> Result<Option<Self>, Problem> {
        const MINUTE_US: i64 = 60_000_000;
        let key = Self::one(tx, "SELECT * FROM api_key WHERE hash = ?", [hash])?;
        let is_news = |used: Timestamp| now.as_microsecond() - used.as_microsecond() > MINUTE_US;
        if let Some(key) = key.as_ref().filter(|key| !key.has_expired(now) && key.used_at.is_none_or(is_news)) {
            tx.execute("UPDATE api_key SET used_at = ? WHERE id = ?", params![Time(now), key.id])?;
        }
        Ok(key)
    }
}

impl Host {
    pub fn forget(tx: &Transaction<'_>, address: &str) -> Result<(), Problem> {
        tx.execute("DELETE FROM host WHERE address = ?", [address])?;
        Ok(())
    }
}

impl Unfinished {
    /// Whether a timeline is still neither whole nor gone.
    pub fn is_there(tx: &Transaction<'_>, timeline: TimelineId) -> Result<bool, Problem> {
        Ok(tx.prepare_cached("SELECT 1 FROM unfinished WHERE timeline = ?")?.exists([Text(timeline)])?)
    }

    /// Notes that a timeline is whole, or gone.
    pub fn forget(tx: &Transaction<'_>, timeline: TimelineId) -> Result<(), Problem> {
        tx.prepare_cached("DELETE FROM unfinished WHERE timeline = ?")?.execute([Text(timeline)])?;
        Ok(())
    }
}
