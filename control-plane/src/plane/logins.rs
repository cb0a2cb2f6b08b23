//! What a proxy asks for: who may log in where, and a compute that runs.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use ogel_api::{
    platform::Limits,
    proxy::{Awake, Login, Target},
    v2::BareNames,
};
use ogel_ids::{TenantId, TimelineId};
use ogel_pgwire::scram::Verifier;
use rusqlite::Transaction;
use tokio::time::timeout;

use super::{Plane, branch, catalog, limits::check_awake, note, passwords, project, sleep::sleeps_after};
use crate::{
    problem::Problem,
    store::{Branch, Endpoint, Record, Role},
};

/// What SQL has changed in roles and databases that are awake is known after this time at the latest.
const FRESH: Duration = Duration::from_secs(1);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

impl Plane {
    /// Finds the compute that somebody wants to log in to, and what the password is checked against.
    pub async fn login(&self, asked: Login) -> Result<Target, Problem> {
        if let Some((role, look)) = asked.endpoint.as_ref().and_then(|id| self.look_named(id)) {
            return Ok(Target { verifier: look.verifier.filter(|_| asked.role == role), ..look });
        }
        let found = self.find_login(asked.clone(), FRESH).await;
        match &found {
            Ok(target) if target.verifier.is_some() => found,
            // SQL may have made the role, or the database, after the last look. Without a pause: how long this takes must not tell which roles there are.
            _ => self.find_login(asked, Duration::ZERO).await,
        }
    }

    /// A compute that shows a moment, and its role.
    fn look_named(&self, id: &str) -> Option<(String, Target)> {
        self.making.looks.lock().get(id).cloned()
    }

    async fn find_login(&self, asked: Login, fresh: Duration) -> Result<Target, Problem> {
        if asked.endpoint.is_none() {
            self.until_main_is_there().await?;
            self.refresh_main(fresh).await?;
        }
        let (wanted, main) = (asked.clone(), self.config.main.timeline.map(|main| main.0));
        let local = self.local_tenant();
        let (endpoint, branch) = self.store.with(move |tx| meant(tx, &wanted, (main, local))).await?;
        let timeline = branch.timeline;
        let is_door = self.hosts.is_door(&endpoint.id);
        // The writer of a replica that sleeps may be awake.
        if endpoint.is_awake || endpoint.follows {
            self.refresh_if_stale(&branch.project, &branch.id, fresh).await?;
        } else if is_door && self.wake(&endpoint.id).await.is_ok() {
            // It has fallen asleep without telling its roles. Why it does not wake is told to who has logged in.
            self.refresh_if_stale(&branch.project, &branch.id, Duration::ZERO).await?;
        }
        let (own_roles, name) = (self.roles_beside_sleeping_door(&endpoint, &branch).await?, asked.role.clone());
        let found = self.store.with(move |tx| {
            let role = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [&branch.id, &asked.role])?;
            let others = "SELECT * FROM role WHERE branch = ? AND verifier IS NOT NULL ORDER BY name LIMIT 1";
            let is_due = is_door && passwords::is_due(tx, &branch.id)?;
            Ok((role, Role::one(tx, others, [&branch.id])?, project(tx, &branch.project)?, is_due))
        });
        let (role, other, project, is_due) = found.await?;
        self.check_budget(&project)?;
        let Limits { clients, addresses, .. } = project.limits;
        let idle_after_s = sleeps_after(&endpoint).map(|after| after.as_secs());
        // A door that has not got its passwords yet gets them when the proxy asks for its wake.
        let address = endpoint.address.filter(|_| endpoint.is_awake && !is_due);
        let timeline = Some(endpoint.timeline.unwrap_or(timeline));
        let (endpoint, verifier) = (endpoint.id, role.and_then(|role| role.verifier));
        let verifier = own_roles.map_or(verifier, |own| own.roles.into_iter().find(|role| role.name == name)?.verifier);
        // A made-up answer for who is not there has the rounds of the others.
        let other = other.filter(|_| verifier.is_none()).and_then(|other| other.verifier?.parse::<Verifier>().ok());
        let (project, rounds) = (project.id, other.map(|other| other.rounds().get()));
        Ok(Target { endpoint, project, clients, addresses, verifier, rounds, address, timeline, is_door, idle_after_s })
    }

    /// Has a branch that is awake say which roles and databases it has, unless it has done so within this time.
    pub(super) async fn refresh_if_stale(&self, project: &str, branch: &str, fresh: Duration) -> Result<(), Problem> {
        if !self.is_stale(branch, fresh) {
            return Ok(());
        }
        // One that hangs must not keep its clients from being told so.
        let refreshed = timeout(REFRESH_TIMEOUT, self.refresh(project, branch)).await;
        refreshed.map_or(Ok(()), |refreshed| refreshed.map(drop))
    }

    fn is_stale(&self, branch: &str, within: Duration) -> bool {
        let (mut fresh, now) = (self.fresh.lock(), Instant::now());
        fresh.retain(|_, since| now.duration_since(*since) < FRESH);
        let is_stale = fresh.get(branch).is_none_or(|since| now.duration_since(*since) >= within);
        if is_stale {
            fresh.insert(branch.to_owned(), now);
        }
        is_stale
    }

    /// Has a compute run, because somebody has logged in.
    pub async fn wake(&self, id: &str) -> Result<Awake, Problem> {
        if let Some((_, Target { address: Some(address), timeline: Some(timeline), .. })) = self.look_named(id) {
            let ticket_secret = Some(self.vault.ticket_secret(id, timeline));
            return Ok(Awake { address, timeline: Some(timeline), ticket_secret, is_door: false });
        }
        let missing = || Problem::not_found("endpoint", id);
        let (_, project) = self.whose(id).await?.ok_or_else(missing)?;
        let _turn = self.turn(&project).await;
        self.catch_up(&project).await?;
        let (endpoint, _) = self.whose(id).await?.ok_or_else(missing)?;
        self.check_trouble(id).await?;
        self.check_off(id).await?;
        self.note_wake(id);
        let endpoint = if endpoint.is_awake {
            self.run_again(&project, endpoint).await?
        } else if endpoint.is_read_only {
            self.start(&project, id, "somebody has connected").await?.endpoint
        } else {
            self.rise(&project, endpoint).await?
        };
        let (own, id) = (endpoint.timeline, endpoint.id);
        let address = endpoint.address.ok_or_else(|| Problem::internal(format!("{id} runs at no address")))?;
        let branch = self.store.with(move |tx| branch(tx, &project, &endpoint.branch)).await?;
        self.state_changes.note();
        Ok(self.awake_at(&id, address, own.unwrap_or(branch.timeline)))
    }

    /// What a proxy needs to reach a compute.
    pub(super) fn awake_at(&self, id: &str, address: String, timeline: TimelineId) -> Awake {
        // Nobody here has started a door's compute, or given it a secret.
        let is_door = self.hosts.is_door(id);
        let ticket_secret = (!is_door).then(|| self.vault.ticket_secret(id, timeline));
        Awake { address, timeline: Some(timeline), ticket_secret, is_door }
    }
}

