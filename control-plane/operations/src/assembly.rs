//! Creates the components of this crate.

use std::{ops::Deref, sync::Arc};

use control_plane_catalog::Store;
use control_plane_core::{Core, config::Config, part};

use crate::{
    advice::Advisor,
    history::RowHistory,
    imports::{Drivers, Imports},
    masked::{MaskedProjects, Refresher, Running, Sources},
    notifications::Notifications,
    restore_tests::RestoreTests,
    series::{Series, gauges::Gauges},
    sql::{Sessions, SqlTargets},
    upgrades::{UnderWay, Upgrades},
};

/// All components of the control plane. It dereferences to those of the core.
pub struct Parts {
    core: Arc<Core>,
    pub series: Arc<Series>,
    pub gauges: Arc<Gauges>,
    pub restore_tests: Arc<RestoreTests>,
    pub upgrades: Arc<Upgrades>,
    pub imports: Arc<Imports>,
    pub masked: Arc<MaskedProjects>,
    pub notifications: Arc<Notifications>,
    pub sql: Arc<Sessions>,
    pub history: Arc<RowHistory>,
    pub advisor: Arc<Advisor>,
}

impl Deref for Parts {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl Parts {
    pub async fn open(config: Config, store: Store) -> anyhow::Result<Arc<Self>> {
        Self::new(&Core::open(config, store).await?)
    }

    pub(crate) fn new(core: &Arc<Core>) -> anyhow::Result<Arc<Self>> {
        let Core { config, store, vault, storage, hosts, metrics, locks, state_changes, pauses, pending, .. } = &**core;
        let Core { runs, budgets, activity, direct_ports, known_roles, starter, waker, logins, .. } = &**core;
        let Core { projects, branches, publishing, point_in_time, replicas, roles, .. } = &**core;
        let series = Arc::new(Series::open(config, store, hosts, storage)?);
        let gauges = Arc::new(Gauges::new(store, &series, replicas));
        let restore_tests = Arc::new(RestoreTests::new(store, storage, hosts, point_in_time));
        let (under_way, drivers) = (Arc::<UnderWay>::default(), Arc::<Drivers>::default());
        let upgrades = part!(Upgrades: config, store, vault, storage, hosts, metrics, locks, state_changes, pauses,
            pending, runs, budgets, activity, direct_ports, known_roles, starter, waker, branches, under_way);
        let imports = part!(Imports: config, store, vault, hosts, known_roles, waker, projects, branches, publishing,
            roles, drivers);
        let (Core { restorer, project_extensions, .. }, running) = (&**core, Arc::<Running>::default());
        let sources = part!(Sources: store, vault, hosts, point_in_time);
        let refresher = part!(Refresher: store, storage, hosts, pending, runs, budgets, starter, restorer,
            project_extensions, sources);
        let masked = part!(MaskedProjects: store, projects, sources, refresher, running);
        let notifications = Arc::new(Notifications::new(config, store, vault));
        let targets = part!(SqlTargets: store, vault, hosts, known_roles, waker, logins, point_in_time);
        let sql = Arc::new(Sessions::new(config, activity, &targets));
        let history = part!(RowHistory: store, storage, hosts, activity, point_in_time, targets);
        let advisor = Advisor::new(store, hosts, point_in_time);
        Ok(
            part!(Self: core, series, gauges, restore_tests, upgrades, imports, masked, notifications, sql, history, advisor),
        )
    }
}
