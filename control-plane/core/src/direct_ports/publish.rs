//! Keeps the direct ports published, and records the computes that their host has started or stopped.

use std::sync::Arc;

use control_plane_catalog::{Branch, Record, Store, problem::Problem};

use super::DirectPorts;
use crate::{Core, jobs::runner::BackgroundJob, roles::known_roles::KnownRoles};

pub struct PublishPorts {
    store: Store,
    direct_ports: Arc<DirectPorts>,
    known_roles: Arc<KnownRoles>,
}

impl BackgroundJob for PublishPorts {
    const NAME: &'static str = "local";
    const FAILURE: &'static str = "could not update the host's list of local branches and their ports";
    const IS_CRITICAL: bool = true;
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.direct_ports.publish().await?;
        self.give_doors_passwords().await
    }
}

impl PublishPorts {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            direct_ports: core.direct_ports.clone(),
            known_roles: core.known_roles.clone(),
        }
    }

    /// A door that was off, or did not start, when its branch was reset gets its passwords as soon as it is seen awake.
    async fn give_doors_passwords(&self) -> Result<(), Problem> {
        let query =
            "SELECT branch.* FROM (SELECT branch FROM password_due UNION SELECT branch FROM pending_revocation) AS due
                     JOIN branch ON branch.id = due.branch
                     JOIN endpoint ON endpoint.branch = branch.id WHERE direct_port IS NOT NULL AND is_awake";
        for due in self.store.with(move |tx| Branch::all(tx, query, [])).await? {
            self.known_roles.refresh_unless_hung(&due.project, &due.id).await?;
        }
        Ok(())
    }
}
