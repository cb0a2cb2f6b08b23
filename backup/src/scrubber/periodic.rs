//! The scrub as a background job of the pageserver, and the repairs that the backup service adds.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use ogel_ids::{NodeId, TenantId};
use ogel_object_store::{ObjectStore, encryption::Scope};
use ogel_service::{durable_file, health::Job};
use pageserver::{
    keyspace::Timestamp,
    remote::{AttachError, NewestClaim, layout},
};
use serde::{Deserialize, Serialize};

use super::{Outcome, Repair, Scrubber, Selection, Sources, reports, survey};
use crate::scrub::is_due;

const FILE: &str = "scrub.json";
const VERSION: u32 = 1;
const PASS_INTERVAL: Duration = Duration::from_secs(600);
/// How often in each period a tenant's objects are listed, which finds the missing ones without reading the others.
const LISTINGS_PER_PERIOD: i64 = 30;
/// Damaged objects are read again after this time, because they may have been repaired or become obsolete.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// A repair by another process is noticed after this time.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(10);
/// Uploads count as abandoned after a day.
const SWEEP_INTERVAL: Duration = Duration::from_secs(86_400);
/// A restart repeats the work of at most this time, and of a few objects.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The progress of the scrub. If its file is lost, the schedule continues from the current time.
#[derive(Serialize, Deserialize)]
struct Schedule {
    version: u32,
    /// The scopes that were due up to this time are finished or pending. Microseconds since 2000.
    scheduled_until_us: i64,
    /// By the directory of a scope's keys: the last object that is done, or the empty string.
    pending: BTreeMap<String, String>,
}

/// Scrubs each tenant of a pageserver, and the cluster's own objects, once in a period.
pub struct PeriodicScrub {
    store: ObjectStore,
    node_id: NodeId,
    data_dir: PathBuf,
    period: Duration,
    schedule: Schedule,
    rechecked_at: Option<Instant>,
    /// When abandoned uploads were last removed.
    swept_at: Option<Instant>,
    /// The tenants whose listing is due. After a restart, they wait for the next one.
    to_list: BTreeSet<TenantId>,
}

impl PeriodicScrub {
    /// Continues the schedule in the pageserver's data directory.
    pub fn new(store: ObjectStore, node_id: NodeId, data_dir: PathBuf, period: Duration) -> Self {
        let stored = fs::read(data_dir.join(FILE)).ok().and_then(|text| serde_json::from_slice::<Schedule>(&text).ok());
        let new = || Schedule { version: VERSION, scheduled_until_us: Timestamp::now().0, pending: BTreeMap::new() };
        let schedule = stored.filter(|stored| stored.version == VERSION).unwrap_or_else(new);
        Self {
            store,
            node_id,
            data_dir,
            period,
            schedule,
            rechecked_at: None,
            swept_at: None,
            to_list: BTreeSet::new(),
        }
    }

    /// The pause before each pass.
    pub fn interval(&self) -> Duration {
        self.period.min(PASS_INTERVAL)
    }

    /// Keeps reporting the objects that are known to be damaged. A pass can take days, and a restart forgets its
    /// result. Other jobs report an outage of the store.
    pub fn report_known_damage(&self, job: Job) -> impl Future<Output = ()> + use<> {
        let (store, interval) = (self.store.clone(), self.interval());
        async move {
            loop {
                let known = reports::list(&store).await.map(|reported| check_none(&reported));
                known.iter().for_each(|known| job.report("the object store", known));
                let is_intact = matches!(known, Ok(Ok(())));
                tokio::time::sleep(if is_intact { interval } else { interval.min(DAMAGE_INTERVAL) }).await;
            }
        }
    }

