//! What safekeepers tell of timelines that are written to, for those that were just made: most branches wait long for
//! their first WAL, and to follow a safekeeper costs both sides work each second.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use ogel_ids::{TenantId, TimelineId};
use parking_lot::Mutex;
use tokio::sync::Notify;

type Id = (TenantId, TimelineId);

/// Shared by those who listen to the safekeepers and by the timelines that wait.
///
/// Invariant: nobody sleeps whose timeline is in `unread`, or while fewer safekeepers report than are needed.
pub(super) struct News {
    /// Safekeepers that must be reporting, so that one of them has what a majority acknowledges.
    needed: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reporting: usize,
    /// Counts the times that a safekeeper began or ceased to report.
    epoch: u64,
    /// With WAL that is not in the object store yet.
    unread: HashSet<Id>,
    sleeping: BTreeMap<Id, Arc<Notify>>,
}

/// A safekeeper reports. Dropped when it does not any more.
pub(super) struct Reporting(Arc<News>);

impl News {
    /// Of so many safekeepers.
    pub fn new(safekeepers: usize) -> Arc<News> {
        Arc::new(News { needed: safekeepers / 2 + 1, state: Mutex::default() })
    }

    /// A safekeeper begins to report.
    pub fn begin(self: &Arc<Self>) -> Reporting {
        let mut state = self.state.lock();
        state.reporting += 1;
        state.epoch += 1;
        Reporting(self.clone())
    }

    /// A number that changes when a safekeeper restarts; none while no majority reports.
    pub fn epoch(&self) -> Option<u64> {
        let state = self.state.lock();
        (state.reporting >= self.needed).then_some(state.epoch)
    }

    /// A safekeeper says whether there is WAL of a timeline that the object store does not have.
    pub fn note(&self, id: Id, is_unread: bool) {
        let mut state = self.state.lock();
        if !is_unread {
            state.unread.remove(&id);
            return;
        }
        state.unread.insert(id);
        if let Some(sleeper) = state.sleeping.remove(&id) {
            sleeper.notify_one();
        }
    }

    /// The timelines of a tenant with WAL that the object store does not have.
    pub fn unread_of(&self, tenant: TenantId) -> Vec<TimelineId> {
        self.state.lock().unread.iter().filter(|id| id.0 == tenant).map(|id| id.1).collect()
    }

    /// Returns when there may be WAL to ingest.
    pub async fn written(&self, id: Id) {
        let awake = Arc::new(Notify::new());
        {
            let mut state = self.state.lock();
            if state.reporting < self.needed || state.unread.contains(&id) {
                return;
            }
            state.sleeping.insert(id, awake.clone());
        }
        let place = Place { news: self, id, awake };
        place.awake.notified().await;
    }
}

/// Among those who sleep.
struct Place<'a> {
    news: &'a News,
    id: Id,
    awake: Arc<Notify>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.news.state.lock();
        if state.sleeping.get(&self.id).is_some_and(|sleeper| Arc::ptr_eq(sleeper, &self.awake)) {
            state.sleeping.remove(&self.id);
        }
    }
}

impl Drop for Reporting {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.reporting -= 1;
        state.epoch += 1;
        if state.reporting < self.0.needed {
            std::mem::take(&mut state.sleeping).into_values().for_each(|sleeper| sleeper.notify_one());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_timeline_sleeps_only_while_a_majority_would_wake_it() {
        let id = |byte| (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([byte; 16]));
        let news = News::new(3);
        let _first = news.begin();
        news.written(id(1)).await; // one of three may know nothing
        let second = news.begin();
        let (mut quiet, mut busy) = (Box::pin(news.written(id(1))), Box::pin(news.written(id(2))));
        assert!((&mut quiet).now_or_never().is_none() && (&mut busy).now_or_never().is_none());
        news.note(id(2), true);
        busy.await;
        assert!((&mut quiet).now_or_never().is_none());
        news.written(id(2)).await;
        news.note(id(2), false);
        assert!(Box::pin(news.written(id(2))).now_or_never().is_none());
        drop(second);
        quiet.await;
    }
}
