//! What the control plane does, whoever asks for it.
//!
//! What is begun is written down first (`unfinished`): the catalog has whole things only, and what is neither whole nor gone is removed by `tidy`, now
//! or after a restart. Changes of one project come one after the other.
//!
//! - `levels`: what computes may hold in memory.
//! - `busy`, `maintenance`: what keeps them awake.
//! - `budgets`: what projects may use in a month.
//! - `drills`: whether branches can be had back.
//! - `local`: the database of `ogel up`.
//! - `main_database`: what is there before anybody asks.
//! - `projects`, `branches`, `endpoints`, `catalog`, `passwords`, `moments`: what can be asked for.
//! - `replicas`: endpoints that only read.
//! - `deleted`: what is hidden, and can be taken back.
//! - `limits`: how much of it. [`access`]: by whom.
//! - `logins`, `sleep`: for a proxy.
//! - `publishing`: projects whose owners publish changes, and their slots.
//! - `troubles`: computes that do not start.
//! - `host_power`: machines that are stopped.
//! - `tidy`: what has to be done by itself.

pub mod access;
mod branches;
mod budgets;
mod busy;
mod catalog;
mod deleted;
mod drills;
mod endpoints;
mod host_power;
mod levels;
mod limits;
mod local;
mod logins;
mod main_database;
mod maintenance;
mod meters;
mod moments;
mod passwords;
mod projects;
mod publishing;
mod replicas;
mod sleep;
mod states;
#[cfg(test)]
mod testing;
mod tidy;
mod troubles;

use std::{
    collections::{HashMap, HashSet},
    path::Path,
    sync::Arc,
    time::Instant,
};

use anyhow::{Context, anyhow};
use fleet::catalog::ids::{self, Kind};
use jiff::{Timestamp, tz::TimeZone};
use ogel_api::{platform::Drill, proxy::Target, v2::KeyScope};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::{auth, durable_file};
use parking_lot::Mutex;
use rusqlite::Transaction;
use tokio::sync::{Notify, OwnedMutexGuard, watch};

use access::asker;
pub use branches::{Made, Removed, default_branch, off::is_off, past::move_end_of_states};
pub use catalog::{database, role};
pub use endpoints::Started;
use local::Local;
use main_database::Obstacle;
pub use meters::{hour_of, month};
pub use moments::Look;
pub use projects::operations;
pub use replicas::FoundReplica;
pub use sleep::sleeps_after;

use crate::{
    config::Config,
    hosts::Hosts,
    prices::PriceList,
    problem::Problem,
    secrets::{self, Vault},
    series::Series,
    sql,
    storage::Storage,
    store::{self, ApiKey, Branch, Endpoint, Host, Operation, Project, Record, Store, Unfinished},
};

/// File with the owner's API key, for whoever may read the folder.
/// The first keys: file, name, and what they open.
const FIRST_KEYS: [(&str, &str, KeyScope); 3] = [
    ("api.key", "local", KeyScope::All),
    ("proxy.key", "proxy", KeyScope::Proxies),
    ("host.key", "host", KeyScope::Hosts),
];

/// Timelines that a request is making now: `tidy` leaves them alone.
#[derive(Default)]
struct InTheMaking {
    timelines: Mutex<HashSet<TimelineId>>,
    /// Computes that show a moment, and the only role that can log in there: they are in no catalog.
    looks: Mutex<HashMap<String, (String, Target)>>,
    ended: Notify,
}

/// A timeline that is being made. Unless it is entered in the catalog before this is dropped, it is removed.
pub struct Making {
    /// Its id.
    pub timeline: TimelineId,
    all: Arc<InTheMaking>,
}

impl Drop for Making {
    fn drop(&mut self) {
        self.all.timelines.lock().remove(&self.timeline);
        self.all.ended.notify_one();
    }
}

