//! Repairs an object store that has returned to an older state, from the local disk (H143).
//!
//! - `compare`: whether the store lacks something that a timeline's journal records.
//! - `upload`: stores that state again, or refuses to open the timeline.
//!
//! Each timeline is compared when it is opened, before its files are evicted, and by `ogel recover`. Each upload checks
//! that the previous one is still there. Once any of them notices a rollback, all timelines are compared.

mod compare;
mod upload;

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{StreamExt, stream};
use ogel_ids::{TenantId, TimelineId};

pub(super) use self::upload::RepairError;
use super::{
    Pageserver, TimelineUnavailable,
    eviction::named_folders,
    health::{STORE_ROLLBACK, Subject},
};
use crate::remote::{
    AttachError,
    layout::TENANTS,
    local::{LocalRecords, journal},
};

type Id = (TenantId, TimelineId);

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const PARALLEL_CHECKS: usize = 8;
/// A rollback loses the latest uploads first, so a start compares only this many of the last written timelines.
const CHECKED_AT_START: usize = 8;

impl Pageserver {
    /// Looks for a rollback once, and repairs all timelines whenever one is noticed, until shutdown begins.
    pub(super) async fn run_store_checks(self: Arc<Self>) {
        STORE_ROLLBACK.report_all([]);
        let checks = async {
            let Some(records) = &self.local_records else { return std::future::pending().await };
            tokio::join!(self.check_latest_uploads(records), self.check_on_request(records));
        };
        tokio::select! {
            () = checks => {}
            () = self.shutdown.wait() => {}
        }
    }

    async fn check_latest_uploads(self: &Arc<Self>, records: &LocalRecords) {
        for id in self.recorded_timelines().await.into_iter().take(CHECKED_AT_START) {
            // The jobs that write to the store report its outage.
            while let Err(AttachError::Store(_)) = self.is_store_outdated(records, id).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn check_on_request(self: &Arc<Self>, records: &LocalRecords) {
        loop {
            records.until_check_requested().await;
            let mut pending = self.recorded_timelines().await;
            while !pending.is_empty() {
                let checks: Vec<_> = pending.into_iter().map(|id| self.clone().failure_of_repair(id)).collect();
                let results: Vec<_> = stream::iter(checks).buffer_unordered(PARALLEL_CHECKS).collect().await;
                let failures: Vec<(Id, String)> = results.into_iter().flatten().collect();
                pending = failures.iter().map(|(id, _)| *id).collect();
                STORE_ROLLBACK.report_all(failures.into_iter().map(|(id, why)| (Subject(id.0, id.1).to_string(), why)));
                if !pending.is_empty() {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    // A request during the wait concerns the timelines that have passed, too.
                    if records.take_check_request() {
                        pending = self.recorded_timelines().await;
                    }
                }
            }
            if let Err(error) = records.finish_check() {
                tracing::warn!(%error, "could not record that the object store was checked");
            }
        }
    }

    async fn failure_of_repair(self: Arc<Self>, id: Id) -> Option<(Id, String)> {
        match self.repair_store(id.0, id.1).await.err()? {
            TimelineUnavailable::Elsewhere(..) => {
                let node = self.node_id;
                let why = format!(
                    "pageserver {node} has a later state than the object store, but no longer owns the project; hint: \
                     move the project to it with `ogel pageserver move`"
                );
                Some((id, why))
            }
            TimelineUnavailable::Unknown(..) => None,
            error => Some((id, error.to_string())),
        }
    }

    /// Uploads whatever the store has lost of a timeline. That opens the timeline, and may reopen its tenant.
    pub async fn repair_store(self: &Arc<Self>, tenant: TenantId, id: TimelineId) -> Result<(), TimelineUnavailable> {
        let Some(records) = &self.local_records else { return Ok(()) };
        let held = self.tenants.get(tenant).claim();
        let outdated = self.is_store_outdated(records, (tenant, id)).await;
        self.tenants.forget_unknown(tenant);
        match outdated {
            Ok(true) => {}
            // Opening the timeline reports a corrupt manifest.
            Ok(false) | Err(AttachError::Damaged { .. }) => return Ok(()),
            Err(error) => return Err(TimelineUnavailable::NotNow(id, error.to_string().into())),
        }
        if let Some(claim) = held {
            let writer = records.journal(tenant, id).await.map(|recorded| recorded.head.writer);
            if writer.as_deref() == Some(claim.writer()) {
                claim.note_rollback();
            }
            if claim.is_rolled_back() {
                self.reopen(&claim).await;
            }
        }
        self.attached(tenant, id).await.map(drop)
    }

    /// The timelines that have a journal, the last written first.
    async fn recorded_timelines(self: &Arc<Self>) -> Vec<Id> {
        let this = self.clone();
        let list = move || {
            let mut found: Vec<(Reverse<SystemTime>, Id)> = Vec::new();
            for tenant in named_folders::<TenantId>(&this.folder.path().join(TENANTS)) {
                let directory = this.timelines_folder(tenant);
                found.extend(named_folders::<TimelineId>(&directory).into_iter().filter_map(|id| {
                    let file = directory.join(id.to_string()).join(journal::FILE_NAME);
                    Some((Reverse(file.metadata().ok()?.modified().ok()?), (tenant, id)))
                }));
            }
            found.sort_unstable();
            found.into_iter().map(|(_, id)| id).collect()
        };
        ogel_service::task::spawn_blocking(list).await.unwrap_or_default()
    }
}
