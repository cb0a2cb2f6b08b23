//! Where a login at a proxy leads, and what its password is checked against.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::{Branch, Endpoint, Record, Role, Store, find, passwords, problem::Problem};
use ogel_api::{
    catalog::Catalog,
    platform::Limits,
    proxy::{Login, Target},
    roles::SESSION_ROLE,
    v2::BareNames,
};
use ogel_ids::TenantId;
use ogel_pgwire::scram::Verifier;
use rusqlite::Transaction;
use tokio::time::timeout;

use crate::{
    computes::{
        followers::PATIENCE, pauses::Pauses, suspend::activity::sleeps_after, temporary::TemporaryComputes, wake::Waker,
    },
    config::{Config, MainTimeline},
    hosts::Hosts,
    projects::main_database::MainDatabase,
    roles::known_roles::{FRESH, KnownRoles},
    usage::budgets::Budgets,
};

pub struct Logins {
    pub config: Arc<Config>,
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub temporary: Arc<TemporaryComputes>,
    pub main_database: Arc<MainDatabase>,
    pub pauses: Arc<Pauses>,
    pub budgets: Arc<Budgets>,
    pub known_roles: Arc<KnownRoles>,
    pub waker: Arc<Waker>,
}

impl Logins {
    pub async fn find(&self, asked: Login) -> Result<Target, Problem> {
        if let Some((role, look)) = asked.endpoint.as_ref().and_then(|id| self.temporary.find(id)) {
            return Ok(Target { verifier: look.verifier.filter(|_| asked.role == role), ..look });
        }
        let found = self.find_fresh(asked.clone(), FRESH).await;
        match &found {
            Ok(target) if target.verifier.is_some() => found,
            // SQL may have made the role, or the database, after the last look. Without a pause: how long this takes
            // must not tell which roles there are.
            _ => self.find_fresh(asked, Duration::ZERO).await,
        }
    }

