//! Keeps all computes together within the memory limit of the host's container. The kernel would kill a process of any
//! project, and on Kubernetes the whole container.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use compute::limits::{
    memory::Processes,
    pause::{MEMORY_BYTES_PER_S, for_room},
    refusal::Refusal,
    sessions::Sessions,
};
use nix::sys::signal::Signal;
use ogel_process::tree;
use ogel_service::memory;
use tokio::time::{sleep, timeout};

use crate::computes::Host;

/// Statements are canceled while less than a quarter of the limit is free, or less than this.
const MAX_RESERVE_BYTES: u64 = 512 << 20;

/// Ending a smaller process would not help.
const LARGE_BYTES: u64 = 32 << 20;

const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
const CANCEL_INTERVAL: Duration = Duration::from_millis(50);
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Many small computes can keep the memory low for long, and searching them is expensive.
const FRUITLESS_INTERVAL: Duration = Duration::from_millis(250);

/// `limit` is that of the container. Never returns.
pub async fn run(host: Arc<Host>, limit: u64) {
    let reserve = (limit / 4).min(MAX_RESERVE_BYTES);
    tokio::join!(cancel_statements(&host, limit, reserve), kill_processes(&host, reserve / 3));
}

/// Waits until less than `reserve` is free. Returns the largest process, with the name of its compute.
async fn next_victim(host: &Host, reserve: u64) -> (i32, String) {
    let rate = MEMORY_BYTES_PER_S * std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    loop {
        if let Some(room) = memory::available_bytes().checked_sub(reserve) {
            sleep(for_room(room, rate, SHORTEST_INTERVAL)).await;
            continue;
        }
        let confined = host.counters().into_iter().filter(|(_, entry)| entry.uid.is_some());
        let largest = confined.filter_map(|(pid, entry)| Some((Processes::largest_below(pid)?, entry.id.clone())));
        match largest.max() {
            Some(((LARGE_BYTES.., process), id)) => return (process, id),
            _ => sleep(FRUITLESS_INTERVAL).await,
        }
    }
}

async fn cancel_statements(host: &Host, limit: u64, reserve: u64) {
    loop {
        let victim @ (process, id) = &next_victim(host, reserve).await;
        let Ok(socket) = host.socket(id) else {
            sleep(CANCEL_INTERVAL).await;
            continue;
        };
        let mut sessions = Sessions::new(&socket.path().with_file_name("../pgdata"), socket.user);
        loop {
            // `next_victim` has just measured it.
            let (refusal, measured) = (Refusal::host_memory(limit), SystemTime::now());
            let ended =
                timeout(CANCEL_TIMEOUT, sessions.end_statement(&socket.path(), &[*process], measured, &refusal)).await;
            if !matches!(ended, Ok(Ok(()))) {
                tracing::warn!(compute = id, process, "could not cancel a statement while the host is low on memory");
            }
            sleep(CANCEL_INTERVAL).await;
            if timeout(CANCEL_TIMEOUT, next_victim(host, reserve)).await.as_ref() != Ok(victim) {
                break;
            }
        }
        sessions.calm();
    }
}

/// For a statement that fills memory without checking for interrupts.
async fn kill_processes(host: &Host, reserve: u64) {
    loop {
        let (process, compute) = next_victim(host, reserve).await;
        tree::signal(&[process], Signal::SIGKILL);
        tracing::error!(
            compute,
            process,
            "the host is out of memory: killed the largest process, so its compute restarts"
        );
        sleep(CANCEL_INTERVAL).await;
    }
}
