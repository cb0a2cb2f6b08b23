//! Where a session leads: a compute, a database there, and a role with its password.

use axum::http::StatusCode;
use jiff::Timestamp;
use ogel_api::proxy::Login;
use ogel_pgwire::scram::{Keys, Verifier};
use rusqlite::Transaction;

use super::past::Past;
use crate::{
    plane::{self, Plane},
    problem::Problem,
    store::{Branch, Database, Endpoint, Record, Role},
};

/// What somebody asks for. What is left out is the usual one.
pub struct Wanted {
    /// Its id or name.
    pub branch: Option<String>,
    /// Its name.
    pub database: Option<String>,
    /// Its name.
    pub role: Option<String>,
    /// Where it is not known here.
    pub password: Option<String>,
    /// As it was then.
    pub at: Option<Timestamp>,
}

/// Where a session leads.
pub struct Target {
    /// The project.
    pub project: String,
    /// Name of the branch.
    pub branch: String,
    /// The compute.
    pub endpoint: String,
    /// The database.
    pub database: String,
    /// The role.
    pub role: String,
    /// Its password.
    pub password: String,
    /// As it was then.
    pub past: Option<Past>,
    /// It was opened by somebody who may write, and is for those only.
    pub needs_write: bool,
}

/// The role's password is not known, or is another one.
pub fn password_needed(message: String) -> Problem {
    Problem { status: StatusCode::FORBIDDEN, code: "PASSWORD_NEEDED", message }
}

/// The compute of a branch, one that takes writes if there is one.
fn compute(tx: &Transaction<'_>, project: &str, branch: Option<&str>) -> Result<(Branch, Endpoint), Problem> {
    let Some(id) = branch else {
        let endpoint = plane::writer(tx, project, None)?;
        return Ok((plane::branch(tx, project, &endpoint.branch)?, endpoint));
    };
    let branch = plane::branch(tx, project, id)?;
    let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only LIMIT 1";
    let endpoint = Endpoint::one(tx, query, [&branch.id])?;
    let endpoint =
        endpoint.ok_or_else(|| Problem::rule(format!("branch {} has no compute: add one first", branch.name)));
    Ok((branch, endpoint?))
}

/// The database, and the role that uses it unless somebody says otherwise: its owner.
pub fn database_and_role(
    tx: &Transaction<'_>,
    branch: &Branch,
    (database, role): (Option<&str>, Option<&str>),
) -> Result<(Database, Role), Problem> {
    let database = match database {
        Some(name) => plane::database(tx, &branch.id, name)?,
        None => {
            let first = Database::one(tx, "SELECT * FROM database WHERE branch = ? ORDER BY id LIMIT 1", [&branch.id])?;
            first.ok_or_else(|| Problem::rule(format!("branch {} has no database: make one first", branch.name)))?
        }
    };
    let role = plane::role(tx, &branch.id, role.unwrap_or(&database.owner))?;
    Ok((database, role))
}

impl Plane {
    /// Finds what is asked for. Nothing is woken for it, but for the past and for doors.
    pub(super) async fn find_target(&self, project: &str, wanted: Wanted) -> Result<Target, Problem> {
        let (asked, named) = (project.to_owned(), wanted.branch.clone());
        if let Some(at) = wanted.at {
            let find = move |tx: &Transaction<'_>| match named {
                Some(id) => plane::branch(tx, &asked, &id),
                None => plane::default_branch(tx, &asked),
            };
            let branch = self.store.with(find).await?;
            return self.find_past(&branch, at, wanted).await;
        }
        let find = move |tx: &Transaction<'_>| {
            plane::project(tx, &asked)?;
            compute(tx, &asked, named.as_deref())
        };
        let (branch, endpoint) = self.store.with(find).await?;
        let is_door = self.hosts.is_door(&endpoint.id);
        if is_door {
            // It wakes and sleeps without anybody here, so what it had last is not known.
            self.wake(&endpoint.id).await?;
        }
        self.refresh(project, &branch.id).await?;
        let Wanted { database, role, password, .. } = wanted;
        let of = branch.clone();
        let found = self.store.with(move |tx| database_and_role(tx, &of, (database.as_deref(), role.as_deref())));
        let (database, role) = found.await?;
        let known = || role.password.as_ref().and_then(|sealed| self.vault.reveal(sealed));
        let password = password.or_else(known).or(is_door.then(String::new)).ok_or_else(|| {
            password_needed(format!("the password of role {} is not known here: send it, or set a new one", role.name))
        })?;
        Ok(Target {
            project: project.to_owned(),
            branch: branch.name,
            endpoint: endpoint.id,
            database: database.name,
            role: role.name,
            password,
            past: None,
            needs_write: true,
        })
    }

    /// What proves that somebody knows the password, as it is stored now.
    pub(super) async fn keys(&self, target: &Target) -> Result<Keys, Problem> {
        let Target { endpoint, database, role, password, .. } = target;
        if let Some(past) = &target.past {
            let verifier: Result<Verifier, _> = past.verifier.parse();
            let keys = verifier.ok().and_then(|verifier| verifier.keys_of(password));
            return keys.ok_or_else(|| Problem::internal("a password that was just made is not usable"));
        }
        let login = Login { endpoint: Some(endpoint.clone()), database: database.clone(), role: role.clone() };
        let stored = self.login(login).await?.verifier.ok_or_else(|| {
            password_needed(format!("role {role} cannot log in, or has no password: set one with reset_password"))
        })?;
        let verifier: Verifier = stored.parse().map_err(|error| Problem::rule(format!("role {role}: {error}")))?;
        verifier.keys_of(password).ok_or_else(|| password_needed(format!("the password of role {role} is another one")))
    }
}
