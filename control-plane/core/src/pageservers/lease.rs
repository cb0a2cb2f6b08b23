//! The pageserver for a request or a start. Whoever has its address keeps the tenant from changing hands.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use ogel_api::pageservers::PageserverState;
use ogel_ids::{NodeId, TenantId};
use ogel_service::http::ApiError;
use tokio::time::sleep;

use super::{LOOK_AGAIN, Pageservers, State};

/// A silent pageserver is back or lost within this time, unless it is the control plane that is cut off.
const SILENCE_PATIENCE: Duration = Duration::from_secs(8);
/// A pageserver that has just ended counts as silent after this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(1);
/// The longest wait for a move's old pageserver to upload, and its new one to claim.
const MOVE_PATIENCE: Duration = Duration::from_secs(30);

/// No move pauses the tenant's pageserver while this lives. A loss does not wait for it.
pub struct Lease {
    /// HOST:PORT of the pageserver's HTTP.
    pub address: String,
    /// Where computes reach it; none where there is only one, which hosts know.
    pub page_address: Option<String>,
    held: Option<(Arc<Pageservers>, TenantId, NodeId)>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some((all, tenant, _)) = &self.held else { return };
        let leases = &mut all.state.lock().leases;
        leases.entry(*tenant).and_modify(|count| *count -= 1);
        if leases.get(tenant) == Some(&0) {
            leases.remove(tenant);
        }
    }
}

impl Lease {
    /// Does work that needs this very pageserver, and gives it up when that is lost: one that hangs ends no request.
    pub async fn unless_lost<T>(&self, work: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
        let Some((all, _, number)) = &self.held else { return work.await };
        let is_lost =
            || all.state.lock().ledger.roster.get(*number).is_none_or(|one| one.state() == PageserverState::Lost);
        let until_lost = async {
            while !is_lost() {
                sleep(2 * LOOK_AGAIN).await;
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            () = until_lost => Err(Problem::not_now(format!("pageserver {number} failed during the request; hint: try \
                 again"))),
        }
    }

    pub(super) fn number(&self) -> Option<NodeId> {
        self.held.as_ref().map(|(_, _, number)| *number)
    }
}

impl Pageservers {
    /// The pageserver that serves a tenant. A tenant that has none, or a lost one, gets one first.
    pub async fn lease(self: &Arc<Self>, tenant: TenantId) -> Result<Lease, Problem> {
        if !self.is_several() {
            return Ok(Lease { address: self.settings.addresses[0].clone(), page_address: None, held: None });
        }
        let began = Instant::now();
        loop {
            let is_changing_hands = self.state.lock().ledger.is_changing_hands(tenant);
            let settled = if is_changing_hands { Ok(()) } else { self.settle(tenant).await };
            let is_too_early = settled.is_err() && began.elapsed() < NOTICED_WITHIN;
            if !is_too_early && let Some(lease) = self.try_lease(tenant, settled) {
                return lease;
            }
            if began.elapsed() > MOVE_PATIENCE {
                return Err(Problem::not_now(
                    "timed out waiting for the project to move to another pageserver; hint: try again",
                ));
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// The address of a tenant's last known pageserver, without waiting for a move or a failover.
    pub fn last_known_address(&self, tenant: TenantId) -> Option<String> {
        if !self.is_several() {
            return self.settings.addresses.first().cloned();
        }
        let ledger = &self.state.lock().ledger;
        Some(ledger.roster.get(ledger.believed(tenant)?)?.listing.address.clone())
    }

    /// None while it is worth waiting.
    fn try_lease(self: &Arc<Self>, tenant: TenantId, settled: Result<(), Problem>) -> Option<Result<Lease, Problem>> {
        let (mut state, now) = (self.state.lock(), self.now());
        let ledger = &state.ledger;
        let is_undecided = |number: NodeId| {
            let silent_for = ledger.roster.get(number).and_then(|member| member.silent_for(now));
            silent_for.is_some_and(|silent_for| silent_for < SILENCE_PATIENCE)
        };
        let (number, refusal) = match settled {
            _ if ledger.is_changing_hands(tenant) => return None,
            Ok(()) => (Some(ledger.owner(tenant)?), None),
            Err(_) if now < SILENCE_PATIENCE || ledger.roster.members().any(|(one, _)| is_undecided(one)) => {
                return None;
            }
            // While the claims cannot be read, the last known owner may well be serving.
            Err(problem) => (ledger.believed(tenant), Some(problem)),
        };
        if number.is_some_and(is_undecided) {
            return None;
        }
        let lease = number.and_then(|number| self.hold_on(&mut state, tenant, number));
        let gone = || Problem::not_now("the project's pageserver is not responding; hint: see `ogel pageserver list`");
        Some(lease.ok_or_else(|| refusal.unwrap_or_else(gone)))
    }

    /// A lease of the tenant's certain owner, if there is one and no move has paused it.
    pub(super) fn hold(self: &Arc<Self>, tenant: TenantId) -> Option<Lease> {
        let mut state = self.state.lock();
        let owner = state.ledger.owner(tenant).filter(|_| !state.ledger.is_changing_hands(tenant))?;
        self.hold_on(&mut state, tenant, owner)
    }

    fn hold_on(self: &Arc<Self>, state: &mut State, tenant: TenantId, number: NodeId) -> Option<Lease> {
        let member = state.ledger.roster.get(number).filter(|member| member.state() != PageserverState::Lost)?;
        let (address, page_address) = (member.listing.address.clone(), member.page_address()?.to_owned());
        *state.leases.entry(tenant).or_default() += 1;
        Some(Lease { address, page_address: Some(page_address), held: Some((self.clone(), tenant, number)) })
    }

    /// Sends a request that can be repeated to the pageserver of a tenant, whose address `request` gets. It goes to the
    /// next one if this one turns out to be lost, or not to be the owner.
    pub async fn ask<T, F>(self: &Arc<Self>, tenant: TenantId, request: impl Fn(String) -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let (began, mut asked_before) = (Instant::now(), None);
        loop {
            let lease = self.lease(tenant).await?;
            let Some(number) = lease.number() else { return Ok(request(lease.address.clone()).await?) };
            let error = match self.order(number, &request).await {
                Ok(answer) => return Ok(answer),
                Err(error) if matches!(error.status, StatusCode::CONFLICT | StatusCode::SERVICE_UNAVAILABLE) => error,
                Err(error) => return Err(error.into()),
            };
            let silent_for = self.state.lock().ledger.roster.get(number).and_then(|one| one.silent_for(self.now()));
            if began.elapsed() > 2 * SILENCE_PATIENCE || silent_for > Some(SILENCE_PATIENCE) {
                return Err(error.into());
            }
            if error.status == StatusCode::SERVICE_UNAVAILABLE && !self.http.ready(&lease.address).await {
                // The watch has to notice that it is silent.
                drop(lease);
                sleep(4 * LOOK_AGAIN).await;
            } else if asked_before.replace(number) == Some(number) {
                return Err(error.into());
            } else if error.status == StatusCode::CONFLICT {
                self.state.lock().ledger.doubt(tenant);
            }
        }
    }
}
