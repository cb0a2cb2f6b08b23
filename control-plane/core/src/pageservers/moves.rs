//! Carries out the orders of a move, which `fleet::pageservers::moves` gives one by one.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use control_plane_catalog::problem::Problem;
use fleet::pageservers::moves::{self, Order, Outcome};
use jiff::Timestamp;
use ogel_api::{
    pageservers::{Move, MoveStep},
    storage::ownership::{Cache, CatchUp, ClaimOrder, EARLIER_MAX_LAYERS, Positions, Warmth},
};
use ogel_ids::{Generation, NodeId, TenantId, TimelineId};
use ogel_service::http::ApiError;
use tokio::time::sleep;

use super::{LOOK_AGAIN, Pageservers, State, path};

/// The pause after an order that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The new pageserver has caught up when it reaches the old one's positions within this time.
const CLOSE_BEHIND: Duration = Duration::from_millis(300);
/// How many moves are remembered after their end.
const KEPT_MOVES: usize = 1000;

/// A move as the API tells it.
pub(super) fn described(tenant: TenantId, one: &moves::Move, began_at: Timestamp) -> Move {
    let moves::Move { from, to, reason, step, missing_bytes, .. } = *one;
    let (project, ended_at, error) = (None, None, one.error.clone());
    Move { tenant, project, from, to, reason, step, missing_bytes, began_at, ended_at, error }
}

/// One move's orders to its two pageservers.
struct Mover<'a> {
    all: &'a Pageservers,
    tenant: TenantId,
    from: NodeId,
    to: NodeId,
}

impl Pageservers {
    /// Begins the moves that are due, and returns the tenants of all that are under way.
    pub fn plan_moves(&self) -> Vec<TenantId> {
        let awake: BTreeSet<TenantId> = self.hosts.readers().into_iter().map(|reader| reader.tenant).collect();
        let mut state = self.state.lock();
        while let Some(tenant) = state.ledger.plan(&awake, self.settings.full_for, self.now()) {
            state.began_at.insert(tenant, Timestamp::now());
        }
        state.ledger.moves().keys().copied().collect()
    }

    /// Carries a tenant's move to its end.
    pub async fn run_move(&self, tenant: TenantId) {
        let (mut open, mut last_step) = (Vec::new(), None);
        loop {
            let (order, under_way) = {
                let ledger = &mut self.state.lock().ledger;
                (ledger.next_order(tenant, self.now()), ledger.moves().get(&tenant).cloned())
            };
            let Some(moves::Move { from, to, step, .. }) = under_way.filter(|_| order != Order::End) else { break };
            if last_step.replace(step) != Some(step) {
                tracing::debug!(%tenant, %from, %to, step = step.name(), "starting the next step of a project move");
                sleep(self.settings.dwell).await;
            }
            let outcome = Mover { all: self, tenant, from, to }.carry_out(order, &mut open).await;
            let mut outcome = outcome.unwrap_or_else(|problem| Outcome::Failed(problem.message));
            let has_failed = matches!(outcome, Outcome::Failed(_));
            let is_at_same_step = {
                // No lease is given between this look at them and the pause.
                let mut state = self.state.lock();
                if let Outcome::Warmed { is_in_use, .. } = &mut outcome {
                    *is_in_use = state.leases.contains_key(&tenant);
                }
                state.ledger.note_outcome(tenant, outcome, self.now());
                state.ledger.moves().get(&tenant).is_some_and(|now| now.step == step)
            };
            if has_failed {
                sleep(RETRY_PAUSE).await;
            } else if is_at_same_step && matches!(order, Order::Wait | Order::Warm) {
                sleep(LOOK_AGAIN).await;
            }
        }
        let mut state = self.state.lock();
        let began_at = state.began_at.remove(&tenant).unwrap_or_else(Timestamp::now);
        if let Some(ended) = state.ledger.end(tenant, self.now()) {
            self.note_ended(
                &mut state,
                Move { ended_at: Some(Timestamp::now()), ..described(tenant, &ended, began_at) },
            );
        }
        self.news.notify_one();
    }

