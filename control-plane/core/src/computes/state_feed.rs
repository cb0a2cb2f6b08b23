//! Tells proxies when computes wake and sleep. They keep change streams and `LISTEN` for those that sleep, and must
//! come back whoever has woken one.

use std::{pin::pin, sync::Arc, time::Duration};

use control_plane_catalog::{
    Store,
    followed::{Followed, Whereabouts},
    problem::Problem,
};
use ogel_api::proxy::{EndpointState, KnownStates, States};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{launch::Launcher, state_changes::StateChanges};
use crate::replication::slot_watch::SlotWatch;

/// A request waits so long for a change. A control plane that stops waits for its requests.
const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// The time between two looks at the catalog, which shows each change whoever has made it.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub struct StateFeed {
    store: Store,
    state_changes: Arc<StateChanges>,
    slots: Arc<SlotWatch>,
    launcher: Arc<Launcher>,
    followed: Arc<Mutex<Followed>>,
}

impl StateFeed {
    pub fn new(store: &Store, changes: &Arc<StateChanges>, slots: &Arc<SlotWatch>, launcher: &Arc<Launcher>) -> Self {
        let (store, state_changes, slots, launcher) = (store.clone(), changes.clone(), slots.clone(), launcher.clone());
        Self { store, state_changes, slots, launcher, followed: Arc::default() }
    }

    /// The states that are not as a proxy knows them, as soon as there are any.
    pub async fn changed(&self, known: KnownStates) -> Result<States, Problem> {
        let began = Instant::now();
        let mut unread: Vec<String> = {
            let followed = self.followed.lock();
            known.endpoints.keys().filter(|id| followed.get(id).is_none()).cloned().collect()
        };
        let mut compared_at = None;
        loop {
            let changed = pin!(self.state_changes.next());
            self.read(std::mem::take(&mut unread)).await?;
            let count = self.state_changes.count();
            if compared_at.replace(count) != Some(count) {
                let differing = known.endpoints.iter().filter_map(|(id, tag)| Some((id.clone(), self.news(id, tag)?)));
                let states = States { endpoints: differing.collect() };
                if !states.endpoints.is_empty() {
                    return Ok(states);
                }
            }
            if began.elapsed() >= LONGEST_WAIT || self.launcher.pauses.is_closed() {
                return Ok(States::default());
            }
            let _it_is_looked_at_either_way = timeout(LOOK_EVERY, changed).await;
        }
    }

    /// Reads these endpoints, and the followed ones that have changed. Returns how many had changed.
    async fn read(&self, unread: Vec<String>) -> Result<usize, Problem> {
        let (followed, state_changes) = (self.followed.clone(), self.state_changes.clone());
        let read = self.store.with_late_copy(move |tx| {
            let mut followed = followed.lock();
            let changed = followed.refresh(tx)?;
            // On the catalog's thread: the request may be gone, and others wait for the same change.
            if changed > 0 {
                state_changes.note();
            }
            followed.read(tx, &unread)?;
            Ok(changed)
        });
        read.await
    }

    /// The state of an endpoint that has been read, unless that is `known`.
    fn news(&self, id: &str, known: &str) -> Option<EndpointState> {
        let Some(Whereabouts { since_us, timeline, address }) = self.followed.lock().get(id).cloned() else {
            let gone = EndpointState { tag: "gone".into(), is_gone: true, ..EndpointState::default() };
            return (gone.tag != known).then_some(gone);
        };
        // A compute that is stopped for an upgrade shall run, as the catalog says, and nobody must look for it.
        let pauses = &self.launcher.pauses;
        let (since_us, address) = pauses.stopped_at(id).map_or((since_us, address), |at| (at.as_microsecond(), None));
        let is_sleepy = address.is_some() && self.state_changes.is_due(id) && self.slots.is_dismissed(id);
        let tag = format!("{since_us} {timeline} {} {is_sleepy}", address.as_deref().unwrap_or("asleep"));
        if tag == known {
            return None;
        }
        let place = address.map(|address| self.launcher.awake_at(id, address, timeline));
        Some(EndpointState {
            tag,
            since_us,
            place,
            is_sleepy,
            is_gone: false,
            upgraded_from: pauses.upgraded_from(timeline),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn a_proxy_hears_of_sleep_and_wake_and_causes_neither() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let after = async |id: &str, tag: &str| {
            let known = KnownStates { endpoints: BTreeMap::from([(id.to_owned(), tag.to_owned())]) };
            world.core.states.changed(known).await.expect("answered").endpoints.remove(id).expect("it has changed")
        };
        let awake = after("ep", "").await;
        assert!(awake.place.is_some_and(|place| place.ticket_secret.is_some()));
        let (asleep, suspended) = tokio::join!(after("ep", &awake.tag), world.core.stopper.suspend(&project, "ep"));
        assert!(suspended.is_ok() && asleep.place.is_none() && !asleep.is_gone);
        assert!(!world.endpoint("ep").await.is_awake);
        let (woken, place) = tokio::join!(after("ep", &asleep.tag), world.core.waker.wake("ep"));
        assert_eq!(woken.place.map(|place| place.address), place.ok().map(|place| place.address));
        assert!(after("other", "").await.is_gone);
    }

    #[tokio::test]
    async fn an_endpoint_is_read_again_only_when_it_or_its_branch_has_changed() {
        let world = World::new().await;
        world.enter("ep").await;
        world.enter("other").await;
        let (states, branch) = (&world.core.states, world.endpoint("ep").await.branch);
        assert_eq!(states.read(vec!["ep".into(), "other".into()]).await.expect("read"), 0);
        for (change, expected) in [
            ("UPDATE project SET name = name".to_owned(), 0),
            ("UPDATE endpoint SET address = 'elsewhere:1' WHERE id = 'ep'".into(), 1),
            (format!("UPDATE branch SET timeline = timeline WHERE id = '{branch}'"), 1),
            ("DELETE FROM endpoint WHERE id = 'ep'".into(), 1),
        ] {
            let sql = change.clone();
            world.core.store.with(move |tx| Ok(tx.execute_batch(&sql)?)).await.expect("changed");
            assert_eq!(states.read(Vec::new()).await.expect("read"), expected, "{change}");
            assert_eq!(states.read(Vec::new()).await.expect("read"), 0);
        }
        assert!(states.news("ep", "").is_some_and(|state| state.is_gone));
    }
}
