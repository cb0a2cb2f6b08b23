//! The memory that the bodies of all HTTP requests, or of all responses, share.
//!
//! A project's request first takes all that it will need from the project's share, so that the project's backlog delays
//! only that project. It takes from the memory that owners have in common only as its data arrives. Slow clients and
//! slow statements can hold that memory indefinitely, so a request that has to wait for it revokes the largest
//! reservation of the owner that holds the most.

use std::{
    collections::HashMap,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ogel_pgwire::{ServerMessage, sqlstate};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::admission::Counts;

/// Semaphores count in this unit, because one acquisition is limited to 32 bits.
const UNIT_BYTES: usize = 1 << 10;
/// One project, or all unauthenticated requests together, can reserve this fraction of the total.
const SHARES: usize = 4;
/// The length of each owner's queue.
const MAX_WAITING: u32 = 256;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A request waits this long for common memory before it revokes a reservation.
const REVOKE_AFTER: Duration = Duration::from_secs(2);
const REVOKE_INTERVAL: Duration = Duration::from_millis(100);

/// Whose share a request uses.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Owner {
    Project(String),
    /// The sender of a request that the proxy has not authenticated. All of these have one share.
    Address(IpAddr),
}

#[derive(Clone)]
pub struct Requester {
    pub owner: Owner,
    /// Canceled when the request must release its memory.
    pub revoked: CancellationToken,
}

struct Holder {
    requester: Requester,
    /// Its part of the total.
    units: AtomicUsize,
}

pub struct Budget {
    total_units: usize,
    total: Arc<Semaphore>,
    unauthenticated: Arc<Semaphore>,
    /// A project's share exists while it has a reservation.
    shares: Mutex<HashMap<Owner, Weak<Semaphore>>>,
    holders: Mutex<Vec<Weak<Holder>>>,
    waiting: Counts<Owner>,
}

/// Reserved memory, which is released on drop.
pub struct Reservation {
    holder: Arc<Holder>,
    share: OwnedSemaphorePermit,
    total: OwnedSemaphorePermit,
}

impl Reservation {
    /// Releases all but `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        for permit in [&mut self.share, &mut self.total] {
            let surplus = permit.num_permits().saturating_sub(bytes.div_ceil(UNIT_BYTES));
            drop(permit.split(surplus));
        }
        self.holder.units.store(self.total.num_permits(), Relaxed);
    }
}

impl Budget {
    pub fn new(bytes: usize) -> Self {
        let total_units = bytes / UNIT_BYTES;
        Self {
            total_units,
            total: Arc::new(Semaphore::new(total_units)),
            unauthenticated: Arc::new(Semaphore::new(total_units / SHARES)),
            shares: Mutex::default(),
            holders: Mutex::default(),
            waiting: Counts::default(),
        }
    }

    pub fn reserved_bytes(&self) -> usize {
        (self.total_units - self.total.available_permits()) * UNIT_BYTES
    }

    /// An empty reservation.
    pub fn begin(&self, requester: &Requester) -> Reservation {
        let holder = Arc::new(Holder { requester: requester.clone(), units: AtomicUsize::new(0) });
        let empty = |limit: Arc<Semaphore>| limit.try_acquire_many_owned(0).expect("it is never closed");
        let (share, total) = (empty(self.share(&requester.owner)), empty(self.total.clone()));
        let mut holders = self.holders.lock();
        holders.retain(|holder| holder.strong_count() > 0);
        holders.push(Arc::downgrade(&holder));
        Reservation { holder, share, total }
    }

    /// Waits until the reservation has `bytes`, of at most `peak_bytes`. Fails at once if the owner's queue is full.
    pub async fn grow(&self, reserved: &mut Reservation, bytes: usize, peak_bytes: usize) -> Result<(), ServerMessage> {
        let Reservation { holder, share, total } = reserved;
        let owner = &holder.requester.owner;
        let _in_queue = self.waiting.take(owner.clone(), MAX_WAITING).ok_or_else(exhausted)?;
        let acquire = async {
            match owner {
                Owner::Project(_) => extend(share, peak_bytes).await?,
                Owner::Address(_) => self.extend_common(share, bytes, true).await?,
            }
            self.extend_common(total, bytes, false).await
        };
        timeout(WAIT_TIMEOUT, acquire).await.ok().flatten().ok_or_else(exhausted)?;
        holder.units.store(total.num_permits(), Relaxed);
        Ok(())
    }

    async fn extend_common(&self, permit: &mut OwnedSemaphorePermit, bytes: usize, is_share: bool) -> Option<()> {
        let missing = missing_units(permit, bytes);
        let (mut extended, mut pause) = (pin!(extend(permit, bytes)), REVOKE_AFTER);
        loop {
            if let Ok(result) = timeout(pause, extended.as_mut()).await {
                return result;
            }
            self.revoke_largest(missing, is_share);
            pause = REVOKE_INTERVAL;
        }
    }

