//! Fails over the running projects of a lost pageserver, switches computes to their project's pageserver, and runs
//! moves. Each project has its own task, so that one which hangs delays no other.

use std::{collections::HashSet, sync::Arc, time::Duration};

use control_plane_catalog::problem::Problem;
use ogel_ids::TenantId;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::sleep};

use super::Pageservers;
use crate::{Core, jobs::runner::BackgroundJob};

/// Projects that are claimed at once, which mostly waits for the object store. As many are switched meanwhile.
const PARALLEL: usize = 64;
/// The pause before a project is looked at again that could not be repaired.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct PageserverFailover {
    pageservers: Arc<Pageservers>,
    claims: Arc<Semaphore>,
    switches: Arc<Semaphore>,
    repairing: Arc<Mutex<HashSet<TenantId>>>,
    moving: Arc<Mutex<HashSet<TenantId>>>,
    /// The first failure since a round has found nothing amiss.
    failure: Arc<Mutex<Option<Problem>>>,
}

impl BackgroundJob for PageserverFailover {
    const NAME: &'static str = "pageserver_chores";
    const FAILURE: &'static str = "could not switch all computes to the pageserver of their project";
    const IS_CRITICAL: bool = true;
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        for tenant in self.pageservers.amiss() {
            if self.repairing.lock().insert(tenant) {
                ogel_service::task::spawn(self.clone().repair(tenant));
            }
        }
        for tenant in self.pageservers.plan_moves() {
            if self.moving.lock().insert(tenant) {
                ogel_service::task::spawn(self.clone().run_move(tenant));
            }
        }
        let mut failure = self.failure.lock();
        if self.repairing.lock().is_empty() {
            *failure = None;
        }
        failure.clone().map_or(Ok(()), Err)
    }
}

impl PageserverFailover {
    pub fn new(core: &Core) -> Self {
        Self {
            pageservers: core.pageservers.clone(),
            claims: Arc::new(Semaphore::new(PARALLEL)),
            switches: Arc::new(Semaphore::new(PARALLEL)),
            repairing: Arc::default(),
            moving: Arc::default(),
            failure: Arc::default(),
        }
    }

    async fn repair(self, tenant: TenantId) {
        let mended = async {
            let permit = self.claims.acquire().await;
            self.pageservers.settle(tenant).await?;
            drop(permit);
            let _permit = self.switches.acquire().await;
            self.pageservers.repair(tenant).await
        };
        if let Err(problem) = mended.await {
            self.failure.lock().get_or_insert(problem);
            sleep(RETRY_PAUSE).await;
        }
        self.repairing.lock().remove(&tenant);
    }

    async fn run_move(self, tenant: TenantId) {
        self.pageservers.run_move(tenant).await;
        self.moving.lock().remove(&tenant);
    }
}