impl Plane {
    /// Starts a compute as it fell asleep. Somebody waits for that: roles and databases are known, and the copy of the catalog may come later.
    async fn rise(&self, project_id: &str, endpoint: Endpoint) -> Result<Endpoint, Problem> {
        let (began_at, project_id) = (Timestamp::now(), project_id.to_owned());
        let (branch_id, sleeping) = (endpoint.branch.clone(), endpoint.clone());
        let found = self.store.with(move |tx| {
            let project = project(tx, &project_id)?;
            check_awake(tx, &project, &sleeping)?;
            let branch = branch(tx, &project_id, &branch_id)?;
            Ok((project, branch))
        });
        let (project, branch) = found.await?;
        self.check_budget(&project)?;
        let endpoint = self.run(&project, endpoint, branch.timeline, "somebody has connected").await?;
        let (awake, catalog) = (endpoint.clone(), self.give_passwords(&branch.id, &endpoint.id).await?);
        let entered = self.store.with_late_copy(move |tx| {
            awake.save(tx)?;
            catalog.map_or(Ok(()), |catalog| catalog::enter(tx, &branch.id, &catalog, Timestamp::now()))?;
            note(tx, "start_compute", &branch, Some(&awake.id), began_at)
        });
        entered.await?;
        Ok(endpoint)
    }
}

/// How a client names a compute.
const NAMING: &str = "take the connection string that `ogel project url PROJECT --branch BRANCH` prints, or name the compute: as the user ROLE.ep-…, by \
                      options=endpoint=ep-…, or by the host name";

/// How well a database's name leads to a project; the best counts. The first database (?2) was there before there were names to be told apart: whoever can
/// be meant there is. Any owner can make a database by SQL, which must not shut out who had the name before. The local database (?4) is for those who
/// name it: its passwords were chosen for a port that only its machine reaches.
const BY_DATABASE: &str = "
    SELECT endpoint.id, CASE
        WHEN branch.project IS NOT (SELECT id FROM project WHERE tenant = ?2) THEN iif(by_api, 1, 2)
        WHEN EXISTS (SELECT 1 FROM role WHERE role.branch = branch.id AND role.name = ?3) THEN 0
        ELSE 3
    END AS rank
    FROM database JOIN branch ON branch.id = database.branch AND branch.is_default
    JOIN endpoint ON endpoint.branch = branch.id AND NOT endpoint.is_read_only
    WHERE database.name = ?1 AND branch.project IS NOT (SELECT id FROM project WHERE tenant = ?4)
    ORDER BY rank, database.created_at, database.id LIMIT 2";
