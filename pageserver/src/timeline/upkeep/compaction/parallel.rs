//! Runs the independent parts of a job on its own thread and on idle threads of the pool.

use std::{
    collections::BTreeMap,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use super::job::Stop;

/// Returns the results in the order of `parts`, or the first error, which cancels the other parts.
///
/// Each further thread needs a permit from `borrow` for each part, so a waiting job gets the permit after one part.
/// Only the calling thread calls `stop`. Each further thread gets its own from `helper_stop`.
pub fn map<Part: Sync, Done: Send, Permit: Send, HelperStop: Fn() -> bool + Sync>(
    parts: &[Part],
    stop: Stop<'_>,
    borrow: impl Fn() -> Option<Permit> + Sync,
    helper_stop: impl Fn() -> HelperStop + Sync,
    work: impl Fn(&Part, Stop<'_>) -> anyhow::Result<Done> + Sync,
) -> anyhow::Result<Vec<Done>> {
    let (next, results, failure) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()), OnceLock::new());
    let has_failed = || failure.get().is_some();
    let run_next = |stop: Stop<'_>| {
        let index = next.fetch_add(1, Ordering::Relaxed);
        let Some(part) = parts.get(index).filter(|_| !has_failed()) else { return false };
        match work(part, stop) {
            Ok(done) => _ = results.lock().insert(index, done),
            Err(error) => _ = failure.set(error),
        }
        true
    };
    let assist = |mut permit: Option<Permit>| {
        let stop = helper_stop();
        while permit.is_some_and(|_held| run_next(&|| has_failed() || stop())) {
            permit = borrow();
        }
    };
    std::thread::scope(|scope| {
        loop {
            let spare_parts = parts.len().saturating_sub(next.load(Ordering::Relaxed) + 1);
            for permit in std::iter::from_fn(&borrow).take(spare_parts) {
                scope.spawn(move || assist(Some(permit)));
            }
            if !run_next(stop) {
                break;
            }
        }
    });
    failure.into_inner().map_or_else(|| Ok(results.into_inner().into_values().collect()), Err)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use tokio::sync::Semaphore;

    use super::{super::job::Stopped, *};

    fn wait_until(condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !condition() {
            assert!(Instant::now() < deadline, "the other part does not run");
            std::thread::yield_now();
        }
    }

    #[test]
    fn parts_overlap_and_keep_their_order() {
        let (idle, is_second_done) = (Semaphore::new(1), OnceLock::new());
        let work = |part: &u32, _: Stop<'_>| {
            match part {
                0 => wait_until(|| is_second_done.get().is_some()),
                2 => is_second_done.set(()).unwrap(),
                _ => {}
            }
            Ok(*part)
        };
        assert_eq!(map(&[0, 1, 2, 3], &|| false, || idle.try_acquire().ok(), || || false, work).unwrap(), [0, 1, 2, 3]);
        assert_eq!(idle.available_permits(), 1);
    }

    #[test]
    fn a_failure_cancels_the_other_parts_and_is_reported() {
        let (idle, begun, caller) = (Semaphore::new(1), AtomicUsize::new(0), std::thread::current().id());
        let work = |_: &u32, stop: Stop<'_>| -> anyhow::Result<()> {
            begun.fetch_add(1, Ordering::Relaxed);
            if std::thread::current().id() == caller {
                wait_until(|| begun.load(Ordering::Relaxed) == 2);
                anyhow::bail!("the disk is full");
            }
            wait_until(stop);
            Err(Stopped.into())
        };
        let error = map(&[0, 1, 2, 3], &|| false, || idle.try_acquire().ok(), || || false, work).unwrap_err();
        assert!(!error.is::<Stopped>() && begun.into_inner() == 2, "{error}");
    }
}