/// All that requests need.
pub struct Plane {
    /// The settings.
    pub config: Config,
    /// The catalog.
    pub store: Store,
    /// Encrypts the roles' passwords.
    pub vault: Vault,
    /// Safekeepers and pageserver.
    pub storage: Storage,
    /// Where computes run.
    pub hosts: Hosts,
    making: Arc<InTheMaking>,
    /// When PostgreSQL was last asked for the roles and databases of a branch.
    fresh: Mutex<HashMap<String, Instant>>,
    /// What is seen of computes that are awake.
    watches: Mutex<sleep::Watches>,
    /// Computes that would sleep if their clients let go of them.
    pub sleepy: Mutex<Vec<String>>,
    /// For proxies that wait until computes wake or sleep.
    state_changes: states::StateChanges,
    meters: Mutex<meters::Meters>,
    /// Of what is used.
    pub prices: PriceList,
    troubled: Mutex<troubles::Troubled>,
    /// Computes that publish changes and are awake.
    publishers: publishing::Publishers,
    /// Computes that `tidy` is starting.
    starting: Mutex<HashSet<String>>,
    /// Held while those are woken whose users are expected.
    waking: Arc<tokio::sync::Mutex<()>>,
    /// Computes that stay awake for what they do themselves.
    maintained: Mutex<maintenance::AllMaintained>,
    /// What computes that are awake may hold.
    levels: Mutex<levels::Levels>,
    /// How computes stand with their projects' budgets.
    budgets: Mutex<budgets::Stages>,
    /// In which people keep their hours.
    zone: TimeZone,
    /// Why the first database cannot be reached yet.
    main: watch::Sender<Option<Obstacle>>,
    /// The database of `ogel up`, where that has started this process.
    local: Option<Local>,
    turns: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Of people without a driver.
    pub sql: sql::Sessions,
    /// The restore drill that runs.
    drill: Mutex<Option<Drill>>,
    /// What computes did of late.
    pub series: Series,
}

impl Plane {
    /// Gets ready. The first start makes an API key, which lies beside the catalog.
    pub async fn open(config: Config, store: Store) -> anyhow::Result<Arc<Self>> {
        let key = config.passwords_key.clone().unwrap_or_else(|| config.data_dir.join("passwords.key"));
        let vault = Vault::open(&key)?;
        let storage = Storage {
            http: config.http()?,
            pageserver: config.pageserver.clone(),
            safekeepers: config.safekeepers.clone(),
        };
        let hosts = Hosts::new(&config.hosts, config.signing_key()?, &config.token.checked_source()?)?;
        let known = store.with(|tx| Ok((Host::all(tx, "SELECT * FROM host", [])?, store::troubles::all(tx)?))).await;
        let (known, troubled) = known.map_err(|problem| anyhow!(problem.message))?;
        known.iter().for_each(|host| hosts.add(&host.address));
        let making = Arc::default();
        let (fresh, watches, turns) = (Mutex::default(), Mutex::default(), Mutex::default());
        let (zone, prices) = (config.zone()?, config.prices()?);
        let main = watch::Sender::new(config.main.timeline.map(|_| Obstacle::default()));
        let local = config.local_cluster.clone().zip(config.local_tenant);
        let plane = Self {
            config,
            store,
            vault,
            storage,
            hosts,
            making,
            fresh,
            watches,
            sleepy: Mutex::default(),
            state_changes: states::StateChanges::default(),
            meters: Mutex::default(),
            prices,
            publishers: publishing::Publishers::default(),
            troubled: Mutex::new(troubled.into_iter().map(|one| one.endpoint).collect()),
            starting: Mutex::default(),
            waking: Arc::default(),
            maintained: Mutex::default(),
            levels: Mutex::default(),
            budgets: Mutex::default(),
            zone,
            main,
            local: local.map(|(folder, tenant)| Local::new(folder, tenant)),
            turns,
            sql: sql::Sessions::default(),
            drill: Mutex::default(),
            series: Series::default(),
        };
        for (file, name, scope) in FIRST_KEYS {
            let key = plane.first_key(file)?;
            plane.enter_key(&key, name, scope).await?;
        }
        for (scope, key) in plane.config.given_keys()? {
            plane.enter_key(&key, "given", scope).await?;
        }
        // Before anything is started: what is used up is not known by itself.
        plane.follow_budgets().await.map_err(|problem| anyhow!(problem.message))?;
        Ok(Arc::new(plane))
    }

    fn first_key(&self, file: &str) -> anyhow::Result<String> {
        if let Some(key) = self.key_in(file) {
            return Ok(key);
        }
        // The file first: a key that nobody has would stay for ever.
        let (path, key) = (self.keys_dir().join(file), auth::new_api_key());
        durable_file::replace_secret(&path, key.as_bytes())
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(key)
    }

    async fn enter_key(&self, key: &str, name: &'static str, scope: KeyScope) -> anyhow::Result<()> {
        let (hash, now) = (secrets::hash(key), Timestamp::now());
        let entered = self.store.with(move |tx| match ApiKey::used(tx, &hash, now)? {
            Some(_) => Ok(()),
            None => ApiKey::new(name, scope, now).enter(tx, &hash).map(drop),
        });
        entered.await.map_err(|problem| anyhow!(problem.message))
    }

