//! Registry of the temporary computes that serve point-in-time queries. They have no catalog entry, so lookups from the
//! proxy are resolved here.
//!
//! The registry owns the timeline of each compute. Removing an entry therefore stops the compute, even if the client
//! that holds the [`TemporaryCompute`] never reads from its connection again.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use control_plane_catalog::{caller, problem::Problem};
use ogel_api::proxy::Target;
use ogel_ids::{Lsn, TimelineId};
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use crate::{access, storage::pending::PendingTimeline};

/// Prewarms little more than the system catalogs. A branch's hot pages belong to its workload, which a temporary
/// compute does not run.
pub const MINIMAL_PREWARM: (&str, &str) = ("ogel.hot_pages", "256");
/// Computes per project for all limited keys together. Each one uses a shared host.
const MAX_LIMITED: usize = 10;
/// Computes per project for unlimited keys and background tasks, which limited keys must not lock out.
const MAX_UNLIMITED: usize = 64;
/// A compute of a limited key ends at this age.
const MAX_LIMITED_AGE: Duration = Duration::from_secs(12 * 3600);

#[derive(Default)]
pub struct TemporaryComputes(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    by_compute: HashMap<String, Entry>,
    /// A request may have been authenticated before its key was revoked. Key ids are never reused.
    revoked_keys: HashSet<i64>,
}

struct Entry {
    project: String,
    key: Option<i64>,
    is_limited: bool,
    /// None while the compute starts.
    timeline: Option<PendingTimeline>,
    /// The only role that can log in through a proxy, and the target of that login.
    login: Option<(String, Target)>,
    _closed_on_removal: watch::Sender<()>,
}

/// An entry in the registry, which is removed when this is dropped.
pub struct Reservation {
    compute: String,
    removed: watch::Receiver<()>,
    all: Arc<TemporaryComputes>,
}

/// A compute that shows a point in time. It stops when this is dropped, at the latest.
pub struct TemporaryCompute {
    /// The compute's name on its host.
    pub compute: String,
    /// The address at which the compute serves SQL.
    pub address: String,
    pub lsn: Lsn,
    timeline: TimelineId,
    reservation: Reservation,
}

impl Registry {
    fn available(&self, project: &str) -> usize {
        let is_limited = !access::is_unlimited();
        let used = self.by_compute.values().filter(|entry| entry.project == project && entry.is_limited == is_limited);
        (if is_limited { MAX_LIMITED } else { MAX_UNLIMITED }).saturating_sub(used.count())
    }
}

impl TemporaryComputes {
    /// Registers a compute for the key of the current request, before its compute is started.
    pub fn reserve(self: &Arc<Self>, project: &str, compute: &str) -> Result<Reservation, Problem> {
        let (key, is_limited) = (caller::key_id(), !access::is_unlimited());
        let mut registry = self.0.lock();
        if key.is_some_and(|key| registry.revoked_keys.contains(&key)) {
            return Err(Problem::unauthorized());
        }
        if registry.available(project) == 0 {
            return Err(Problem::rule(format!(
                "project {project} has reached its limit of temporary computes; hint: close a point-in-time query or \
                 an SQL session, then try again"
            )));
        }
        let (sender, removed) = watch::channel(());
        let entry = Entry {
            project: project.to_owned(),
            key,
            is_limited,
            timeline: None,
            login: None,
            _closed_on_removal: sender,
        };
        registry.by_compute.insert(compute.to_owned(), entry);
        if is_limited {
            let (all, compute, mut removed) = (self.clone(), compute.to_owned(), removed.clone());
            ogel_service::task::spawn(async move {
                if timeout(MAX_LIMITED_AGE, removed.changed()).await.is_err() {
                    all.remove(&compute);
                }
            });
        }
        Ok(Reservation { compute: compute.to_owned(), removed, all: self.clone() })
    }

    /// How many more computes the current request could open in a project.
    pub fn available(&self, project: &str) -> usize {
        self.0.lock().available(project)
    }

