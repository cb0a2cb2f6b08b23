//! Timelines come from the object store, and are made in it.
//!
//! A timeline is attached when it is first asked for: the tenant is claimed if it was this pageserver's, then the
//! timeline's manifest is read and becomes the base of our generation. A timeline exists from the moment its first base
//! is durable: whatever a failed creation left beside it is garbage, and is taken out of the way by the next attempt.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use anyhow::Context;
use futures::{FutureExt, future::BoxFuture};
use ogel_ids::{Generation, TenantId, TimelineId};
use ogel_object_store::{StoreError, item::Item};

use super::{
    OrderError, Pageserver, TimelineSlot, TimelineUnavailable,
    store_rollback::RepairError,
    tenants::{Ownership, Tenant},
};
use crate::{
    layer::file::LayerError,
    manifest::Manifest,
    remote::{AttachError, NewestClaim, TenantStore, TimelineStore, UploadError, at_rest, claim::Insistence, layout},
    timeline::{Ancestor, CONTROL_FILE, InUse, LAYERS_FOLDER, ReadError, Timeline, WAL_PREFIX_FILE, remove_leftovers},
};

/// Why an attachment ended early.
enum Trouble {
    Unknown,
    Elsewhere(String),
    Passing(String),
    Lasting(String),
}

impl From<Trouble> for anyhow::Error {
    fn from(trouble: Trouble) -> Self {
        match trouble {
            Trouble::Unknown => anyhow::anyhow!("the timeline was deleted concurrently"),
            Trouble::Elsewhere(error) | Trouble::Passing(error) | Trouble::Lasting(error) => anyhow::anyhow!(error),
        }
    }
}

/// Whether what could not be read now may be read later.
fn is_passing(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        cause.downcast_ref::<ReadError>().is_some_and(ReadError::is_passing)
            || cause.downcast_ref::<LayerError>().is_some_and(LayerError::is_passing)
    })
}

impl From<AttachError> for Trouble {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::Damaged { .. } => Trouble::Lasting(error.to_string()),
            AttachError::Elsewhere { .. } | AttachError::AnotherFolder { .. } => Trouble::Elsewhere(error.to_string()),
            AttachError::Store(_) | AttachError::AnotherStore { .. } | AttachError::RolledBack { .. } => {
                Trouble::Passing(error.to_string())
            }
        }
    }
}

impl From<RepairError> for Trouble {
    fn from(error: RepairError) -> Self {
        match error {
            RepairError::Attach(error) => error.into(),
            // The operator may put the current store back at any time.
            other => Trouble::Passing(other.to_string()),
        }
    }
}

impl From<OrderError> for Trouble {
    fn from(error: OrderError) -> Self {
        match error {
            OrderError::Store(error) => error.into(),
            OrderError::Elsewhere(why) => Trouble::Elsewhere(why.to_string()),
            other => Trouble::Passing(other.to_string()),
        }
    }
}

impl From<StoreError> for Trouble {
    fn from(error: StoreError) -> Self {
        AttachError::from(error).into()
    }
}

impl Pageserver {
    /// The timeline, attached when it is not yet.
    pub async fn attached(&self, tenant: TenantId, id: TimelineId) -> Result<InUse, TimelineUnavailable> {
        match self.timeline(tenant, id) {
            Err(TimelineUnavailable::Unknown(..)) => {}
            known => return known,
        }
        let attached = self.attach(tenant, id).await;
        if !matches!(attached, Err(TimelineUnavailable::Elsewhere(..))) {
            self.finish_once(tenant).await;
            self.tenants.forget_unknown(tenant);
        }
        attached
    }

    /// The same, without looking for what earlier generations left unfinished.
    pub(super) async fn attach(&self, tenant: TenantId, id: TimelineId) -> Result<InUse, TimelineUnavailable> {
        let entry = self.tenants.get(tenant);
        let _attaching = entry.attaching.lock().await;
        self.attach_locked(&entry, tenant, id).await.map_err(|trouble| self.unavailable(tenant, id, trouble))
    }

