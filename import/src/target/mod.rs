//! The compute that receives the data.
//!
//! Two kinds of sessions are used. The supervisor's sessions are a superuser's, and run only statements that this
//! module builds. All other statements run as the temporary *import role*, which logs in by password. It is a member of
//! the project's roles, so it can do what the project's owner can do, and no more (H115).

mod databases;
mod roles;

use std::net::ToSocketAddrs;

use anyhow::Context;
use ogel_api::postgres::SKIP_EVENT_TRIGGERS;
use ogel_import_api::{
    job::{Job, JobTarget},
    source_url::SslMode,
};
use parking_lot::{Mutex, MutexGuard};

pub use databases::importable_name;

use crate::{
    report::Report,
    sql::{identifier, literal},
    wire::{self, Connection, Endpoint, Transport, Unavailable},
};

/// These also apply to the subscription's workers, and override the settings of an imported database. Statements are
/// not logged, because they can contain passwords.
const ROLE_SETTINGS: [(&str, &str); 14] = [
    ("log_statement", "none"),
    ("log_min_error_statement", "panic"),
    ("log_min_duration_statement", "-1"),
    ("log_min_duration_sample", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("pg_stat_statements.track", "none"),
    ("statement_timeout", "0"),
    ("transaction_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_isolation", "read committed"),
    ("maintenance_work_mem", "128MB"),
];

pub struct Target<'a> {
    pub job: &'a Job,
    pub compute: &'a JobTarget,
    pub report: &'a Report,
    /// Name of the import role, and of the publication, slot and subscription.
    pub name: String,
    /// The role that owns the objects of the source's superuser during the import. If the project's owner is a
    /// superuser, this is the import role.
    pub acting_owner: String,
    importer: Endpoint,
    supervisor: Mutex<Connection>,
    /// A client, which keeps the compute from being suspended while the job waits for something else.
    idle_session: Mutex<Option<Connection>>,
}

/// The name of an import's role, publication, slot and subscription.
pub fn object_name(job: &Job) -> String {
    format!("ogel_import_{}", job.id)
}

fn connect_supervisor(compute: &JobTarget, database: &str) -> anyhow::Result<Connection> {
    let endpoint = Endpoint {
        side: "target",
        transport: Transport::Unix(compute.socket.clone()),
        user: compute.supervisor.clone(),
        password: String::new(),
        requires_password: false,
    };
    let mut settings: Vec<_> =
        compute.supervisor_settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    settings.extend(ROLE_SETTINGS.into_iter().chain([("client_encoding", "UTF8")]));
    endpoint.connect(database, &settings)
}

impl<'a> Target<'a> {
    pub fn open(job: &'a Job, report: &'a Report) -> anyhow::Result<Self> {
        let compute = job.target.as_ref().ok_or_else(|| Unavailable("the target is not running".into()))?;
        let mut supervisor = match connect_supervisor(compute, "postgres") {
            Err(error) if wire::refusal(&error).is_some() => connect_supervisor(compute, "template1")?,
            connected => connected?,
        };
        let (name, mut password) = (object_name(job), [0; 24]);
        getrandom::fill(&mut password).ok().context("could not generate a password")?;
        let address = compute.address.to_socket_addrs()?.next().context("the target has no address")?;
        let importer = Endpoint {
            side: "target",
            transport: Transport::Tcp { address, host: address.ip().to_string(), ssl: SslMode::Prefer },
            user: name.clone(),
            password: hex::encode(password),
            requires_password: false,
        };
        let is_privileged = roles::is_privileged(&mut supervisor, &job.order.owner)?;
        let acting_owner = if is_privileged { name.clone() } else { job.order.owner.clone() };
        Ok(Self {
            job,
            compute,
            report,
            name,
            acting_owner,
            importer,
            supervisor: Mutex::new(supervisor),
            idle_session: Mutex::default(),
        })
    }