    fn key_in(&self, file: &str) -> Option<String> {
        let text = std::fs::read_to_string(self.keys_dir().join(file)).ok()?;
        Some(text.trim().to_owned()).filter(|key| key.starts_with(auth::API_KEY_PREFIX))
    }

    fn keys_dir(&self) -> &Path {
        self.config.keys_dir.as_ref().unwrap_or(&self.config.data_dir)
    }

    /// The keys that are there from the start, by the names of their files.
    pub fn first_keys(&self) -> Vec<(&'static str, String)> {
        FIRST_KEYS.iter().filter_map(|(file, ..)| Some((*file, self.key_in(file)?))).collect()
    }

    /// Waits until nobody else changes the project.
    pub async fn turn(&self, project: &str) -> OwnedMutexGuard<()> {
        let turn = self.turns.lock().entry(project.to_owned()).or_default().clone();
        turn.lock_owned().await
    }

    /// Notes a new timeline, and the endpoint that is made for it, before anything of them is made.
    async fn begin(&self, tenant: TenantId, endpoint: Option<&str>) -> Result<Making, Problem> {
        let timeline = TimelineId::from_bytes(secrets::random());
        self.making.timelines.lock().insert(timeline);
        let making = Making { timeline, all: self.making.clone() };
        let noted = Unfinished { timeline, tenant, endpoint: endpoint.map(str::to_owned) };
        match self.store.with(move |tx| noted.save(tx)).await {
            // The note is made, but not what somebody has asked for.
            Err(problem) if problem.message == store::NOT_COPIED => {
                Err(Problem::not_now("nothing was changed: the object store does not answer; ask again later"))
            }
            noted => noted.map(|()| making),
        }
    }
}

/// A new public id.
pub fn new_id(kind: Kind) -> String {
    ids::id(kind, secrets::random())
}

/// A project.
pub fn project(tx: &Transaction<'_>, id: &str) -> Result<Project, Problem> {
    Project::one(tx, "SELECT * FROM project WHERE id = ?", [id])?.ok_or_else(|| Problem::not_found("project", id))
}

/// A branch of a project, by id or name.
pub fn branch(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Branch, Problem> {
    let query = "SELECT * FROM branch WHERE project = ?1 AND (id = ?2 OR name = ?2)";
    Branch::one(tx, query, [project, id])?.ok_or_else(|| Problem::not_found("branch", id))
}

/// An endpoint of a project, with its branch.
pub fn endpoint(tx: &Transaction<'_>, project: &str, id: &str) -> Result<(Endpoint, Branch), Problem> {
    let missing = || Problem::not_found("endpoint", id);
    let endpoint = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [id])?.ok_or_else(missing)?;
    let branch = branch(tx, project, &endpoint.branch).map_err(|_| missing())?;
    Ok((endpoint, branch))
}

/// The endpoint of a branch, or of the default one, that takes writes.
pub fn writer(tx: &Transaction<'_>, project: &str, id: Option<&str>) -> Result<Endpoint, Problem> {
    let branch = match id {
        Some(id) => branch(tx, project, id)?,
        None => branches::default_branch(tx, project)?,
    };
    let found = Endpoint::one(tx, "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only", [&branch.id])?;
    found.ok_or_else(|| Problem::not_found("endpoint of branch", &branch.name))
}

/// Notes what was done.
fn note(
    tx: &Transaction<'_>,
    action: &str,
    branch: &Branch,
    endpoint: Option<&str>,
    began_at: Timestamp,
) -> Result<Operation, Problem> {
    note_by_ids(tx, action, (&branch.project, Some(&branch.id)), endpoint, began_at)
}

/// The same for a project, and a branch that need not be there.
fn note_by_ids(
    tx: &Transaction<'_>,
    action: &str,
    (project, branch): (&str, Option<&str>),
    endpoint: Option<&str>,
    began_at: Timestamp,
) -> Result<Operation, Problem> {
    let operation = Operation {
        id: secrets::uuid(),
        project: project.to_owned(),
        branch: branch.map(str::to_owned),
        endpoint: endpoint.map(str::to_owned),
        action: action.to_owned(),
        began_at,
        ended_at: Timestamp::now(),
        by: asker(),
    };
    operation.save(tx)?;
    Ok(operation)
}
