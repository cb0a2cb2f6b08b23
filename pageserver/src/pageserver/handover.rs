//! A tenant changes its pageserver. The control plane gives the orders, and the claims in the object store decide.
//!
//! The old owner pauses its uploads, so it does not notice the new claim and goes on ingesting and serving. The new one
//! claims and catches up. When the computes have switched, the old one lets go. An old owner that was not told closes
//! the tenant as soon as it finds a newer claim.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use ogel_ids::{Generation, TenantId, Term, TimelineId};
use ogel_storage_api::ownership::{CatchUp, ClaimAnswer, ClaimOrder, Owner, Positions};

use super::{
    Pageserver, TimelineSlot, TimelineUnavailable,
    tenants::{Ownership, Tenant},
    warm::Purpose,
};
use crate::{
    remote::{
        AttachError, NewestClaim, TenantStore,
        claim::{Decision, Insistence},
    },
    timeline::Timeline,
};

/// How often the claims of this process are looked at.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a pause waits for the store. What is not uploaded by then, the new owner ingests itself.
const UPLOAD_BEFORE_PAUSE: Duration = Duration::from_secs(3);
/// How long an order to catch up waits for WAL.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

/// Why an order was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// Nobody has ever claimed the tenant.
    #[error("there is no tenant {0} in the object store")]
    Unknown(TenantId),
    /// Another pageserver owns it.
    #[error("{0}")]
    Elsewhere(Arc<str>),
    /// This pageserver owns it, and would leave it without anybody.
    #[error("tenant {0} belongs to this pageserver since generation {1}")]
    StillOurs(TenantId, Generation),
    /// The store failed, or holds something unusable.
    #[error(transparent)]
    Store(AttachError),
    /// A timeline that the order names cannot be opened.
    #[error(transparent)]
    Timeline(#[from] TimelineUnavailable),
}

impl From<AttachError> for OrderError {
    fn from(error: AttachError) -> Self {
        if error.is_elsewhere() { Self::Elsewhere(error.to_string().into()) } else { Self::Store(error) }
    }
}

impl Pageserver {
    /// The newest claim in the store.
    pub async fn owner(&self, id: TenantId) -> Result<Owner, OrderError> {
        Ok(self.newest_claim(id, None).await?.owner())
    }

    /// Claims the generation after the one named, and opens the timelines of the order.
    pub async fn claim_on_order(self: &Arc<Self>, id: TenantId, order: ClaimOrder) -> Result<ClaimAnswer, OrderError> {
        let _urgent = (!order.open.is_empty()).then(|| self.store.rush().join());
        let tenant = self.tenants.get(id);
        let claimed = self.claim_after(&tenant, id, order.after).await;
        let (is_granted, owner) = match claimed {
            Err(error) if error.is_elsewhere() => (false, self.owner(id).await?), // another was faster
            other => other?,
        };
        let mut unopened = BTreeMap::new();
        if !is_granted {
            drop(tenant);
            self.tenants.forget_unknown(id);
            return Ok(ClaimAnswer { is_granted, owner, unopened });
        }
        for timeline in &order.open {
            if let Err(error) = self.attach(id, *timeline).await {
                unopened.insert(*timeline, error.to_string());
            }
        }
        ogel_service::task::spawn(self.clone().take_up_the_rest(id));
        Ok(ClaimAnswer { is_granted, owner, unopened })
    }

    /// Does what no waiting compute needs. A lost owner may have left WAL of sleeping branches unread, of which the
    /// safekeepers have told before the claim and do not tell again.
    async fn take_up_the_rest(self: Arc<Self>, id: TenantId) {
        tokio::select! {
            () = self.store.rush().give_way() => {}
            () = self.shutdown.wait() => return,
        }
        for timeline in self.news.unread_of(id) {
            let _the_next_reader_tries_again = self.attach(id, timeline).await;
        }
        if !self.open_timelines_of(id).is_empty() {
            self.finish_once(id).await;
        }
    }

    /// Whether the tenant is ours now, and its newest claim. A claim that this process remembers may have been
    /// overtaken unnoticed, so the store is asked first, and what is open under an older claim is closed (H90).
    async fn claim_after(
        &self,
        tenant: &Tenant,
        id: TenantId,
        after: Generation,
    ) -> Result<(bool, Owner), AttachError> {
        let _attaching = tenant.attaching.lock().await;
        let held = tenant.claim();
        let newest = self.newest_claim(id, Some(after)).await?;
        if held.as_ref().is_some_and(|held| held.generation > after && newest.is(held)) {
            return Ok((true, newest.owner())); // the order is repeated
        }
        if newest.decide(self.claimant(), Insistence::After(after)) == Decision::Refuse {
            held.inspect(|held| held.note_overtaken_by(&newest));
            return Ok((false, newest.owner()));
        }
        self.secondaries.abort(id);
        [Purpose::Move, Purpose::Secondary].into_iter().for_each(|purpose| tenant.warming.cancel(purpose));
        self.close_tenant(tenant, id, Ownership::Unknown).await;
        let claim = self.claim_next(id, newest, Insistence::After(after)).await?;
        self.adopt(tenant, claim.clone());
        self.metrics().tenants_taken.inc();
        Ok((true, claim.owner()))
    }