    pub(super) fn note_ended(&self, state: &mut State, ended: Move) {
        let Move { tenant, from, to, error, .. } = &ended;
        let reason = ended.reason.name();
        match ended.step {
            MoveStep::Done => tracing::info!(%tenant, %from, %to, reason, "moved a project to another pageserver"),
            _ => {
                tracing::warn!(%tenant, %from, %to, reason, error, "aborted the move of a project to another \
                     pageserver")
            }
        }
        self.ended_moves.count(&ended);
        state.ended.push_front(ended);
        state.ended.truncate(KEPT_MOVES);
    }
}

impl Mover<'_> {
    /// `open` carries the timelines that the old pageserver has open from the pause to the claim.
    async fn carry_out(&self, order: Order, open: &mut Vec<TimelineId>) -> Result<Outcome, Problem> {
        let Self { all, tenant, from, .. } = *self;
        Ok(match order {
            Order::Wait | Order::End => Outcome::Nothing,
            Order::Settle => all.settle(tenant).await.map(|()| Outcome::Nothing)?,
            Order::Warm => {
                all.hosts.check_can_switch(tenant)?;
                // A pageserver with another store would be found out at its claim, when the project is paused for it.
                all.look(tenant, self.to).await?;
                match self.warm().await? {
                    Warmth { error: Some(error), missing_bytes: 1.., .. } => Outcome::Failed(error),
                    Warmth { missing_bytes, young_bytes, fetched_bytes, .. } => {
                        let missing_bytes = missing_bytes.saturating_sub(young_bytes);
                        Outcome::Warmed { missing_bytes, fetched_bytes, is_in_use: false }
                    }
                }
            }
            Order::Pause => {
                let paused = all.pause(tenant, from).await?;
                *open = paused.timelines.into_keys().collect();
                Outcome::Paused(paused.generation)
            }
            Order::Claim(after) => self.claim(after, std::mem::take(open)).await?,
            Order::CatchUp => self.catch_up().await?,
            Order::Tell => self.tell().await.map(|()| Outcome::Reported)?,
            Order::LetGo => all.let_go(tenant, from).await.map(|()| Outcome::HasLetGo)?,
        })
    }

    async fn warm(&self) -> Result<Warmth, ApiError> {
        let (http, path) = (&self.all.http, &path(self.tenant, "cache"));
        let list = |at: String| async move { http.get_with_query(&at, path, &[("all", "true")]).await };
        let mut cache: Cache = self.all.order(self.from, list).await?;
        if self.all.state.lock().ledger.roster.get(self.to).is_some_and(|to| to.secondaries.is_none()) {
            cache.layers.truncate(EARLIER_MAX_LAYERS);
        }
        let cache = &cache;
        self.all.order(self.to, |at| async move { http.put(&at, path, cache).await }).await
    }

    async fn claim(&self, after: Generation, open: Vec<TimelineId>) -> Result<Outcome, ApiError> {
        // The pause has made a last layer. Without it the first reads are slower, and no more.
        let _it_is_fetched_when_read = self.warm().await;
        Ok(match self.all.claim(self.tenant, self.to, &ClaimOrder { after, open }).await? {
            true => Outcome::Nothing,
            false => Outcome::Failed("another pageserver took ownership of the project first".into()),
        })
    }

    async fn catch_up(&self) -> Result<Outcome, ApiError> {
        let (http, path, began) = (&self.all.http, &path(self.tenant, "positions"), Instant::now());
        let old = self.all.order(self.from, |at| async move { http.get::<Positions>(&at, path).await }).await;
        // An old pageserver that has restarted serves nobody, so there is nothing to wait for.
        let Ok(Positions { timelines, .. }) = old else { return Ok(Outcome::CaughtUp) };
        let goal = &CatchUp { timelines };
        let new: Positions = self.all.order(self.to, |at| async move { http.put(&at, path, goal).await }).await?;
        let is_behind = new.timelines.iter().any(|(id, lsn)| goal.timelines.get(id).is_some_and(|goal| lsn < goal));
        Ok(if is_behind || began.elapsed() > CLOSE_BEHIND { Outcome::Nothing } else { Outcome::CaughtUp })
    }

    async fn tell(&self) -> Result<(), Problem> {
        let address = self.all.state.lock().ledger.roster.get(self.to).map(|to| to.listing.page_address.clone());
        let address = address.ok_or_else(|| Problem::not_found("pageserver", &self.to.to_string()))?;
        self.all.hosts.switch(self.tenant, &address).await?;
        self.all.hosts.check_all_read_from(self.tenant, &address).await
    }
}