    pub fn supervisor(&self) -> MutexGuard<'_, Connection> {
        self.supervisor.lock()
    }

    pub fn supervisor_in(&self, database: &str) -> anyhow::Result<Connection> {
        connect_supervisor(self.compute, database)
    }

    /// Opens a session of the import role. Its commits are asynchronous; a later commit of the supervisor makes them
    /// durable before progress is recorded or success is reported.
    pub fn connect(&self, database: &str) -> anyhow::Result<Connection> {
        let settings =
            [("application_name", "ogel import"), ("client_encoding", "UTF8"), ("synchronous_commit", "off")];
        let mut session = self.importer.connect(database, &settings)?;
        session.execute(SKIP_EVENT_TRIGGERS).map(|_| session)
    }

    pub fn has_import_role(&self) -> anyhow::Result<bool> {
        self.supervisor().exists(&format!("SELECT FROM pg_roles WHERE rolname = {}", literal(&self.name)))
    }

    /// Creates the import role, or takes it over from an earlier process.
    pub fn prepare(&self) -> anyhow::Result<()> {
        let role = identifier(&self.name);
        let mut statements = Vec::new();
        if !self.has_import_role()? {
            statements.extend([
                format!("CREATE ROLE {role} CREATEROLE BYPASSRLS"),
                format!("GRANT pg_read_all_data, pg_write_all_data, pg_create_subscription, pg_checkpoint TO {role}"),
                format!("GRANT SET ON PARAMETER session_replication_role TO {role}"),
            ]);
            statements.extend(ROLE_SETTINGS.map(|(name, value)| format!("ALTER ROLE {role} SET {name} = '{value}'")));
            let existing = roles::unprivileged(&mut self.supervisor())?;
            statements.extend(existing.iter().map(|other| format!("GRANT {} TO {role}", identifier(other))));
        }
        statements.push(format!("ALTER ROLE {role} LOGIN PASSWORD {}", literal(&self.importer.password)));
        self.supervisor().execute(statements.join("; "))?;
        self.end_sessions()?;
        *self.idle_session.lock() = self.connect("postgres").ok();
        Ok(())
    }

    fn end_sessions(&self) -> anyhow::Result<()> {
        let query = format!(
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
             WHERE usename = {} AND backend_type = 'client backend'",
            literal(&self.name)
        );
        self.supervisor().execute(query).map(drop)
    }

    /// The databases in which the import role has objects or privileges.
    fn used_databases(&self) -> anyhow::Result<Vec<String>> {
        self.supervisor().column(&format!(
            "SELECT datname FROM pg_database WHERE oid IN (SELECT dbid FROM pg_shdepend WHERE refobjid = {}::regrole)",
            literal(&self.name)
        ))
    }

    /// Transfers the import role's objects to the project's owner.
    pub fn transfer_objects(&self) -> anyhow::Result<()> {
        let (role, owner) = (&self.name, &self.job.order.owner);
        let reassign = format!("REASSIGN OWNED BY {} TO {}", identifier(role), identifier(owner));
        for database in self.used_databases()? {
            let mut supervisor = self.supervisor_in(&database)?;
            // One transaction for thousands of tables would overflow the lock table.
            supervisor.execute("SET synchronous_commit = off")?;
            supervisor.execute_generated(&format!(
                "SELECT format('ALTER TABLE %s OWNER TO %I', oid::regclass, {}) FROM pg_class
                 WHERE relowner = {}::regrole AND relkind IN ('r', 'p') AND relpersistence <> 't'",
                literal(owner),
                literal(role)
            ))?;
            supervisor.execute(&reassign)?;
            self.copy_default_privileges(&mut supervisor)?;
        }
        self.supervisor().execute(reassign).map(drop)
    }

    /// Drops the import role. This commit makes the whole import durable.
    pub fn finish(&self) -> anyhow::Result<()> {
        self.end_sessions()?;
        self.transfer_objects()?;
        let role = identifier(&self.name);
        for database in self.used_databases()? {
            self.supervisor_in(&database)?.execute(format!("DROP OWNED BY {role}"))?;
        }
        self.keep_memberships()?;
        self.supervisor().execute(format!("SET synchronous_commit = on; DROP OWNED BY {role}; DROP ROLE {role}"))?;
        Ok(())
    }

    /// Collects planner statistics, so that the first queries get good plans.
    pub fn analyze(&self, database: &str) -> anyhow::Result<()> {
        let tables = self.connect(database)?.column(
            "SELECT pg_catalog.format('ANALYZE %I.%I', nspname, relname)
             FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
             WHERE relkind IN ('r', 'p', 'm') AND c.oid >= 16384 AND relpersistence <> 't'
                 AND pg_catalog.pg_has_role(relowner, 'USAGE') AND pg_catalog.has_schema_privilege(n.oid, 'USAGE')",
        )?;
        let analyze = |session: &mut Connection, statement: &String| match session.execute(statement) {
            Err(error) if wire::refusal(&error).is_some() => {
                self.report.note(&format!("could not collect statistics: {error}"), statement);
                Ok(())
            }
            outcome => outcome.map(drop),
        };
        crate::parallel::for_each(&tables, self.job.order.options.jobs, || self.connect(database), analyze)
    }
}