    /// Uploads what the tenant's timelines have in memory, then lets their uploads rest.
    pub async fn pause(&self, id: TenantId) -> Result<Positions, OrderError> {
        let claim = self.serving_claim(id).await?;
        if !claim.standing().is_paused() {
            let uploads = self.open_timelines_of(id).into_iter().map(|timeline| async move {
                let _the_rest_is_ingested_again = timeline.checkpoint(UPLOAD_BEFORE_PAUSE, &self.shutdown).await;
                timeline.published().durable().await
            });
            let _as_far_as_it_got = tokio::time::timeout(UPLOAD_BEFORE_PAUSE, join_all(uploads)).await;
            if let Some(failure) = claim.failure() {
                return Err(OrderError::Elsewhere(failure.to_string().into()));
            }
            tracing::info!(tenant = %id, generation = %claim.generation, "uploads paused");
        }
        claim.pause();
        Ok(self.positions_under(&claim))
    }

    /// Ends a pause. If another has claimed meanwhile, the first upload finds that out.
    pub async fn resume(&self, id: TenantId) -> Result<Positions, OrderError> {
        let claim = self.serving_claim(id).await?;
        claim.resume();
        Ok(self.positions_under(&claim))
    }

    /// How far the tenant's open timelines are.
    pub async fn positions(&self, id: TenantId) -> Result<Positions, OrderError> {
        Ok(self.positions_under(&*self.serving_claim(id).await?))
    }

    /// Opens the timelines, and waits a while for their WAL up to the positions.
    pub async fn catch_up(&self, id: TenantId, wanted: CatchUp) -> Result<Positions, OrderError> {
        let claim = self.serving_claim(id).await?;
        let waits = wanted.timelines.into_iter().map(|(timeline, lsn)| async move {
            match self.attach(id, timeline).await {
                Ok(open) => {
                    let _the_answer_shows_it = open.wait_for(lsn, Term(u64::MAX), CATCH_UP_WAIT, &self.shutdown).await;
                    Ok(())
                }
                Err(TimelineUnavailable::Unknown(..)) => Ok(()),
                Err(error) => Err(error),
            }
        });
        join_all(waits).await.into_iter().collect::<Result<(), _>>()?;
        Ok(self.positions_under(&claim))
    }

    /// Closes a tenant that the store gives to another. A late order finds that the tenant is back, and does nothing.
    pub async fn let_go(&self, id: TenantId) -> Result<Owner, OrderError> {
        let tenant = self.tenants.get(id);
        let _attaching = tenant.attaching.lock().await;
        let held = tenant.claim();
        let newest = match &held {
            Some(held) => NewestClaim::find_from(&self.store, id, held.generation).await?,
            None => NewestClaim::find(&self.store, id).await?,
        };
        let owner = newest.owner();
        match held {
            Some(held) if owner.generation > held.generation => held.note_overtaken_by(&newest),
            None if owner.node_id.is_none() => return Err(OrderError::Unknown(id)),
            None if newest.decide(self.claimant(), Insistence::IfOurs) == Decision::Refuse => {}
            _ => return Err(OrderError::StillOurs(id, owner.generation)),
        }
        tenant.warming.cancel(Purpose::Move);
        let why = newest.refusal(id, self.claimant()).to_string();
        self.close_tenant(&tenant, id, Ownership::Elsewhere(why.into())).await;
        Ok(owner)
    }

