//! The locks that serialize the changes of each project.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, RwLock, watch};

type Lock = tokio::sync::Mutex<()>;
type TransientLocks = Mutex<HashMap<String, Weak<Lock>>>;

#[derive(Default)]
pub struct ProjectLocks {
    /// One lock for each project, and for each name that a project is about to get.
    projects: Mutex<HashMap<String, Arc<Lock>>>,
    /// One lock for each replica whose start may go on without its project's lock.
    openings: TransientLocks,
    /// The projects in [`ProjectLocks::share_with_wakes`]. Each admitted wake has a read guard.
    shared: watch::Sender<HashMap<String, Arc<RwLock<()>>>>,
    parts: TransientLocks,
    /// The projects whose recovery is waiting or running.
    recoveries: TransientLocks,
}

/// What a wake holds.
pub enum WakeGuard {
    Exclusive(ProjectGuard),
    /// The project's computes are restarting, but nothing else changes.
    Shared {
        _project: OwnedRwLockReadGuard<()>,
        _compute: OwnedMutexGuard<()>,
    },
}

/// Admits wakes until it is dropped.
struct Sharing<'a>(&'a ProjectLocks, &'a str);

impl Drop for Sharing<'_> {
    fn drop(&mut self) {
        self.0.shared.send_modify(|shared| drop(shared.remove(self.1)));
    }
}

fn transient_lock(locks: &TransientLocks, key: &str) -> Arc<Lock> {
    let mut locks = locks.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(key.to_owned(), Arc::downgrade(&lock));
    lock
}

/// Nobody else changes the project while this lives, but during [`ProjectGuard::without`].
pub struct ProjectGuard {
    locks: Arc<ProjectLocks>,
    lock: Arc<Lock>,
    held: Option<OwnedMutexGuard<()>>,
}

/// Nobody else starts the replica while this lives.
pub struct Opening {
    /// Another start of the replica came first.
    pub has_waited: bool,
    _held: OwnedMutexGuard<()>,
}

impl ProjectLocks {
    /// Makes [`ProjectLocks::is_recovering`] true until the result is dropped.
    pub fn announce_recovery(&self, project: &str) -> impl Sized + Send + use<> {
        transient_lock(&self.recoveries, project)
    }

    pub fn is_recovering(&self, project: &str) -> bool {
        self.recoveries.lock().get(project).is_some_and(|recovery| recovery.strong_count() > 0)
    }

    /// Waits until nobody else changes the project.
    pub async fn take(self: &Arc<Self>, project: &str) -> ProjectGuard {
        let lock = self.projects.lock().entry(project.to_owned()).or_default().clone();
        ProjectGuard { locks: self.clone(), held: Some(lock.clone().lock_owned().await), lock }
    }

    /// Admits wakes during `restarts`, so that the clients of one compute do not wait for the restart of another. The
    /// caller has the project's lock, and each restart holds [`Self::take_part`] for its compute.
    pub async fn share_with_wakes<T>(&self, project: &str, restarts: impl Future<Output = T>) -> T {
        let (wakes, sharing) = (Arc::new(RwLock::new(())), Sharing(self, project));
        self.shared.send_modify(|shared| drop(shared.insert(project.to_owned(), wakes.clone())));
        let result = restarts.await;
        drop(sharing);
        let _all_have_ended = wakes.write().await;
        result
    }

    /// Within a shared lock, an endpoint's ID locks its compute, and the project's ID the number of awake computes.
    pub async fn take_part(&self, id: &str) -> OwnedMutexGuard<()> {
        transient_lock(&self.parts, id).lock_owned().await
    }

    /// Waits until the project's lock is free or shared.
    pub async fn take_for_wake(self: &Arc<Self>, project: &str, endpoint: &str) -> WakeGuard {
        let admitted = async {
            let mut changes = self.shared.subscribe();
            let shared = changes.wait_for(|shared| shared.contains_key(project)).await.ok()?;
            shared[project].clone().try_read_owned().ok()
        };
        let project = tokio::select! {
            guard = self.take(project) => return WakeGuard::Exclusive(guard),
            Some(project) = admitted => project,
        };
        WakeGuard::Shared { _project: project, _compute: self.take_part(endpoint).await }
    }

    /// Drops the lock of a project that has gone for good.
    pub fn forget(&self, project: &str) {
        self.projects.lock().remove(project);
    }

    /// Whether a replica's compute is being started, whatever the catalog says of it yet.
    pub fn is_opening(&self, replica: &str) -> bool {
        self.openings.lock().get(replica).is_some_and(|lock| lock.strong_count() > 0)
    }
}

impl ProjectGuard {
    /// Lets others have the lock until `wait` has ended. What was read of the catalog before may be out of date then.
    pub async fn without<T>(&mut self, wait: impl Future<Output = T>) -> T {
        self.held = None;
        let result = wait.await;
        self.held = Some(self.lock.clone().lock_owned().await);
        result
    }

    /// Another start of this replica is waited for without the lock, which that one needs for its end.
    pub async fn begin_opening(&mut self, replica: &str) -> Opening {
        let lock = transient_lock(&self.locks.openings, replica);
        match lock.clone().try_lock_owned() {
            Ok(held) => Opening { has_waited: false, _held: held },
            Err(_taken) => Opening { has_waited: true, _held: self.without(lock.lock_owned()).await },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_wake_waits_only_for_the_restart_of_its_own_compute() {
        let locks = Arc::<ProjectLocks>::default();
        let _guard = locks.take("shop").await;
        let (mut change, mut wake) = (pin!(locks.take("shop")), pin!(locks.take_for_wake("shop", "dev")));
        assert!(change.as_mut().now_or_never().is_none() && wake.as_mut().now_or_never().is_none());

        let (finish, finished) = oneshot::channel();
        let mut restart = pin!(locks.share_with_wakes("shop", async {
            let _compute = locks.take_part("main").await;
            finished.await
        }));
        assert!(restart.as_mut().now_or_never().is_none());
        let admitted = wake.now_or_never().expect("it overtakes the change");
        assert!(locks.take_for_wake("shop", "main").now_or_never().is_none());

        finish.send(()).expect("the restart waits");
        assert!(restart.as_mut().now_or_never().is_none(), "the lock is not exclusive yet");
        assert!(locks.take_for_wake("shop", "late").now_or_never().is_none());
        drop(admitted);
        assert!(restart.now_or_never().is_some() && change.now_or_never().is_none());
    }
}