    /// Carries on, once after each claim, what earlier generations left unfinished. While somebody makes or deletes a
    /// timeline, which may be the caller, that is left to the next one who opens a timeline.
    pub(super) fn finish_once(&self, tenant: TenantId) -> BoxFuture<'_, ()> {
        async move {
            let entry = self.tenants.get(tenant);
            if let Ok(_one_at_a_time) = entry.branching.try_lock()
                && entry.take_newly_claimed()
            {
                self.finish_interrupted(tenant).await;
            }
        }
        .boxed()
    }

    fn unavailable(&self, tenant: TenantId, id: TimelineId, trouble: Trouble) -> TimelineUnavailable {
        match trouble {
            Trouble::Unknown => TimelineUnavailable::Unknown(tenant, id),
            Trouble::Elsewhere(error) => TimelineUnavailable::Elsewhere(id, error.into()),
            Trouble::Passing(error) => {
                tracing::warn!(%tenant, timeline = %id, error, "could not attach the timeline because of a temporary failure");
                TimelineUnavailable::NotNow(id, error.into())
            }
            Trouble::Lasting(error) => {
                tracing::error!(%tenant, timeline = %id, error, "could not open the timeline; other timelines are not affected");
                let error: Arc<str> = error.into();
                self.timelines.write().insert((tenant, id), TimelineSlot::Broken(error.clone()));
                TimelineUnavailable::Broken(id, error)
            }
        }
    }

    /// Opens the timeline and its closed ancestors, oldest first. Resets can make that chain arbitrarily long.
    fn attach_locked<'a>(
        &'a self,
        entry: &'a Tenant,
        tenant: TenantId,
        id: TimelineId,
    ) -> BoxFuture<'a, Result<InUse, Trouble>> {
        async move {
            let (mut closed, mut seen, mut next, mut opened) = (Vec::new(), BTreeSet::new(), Some(id), None);
            while let Some(id) = next.take() {
                match self.timeline(tenant, id) {
                    Ok(timeline) => opened = Some(timeline),
                    Err(TimelineUnavailable::Unknown(..)) if seen.insert(id) => {
                        let (store, manifest) = self.load(entry, tenant, id).await?;
                        next = manifest.ancestor.map(|ancestor| ancestor.timeline);
                        closed.push((store, manifest));
                    }
                    Err(TimelineUnavailable::Unknown(..)) => {
                        return Err(Trouble::Lasting(format!("timeline {id} is its own ancestor")));
                    }
                    Err(other) => return Err(Trouble::Lasting(other.to_string())),
                }
            }
            for (store, manifest) in closed.into_iter().rev() {
                let link = opened.take().zip(manifest.ancestor);
                let ancestor = link.map(|(timeline, ancestor)| Ancestor { timeline, lsn: ancestor.lsn });
                opened = Some(self.open(manifest, store, ancestor, false).await?);
            }
            opened.ok_or(Trouble::Unknown)
        }
        .boxed()
    }

    /// Reads the manifest of a closed timeline.
    async fn load(
        &self,
        entry: &Tenant,
        tenant: TenantId,
        id: TimelineId,
    ) -> Result<(TimelineStore, Manifest), Trouble> {
        let is_unknown = matches!(entry.ownership(), Ownership::Unknown);
        if is_unknown && self.store.list_all(&layout::manifests(tenant, id)).await?.is_empty() {
            match &self.local_records {
                Some(records) if self.is_store_outdated(records, (tenant, id)).await? => {}
                _ => return Err(Trouble::Unknown), // a claim would be left behind for every wrong id
            }
        }
        let tenant_store = self.claim_if_ours(entry, tenant).await?;
        let (folder, closer) = (self.timelines_folder(tenant).join(id.to_string()), tenant_store.clone());
        match ogel_service::task::spawn_blocking(move || at_rest::take(&folder, &closer, id)).await.unwrap_or_default()
        {
            Some((last, manifest)) => Ok((TimelineStore::reopen(&tenant_store, last, &manifest), manifest)),
            None => Box::pin(self.load_stored(&tenant_store, id)).await,
        }
    }

    async fn load_stored(
        &self,
        claim: &Arc<TenantStore>,
        id: TimelineId,
    ) -> Result<(TimelineStore, Manifest), Trouble> {
        let stored = TimelineStore::load(claim, id).await?;
        if let Some(records) = &self.local_records
            && let Some(mut manifest) = self.upload_lost_state(records, (claim, id), stored.as_ref()).await?
        {
            manifest.forget_unstored_terms();
            return Ok(TimelineStore::begin_log(claim, manifest).await?);
        }
        let mut stored = stored.ok_or(Trouble::Unknown)?;
        // Only the base of a new log can differ from what is stored.
        if stored.last.generation != claim.generation {
            stored.manifest.forget_unstored_terms();
        }
        Ok(TimelineStore::continue_log(claim, stored).await?)
    }

    /// The newest claim of a tenant, which is never older than the last one of this data directory (H144).
    pub(super) async fn newest_claim(
        &self,
        tenant: TenantId,
        expected: Option<Generation>,
    ) -> Result<NewestClaim, AttachError> {
        match &self.local_records {
            Some(records) => Box::pin(records.newest_claim(tenant, expected)).await,
            None => NewestClaim::find_near(&self.store, tenant, expected).await,
        }
    }

    /// Claims the generation after `newest`.
    pub(super) async fn claim_next(
        &self,
        tenant: TenantId,
        newest: NewestClaim,
        insistence: Insistence,
    ) -> Result<Arc<TenantStore>, AttachError> {
        match &self.local_records {
            Some(records) => Box::pin(records.claim(tenant, newest, self.claimant(), insistence)).await,
            None => TenantStore::attach_behind(&self.store, tenant, newest, self.claimant(), insistence).await,
        }
    }

    /// This process's claim, made now if the tenant was this pageserver's or nobody's. The caller holds `attaching`.
    pub(super) async fn claim_if_ours(&self, entry: &Tenant, tenant: TenantId) -> Result<Arc<TenantStore>, OrderError> {
        match entry.ownership() {
            Ownership::Claimed(claim) => {
                return claim.fenced().cloned().map_or(Ok(claim), |by| Err(AttachError::from(by).into()));
            }
            Ownership::Elsewhere(why) => return Err(OrderError::Elsewhere(why)),
            Ownership::Unknown => {}
        }
        let newest = self.newest_claim(tenant, None).await?;
        let claimed = self.claim_next(tenant, newest, Insistence::IfOurs).await.map_err(OrderError::from);
        match &claimed {
            Ok(claim) => self.adopt(entry, claim.clone()),
            Err(OrderError::Elsewhere(why)) => entry.set_ownership(Ownership::Elsewhere(why.clone())),
            Err(_) => {}
        }
        claimed
    }

    /// Begins to work under a new claim. The caller holds `attaching`.
    pub(super) fn adopt(&self, entry: &Tenant, claim: Arc<TenantStore>) {
        self.apply_tenant_config(claim.tenant);
        entry.set_ownership(Ownership::Claimed(claim));
    }

    /// Opens a timeline of which the object store has the manifest, and starts its ingest.
    async fn open(
        &self,
        manifest: Manifest,
        store: TimelineStore,
        ancestor: Option<Ancestor>,
        is_new: bool,
    ) -> Result<InUse, Trouble> {
        let folder = self.timelines_folder(manifest.tenant).join(manifest.timeline.to_string());
        let (checked, known, log) = (folder.clone(), manifest.clone(), store.clone());
        let prepare = move || {
            // The folder is a cache, so nobody waits until it is durable.
            std::fs::create_dir_all(checked.join(LAYERS_FOLDER))?;
            log.record_locally(&known);
            remove_leftovers(&checked, &known)
        };
        ogel_service::task::spawn_blocking(prepare)
            .await
            .map_err(anyhow::Error::from)
            .and_then(|result| result)
            .map_err(|error| Trouble::Passing(format!("{error:#}")))?;
        let environment = self.environment.clone();
        let opened =
            ogel_service::task::spawn_blocking(move || Timeline::open(&folder, manifest, store, ancestor, environment))
                .await;
        let timeline =
            opened.map_err(anyhow::Error::from).and_then(|result| result).map_err(|error| {
                match is_passing(&error) {
                    true => Trouble::Passing(format!("{error:#}")),
                    false => Trouble::Lasting(format!("{error:#}")),
                }
            })?;
        let in_use = timeline.in_use();
        match self.activate(timeline, is_new).await {
            true => Ok(in_use),
            false => Err(Trouble::Elsewhere(UploadError::Closed.to_string())),
        }
    }

    /// Creates a timeline from the template of this major version, or from the oldest; `false` when it was there
    /// already, of whichever version. It is durable when this returns.
    pub async fn create(
        &self,
        tenant: TenantId,
        id: TimelineId,
        pg_major: Option<u32>,
    ) -> anyhow::Result<(InUse, bool)> {
        let _one_at_a_time = self.creating.lock().await;
        let entry = self.tenants.get(tenant);
        let _attaching = entry.attaching.lock().await;
        match self.attach_locked(&entry, tenant, id).await {
            Ok(timeline) => return Ok((timeline, false)),
            Err(Trouble::Unknown) => {}
            Err(trouble) => return Err(trouble.into()),
        }
        let template = self.templates.get(pg_major).await?;
        let tenant_store = self.claim_if_ours(&entry, tenant).await?;
        let folder = self.timelines_folder(tenant).join(id.to_string());
        let layer = tenant_store.name_layer(template.start_lsn());
        let (target, encryptor) = (folder.clone(), tenant_store.encryptor(id, layer)?);
        let (manifest, layer_checksum) = ogel_service::task::spawn_blocking(move || {
            if target.exists() {
                std::fs::remove_dir_all(&target)
                    .context("could not remove the files of an interrupted timeline creation")?;
            }
            template.instantiate(&target, tenant, id, layer, encryptor)
        })
        .await?
        .with_context(|| format!("could not create the timeline in {}", folder.display()))?;
        self.upload_creation(&manifest, &folder, layer_checksum).await?;
        let timeline = self.register(&tenant_store, manifest, None).await?;
        tracing::info!(%tenant, timeline = %id, lsn = %timeline.start_lsn, "timeline created");
        Ok((timeline, true))
    }

    /// Uploads `pg_control`, the WAL prefix and the one layer that a root or an upgrade begins with.
    pub(crate) async fn upload_creation(
        &self,
        manifest: &Manifest,
        folder: &Path,
        layer_checksum: u32,
    ) -> anyhow::Result<()> {
        let key = |item: Item| item.of_timeline(manifest.tenant, manifest.timeline);
        let (control_file, wal_prefix) = (key(Item::ControlFile), key(Item::WalPrefix));
        let mut leftovers = vec![control_file.clone(), wal_prefix.clone()];
        if self.store.is_encrypting() {
            let listed = self.store.list_all(&layout::timeline(manifest.tenant, manifest.timeline)).await?;
            leftovers.extend(listed.into_iter().map(|object| object.key).filter(|name| name.starts_with(&wal_prefix)));
        }
        self.store.delete_all(leftovers).await?;
        self.store.upload(&control_file, &folder.join(CONTROL_FILE)).await?;
        let path = folder.join(WAL_PREFIX_FILE);
        if self.store.is_encrypting() {
            let failed = |error| {
                let cause = format!("could not access local file {}: {error}", path.display());
                StoreError::Unavailable { operation: "copy", key: wal_prefix.clone(), cause, retryable: true }
            };
            self.store.put_encrypted(&wal_prefix, tokio::fs::read(&path).await.map_err(failed)?).await?;
            tokio::fs::remove_file(&path).await.map_err(failed)?;
        } else {
            self.store.upload(&wal_prefix, &path).await?;
        }
        for name in manifest.layers.keys() {
            let object = layout::layer(manifest.tenant, manifest.timeline, *name);
            let path = folder.join(LAYERS_FOLDER).join(name.to_string());
            crate::remote::upload_file(&self.store, &object, &path, layer_checksum).await?;
        }
        Ok(())
    }

    /// Makes a new timeline of its first manifest; everything that it names is in the object store. From here on it
    /// exists, durably, and is open.
    pub(crate) async fn register(
        &self,
        tenant: &Arc<TenantStore>,
        manifest: Manifest,
        ancestor: Option<Ancestor>,
    ) -> anyhow::Result<InUse> {
        let (store, manifest) = TimelineStore::create(tenant, manifest).await?;
        Ok(self.open(manifest, store, ancestor, true).await?)
    }
}
