//! The background task that encrypts the objects of this pageserver's tenants, after encryption has been enabled or a
//! key has been replaced.
//!
//! It keeps no state on disk: it surveys the store at each start, and whenever the cluster's keys change.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use futures::future::BoxFuture;
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::{
    ObjectInfo,
    encryption::Scope,
    item::{self, Item},
};
use ogel_storage_api::pageserver::EncryptionProgress;
use ogel_util::Backoff;

use super::{Pageserver, TimelineUnavailable};
use crate::{
    layer::file::HEADER_MAGIC,
    remote::{
        NewestClaim,
        claim::{Decision, Insistence},
        encryption::{Outdated, Survey, reencrypt_wal, tenants},
    },
    timeline::{LAYERS_FOLDER, WAL_PREFIX_FILE},
};

/// Between two listings of the cluster's keys.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Between two passes. The delay doubles while they make no progress.
const RETRY_DELAYS: Backoff = Backoff::from_millis(1_000, 600_000);

#[derive(Default)]
struct Task {
    /// The listing of the cluster's keys for which `pending` was filled.
    listing: Option<BTreeSet<String>>,
    /// The tenants that may have outdated objects, with the number of these and their bytes.
    pending: BTreeMap<TenantId, (u64, u64)>,
}

/// Removes the unencrypted files of a tenant whose objects are all encrypted. A move, for example, leaves such files
/// behind. Blocks.
fn remove_unencrypted(timelines: &Path) -> io::Result<()> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    for timeline in entries(timelines) {
        let is_unencrypted = |path: &std::path::PathBuf| {
            let mut magic = [0; HEADER_MAGIC.len()];
            File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *HEADER_MAGIC
        };
        let layers: Vec<_> = entries(&timeline.join(LAYERS_FOLDER)).filter(is_unencrypted).collect();
        // The prefix of a timeline that is being created has no unencrypted layer beside it.
        let prefix = (!layers.is_empty()).then(|| timeline.join(WAL_PREFIX_FILE));
        for path in prefix.into_iter().chain(layers) {
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

impl Pageserver {
    /// The progress of the task.
    pub fn encryption_progress(&self) -> EncryptionProgress {
        EncryptionProgress { is_enabled: self.store.is_encrypting(), ..self.encryption.lock().clone() }
    }

    /// Runs until shutdown begins.
    pub fn run_encryption(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.follows_copies {
                self.encryption.lock().is_surveyed = true;
            }
            tokio::select! {
                () = self.encrypt_forever(), if self.store.is_encrypting() && !self.follows_copies => {}
                () = self.shutdown.wait() => {}
            }
        })
    }

    async fn encrypt_forever(&self) {
        let (mut task, mut delay, mut retry_at) = (Task::default(), RETRY_DELAYS.min, Instant::now());
        loop {
            let has_changed = self.notice_key_change(&mut task).await.unwrap_or_else(|error| {
                self.note_encryption_error(&error);
                false
            });
            if has_changed || !task.pending.is_empty() && retry_at <= Instant::now() {
                let before = task.pending.clone();
                self.encryption_pass(&mut task).await;
                let is_stuck = !has_changed && task.pending == before;
                delay = if is_stuck { RETRY_DELAYS.after(delay) } else { RETRY_DELAYS.min };
                retry_at = Instant::now() + delay;
            }
            super::health::ENCRYPTION.report("", &self.encryption.lock().error.as_ref().map_or(Ok(()), Err));
            tokio::time::sleep(if task.pending.is_empty() { POLL_INTERVAL } else { delay.min(POLL_INTERVAL) }).await;
        }
    }

    fn note_encryption_error(&self, error: &anyhow::Error) {
        let error = format!("{error:#}");
        tracing::warn!(error, "could not encrypt older objects; will retry");
        self.encryption.lock().error = Some(error);
    }

    async fn notice_key_change(&self, task: &mut Task) -> anyhow::Result<bool> {
        let listing = Some(self.store.list_all(item::KEYS).await?.into_iter().map(|object| object.key).collect());
        if task.pending.is_empty() {
            self.encryption.lock().error = None;
        }
        if listing == task.listing {
            return Ok(false);
        }
        self.encryption.lock().is_surveyed = false;
        task.pending = tenants(&self.store).await?.into_iter().map(|tenant| (tenant, (0, 0))).collect();
        task.listing = listing;
        Ok(true)
    }

    /// Surveys all pending tenants first, so that the progress shows the total. One failure does not stop the others.
    async fn encryption_pass(&self, task: &mut Task) {
        let mut failure = None;
        for rewrites in [false, true] {
            for tenant in Vec::from_iter(task.pending.keys().copied()) {
                if let Err(error) = self.encrypt_tenant(task, tenant, rewrites).await {
                    failure = Some(error.context(format!("tenant {tenant}")));
                }
            }
            self.encryption.lock().is_surveyed |= failure.is_none();
        }
        match failure {
            Some(error) => self.note_encryption_error(&error),
            None => self.encryption.lock().error = None,
        }
    }

    async fn survey_tenant(&self, task: &mut Task, tenant: TenantId) -> anyhow::Result<Survey> {
        let survey = Survey::of(&self.store, tenant).await?;
        if let Some(problem) = Survey::key_problem(&survey.missing_keys, tenant).filter(|_| survey.has_timelines) {
            bail!(problem);
        }
        let scope = Scope::Tenant(tenant);
        // Flushes and compaction do not ask the store for a newer key.
        if let Some(used) = self.store.last_current_key(scope).filter(|_| survey.has_timelines)
            && survey.keys.last().is_some_and(|newest| newest.id.number > used.id.number)
        {
            let current = self.store.current_key(scope).await?;
            ensure!(current.is_some_and(|key| key.id.number > used.id.number), "the newest key is not loaded yet");
        }
        if survey.outdated.iter().all(|one| one.key_number > 0) {
            let directory = self.timelines_folder(tenant);
            ogel_service::task::spawn_blocking(move || remove_unencrypted(&directory)).await??;
        }
        let bytes = survey.outdated.iter().map(|one| one.object.size_bytes).sum();
        match survey.outdated.len() {
            0 => task.pending.remove(&tenant),
            count => task.pending.insert(tenant, (count as u64, bytes)),
        };
        let mut progress = self.encryption.lock();
        (progress.pending_objects, progress.pending_bytes) =
            task.pending.values().fold((0, 0), |sum, (count, bytes)| (sum.0 + count, sum.1 + bytes));
        Ok(survey)
    }

    /// The tenant of another pageserver stays pending, because it may be moved here.
    async fn encrypt_tenant(&self, task: &mut Task, tenant: TenantId, rewrites: bool) -> anyhow::Result<()> {
        let survey = self.survey_tenant(task, tenant).await?;
        if !rewrites || survey.outdated.is_empty() {
            return Ok(());
        }
        let owner = NewestClaim::find(&self.store, tenant).await?;
        if !matches!(owner.decide(self.claimant(), Insistence::IfOurs), Decision::Claim(..)) {
            return Ok(());
        }
        let mut timelines = BTreeMap::<TimelineId, Vec<&ObjectInfo>>::new();
        for Outdated { timeline, object, .. } in &survey.outdated {
            timelines.entry(*timeline).or_default().push(object);
        }
        let mut outcome = Ok(());
        for (timeline, objects) in timelines {
            let layers = self.reencrypt_layers((tenant, timeline), survey.oldest_number()).await;
            outcome = outcome.and(layers.with_context(|| format!("timeline {timeline}")));
            for object in objects.into_iter().filter(|object| Item::of(&object.key) != Some(Item::Layer)) {
                let rewritten = reencrypt_wal(&self.store, object).await;
                outcome = outcome.and(rewritten.map(|()| self.note_rewritten(object.size_bytes)));
            }
            let cached = self.timelines_folder(tenant).join(timeline.to_string()).join(WAL_PREFIX_FILE);
            let _usually_missing = tokio::fs::remove_file(cached).await;
        }
        self.survey_tenant(task, tenant).await?;
        outcome
    }

    fn note_rewritten(&self, size_bytes: u64) {
        let mut progress = self.encryption.lock();
        progress.pending_objects = progress.pending_objects.saturating_sub(1).max(1); // 0 only after a survey
        progress.pending_bytes = progress.pending_bytes.saturating_sub(size_bytes);
    }

    /// Opening the timeline also deletes the layers that earlier generations have left behind.
    async fn reencrypt_layers(&self, (tenant, id): (TenantId, TimelineId), oldest_number: u32) -> anyhow::Result<()> {
        let timeline = match self.attached(tenant, id).await {
            Err(TimelineUnavailable::Unknown(..) | TimelineUnavailable::Elsewhere(..)) => return Ok(()),
            timeline => timeline?,
        };
        let key = self.store.current_key(Scope::Tenant(tenant)).await?;
        ensure!(key.is_some_and(|key| key.id.number >= oldest_number), "the newest key is not loaded yet");
        let mut outcome = Ok(());
        for desc in timeline.layers_to_reencrypt(oldest_number) {
            let (shutdown, used, size_bytes) = (self.shutdown.clone(), timeline.clone(), desc.size_bytes);
            let must_stop = move || {
                shutdown.has_begun() || used.closing.has_begun() || used.store().tenant().standing().is_paused()
            };
            if must_stop() {
                return outcome;
            }
            let used = timeline.clone();
            let rewritten = ogel_service::task::spawn_blocking(move || used.reencrypt_layer(&desc, &must_stop)).await?;
            outcome = outcome.and(rewritten.map(|()| self.note_rewritten(size_bytes)));
            // While the store is unavailable, copies would otherwise fill the disk.
            tokio::select! {
                durable = timeline.published().durable() => durable?,
                () = timeline.closing.wait() => {}
            }
        }
        outcome
    }
}