    /// Revokes one reservation, unless those that were already revoked will release the `missing` units.
    fn revoke_largest(&self, missing: usize, only_unauthenticated: bool) {
        let mut holders: Vec<Arc<Holder>> = self.holders.lock().iter().filter_map(Weak::upgrade).collect();
        holders.retain(|one| !only_unauthenticated || matches!(one.requester.owner, Owner::Address(_)));
        let sized = holders.iter().map(|one| (&one.requester, one.units.load(Relaxed))).filter(|(_, units)| *units > 0);
        let (revoked, others): (Vec<_>, Vec<_>) = sized.partition(|(one, _)| one.revoked.is_cancelled());
        if revoked.iter().map(|(_, units)| units).sum::<usize>() >= missing {
            return;
        }
        let mut by_owner = HashMap::<&Owner, usize>::new();
        for &(one, units) in &others {
            *by_owner.entry(&one.owner).or_default() += units;
        }
        if let Some((largest, _)) = others.iter().max_by_key(|(one, units)| (by_owner[&one.owner], *units)) {
            largest.revoked.cancel();
        }
    }

    fn share(&self, owner: &Owner) -> Arc<Semaphore> {
        if matches!(owner, Owner::Address(_)) {
            return self.unauthenticated.clone();
        }
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(owner).and_then(Weak::upgrade) {
            return share;
        }
        shares.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.total_units / SHARES));
        shares.insert(owner.clone(), Arc::downgrade(&share));
        share
    }
}

fn missing_units(permit: &OwnedSemaphorePermit, bytes: usize) -> usize {
    bytes.div_ceil(UNIT_BYTES).saturating_sub(permit.num_permits())
}

async fn extend(permit: &mut OwnedSemaphorePermit, bytes: usize) -> Option<()> {
    let missing = u32::try_from(missing_units(permit, bytes)).ok()?;
    if missing > 0 {
        let more = permit.semaphore().clone().acquire_many_owned(missing).await.ok()?;
        permit.merge(more);
    }
    Some(())
}

fn exhausted() -> ServerMessage {
    refusal("the proxy has too many large requests in progress, so this one was not executed")
}

/// The error of a request whose reservation was revoked.
pub fn revoked() -> ServerMessage {
    refusal("the proxy canceled this request, because other requests were waiting for its memory")
}

fn refusal(text: &str) -> ServerMessage {
    ServerMessage::error(sqlstate::INSUFFICIENT_RESOURCES, text)
        .with_hint("Try again later, or send fewer large requests at a time.")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MB: usize = 1 << 20;

    fn project(number: u8) -> Owner {
        Owner::Project(number.to_string())
    }

    fn address(number: u8) -> Owner {
        Owner::Address([192, 0, 2, number].into())
    }

    async fn reserve(budget: &Budget, owner: Owner, megabytes: usize) -> Result<Reservation, ServerMessage> {
        let mut reserved = budget.begin(&Requester { owner, revoked: CancellationToken::new() });
        budget.grow(&mut reserved, megabytes * MB, megabytes * MB).await?;
        Ok(reserved)
    }

    fn reserve_now(budget: &Budget, owner: Owner, megabytes: usize) -> Option<Reservation> {
        reserve(budget, owner, megabytes).now_or_never()?.ok()
    }

    #[tokio::test]
    async fn no_owner_can_hold_the_whole_budget() {
        let budget = Budget::new(256 * MB);
        let mut held = Vec::from_iter((1..=2).filter_map(|number| reserve_now(&budget, address(number), 32)));
        assert!(reserve_now(&budget, address(3), 1).is_none(), "all addresses together have one share");
        for number in 1..=3 {
            held.push(reserve_now(&budget, project(number), 64).expect("within the project's share"));
            assert!(reserve_now(&budget, project(number), 1).is_none());
        }
        assert!(reserve_now(&budget, project(4), 1).is_none(), "the total is reserved");
        held[2].shrink_to(4 * MB);
        assert!(reserve_now(&budget, project(4), 60).is_some());
        drop(held);
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_unless_the_queue_is_full() {
        let budget = Budget::new(256 * MB);
        let held = reserve_now(&budget, project(1), 64);
        let mut queue: Vec<_> = (0..MAX_WAITING).map(|_| Box::pin(reserve(&budget, project(1), 1))).collect();
        for request in &mut queue {
            assert!(tokio::task::unconstrained(request).now_or_never().is_none());
        }
        let refusal = reserve(&budget, project(1), 1).now_or_never().expect("it does not wait").err();
        assert_eq!(refusal.expect("it is full").sqlstate, "53000");
        queue.truncate(1);
        assert!(queue.remove(0).await.is_err(), "the wait has a limit");
        let (granted, ()) = tokio::join!(reserve(&budget, project(1), 1), async { drop(held) });
        assert!(granted.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_request_revokes_the_largest_reservation_of_the_largest_owner() {
        let budget = Budget::new(256 * MB);
        let sizes = [(project(1), 40), (project(1), 24), (project(2), 63), (project(3), 63), (address(1), 63)];
        let mut held = Vec::from_iter(sizes.into_iter().filter_map(|(owner, size)| reserve_now(&budget, owner, size)));
        let revoked = Vec::from_iter(held.iter().map(|one| one.holder.requester.revoked.clone()));
        let release = async {
            tokio::time::sleep(2 * REVOKE_AFTER).await;
            held.remove(0);
        };
        let (granted, ()) = tokio::join!(reserve(&budget, project(4), 16), release);
        assert!(granted.is_ok());
        let revoked = Vec::from_iter(revoked.iter().map(CancellationToken::is_cancelled));
        assert_eq!(revoked, [true, false, false, false, false]);
    }
}