    async fn find_fresh(&self, asked: Login, fresh: Duration) -> Result<Target, Problem> {
        if asked.endpoint.is_none() {
            self.main_database.until_there().await?;
            self.refresh_main(&asked.role, fresh).await?;
        }
        let (wanted, main) = (asked.clone(), self.config.main.timeline.map(|main| main.0));
        let (endpoint, branch) = self.store.with(move |tx| compute_meant(tx, &wanted, main)).await?;
        // The end of a superuser session terminates its connections only on the primary.
        if endpoint.is_read_only && asked.role.starts_with(SESSION_ROLE) {
            return Err(Problem::rule("a superuser session cannot connect to a replica; hint: connect to the primary"));
        }
        let timeline = branch.timeline;
        let is_door = self.hosts.is_door(&endpoint.id);
        // A paused compute has told its roles before it stopped. Its client waits for the wake, after the login.
        let is_paused = self.pauses.is_paused(&endpoint.id);
        // The writer of a replica that sleeps may be awake.
        if endpoint.is_awake || endpoint.follows {
            self.known_roles.refresh_for_login((&branch.project, &branch.id), &asked.role, fresh).await?;
        } else if is_door && !is_paused && self.waker.wake(&endpoint.id).await.is_ok() {
            // The door has fallen asleep without telling its roles. Why a door does not wake is told only after the
            // login.
            self.known_roles.refresh_for_login((&branch.project, &branch.id), &asked.role, Duration::ZERO).await?;
        }
        let (own_roles, name) =
            (self.roles_beside_sleeping_door(&endpoint, &branch, &asked.role).await?, asked.role.clone());
        let found = self.store.with(move |tx| {
            let role = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [&branch.id, &asked.role])?;
            let others = "SELECT * FROM role WHERE branch = ? AND verifier IS NOT NULL ORDER BY name LIMIT 1";
            let is_due = is_door && passwords::are_outdated(tx, &branch.id)?;
            Ok((role, Role::one(tx, others, [&branch.id])?, find::project(tx, &branch.project)?, is_due))
        });
        let (role, other, project, is_due) = found.await?;
        self.budgets.check(&project)?;
        let Limits { clients, addresses, .. } = project.limits;
        let idle_after_s = sleeps_after(&endpoint).map(|after| after.as_secs());
        // A door that has not got its passwords yet gets them when the proxy asks for its wake.
        let address = endpoint.address.filter(|_| endpoint.is_awake && !is_due && !is_paused);
        let timeline = Some(endpoint.timeline.unwrap_or(timeline));
        let (endpoint, verifier) = (endpoint.id, role.and_then(|role| role.verifier));
        let verifier = own_roles.map_or(verifier, |own| own.roles.into_iter().find(|role| role.name == name)?.verifier);
        // A made-up answer for who is not there has the rounds of the others.
        let other = other.filter(|_| verifier.is_none()).and_then(|other| other.verifier?.parse::<Verifier>().ok());
        let (project, rounds) = (project.id, other.map(|other| other.rounds().get()));
        Ok(Target {
            last_loss: self.hosts.last_loss(&endpoint),
            endpoint,
            project,
            clients,
            addresses,
            verifier,
            rounds,
            address,
            timeline,
            is_door,
            idle_after_s,
        })
    }

    /// Has the database of `OGEL_MAIN` say which roles and databases it has: SQL may just have made the one that a
    /// login means.
    async fn refresh_main(&self, role: &str, fresh: Duration) -> Result<(), Problem> {
        let Some(MainTimeline(tenant, _)) = self.config.main.timeline else { return Ok(()) };
        let found = self.store.with(move |tx| {
            let Some(project) = find::project_of_tenant(tx, tenant)? else { return Ok(None) };
            let endpoint = find::writer(tx, &project.id, None)?;
            Ok(Some((project.id, endpoint)).filter(|(_, endpoint)| endpoint.is_awake))
        });
        match found.await? {
            Some((project, endpoint)) => {
                self.known_roles.refresh_for_login((&project, &endpoint.branch), role, fresh).await
            }
            None => Ok(()),
        }
    }

    /// The roles of a replica whose writer is a door that does not run; none for other endpoints. A door falls asleep
    /// without telling what SQL has changed, and must not be woken for a reader.
    async fn roles_beside_sleeping_door(
        &self,
        endpoint: &Endpoint,
        branch: &Branch,
        role: &str,
    ) -> Result<Option<Catalog>, Problem> {
        if !endpoint.follows || self.pauses.is_paused(&endpoint.id) {
            return Ok(None);
        }
        let id = branch.id.clone();
        let found = self.store.with(move |tx| Ok((find::writer_of(tx, &id)?, passwords::are_outdated(tx, &id)?)));
        // While passwords are due, the data has some that must not open anything.
        let (Some(writer), false) = found.await? else { return Ok(None) };
        if writer.is_awake || !self.hosts.is_door(&writer.id) {
            return Ok(None);
        }
        // Why the replica does not wake is told only after the login.
        if !endpoint.is_awake && self.waker.wake(&endpoint.id).await.is_err() {
            return Ok(None);
        }
        Ok(timeout(PATIENCE, self.hosts.catalog_with(&endpoint.id, Some(role))).await.ok().and_then(Result::ok))
    }
}

/// How a client names a compute.
const NAMING: &str = "use the connection string from `ogel project url PROJECT --branch BRANCH`, or specify the \
     endpoint in the user name (ROLE.ep-…), in options=endpoint=ep-…, or in the host name";

/// How well a database's name leads to a project; the best counts. The first database (?2) was there before there were
/// names to be told apart: whoever can be meant there is. Any owner can make a database by SQL, which must not shut out
/// who had the name before. The built-in project is for those who name it: its passwords were chosen for a port that
/// only its machine reaches. A masked project has the names of its source, whose clients must never reach it.
const BY_DATABASE: &str = "
    SELECT endpoint.id, CASE
        WHEN branch.project IS NOT (SELECT id FROM project WHERE tenant = ?2) THEN iif(by_api, 1, 2)
        WHEN EXISTS (SELECT 1 FROM role WHERE role.branch = branch.id AND role.name = ?3) THEN 0
        ELSE 3
    END AS rank
    FROM database JOIN branch ON branch.id = database.branch AND branch.is_default
    JOIN endpoint ON endpoint.branch = branch.id AND NOT endpoint.is_read_only
    WHERE database.name = ?1 AND NOT (SELECT is_builtin FROM project WHERE id = branch.project)
        AND branch.project NOT IN (SELECT project FROM masking)
    ORDER BY rank, database.created_at, database.id LIMIT 2";

