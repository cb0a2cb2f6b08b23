//! Creates the components of the core. Each receives those that it needs, which are created before it, so no two can
//! depend on each other.

use std::{sync::Arc, time::Duration};

use anyhow::anyhow;
use control_plane_catalog::{Store, passwords_key, problem::Problem, secrets::Vault};
use jiff::tz::TimeZone;
use ogel_service::observed_time::ObservedClock;

use crate::{
    access::{audit_log::AuditLog, bootstrap_keys::BootstrapKeys, superusers::Superusers},
    branches::{Branches, point_in_time::PointInTime, restore::Restorer, snapshots::Snapshots},
    computes::{
        followers::Followers,
        launch::Launcher,
        moves::{ComputeMoves, MoveRegistry},
        pauses::Pauses,
        runs::ComputeRuns,
        start::Starter,
        start_failures::StartFailures,
        state_changes::StateChanges,
        state_feed::StateFeed,
        stop::Stopper,
        suspend::{activity::Activity, maintenance::MaintenanceWatch},
        temporary::TemporaryComputes,
        tiers::Tiers,
        wake::Waker,
    },
    config::Config,
    deletion::{Deletions, removals::Removals},
    direct_ports::{self, DirectPorts},
    endpoints::{Endpoints, logins::Logins, replicas::Replicas},
    extensions::{Extensions, enable::ProjectExtensions, spares::SpareBundles},
    hosts::{Hosts, registry::HostRegistry},
    metrics::Metrics,
    pageservers::{self, Pageservers},
    projects::{Projects, local_import, locks::ProjectLocks, main_database::MainDatabase},
    replication::{Publishing, slot_watch::SlotWatch},
    roles::{Roles, known_roles::KnownRoles},
    storage::{Storage, later_timelines::LaterTimelines, pending::PendingTimelines},
    usage::{budgets::Budgets, meters::Meters, prices::PriceList, store_sizes::StoreSizes},
};

/// Creates a component from the variables that its fields are named after.
#[macro_export]
macro_rules! part {
    ($part:ident: $($field:ident),+) => {
        std::sync::Arc::new($part { $($field: $field.clone()),+ })
    };
}

/// All components of the core, for request handlers and the constructors of jobs. No component holds it.
pub struct Core {
    pub config: Arc<Config>,
    pub store: Store,
    pub zone: TimeZone,
    /// For deadlines that destroy data.
    pub clock: Arc<ObservedClock>,
    pub prices: Arc<PriceList>,
    pub vault: Arc<Vault>,
    pub storage: Arc<Storage>,
    pub pageservers: Arc<Pageservers>,
    pub hosts: Arc<Hosts>,
    pub metrics: Arc<Metrics>,
    pub locks: Arc<ProjectLocks>,
    pub state_changes: Arc<StateChanges>,
    pub pauses: Arc<Pauses>,
    pub main_database: Arc<MainDatabase>,
    pub keys: Arc<BootstrapKeys>,
    pub audit_log: Arc<AuditLog>,
    pub host_registry: Arc<HostRegistry>,
    pub pending: Arc<PendingTimelines>,
    pub later_timelines: Arc<LaterTimelines>,
    pub runs: Arc<ComputeRuns>,
    pub meters: Arc<Meters>,
    pub store_sizes: Arc<StoreSizes>,
    pub budgets: Arc<Budgets>,
    pub activity: Arc<Activity>,
    pub maintenance: Arc<MaintenanceWatch>,
    pub slots: Arc<SlotWatch>,
    pub direct_ports: Arc<DirectPorts>,
    pub known_roles: Arc<KnownRoles>,
    pub start_failures: Arc<StartFailures>,
    pub followers: Arc<Followers>,
    pub starter: Arc<Starter>,
    pub compute_moves: Arc<ComputeMoves>,
    pub stopper: Arc<Stopper>,
    pub waker: Arc<Waker>,
    pub states: Arc<StateFeed>,
    pub logins: Arc<Logins>,
    pub tiers: Arc<Tiers>,
    pub roles: Arc<Roles>,
    pub endpoints: Arc<Endpoints>,
    pub deletions: Arc<Deletions>,
    pub branches: Arc<Branches>,
    pub restorer: Arc<Restorer>,
    pub projects: Arc<Projects>,
    pub publishing: Arc<Publishing>,
    pub point_in_time: Arc<PointInTime>,
    pub snapshots: Arc<Snapshots>,
    pub replicas: Arc<Replicas>,
    pub extensions: Arc<Extensions>,
    pub project_extensions: Arc<ProjectExtensions>,
}

fn pageserver_settings(config: &Config) -> pageservers::Settings {
    pageservers::Settings {
        addresses: config.pageservers.clone(),
        safekeepers: config.safekeepers.clone(),
        full_for: config.minutes(2).unsigned_abs(),
        dwell: Duration::from_millis(config.move_dwell_ms),
    }
}

impl Core {
    /// Creates all components, and loads their state before any job runs or any request is answered.
    pub async fn open(config: Config, store: Store) -> anyhow::Result<Arc<Self>> {
        if let Some(secret) = config.signing_key_text() {
            passwords_key::restore_or_save(&store, &config.passwords_key_file(), secret).await?;
        }
        let core = Self::new(Arc::new(config), store)?;
        let failed = |problem: Problem| anyhow!(problem.message);
        core.host_registry.load().await.map_err(failed)?;
        core.pageservers.load().await.map_err(failed)?;
        core.start_failures.load().await.map_err(failed)?;
        core.extensions.load().await.map_err(failed)?;
        core.keys.enter_all().await?;
        // A budget that is used up has to refuse the very first start.
        core.budgets.review().await.map_err(failed)?;
        local_import::open(&core.config, &core.store, &core.storage, &core.direct_ports).await.map_err(failed)?;
        core.roles.superusers.warn_of_unexpected().await.map_err(failed)?;
        Ok(core)
    }