/// Names of this rank lead nowhere when there are two.
const BY_API: i64 = 1;

/// By the compute's name, or else by the database's: then no other branch of its project may have a database of that name.
fn meant(
    tx: &Transaction<'_>,
    asked: &Login,
    (main, local): (Option<TenantId>, Option<TenantId>),
) -> Result<(Endpoint, Branch), Problem> {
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
    let values =
        (&asked.database, main.map(|main| main.to_string()), &asked.role, local.map(|local| local.to_string()));
    let found = query.query_map(values, |row| Ok((row.get(0)?, row.get(1)?)))?;
    let found: Vec<(String, i64)> = found.collect::<rusqlite::Result<_>>()?;
    let (endpoint, branch) = match found.as_slice() {
        [(_, BY_API), (_, BY_API)] | [] => {
            // The same words: nobody who is not logged in learns which databases there are.
            return Err(Problem::rule(format!(
                "the name of the database {:?} does not lead to one project: {NAMING}",
                asked.database
            )));
        }
        [(id, _), ..] => find(id)?,
    };
    if project(tx, &branch.project)?.bare_names == BareNames::Default {
        return Ok((endpoint, branch));
    }
    // Passwords are the same on all branches: who means another one would change this one, and not notice.
    let others = "SELECT endpoint.* FROM database JOIN branch ON branch.id = database.branch JOIN endpoint ON endpoint.branch = branch.id
                  WHERE database.name = ?1 AND branch.project = ?2 AND branch.id <> ?3 AND branch.kept_until IS NULL LIMIT 1";
    match Endpoint::one(tx, others, [&asked.database, &branch.project, &branch.id])? {
        None => Ok((endpoint, branch)),
        Some(_) => Err(Problem::ambiguous(format!(
            "several branches have the database {:?}, and its name does not tell which one is meant: {NAMING}",
            asked.database
        ))),
    }
}

#[cfg(test)]
mod tests {
    use fleet::catalog::ids::Kind;
    use ogel_api::v2::{EndpointDefaults, EndpointType, NewEndpointOptions};

    use super::*;
    use crate::{
        plane::{catalog::named_here, endpoints::new_endpoint, new_id, testing::World},
        store::{Database, Project, Store},
    };

    fn add_project(tx: &Transaction<'_>, number: u8) -> Result<Project, Problem> {
        let now = Timestamp::now();
        let project = Project {
            id: new_id(Kind::Project),
            tenant: TenantId::from_bytes([number; 16]),
            name: "shop".into(),
            history_retention_s: 0,
            defaults: EndpointDefaults::default(),
            limits: Limits::default(),
            bare_names: BareNames::Single,
            publishes: false,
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
        let branch = Branch::root(project, &id, &format!("b{number}"), timeline, now);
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
        meant(tx, &login, (main, None)).map(|(endpoint, _)| endpoint.id).map_err(|problem| problem.code)
    }

    #[tokio::test]
    async fn a_compute_and_the_proxies_have_the_same_secret() {
        let world = World::new().await;
        world.enter("ep-a").await;
        let awake = world.plane.wake("ep-a").await.expect("it runs");
        let told = world.machines.secrets.lock().remove("ep-a");
        assert!(told.is_some() && awake.ticket_secret.map(|secret| secret.0) == told);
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
            named_here(tx, &all("shop")?[1].branch, &["shop".into()])?;
            assert_eq!(lead(tx, None, None).as_ref(), Ok(&computes[1]), "a name that was given here counts more");
            named_here(tx, &all("shop")?[2].branch, &["shop".into()])?;
            assert_eq!(lead(tx, None, None), Err("NOT_ALLOWED"));
            // The first database of all: whoever has a role there is meant there.
            let main = Some(projects[0].tenant);
            assert_eq!(lead(tx, None, main), Err("NOT_ALLOWED"));
            let (branch, now) = (all("shop")?.remove(0).branch, Timestamp::now());
            Role { branch, name: "shop".into(), verifier: None, password: None, created_at: now, updated_at: now }
                .save(tx)?;
            assert_eq!(lead(tx, None, main).as_ref(), Ok(&computes[0]));
            Ok(())
        });
    }
}