    /// Scrubs what is due. Fails while any object of the store is known to be missing or corrupt.
    pub async fn pass(&mut self) -> anyhow::Result<()> {
        self.add_due(Timestamp::now()).await?;
        let (store, file) = (self.store.clone(), self.data_dir.join(FILE));
        let save = |schedule: &Schedule| -> anyhow::Result<()> {
            let saved = durable_file::replace(&file, &serde_json::to_vec(schedule)?);
            saved.with_context(|| format!("could not write {}", file.display()))
        };
        let mut scrubber = Scrubber::new(&store, Sources::new(Some(self.data_dir.clone()), None)).await?;
        scrubber.is_throttled = true;
        if self.rechecked_at.is_none_or(|at| at.elapsed() >= RECHECK_INTERVAL.min(self.period)) {
            scrubber.scrub_reported().await;
            self.rechecked_at = Some(Instant::now());
        }
        while let Some(tenant) = self.to_list.pop_first() {
            if self.is_ours(Scope::Tenant(tenant)).await? {
                let listed = store.list_all(&layout::timelines(tenant)).await?;
                let listed = listed.into_iter().map(|object| (object.key, object.size_bytes)).collect();
                scrubber.scrub(Scope::Tenant(tenant), Selection::Unlisted(&listed), &mut |_| {}).await;
            }
        }
        let mut saved_at = Instant::now();
        for (directory, last) in self.schedule.pending.clone() {
            let scope = Scope::of(&directory);
            let is_ours = self.is_ours(scope).await?;
            let mut progress = |key: &str| {
                self.schedule.pending.insert(directory.clone(), key.to_owned());
                if saved_at.elapsed() >= SAVE_INTERVAL {
                    let _the_last_save_reports_it = save(&self.schedule);
                    saved_at = Instant::now();
                }
            };
            if !is_ours || scrubber.scrub(scope, Selection::After(&last), &mut progress).await {
                self.schedule.pending.remove(&directory);
            }
        }
        if self.swept_at.is_none_or(|at| at.elapsed() >= SWEEP_INTERVAL) {
            match store.remove_abandoned_uploads().await {
                Ok(_) => self.swept_at = Some(Instant::now()),
                Err(error) => scrubber.outcome.failures.push(format!("could not remove abandoned uploads: {error}")),
            }
        }
        let (finished, saved) = (finish(&store, scrubber.outcome).await, save(&self.schedule));
        finished.and(saved)
    }

    async fn add_due(&mut self, now: Timestamp) -> anyhow::Result<()> {
        let (since, period_s) = (Timestamp(self.schedule.scheduled_until_us), self.period.as_secs().cast_signed());
        for scope in survey::scopes(&self.store).await? {
            let directory = scope.directory();
            if is_due(&directory, (since, now), period_s) {
                self.schedule.pending.entry(directory).or_default();
            } else if let Scope::Tenant(tenant) = scope
                && is_due(&directory, (since, now), period_s / LISTINGS_PER_PERIOD)
            {
                self.to_list.insert(tenant);
            }
        }
        self.schedule.scheduled_until_us = now.0;
        Ok(())
    }

    async fn is_ours(&self, scope: Scope) -> Result<bool, AttachError> {
        let Scope::Tenant(tenant) = scope else { return Ok(true) };
        match NewestClaim::find(&self.store, tenant).await {
            // The scrub reports that record.
            Err(AttachError::Damaged { .. }) => Ok(true),
            found => Ok(found?.owner().node_id == Some(self.node_id)),
        }
    }
}

/// One pass of the backup service: repairs the reported objects from the newest backup. Fails while any remain.
pub async fn repair_reported(store: &ObjectStore, repository: &ObjectStore) -> anyhow::Result<()> {
    let mut scrubber = Scrubber::new(store, Sources::new(None, Some(Ok(repository.clone())))).await?;
    if scrubber.reported.is_empty() {
        return Ok(());
    }
    scrubber.scrub_reported().await;
    finish(store, scrubber.outcome).await
}

async fn finish(store: &ObjectStore, outcome: Outcome) -> anyhow::Result<()> {
    for Repair { object, source } in &outcome.repaired {
        tracing::warn!(object, ?source, "replaced a missing or corrupt object in the object store");
    }
    if let Some(failure) = outcome.failures.first() {
        bail!("{failure}");
    }
    check_none(&reports::list(store).await?)
}

fn check_none(reported: &BTreeSet<String>) -> anyhow::Result<()> {
    ensure!(
        reported.is_empty(),
        "{} objects in the object store are missing or corrupt, such as {}; hint: run `ogel store scrub`",
        reported.len(),
        reported.first().map_or("", String::as_str)
    );
    Ok(())
}
