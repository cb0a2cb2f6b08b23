//! A tenant that this process has claimed.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ogel_ids::{FolderId, Generation, Lsn, NodeId, ObjectStoreId, TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{Scope, envelope::Encryptor},
};
use ogel_storage_api::ownership::Owner;
use tokio::sync::watch;

use super::{
    NewestClaim, UploadError,
    claim::{Claim, Claimant, Decision, Fenced, Insistence},
    layout,
    local::LocalRecords,
    newest_claim::read_claim,
    standing::Standing,
};
use crate::{failpoints, layer::desc::LayerName};

/// A claimed tenant: who we are in the object store, and whether we still are.
#[derive(Debug)]
pub struct TenantStore {
    /// Where the objects are.
    pub store: ObjectStore,
    /// The tenant.
    pub tenant: TenantId,
    /// Ours.
    pub generation: Generation,
    pub(super) backup_holds: tokio::sync::Mutex<super::backup_holds::KnownHolds>,
    claim: Claim,
    next_layer: AtomicU32,
    fenced: OnceLock<Fenced>,
    standing: watch::Sender<Standing>,
    /// The store lacked a layer that was to be read: a successor may have deleted it.
    has_missed_layer: AtomicBool,
    /// With the identity of the store in which the claim was made.
    local_records: OnceLock<(Arc<LocalRecords>, ObjectStoreId)>,
    /// The store has lost objects of this generation, so the tenant must be reopened in a new one (H143).
    is_rolled_back: AtomicBool,
}

/// Why a tenant cannot be attached.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AttachError {
    /// The object store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another node has it.
    #[error(
        "tenant {tenant} belongs to pageserver {owner} since generation {generation}: send requests to that pageserver"
    )]
    Elsewhere {
        /// The tenant.
        tenant: TenantId,
        /// Its owner.
        owner: NodeId,
        /// Since when.
        generation: Generation,
    },
    /// A pageserver with this one's number and another data folder has it.
    #[error(
        "tenant {tenant} belongs to another pageserver with the same node id, whose data directory has the id \
         {folder_id}: give each its own OGEL_NODE_ID (--node-id); if that directory is lost, the control plane \
         reassigns the tenant, or you can PUT /v1/tenant/{tenant}/owner with {{\"after\": {generation}}}"
    )]
    AnotherFolder {
        /// The tenant.
        tenant: TenantId,
        /// The folder that its newest claim names.
        folder_id: FolderId,
        /// That claim's.
        generation: Generation,
    },
    /// What is stored cannot be used.
    #[error("object {key} cannot be used: {what}")]
    Damaged {
        /// Name of the object.
        key: String,
        /// What is wrong.
        what: String,
    },
    /// At the store's address is another one, or none: its volume is not mounted, or somebody has moved its folder.
    #[error(
        "{store} is not the object store that this pageserver was using: its object {key} is missing; restore the \
         original directory or volume, and pending uploads will resume (to switch to this store instead, restart the \
         pageserver)"
    )]
    AnotherStore {
        /// Its address.
        store: String,
        /// Our claim.
        key: String,
    },
    /// The store has returned to an older state.
    #[error("the object store was rolled back: its object {key} is missing; the pageserver is repairing it")]
    RolledBack {
        /// An object that was durable.
        key: String,
    },
}

impl AttachError {
    /// Whether another pageserver has the tenant.
    pub fn is_elsewhere(&self) -> bool {
        matches!(self, Self::Elsewhere { .. } | Self::AnotherFolder { .. })
    }
}

impl From<Fenced> for AttachError {
    fn from(fenced: Fenced) -> Self {
        AttachError::Elsewhere { tenant: fenced.tenant, owner: fenced.owner, generation: fenced.generation }
    }
}

impl TenantStore {
    /// Claims the next generation of a tenant.
    pub async fn attach(
        store: &ObjectStore,
        tenant: TenantId,
        claimant: Claimant,
        insistence: Insistence,
    ) -> Result<Arc<TenantStore>, AttachError> {
        Self::attach_behind(store, tenant, NewestClaim::find(store, tenant).await?, claimant, insistence).await
    }