    pub fn find(&self, compute: &str) -> Option<(String, Target)> {
        self.0.lock().by_compute.get(compute)?.login.clone()
    }

    /// Ends the computes of a revoked key, including those that are still starting.
    pub fn revoke(&self, key: i64) {
        self.0.lock().revoked_keys.insert(key);
        self.end_all_of(key);
    }

    /// Ends the current computes of a key. An expired key works again if the clock is corrected.
    pub fn end_all_of(&self, key: i64) {
        self.0.lock().by_compute.retain(|_, entry| entry.key != Some(key));
    }

    fn remove(&self, compute: &str) {
        self.0.lock().by_compute.remove(compute);
    }
}

impl Reservation {
    /// Completes the entry once its compute runs on the timeline of `pending`. Fails if the key was revoked meanwhile.
    pub fn hold(self, address: String, lsn: Lsn, pending: PendingTimeline) -> Result<TemporaryCompute, Problem> {
        let (compute, timeline) = (self.compute.clone(), pending.timeline);
        self.all.0.lock().by_compute.get_mut(&compute).ok_or_else(Problem::unauthorized)?.timeline = Some(pending);
        Ok(TemporaryCompute { compute, address, lsn, timeline, reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.all.remove(&self.compute);
    }
}

impl TemporaryCompute {
    pub fn timeline(&self) -> TimelineId {
        self.timeline
    }

    /// Lets one role log in through proxies.
    pub fn open_to(&self, role: String, target: Target) {
        if let Some(entry) = self.reservation.all.0.lock().by_compute.get_mut(&self.compute) {
            entry.login = Some((role, target));
        }
    }

    pub fn end(&self) {
        self.reservation.all.remove(&self.compute);
    }

    pub fn has_ended(&self) -> bool {
        self.reservation.removed.has_changed().is_err()
    }

    pub async fn until_ended(&self) {
        let _no_value_is_ever_sent = self.reservation.removed.clone().changed().await;
    }
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::{ApiKey, caller::CALLER};
    use jiff::Timestamp;
    use ogel_api::v2::{KeyScope, Right};

    use super::*;

    fn reserve(temporary: &Arc<TemporaryComputes>, key: i64, project: &str) -> Result<Reservation, u16> {
        let key = ApiKey { id: key, right: Right::Read, ..ApiKey::new("reports", KeyScope::All, Timestamp::now()) };
        let reserved = CALLER
            .sync_scope(Some(Arc::new(key)), || temporary.reserve(project, &control_plane_catalog::secrets::uuid()));
        reserved.map_err(|problem| problem.status.as_u16())
    }

    #[tokio::test]
    async fn limited_keys_share_a_limit_in_each_project() {
        let temporary = Arc::default();
        let mut held: Vec<_> = (0..MAX_LIMITED).map(|_| reserve(&temporary, 1, "shop").unwrap()).collect();
        assert_eq!(reserve(&temporary, 2, "shop").err(), Some(422));
        assert!(reserve(&temporary, 1, "blog").is_ok() && temporary.reserve("shop", "of-the-operator").is_ok());
        held.pop();
        assert!(reserve(&temporary, 2, "shop").is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_ends_with_its_key_or_at_its_maximum_age() {
        let temporary = Arc::<TemporaryComputes>::default();
        let held = [
            reserve(&temporary, 1, "shop").unwrap(),
            reserve(&temporary, 2, "shop").unwrap(),
            temporary.reserve("shop", "ep").unwrap(),
        ];
        let ended = || held.each_ref().map(|one| one.removed.has_changed().is_err());
        temporary.revoke(1);
        assert_eq!(ended(), [true, false, false]);
        assert_eq!(reserve(&temporary, 1, "shop").err(), Some(401));
        assert!(timeout(2 * MAX_LIMITED_AGE, held[2].removed.clone().changed()).await.is_err());
        assert_eq!(ended(), [true, true, false]);
    }
}
