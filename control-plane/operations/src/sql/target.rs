//! Where a session leads: a compute, a database there, and a role with its password.

use std::sync::Arc;

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, Database, Endpoint, Record, Role, Store, default_roles, find, problem::Problem, secrets::Vault,
};
use control_plane_core::{
    access,
    branches::point_in_time::PointInTime,
    computes::{temporary::TemporaryCompute, wake::Waker},
    endpoints::logins::Logins,
    hosts::Hosts,
    roles::known_roles::KnownRoles,
};
use jiff::Timestamp;
use ogel_api::{
    proxy::{Awake, Login},
    v2::Right,
};
use ogel_pgwire::{
    Address, Client, ConnectOptions, WireError,
    scram::{Keys, Verifier},
    sqlstate,
};
use rusqlite::Transaction;

/// What a session is asked to lead to. What is left out is the usual one.
pub struct TargetRequest {
    /// The branch's id or name.
    pub branch: Option<String>,
    pub database: Option<String>,
    pub role: Option<String>,
    /// The role's password, where it is not known here.
    pub password: Option<String>,
    /// A moment of the past.
    pub at: Option<Timestamp>,
}

pub struct Target {
    pub project: String,
    /// The branch's name.
    pub branch: String,
    pub branch_id: String,
    pub endpoint: String,
    pub database: String,
    pub role: String,
    pub password: String,
    pub past: Option<Past>,
    /// The session was opened by somebody who may write, and is for those only.
    pub needs_write: bool,
}

/// What a session shows that looks at the past.
pub struct Past {
    pub at: Timestamp,
    /// The compute, which goes with the session.
    pub look: TemporaryCompute,
    /// What the role's password is checked against there.
    pub verifier: String,
}

pub struct SqlTargets {
    pub store: Store,
    pub vault: Arc<Vault>,
    pub hosts: Arc<Hosts>,
    pub known_roles: Arc<KnownRoles>,
    pub waker: Arc<Waker>,
    pub logins: Arc<Logins>,
    pub point_in_time: Arc<PointInTime>,
}

/// The refusal of a role whose password is not known, or is another one.
fn password_needed(message: String) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "PASSWORD_NEEDED", message)
}

pub fn login_options(server: ogel_pgwire::Endpoint, database: &str, role: &str) -> ConnectOptions {
    let options = ConnectOptions::new(server).parameter("user", role).parameter("database", database);
    options.parameter("client_encoding", "UTF8")
}

pub fn login_failure(error: WireError) -> Problem {
    match error {
        WireError::Server(refusal) if refusal.sqlstate == sqlstate::INVALID_PASSWORD => {
            password_needed(refusal.message)
        }
        WireError::Server(refusal) => Problem::rule(format!("the database refused the connection: {refusal}")),
        other => Problem::not_now(format!("could not connect to the database: {other}; hint: try again")),
    }
}

/// The compute of a branch, one that takes writes if there is one.
fn compute(tx: &Transaction<'_>, project: &str, branch: Option<&str>) -> Result<(Branch, Endpoint), Problem> {
    let Some(id) = branch else {
        let endpoint = find::writer(tx, project, None)?;
        return Ok((find::branch(tx, project, &endpoint.branch)?, endpoint));
    };
    let branch = find::branch(tx, project, id)?;
    let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only LIMIT 1";
    let endpoint = Endpoint::one(tx, query, [&branch.id])?;
    let endpoint = endpoint
        .ok_or_else(|| Problem::rule(format!("branch {} has no compute; hint: create an endpoint first", branch.name)));
    Ok((branch, endpoint?))
}

