//! Runs tasks on several threads.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

/// Runs `work` for each task, in order, on up to `jobs` threads. Each thread gets its own value from `open`, such as a
/// connection. After an error, no further task is started.
pub fn for_each<T: Sync, S>(
    tasks: &[T],
    jobs: u32,
    open: impl Fn() -> anyhow::Result<S> + Sync,
    work: impl Fn(&mut S, &T) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let (next, has_failed) = (AtomicUsize::new(0), AtomicBool::new(false));
    let run = || {
        let mut state = open()?;
        while let Some(task) = tasks.get(next.fetch_add(1, Ordering::Relaxed))
            && !has_failed.load(Ordering::Relaxed)
        {
            work(&mut state, task)?;
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| run().inspect_err(|_| has_failed.store(true, Ordering::Relaxed)));
        let threads: Vec<_> = (0..tasks.len().min(jobs as usize)).map(spawn).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