    fn new(config: Arc<Config>, store: Store) -> anyhow::Result<Arc<Self>> {
        let vault = Arc::new(Vault::open(&config.passwords_key_file())?);
        let hosts = Arc::new(Hosts::new(
            &config.hosts,
            config.signing_key()?.and(config.signing_key.clone()),
            &config.token.checked_source()?,
        )?);
        hosts.catalog.get_or_init(|| store.clone());
        let pageservers = Arc::new(Pageservers::new(pageserver_settings(&config), config.http()?, &store, &hosts));
        let storage = Arc::new(Storage::new(config.http()?, &pageservers, &config.safekeepers));
        let (zone, prices) = (config.zone()?, Arc::new(config.prices()?));
        let clock = Arc::new(ObservedClock::open(config.data_dir.join("observed-time.json")));
        let (metrics, locks) = (Arc::<Metrics>::default(), Arc::<ProjectLocks>::default());
        let (temporary, state_changes) = (Arc::<TemporaryComputes>::default(), Arc::<StateChanges>::default());
        let pauses = Arc::new(Pauses::new(&state_changes));
        let main_database = Arc::new(MainDatabase::new(&config));
        let keys = part!(BootstrapKeys: config, store);
        let audit_log = Arc::new(AuditLog::new(&config, &store, &clock));
        let host_registry = part!(HostRegistry: store, hosts);
        let pending = Arc::new(PendingTimelines::new(&store, &config.catalog));
        let later_timelines = Arc::new(LaterTimelines::new(&config, &store, &storage, &locks, &pending));
        let runs = Arc::new(ComputeRuns::new(&store, &hosts, &metrics));
        let meters = Arc::new(Meters::new(&store, &storage));
        let store_sizes = Arc::new(StoreSizes::new(&config)?);
        let budgets = Arc::new(Budgets::new(&store, &prices));
        let activity = Arc::new(Activity::new(&config, &store, &zone));
        let maintenance = Arc::new(MaintenanceWatch::new(&config, &zone, &hosts, &budgets));
        let slots = Arc::new(SlotWatch::new(&store, &hosts, &state_changes));
        let removals = part!(Removals: store, pending, runs);
        let state = Arc::<direct_ports::State>::default();
        let direct_ports = part!(DirectPorts: store, hosts, runs, pending, later_timelines, state);
        let known_roles = Arc::new(KnownRoles::new(&store, &hosts, &direct_ports, &pauses));
        let start_failures = Arc::new(StartFailures::new(&config, &store, &hosts));
        let launcher = part!(Launcher: config, store, vault, pageservers, hosts, runs, direct_ports, pauses,
            start_failures, later_timelines);
        let followers = part!(Followers: store, hosts, pending, runs, known_roles, launcher);
        let starter = part!(Starter: store, storage, hosts, locks, pending, budgets, known_roles, launcher, followers);
        let move_registry = Arc::<MoveRegistry>::default();
        let compute_moves = part!(ComputeMoves: store, hosts, locks, launcher, starter, move_registry);
        let stopper = part!(Stopper: store, hosts, runs, activity, slots, direct_ports, known_roles);
        let waker = part!(Waker: store, locks, temporary, state_changes, pauses, activity, direct_ports, start_failures,
            launcher, starter);
        let states = Arc::new(StateFeed::new(&store, &state_changes, &slots, &launcher));
        let logins = part!(Logins: config, store, hosts, temporary, main_database, pauses, budgets, known_roles, waker);
        let tiers = Arc::new(Tiers::new(&store, &hosts, &locks, &starter));
        let superusers = part!(Superusers: config, store);
        let roles = part!(Roles: superusers, store, vault, hosts, locks, known_roles, followers, starter);
        let endpoints = part!(Endpoints: config, store, hosts, locks, pending, direct_ports, starter, stopper);
        let deletions = part!(Deletions: config, store, locks, pending, runs, budgets, known_roles);
        let branches = part!(Branches: store, storage, locks, pending, removals, known_roles, starter, deletions);
        let restorer = part!(Restorer: store, storage, hosts, locks, pauses, pending, runs, known_roles, starter,
            deletions);
        let projects = part!(Projects: config, store, vault, storage, hosts, locks, pending, budgets, known_roles,
            launcher, deletions);
        let publishing = part!(Publishing: store, hosts, locks, slots, starter);
        let point_in_time = part!(PointInTime: superusers, budgets, store, storage, hosts, temporary, pending,
            direct_ports, launcher);
        let snapshots = part!(Snapshots: store, vault, storage, locks, pending, known_roles, deletions);
        let replicas = part!(Replicas: store, hosts, locks, stopper, roles, superusers);
        let changing = Arc::<tokio::sync::Mutex<()>>::default();
        let spares = Arc::new(SpareBundles::new(&config));
        let extensions = part!(Extensions: config, store, hosts, spares, changing);
        let project_extensions = part!(ProjectExtensions: store, hosts, locks, known_roles, starter, extensions);
        Ok(part!(Self: config, store, zone, prices, vault, storage, hosts, metrics, locks, state_changes, clock,
            main_database, keys, host_registry, pending, runs, meters, budgets, activity, maintenance, slots,
            direct_ports, known_roles, start_failures, followers, starter, stopper, waker, states, logins, tiers, roles,
            endpoints, deletions, branches, restorer, projects, publishing, point_in_time, snapshots, replicas, pauses,
            pageservers, extensions, project_extensions, audit_log, store_sizes, later_timelines, compute_moves))
    }
}
