//! Asks the pageserver to keep the objects of a timeline until the backup has copied them (H148).
//!
//! A hold is not needed for a correct backup. Without one, a backup fails if it is slower than compaction.

use std::collections::VecDeque;

use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::ObjectStore;
use pageserver::remote::backup_holds::{Hold, Needs, RENEWAL_INTERVAL};
use ring::rand::SystemRandom;
use tokio::{sync::Mutex, time::sleep};

/// The previous object of a hold stays too, because a concurrent listing may not show the new one.
const KEPT_OBJECTS: usize = 2;

pub struct Holder<'a> {
    /// `None` for a restore, which never writes to its source (H56).
    store: Option<&'a ObjectStore>,
    tenant: TenantId,
    timeline: TimelineId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    hold: Option<Hold>,
    /// The objects that may exist, oldest first.
    written: VecDeque<String>,
    /// Why the store did not accept the hold.
    failure: Option<String>,
}

impl<'a> Holder<'a> {
    pub fn new(store: Option<&'a ObjectStore>, tenant: TenantId, timeline: TimelineId) -> Self {
        Self { store, tenant, timeline, state: Mutex::default() }
    }

    /// Renews any hold while `work` runs, and releases it afterwards. If this future is dropped, the hold expires.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewals = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                self.renew(None).await;
            }
        };
        let outcome = tokio::select! { outcome = work => outcome, never = renewals => never };
        self.remove_all_but(0, &mut *self.state.lock().await).await;
        outcome
    }

    /// Holds everything that the timeline has from now on. Its new id releases what the previous hold has kept. Returns
    /// whether the store has accepted it.
    pub async fn hold_everything(&self) -> bool {
        let mut state = self.state.lock().await;
        let random = ring::rand::generate::<[u8; 8]>(&SystemRandom::new());
        let (Some(store), None, Ok(random)) = (self.store, &state.failure, random) else { return false };
        let id = u64::from_be_bytes(random.expose());
        let hold = Hold { timeline: self.timeline, id, renewal: 0, needs: Needs::EVERYTHING };
        state.written.push_back(hold.key(self.tenant));
        match store.put_new(&hold.key(self.tenant), "\n").await {
            Ok(()) => {
                state.hold = Some(hold);
                self.remove_all_but(1, &mut state).await;
            }
            Err(error) => state.failure = Some(error.to_string()),
        }
        state.failure.is_none()
    }

    /// Limits the hold, if there is one, to what is still to be copied.
    pub async fn narrow(&self, needs: Needs) {
        self.renew(Some(needs)).await;
    }

    /// What to add to the report of a backup that has lost its objects.
    pub async fn hint(&self) -> String {
        self.state.lock().await.failure.as_ref().map_or(String::new(), |failure| {
            format!(
                "; deletions could not be delayed: {failure}; hint: let the backup service create and delete objects \
                 in backup-markers/ of the cluster's object store"
            )
        })
    }

    async fn renew(&self, needs: Option<Needs>) {
        let mut state = self.state.lock().await;
        let (Some(store), Some(hold)) = (self.store, state.hold) else { return };
        let hold = Hold { renewal: hold.renewal + 1, needs: needs.unwrap_or(hold.needs), ..hold };
        state.hold = Some(hold);
        state.written.push_back(hold.key(self.tenant));
        // A hold outlasts several failed renewals. If it expires, the pass finds objects missing and takes another.
        if store.put_new(&hold.key(self.tenant), "\n").await.is_ok() {
            self.remove_all_but(KEPT_OBJECTS, &mut state).await;
        }
    }

    async fn remove_all_but(&self, newest: usize, state: &mut State) {
        let count = state.written.len().saturating_sub(newest);
        if let Some(store) = self.store.filter(|_| count > 0) {
            let keys: Vec<String> = state.written.iter().take(count).cloned().collect();
            let _else_the_pageserver_removes_them = store.delete_all(keys).await;
            state.written.drain(..count);
        }
    }
}