/// The named database and role. The defaults are the first database, and the result of `default_role` for it.
pub fn database_and_role(
    tx: &Transaction<'_>,
    branch: &Branch,
    (database, role): (Option<&str>, Option<&str>),
    default_role: fn(&Transaction<'_>, &Database) -> Result<Role, Problem>,
) -> Result<(Database, Role), Problem> {
    let database = match database {
        Some(name) => find::database(tx, &branch.id, name)?,
        None => {
            let first = Database::one(tx, "SELECT * FROM database WHERE branch = ? ORDER BY id LIMIT 1", [&branch.id])?;
            first.ok_or_else(|| {
                Problem::rule(format!("branch {} has no database; hint: create one first", branch.name))
            })?
        }
    };
    let role = match role {
        Some(name) => find::role(tx, &branch.id, name)?,
        None => default_role(tx, &database)?,
    };
    Ok((database, role))
}

impl SqlTargets {
    /// Finds what is asked for. Nothing is woken for it, but for the past and for doors.
    pub async fn find(&self, project: &str, wanted: TargetRequest) -> Result<Target, Problem> {
        self.point_in_time.superusers.check_marked(project, "run SQL").await?;
        let (asked, named) = (project.to_owned(), wanted.branch.clone());
        if let Some(at) = wanted.at {
            let find = move |tx: &Transaction<'_>| match named {
                Some(id) => find::branch(tx, &asked, &id),
                None => find::default_branch(tx, &asked),
            };
            let branch = self.store.with(find).await?;
            return self.find_past(&branch, at, wanted).await;
        }
        let find = move |tx: &Transaction<'_>| {
            find::project(tx, &asked)?;
            compute(tx, &asked, named.as_deref())
        };
        let (branch, endpoint) = self.store.with(find).await?;
        let is_door = self.hosts.is_door(&endpoint.id);
        if is_door {
            // A door wakes and sleeps without the control plane, so the roles and databases that it had last are not
            // known.
            self.waker.wake(&endpoint.id).await?;
        }
        self.known_roles.refresh(project, &branch.id).await?;
        let TargetRequest { database, role, password, .. } = wanted;
        let of = branch.clone();
        let found = self.store.with(move |tx| {
            database_and_role(tx, &of, (database.as_deref(), role.as_deref()), default_roles::for_session)
        });
        let (database, role) = found.await?;
        let known = || role.password.as_ref().and_then(|sealed| self.vault.reveal(sealed));
        let password = password.or_else(known).or(is_door.then(String::new)).ok_or_else(|| {
            password_needed(format!(
                "the password of role {} is not stored in the control plane; hint: provide it, or set a new one",
                role.name
            ))
        })?;
        Ok(Target {
            project: project.to_owned(),
            branch: branch.name,
            branch_id: branch.id,
            endpoint: endpoint.id,
            database: database.name,
            role: role.name,
            password,
            past: None,
            needs_write: true,
        })
    }

    /// Finds what is asked for in the past, where it may have had other names. The role gets a password that holds
    /// there only: the one that it had then may be forgotten.
    pub(super) async fn find_past(&self, of: &Branch, at: Timestamp, wanted: TargetRequest) -> Result<Target, Problem> {
        let look = self.point_in_time.look_for_sql(of, format!("{at:.6}")).await?;
        let there = self.hosts.catalog(&look.compute).await?;
        let database = match &wanted.database {
            Some(name) => there.databases.iter().find(|database| database.name == *name),
            None => there.databases.first(),
        };
        let name = wanted.database.as_deref().unwrap_or("of any name");
        let database = database.ok_or_else(|| Problem::not_found("database at that time", name))?;
        let role = match wanted.role {
            Some(role) => role,
            None => self.point_in_time.maintainer(&of.project, &there, &database.owner).await?,
        };
        if !there.roles.iter().any(|known| known.name == role) {
            return Err(Problem::not_found("role at that time", &role));
        }
        let (password, verifier) = self.point_in_time.allow_login(&of.project, &look, &role).await?;
        let database = database.name.clone();
        let (project, branch, endpoint) = (of.project.clone(), of.name.clone(), look.compute.clone());
        let (past, needs_write) = (Some(Past { at, look, verifier }), access::has(Right::Write));
        Ok(Target { project, branch, branch_id: of.id.clone(), endpoint, database, role, password, past, needs_write })
    }

    /// Wakes the target's compute, and logs in there.
    pub async fn connect(
        &self,
        target: &Target,
        configure: impl Fn(ConnectOptions) -> ConnectOptions + Sync,
    ) -> Result<Client, Problem> {
        self.log_in(target, configure).await?.map_err(login_failure)
    }

    pub(super) async fn wake(&self, target: &Target) -> Result<Awake, Problem> {
        let (waker, endpoint) = (self.waker.clone(), target.endpoint.clone());
        // Whoever gives up waiting leaves nothing half awake.
        let woken = ogel_service::task::spawn(async move { waker.wake(&endpoint).await }).await;
        woken.unwrap_or_else(|error| Err(Problem::internal(error)))
    }

    /// As [`Self::connect`], but the inner error is that of the connection.
    pub(super) async fn log_in(
        &self,
        target: &Target,
        configure: impl Fn(ConnectOptions) -> ConnectOptions + Sync,
    ) -> Result<Result<Client, WireError>, Problem> {
        let address = match &target.past {
            Some(past) => past.look.address.clone(),
            None => self.wake(target).await?.address,
        };
        let options = |server: ogel_pgwire::Endpoint| configure(login_options(server, &target.database, &target.role));
        let address = Address::Tcp(address);
        // A door asks for no password, unless the cluster was started with OGEL_AUTH.
        let without = match self.hosts.is_door(&target.endpoint) {
            true => Some(Client::connect(&options(address.clone().into())).await),
            false => None,
        };
        Ok(match without {
            None | Some(Err(WireError::Authentication(_))) => {
                let server = ogel_pgwire::Endpoint::with_keys(address, self.keys(target).await?);
                Client::connect(&options(server)).await
            }
            Some(connected) => connected,
        })
    }

    /// What proves that somebody knows the password, as it is stored now.
    async fn keys(&self, target: &Target) -> Result<Keys, Problem> {
        let Target { endpoint, database, role, password, .. } = target;
        if let Some(past) = &target.past {
            let verifier: Result<Verifier, _> = past.verifier.parse();
            let keys = verifier.ok().and_then(|verifier| verifier.keys_of(password));
            return keys.ok_or_else(|| Problem::internal("could not derive SCRAM keys from a generated password"));
        }
        let login = Login { endpoint: Some(endpoint.clone()), database: database.clone(), role: role.clone() };
        let stored = self.logins.find(login).await?.verifier.ok_or_else(|| {
            password_needed(format!(
                "role {role} cannot log in, or has no password; hint: set one with `ogel role password {} --new` \
                 (reset_password in the API)",
                ogel_util::quote::argument(role)
            ))
        })?;
        let verifier: Verifier = stored.parse().map_err(|error| Problem::rule(format!("role {role}: {error}")))?;
        verifier.keys_of(password).ok_or_else(|| {
            password_needed(match password.is_empty() {
                true => format!("role {role} requires a password, which is not stored in the control plane"),
                false => format!("incorrect password for role {role}"),
            })
        })
    }
}
