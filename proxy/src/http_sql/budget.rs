//! The memory that the bodies of all HTTP requests, or of all responses, share.
//!
//! A request reserves its memory before its body is read. It first takes its owner's share and then the total, so an
//! owner's backlog delays only that owner.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use ogel_pgwire::{ServerMessage, sqlstate};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::admission::Counts;

/// Semaphores count in this unit, because one acquisition is limited to 32 bits.
const UNIT_BYTES: usize = 1 << 10;
/// One project, or all unauthenticated requests together, can reserve this fraction of the total.
const SHARES: usize = 4;
const ADDRESS_BYTES: usize = 32 << 20;
/// The length of each owner's queue.
const MAX_WAITING: u32 = 256;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Whose share a request uses.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Owner {
    Project(String),
    /// The sender of a request that the proxy has not authenticated.
    Address(IpAddr),
}

pub struct Budget {
    total_units: usize,
    total: Arc<Semaphore>,
    unauthenticated: Arc<Semaphore>,
    /// A share exists while a request holds it or waits for it.
    shares: Mutex<HashMap<Owner, Weak<Semaphore>>>,
    waiting: Counts<Owner>,
}

/// Reserved memory, which is released on drop.
#[derive(Debug, Default)]
pub struct Reservation(Vec<OwnedSemaphorePermit>);

impl Reservation {
    /// Releases all but `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        for permit in &mut self.0 {
            let surplus = permit.num_permits().saturating_sub(bytes.div_ceil(UNIT_BYTES));
            drop(permit.split(surplus));
        }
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
            waiting: Counts::default(),
        }
    }

    pub fn reserved_bytes(&self) -> usize {
        (self.total_units - self.total.available_permits()) * UNIT_BYTES
    }

    /// Waits for memory. Fails at once if the owner's queue is full.
    pub async fn reserve(&self, owner: &Owner, bytes: usize) -> Result<Reservation, ServerMessage> {
        let _in_queue = self.waiting.take(owner.clone(), MAX_WAITING).ok_or_else(exhausted)?;
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).map_err(|_| exhausted())?;
        let mut limits = vec![self.share(owner)];
        if matches!(owner, Owner::Address(_)) {
            limits.push(self.unauthenticated.clone());
        }
        limits.push(self.total.clone());
        let acquire = async {
            let mut permits = Vec::new();
            for limit in limits {
                permits.push(limit.acquire_many_owned(units).await.ok()?);
            }
            Some(Reservation(permits))
        };
        timeout(WAIT_TIMEOUT, acquire).await.ok().flatten().ok_or_else(exhausted)
    }

    fn share(&self, owner: &Owner) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(owner).and_then(Weak::upgrade) {
            return share;
        }
        shares.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(match owner {
            Owner::Project(_) => self.total_units / SHARES,
            Owner::Address(_) => ADDRESS_BYTES / UNIT_BYTES,
        }));
        shares.insert(owner.clone(), Arc::downgrade(&share));
        share
    }
}

fn exhausted() -> ServerMessage {
    let text = "the proxy has too many large requests in progress, so this one was not executed";
    ServerMessage::error(sqlstate::INSUFFICIENT_RESOURCES, text)
        .with_hint("Try again later, or send fewer large requests at a time.")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MB: usize = 1 << 20;

    fn reserve_now(budget: &Budget, owner: &Owner, megabytes: usize) -> Option<Reservation> {
        budget.reserve(owner, megabytes * MB).now_or_never()?.ok()
    }

    #[tokio::test]
    async fn no_owner_can_hold_the_whole_budget() {
        let budget = Budget::new(256 * MB);
        let project = |number: u8| Owner::Project(number.to_string());
        let address = |number: u8| Owner::Address([192, 0, 2, number].into());
        let mut held = vec![reserve_now(&budget, &address(1), 32).expect("within the address's share")];
        assert!(reserve_now(&budget, &address(1), 1).is_none());
        held.extend(reserve_now(&budget, &address(2), 32));
        assert!(reserve_now(&budget, &address(3), 1).is_none(), "all addresses together have one share");
        for number in 1..=3 {
            held.push(reserve_now(&budget, &project(number), 64).expect("within the project's share"));
            assert!(reserve_now(&budget, &project(number), 1).is_none());
        }
        assert!(reserve_now(&budget, &project(4), 1).is_none(), "the total is reserved");
        held[2].shrink_to(4 * MB);
        assert!(reserve_now(&budget, &project(4), 60).is_some());
        drop(held);
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_unless_the_queue_is_full() {
        let (budget, owner) = (Budget::new(256 * MB), Owner::Project("shop".into()));
        let held = reserve_now(&budget, &owner, 64);
        let mut queue: Vec<_> = (0..MAX_WAITING).map(|_| Box::pin(budget.reserve(&owner, MB))).collect();
        for request in &mut queue {
            assert!(request.now_or_never().is_none());
        }
        let refusal = budget.reserve(&owner, MB).now_or_never().expect("it does not wait").expect_err("it is full");
        assert_eq!(refusal.sqlstate, "53000");
        queue.truncate(1);
        assert!(queue.remove(0).await.is_err(), "the wait has a limit");
        let (granted, ()) = tokio::join!(budget.reserve(&owner, MB), async { drop(held) });
        assert!(granted.is_ok());
    }
}