    /// The same for a caller that has just found the newest claim.
    pub async fn attach_behind(
        store: &ObjectStore,
        tenant: TenantId,
        mut newest: NewestClaim,
        claimant: Claimant,
        insistence: Insistence,
    ) -> Result<Arc<TenantStore>, AttachError> {
        loop {
            let (generation, folder_id) = match newest.decide(claimant, insistence) {
                Decision::Claim(generation, folder_id) => (generation, folder_id),
                Decision::Refuse => return Err(newest.refusal(tenant, claimant)),
                Decision::Exhausted => {
                    let (key, what) = (layout::claims(tenant), "generation numbers are exhausted".to_owned());
                    return Err(AttachError::Damaged { key, what });
                }
            };
            // Before the claim, which would fence a pageserver that has the right key.
            if insistence != Insistence::IfOurs {
                store.recheck_operator_key().await?;
            }
            store.current_key(Scope::Tenant(tenant)).await?;
            let key = layout::claim(tenant, generation);
            let mut claim = Claim::new(claimant.node_id, random_writer(&key)?, unix_s());
            claim.folder_id = folder_id;
            match store.put_new(&key, claim.encode()).await {
                Ok(()) => {}
                Err(StoreError::AlreadyExists { .. }) => {
                    // Somebody was faster: look again who it was.
                    newest = NewestClaim::find_from(store, tenant, generation).await?;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            tracing::info!(%tenant, %generation, "acquired ownership of the tenant");
            failpoints::reach(failpoints::ATTACH_CLAIMED);
            // A restart counts too: the move that it follows may have been a moment ago.
            let may_have_predecessor = folder_id.is_some() && generation > Generation(1);
            return Ok(Arc::new(TenantStore {
                store: store.clone(),
                tenant,
                generation,
                backup_holds: Default::default(),
                claim,
                next_layer: AtomicU32::new(0),
                fenced: OnceLock::new(),
                standing: watch::Sender::new(Standing::begin(may_have_predecessor)),
                has_missed_layer: AtomicBool::new(false),
                local_records: OnceLock::new(),
                is_rolled_back: AtomicBool::new(false),
            }));
        }
    }

    /// Has its timelines keep local records, and returns the claim. Call it before any of them is opened.
    pub(super) fn record_in(&self, records: Arc<LocalRecords>, store: ObjectStoreId) -> Claim {
        self.local_records.get_or_init(|| (records, store));
        // If the store and this disk are both rolled back, the generation repeats. Its layer names must not (H144).
        self.next_layer.store(crc32c::crc32c(self.writer().as_bytes()) >> 1, Ordering::Relaxed);
        self.claim.clone()
    }

    pub(super) fn local_records(&self) -> Option<(&Arc<LocalRecords>, ObjectStoreId)> {
        self.local_records.get().map(|(records, store)| (records, *store))
    }

    pub fn note_rollback(&self) {
        if !self.is_rolled_back.swap(true, Ordering::Relaxed) {
            tracing::warn!(tenant = %self.tenant, "the object store was rolled back; reopening the tenant");
            self.local_records().inspect(|(records, _)| records.request_check());
        }
    }

    pub fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.load(Ordering::Relaxed)
    }

    /// The error for an object of this generation that is missing. If the store is still the same, it was rolled back.
    pub(super) async fn note_lost(&self, key: String) -> AttachError {
        if let Some((records, store)) = self.local_records()
            && records.is_store(store).await.unwrap_or(false)
        {
            self.note_rollback();
            return AttachError::RolledBack { key };
        }
        AttachError::AnotherStore { store: self.store.url().to_owned(), key }
    }

    /// Whether somebody has ever claimed this tenant.
    pub async fn exists(store: &ObjectStore, tenant: TenantId) -> Result<bool, AttachError> {
        Ok(NewestClaim::find(store, tenant).await?.owner().node_id.is_some())
    }

    /// This claim, as orders are answered with it.
    pub fn owner(&self) -> Owner {
        Owner { generation: self.generation, node_id: Some(self.claim.node_id), folder_id: self.claim.folder_id }
    }

    /// Whether the tenant has ever been claimed on order: then it may change its pageserver at any time.
    pub fn is_movable(&self) -> bool {
        self.claim.folder_id.is_some()
    }

    /// A name that no layer file had before.
    pub fn name_layer(&self, end_lsn: Lsn) -> LayerName {
        let sequence = self.next_layer.fetch_add(1, Ordering::Relaxed);
        LayerName { end_lsn, generation: self.generation, sequence }
    }

    /// The encryptor for a new layer file; `None` without encryption. It does not wait for the store.
    pub fn encryptor(&self, timeline: TimelineId, name: LayerName) -> std::io::Result<Option<Encryptor>> {
        if !self.store.is_encrypting() {
            return Ok(None);
        }
        let key = self.store.last_current_key(Scope::Tenant(self.tenant)).expect("it was loaded before the claim");
        Encryptor::new(&key, &layout::layer(self.tenant, timeline, name)).map(Some)
    }

    /// Looks whether the tenant is still ours. Claims have no gaps, so the one behind ours is enough to ask for.
    /// Whatever is to be acknowledged, advertised or deleted needs this after it has been written (H24).
    ///
    /// An empty store has no newer claim either: so ours must be there, too (H31).
    pub async fn confirm(&self) -> Result<(), ConfirmError> {
        if let Some(fenced) = self.fenced() {
            return Err(ConfirmError::Fenced(fenced.clone()));
        }
        let next = Generation(self.generation.0.saturating_add(1));
        let claim_of = |generation| read_claim(&self.store, self.tenant, generation);
        match tokio::try_join!(claim_of(self.generation), claim_of(next)) {
            Ok((ours, _)) if ours.as_ref().is_none_or(|ours| ours.writer != self.claim.writer) => {
                Err(ConfirmError::Unknown(Box::pin(self.note_lost(layout::claim(self.tenant, self.generation))).await))
            }
            Ok((_, None)) => Ok(()),
            Ok((_, Some(claim))) => Err(ConfirmError::Fenced(self.note_fenced(claim.node_id, next).clone())),
            Err(error) => Err(ConfirmError::Unknown(error)),
        }
    }

    /// Notes a claim that the caller has found, if it is newer than ours.
    pub fn note_overtaken_by(&self, newest: &NewestClaim) {
        if let Owner { generation, node_id: Some(owner), .. } = newest.owner()
            && generation > self.generation
        {
            self.note_fenced(owner, generation);
        }
    }

    fn note_fenced(&self, owner: NodeId, generation: Generation) -> &Fenced {
        self.fenced.get_or_init(|| {
            let fenced = Fenced { tenant: self.tenant, owner, ours: self.generation, generation };
            if !self.standing().is_paused() {
                tracing::error!(tenant = %self.tenant, error = %fenced, "fenced");
            }
            fenced
        })
    }

    /// What tells this claim from all others.
    pub fn writer(&self) -> &str {
        &self.claim.writer
    }

    /// Who has taken over, if that is known.
    pub fn fenced(&self) -> Option<&Fenced> {
        self.fenced.get()
    }

    /// Why the tenant's timelines must not change any more, if that is so. A paused owner goes on after its successor's
    /// claim: computes still read from it, so it must take WAL and terms (H91). None of that reaches the store.
    pub fn failure(&self) -> Option<UploadError> {
        let standing = self.standing();
        match self.fenced() {
            Some(fenced) if !standing.is_paused() => Some(fenced.clone().into()),
            _ => standing.is_closed().then_some(UploadError::Closed),
        }
    }

    pub fn standing(&self) -> Standing {
        *self.standing.borrow()
    }

    /// Lets the uploads of all timelines rest. Those under way are finished.
    pub fn pause(&self) {
        self.change(Standing::pause);
    }

    pub fn resume(&self) {
        self.change(Standing::resume);
    }

    /// Ends all work under this claim, for good.
    pub fn close(&self) {
        self.change(Standing::close);
    }

    /// Counts the claim's timers down.
    pub fn pass(&self, time: Duration) {
        self.change(|standing| standing.pass(time));
    }

    /// Wakes those who wait only when the change concerns them: every page stream waits for the end of its claim.
    fn change(&self, change: impl FnOnce(&mut Standing)) {
        let awaited = |standing: &Standing| (standing.is_paused(), standing.is_sparing(), standing.is_closed());
        self.standing.send_if_modified(|standing| {
            let before = awaited(standing);
            change(standing);
            awaited(standing) != before
        });
    }

    async fn until(&self, holds: impl Fn(&Standing) -> bool) {
        let _self_has_the_sender = self.standing.subscribe().wait_for(holds).await.map(drop);
    }

    /// Returns when the tenant has been closed under this claim.
    pub async fn until_closed(&self) {
        self.until(Standing::is_closed).await;
    }

    pub(super) async fn until_uploads_may_run(&self) {
        self.until(|standing| !standing.is_paused()).await;
    }

    /// Waits until no predecessor reads the layers of earlier generations any more (H89), and says whether this process
    /// may still delete them. If it may not, the next owner finds them as orphans.
    pub(super) async fn outlast_predecessor(&self) -> bool {
        if !self.standing().is_sparing() {
            return self.failure().is_none();
        }
        self.until(|standing| !standing.is_sparing() || standing.is_closed()).await;
        self.failure().is_none() && self.confirm().await.is_ok()
    }

    /// Has the store asked soon whether the tenant is still ours.
    pub fn note_missing_layer(&self) {
        self.has_missed_layer.store(true, Ordering::Relaxed);
    }

    /// Whether [`TenantStore::settle_doubt`] has something to decide.
    pub fn is_in_doubt(&self) -> bool {
        self.has_missed_layer.load(Ordering::Relaxed) || self.standing().is_pause_overdue() || self.failure().is_some()
    }

    /// Ends an overdue pause if nobody has claimed. Returns the successor if the tenant must be closed here.
    ///
    /// A paused owner with a successor serves on while it `is_read` and has its layers: its computes may not have been
    /// told, because the control plane is away.
    pub async fn settle_doubt(&self, is_read: bool) -> Option<Fenced> {
        let has_missed_layer = self.has_missed_layer.swap(false, Ordering::Relaxed);
        match self.confirm().await {
            Ok(()) => {
                self.change(|standing| {
                    if standing.is_pause_overdue() {
                        tracing::warn!(tenant = %self.tenant, "no other pageserver acquired the paused tenant; resuming uploads");
                        standing.resume();
                    }
                });
                None
            }
            Err(ConfirmError::Unknown(_)) => None,
            Err(ConfirmError::Fenced(fenced)) => {
                let standing = self.standing();
                let serves_on = standing.is_paused() && !has_missed_layer && (is_read || !standing.is_pause_overdue());
                (!serves_on).then_some(fenced)
            }
        }
    }
}

/// Why it is not certain that the tenant is ours.
#[derive(Debug)]
pub enum ConfirmError {
    /// It is not.
    Fenced(Fenced),
    /// The store did not say.
    Unknown(AttachError),
}

impl From<ConfirmError> for AttachError {
    fn from(error: ConfirmError) -> Self {
        match error {
            ConfirmError::Fenced(fenced) => fenced.into(),
            ConfirmError::Unknown(error) => error,
        }
    }
}

fn random_writer(key: &str) -> Result<String, StoreError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| StoreError::Unavailable {
        operation: "claim",
        key: key.to_owned(),
        cause: format!("could not generate random bytes: {error}"),
        retryable: true,
    })?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
