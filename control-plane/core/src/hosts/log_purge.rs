//! Deletes the server logs of endpoints that no longer exist and cannot be undeleted (G4). Comparing each host's list
//! with the catalog also covers a host that was unreachable at the time of the purge.

use std::sync::Arc;

use control_plane_catalog::{Store, problem::Problem};
use futures::future::join_all;
use ogel_api::{
    host::HostState,
    server_log::{RETAINED_PATH, RetainedLogs},
};

use super::{ANSWER_TIMEOUT, Hosts};
use crate::{Core, jobs::runner::BackgroundJob};

const UNKNOWN: &str =
    "SELECT value FROM json_each(?) EXCEPT SELECT id FROM endpoint EXCEPT SELECT id FROM deleted_endpoint";

pub struct LogPurge {
    store: Store,
    hosts: Arc<Hosts>,
}

impl LogPurge {
    pub fn new(core: &Core) -> Self {
        Self { store: core.store.clone(), hosts: core.hosts.clone() }
    }

    async fn purge_on(&self, host: &str) -> Result<(), Problem> {
        // A host of an earlier release lacks the route.
        let listed = self.hosts.http.within(ANSWER_TIMEOUT).get_if_found::<RetainedLogs>(host, RETAINED_PATH).await?;
        let Some(RetainedLogs { ids }) = listed.filter(|listed| !listed.ids.is_empty()) else { return Ok(()) };
        let unknown = self.store.with_late_copy(move |tx| {
            let mut query = tx.prepare_cached(UNKNOWN)?;
            let rows = query.query_map([serde_json::json!(ids).to_string()], |row| row.get(0))?;
            Ok(rows.collect::<Result<Vec<String>, _>>()?)
        });
        let unknown = unknown.await?;
        if !unknown.is_empty() {
            // A failover could still undo the purge (H97).
            self.store.until_copied().await?;
        }
        for id in unknown {
            self.hosts.http.delete::<RetainedLogs>(host, &format!("{RETAINED_PATH}/{id}")).await?;
        }
        Ok(())
    }
}

impl BackgroundJob for LogPurge {
    const NAME: &'static str = "log_purge";
    const FAILURE: &'static str = "could not delete the server logs of purged branches";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let hosts = self.hosts.known();
        let responding = hosts.iter().filter(|host| host.state == HostState::Answers);
        join_all(responding.map(|host| self.purge_on(&host.address))).await.into_iter().collect()
    }
}