/// Names of this rank lead nowhere when there are two.
const BY_API: i64 = 1;

/// The compute that a login means: by its name, or else by the database's. Then no other branch of its project may have
/// a database of that name.
fn compute_meant(tx: &Transaction<'_>, asked: &Login, main: Option<TenantId>) -> Result<(Endpoint, Branch), Problem> {
    let find = |id: &str| {
        let endpoint = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [id])?;
        let endpoint = endpoint.ok_or_else(|| Problem::not_found("endpoint", id))?;
        let branch = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&endpoint.branch])?;
        let branch = branch.ok_or_else(|| Problem::not_found("branch", &endpoint.branch))?;
        Ok((endpoint, branch))
    };
    if let Some(id) = &asked.endpoint {
        return find(id);
    }
    let mut query = tx.prepare_cached(BY_DATABASE)?;
    let values = (&asked.database, main.map(|main| main.to_string()), &asked.role);
    let found = query.query_map(values, |row| Ok((row.get(0)?, row.get(1)?)))?;
    let found: Vec<(String, i64)> = found.collect::<rusqlite::Result<_>>()?;
    let (endpoint, branch) = match found.as_slice() {
        [(_, BY_API), (_, BY_API)] | [] => {
            // No match and two matches get the same words: nobody who is not logged in learns which databases there
            // are.
            return Err(Problem::rule(format!(
                "the database name {:?} does not identify a single project; hint: {NAMING}",
                asked.database
            )));
        }
        [(id, _), ..] => find(id)?,
    };
    if find::project(tx, &branch.project)?.bare_names == BareNames::Default {
        return Ok((endpoint, branch));
    }
    // Passwords are the same on all branches: who means another one would change this one, and not notice.
    let others = "SELECT endpoint.* FROM database JOIN branch ON branch.id = database.branch JOIN endpoint ON endpoint.branch = branch.id
                  WHERE database.name = ?1 AND branch.project = ?2 AND branch.id <> ?3 AND branch.kept_until IS NULL LIMIT 1";
    match Endpoint::one(tx, others, [&asked.database, &branch.project, &branch.id])? {
        None => Ok((endpoint, branch)),
        Some(_) => Err(Problem::ambiguous(format!(
            "the database name {:?} is ambiguous, because several branches have that database; hint: {NAMING}",
            asked.database
        ))),
    }
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::{
        Database, Project, Store,
        new::{new_endpoint, new_id},
        roles,
    };
    use fleet::catalog::ids::Kind;
    use jiff::Timestamp;
    use ogel_api::v2::{EndpointDefaults, EndpointType, NewEndpointOptions};
    use ogel_ids::TimelineId;

    use super::*;

    fn add_project(tx: &Transaction<'_>, number: u8) -> Result<Project, Problem> {
        let now = Timestamp::now();
        let project = Project {
            pg_version: Default::default(),
            id: new_id(Kind::Project),
            tenant: TenantId::from_bytes([number; 16]),
            name: "shop".into(),
            history_retention_s: 0,
            defaults: EndpointDefaults::default(),
            limits: Limits::default(),
            bare_names: BareNames::Single,
            publishes: false,
            direct_ports: None,
            is_builtin: false,
            has_fixed_parents: false,
            architecture: None,
            has_superuser: false,
            locale: None,
            extensions: Default::default(),
            created_at: now,
            updated_at: now,
        };
        project.save(tx)?;
        Ok(project)
    }

    /// A branch with a database `shop`, and with a compute or without.
    fn add_branch(
        tx: &Transaction<'_>,
        project: &str,
        number: u8,
        compute: Option<EndpointType>,
    ) -> Result<String, Problem> {
        let (id, now) = (new_id(Kind::Branch), Timestamp::now());
        let timeline = TimelineId::from_bytes([number; 16]);
        let branch = Branch::root(project, &id, &format!("b{number}"), (timeline, Default::default()), now);
        Branch { is_default: number.is_multiple_of(10), ..branch }.save(tx)?;
        let (name, owner) = ("shop".to_owned(), "shop".to_owned());
        Database { id: 0, branch: id.clone(), name, owner, created_at: now, updated_at: now }.save(tx)?;
        let endpoint = compute.map(|kind| new_endpoint(&id, &NewEndpointOptions::of(kind)));
        endpoint.iter().try_for_each(|endpoint| endpoint.save(tx))?;
        Ok(endpoint.map_or_else(String::new, |endpoint| endpoint.id))
    }

    fn check(work: impl FnOnce(&Transaction<'_>) -> Result<(), Problem> + Send + 'static) {
        let folder = tempfile::tempdir().expect("folder");
        let store = Store::open(&folder.path().join("catalog.sqlite"), None).expect("made");
        tokio::runtime::Runtime::new().expect("runtime").block_on(store.with(work)).expect("read");
    }

    /// Where somebody gets who names only the database, or a compute, too.
    fn lead(tx: &Transaction<'_>, endpoint: Option<&str>, main: Option<TenantId>) -> Result<String, &'static str> {
        let login = Login { endpoint: endpoint.map(Into::into), database: "shop".into(), role: "shop".into() };
        compute_meant(tx, &login, main).map(|(endpoint, _)| endpoint.id).map_err(|problem| problem.code)
    }

    #[test]
    fn a_name_leads_to_one_branch_or_nowhere() {
        check(|tx| {
            let made = add_project(tx, 1)?;
            let project = made.id.clone();
            assert_eq!(lead(tx, None, None), Err("NOT_ALLOWED"));
            let main = add_branch(tx, &project, 10, Some(EndpointType::ReadWrite))?;
            assert_eq!(lead(tx, None, None).as_ref(), Ok(&main));
            add_branch(tx, &project, 11, None)?;
            assert_eq!(lead(tx, None, None).as_ref(), Ok(&main), "nobody connects to a branch without a compute");
            let replica = add_branch(tx, &project, 12, Some(EndpointType::ReadOnly))?;
            assert_eq!(lead(tx, None, None), Err("AMBIGUOUS"));
            tx.execute("UPDATE branch SET kept_until = 1 WHERE name = 'b12'", [])?;
            assert_eq!(lead(tx, None, None).as_ref(), Ok(&main), "a look at what a reset has kept shuts nobody out");
            tx.execute("UPDATE branch SET kept_until = NULL WHERE name = 'b12'", [])?;
            for endpoint in [&main, &replica] {
                assert_eq!(lead(tx, Some(endpoint), None).as_ref(), Ok(endpoint));
            }
            Project { bare_names: BareNames::Default, ..made }.save(tx)?;
            assert_eq!(lead(tx, None, None), Ok(main), "programs of older projects go on");
            Ok(())
        });
    }

    #[test]
    fn a_database_made_by_sql_shuts_nobody_out() {
        check(|tx| {
            let projects = [add_project(tx, 1)?, add_project(tx, 2)?, add_project(tx, 3)?];
            let mut computes = Vec::new();
            for (project, number) in projects.iter().zip([10, 20, 30]) {
                computes.push(add_branch(tx, &project.id, number, Some(EndpointType::ReadWrite))?);
            }
            let all = |name: &str| Database::all(tx, "SELECT * FROM database WHERE name = ? ORDER BY id", [name]);
            assert_eq!(lead(tx, None, None).as_ref(), Ok(&computes[0]), "who had the name first keeps it");
            roles::named_here(tx, &all("shop")?[1].branch, &["shop".into()])?;
            assert_eq!(lead(tx, None, None).as_ref(), Ok(&computes[1]), "a name that was given here counts more");
            roles::named_here(tx, &all("shop")?[2].branch, &["shop".into()])?;
            assert_eq!(lead(tx, None, None), Err("NOT_ALLOWED"));
            // The first database of all: whoever has a role there is meant there.
            let main = Some(projects[0].tenant);
            assert_eq!(lead(tx, None, main), Err("NOT_ALLOWED"));
            let (branch, now) = (all("shop")?.remove(0).branch, Timestamp::now());
            Role {
                branch,
                name: "shop".into(),
                verifier: None,
                password: None,
                privileges: None,
                created_at: now,
                updated_at: now,
            }
            .save(tx)?;
            assert_eq!(lead(tx, None, main).as_ref(), Ok(&computes[0]));
            Ok(())
        });
    }
}