    /// Lets time pass for the claims of this process, until shutdown begins.
    pub(super) async fn run_claims(self: Arc<Self>) {
        let mut last = Instant::now();
        loop {
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.shutdown.wait() => return,
            }
            let passed = std::mem::replace(&mut last, Instant::now()).elapsed();
            tokio::select! {
                // Time in which the process stood still does not count.
                () = self.pass_time(passed.min(5 * INTERVAL)) => {}
                () = self.shutdown.wait() => return,
            }
            tokio::select! {
                () = self.rebuild_tenants() => {}
                () = self.shutdown.wait() => return,
            }
        }
    }

    /// Ends pauses that nobody has used, and closes tenants that others have taken.
    pub async fn pass_time(&self, time: Duration) {
        let claims = self.tenants.claims();
        claims.iter().for_each(|claim| claim.pass(time));
        let paused: Vec<_> = claims.iter().filter(|claim| claim.standing().is_paused()).collect();
        self.metrics().paused_tenants.set(paused.len() as i64);
        for claim in paused.into_iter().filter(|claim| self.is_filling_the_disk(claim.tenant)) {
            tracing::warn!(tenant = %claim.tenant, "resuming paused uploads because the pending layers are filling the disk");
            claim.resume();
        }
        join_all(claims.iter().filter(|claim| claim.is_in_doubt()).map(|claim| self.close_if_lost(claim))).await;
    }

    /// Layers that are not uploaded cannot be evicted.
    fn is_filling_the_disk(&self, id: TenantId) -> bool {
        self.open_timelines_of(id).iter().any(|timeline| timeline.is_upload_queue_full()) && !self.has_room_for(0)
    }

    async fn close_if_lost(&self, claim: &Arc<TenantStore>) {
        let id = claim.tenant;
        let Some(fenced) = claim.settle_doubt(self.is_read(id)).await else { return };
        let tenant = self.tenants.get(id);
        let _attaching = tenant.attaching.lock().await;
        if tenant.claim().is_some_and(|held| Arc::ptr_eq(&held, claim)) {
            self.close_tenant(&tenant, id, Ownership::Elsewhere(fenced.to_string().into())).await;
        }
    }

    /// Ends all work on a tenant, its computes' connections included. What is only in memory is dropped: the
    /// safekeepers keep that WAL. The caller holds `attaching`.
    pub(super) async fn close_tenant(&self, tenant: &Tenant, id: TenantId, next: Ownership) {
        let held = tenant.claim();
        held.iter().for_each(|claim| claim.close());
        let is_leaving = matches!(next, Ownership::Elsewhere(_));
        tenant.set_ownership(next);
        let timelines = self.forget_tenant(id);
        timelines.iter().for_each(|timeline| timeline.closing.begin());
        for timeline in timelines {
            drop(timeline.ingest_running.lock().await);
            self.note_closed(id, timeline.id);
            let _ = ogel_service::task::spawn_blocking(move || timeline.end_flushes()).await;
        }
        if is_leaving {
            self.remove_key_copies(id).await;
        }
        if let Some(claim) = held.filter(|_| is_leaving) {
            let _others_share_it = self.page_cache().set_budget(id, None);
            self.metrics().tenants_let_go.inc();
            tracing::info!(tenant = %id, generation = %claim.generation, "tenant detached");
        }
    }

    /// The claim under which this process serves the tenant. After a restart it is taken back first.
    async fn serving_claim(&self, id: TenantId) -> Result<Arc<TenantStore>, OrderError> {
        let tenant = self.tenants.get(id);
        if let Some(claim) = tenant.claim().filter(|claim| claim.failure().is_none()) {
            return Ok(claim);
        }
        if matches!(tenant.ownership(), Ownership::Unknown) && !TenantStore::exists(&self.store, id).await? {
            drop(tenant);
            self.tenants.forget_unknown(id);
            return Err(OrderError::Unknown(id));
        }
        let _attaching = tenant.attaching.lock().await;
        self.claim_if_ours(&tenant, id).await
    }

    fn positions_under(&self, claim: &TenantStore) -> Positions {
        let open = self.open_timelines_of(claim.tenant);
        Positions {
            generation: claim.generation,
            is_paused: claim.standing().is_paused(),
            timelines: open.iter().map(|timeline| (timeline.id, timeline.last_record_lsn())).collect(),
        }
    }

    /// Whether anybody uses a timeline of the tenant, beside the branches that read through it.
    fn is_read(&self, id: TenantId) -> bool {
        let open = self.open_timelines_of(id);
        let branches = open.iter().filter(|timeline| timeline.ancestor().is_some()).count();
        open.iter().map(|timeline| timeline.users()).sum::<usize>() > branches
    }

    /// The open timelines of a tenant. To hold them is no use of them.
    pub(super) fn open_timelines_of(&self, id: TenantId) -> Vec<Arc<Timeline>> {
        self.timelines.read().range(of_tenant(id)).filter_map(|(_, slot)| slot.active().cloned()).collect()
    }

    /// Takes all timelines of a tenant out of the table, and returns those that were open.
    fn forget_tenant(&self, id: TenantId) -> Vec<Arc<Timeline>> {
        let mut table = self.timelines.write();
        let keys: Vec<_> = table.range(of_tenant(id)).map(|(key, _)| *key).collect();
        let slots = keys.iter().filter_map(|key| table.remove(key));
        slots.filter_map(|slot: TimelineSlot<_>| slot.active().cloned()).collect()
    }
}

fn of_tenant(id: TenantId) -> std::ops::RangeInclusive<(TenantId, TimelineId)> {
    (id, TimelineId::from_bytes([0; 16]))..=(id, TimelineId::from_bytes([0xff; 16]))
}
