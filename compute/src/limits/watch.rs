//! Looks at what a running PostgreSQL takes, and sees to it that it keeps within its limits.

use std::{
    collections::HashMap,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use nix::sys::statvfs::statvfs;
use ogel_pgwire::WireError;
use tokio::time::{sleep_until, timeout};

use super::{
    Limits,
    disk::{Files, Pace, Use, allowed_bytes, near_bytes},
    memory::Processes,
    pause::{self, DISK_BYTES_PER_S, MEMORY_BYTES_PER_S},
    refusal::Refusal,
    sessions::Sessions,
    slots,
};
use crate::{
    life::board::Board,
    postgres::{conf_file::ConfFile, run_user::RunUser},
};

/// Near the limit. A session writes some 100 MB between two looks, where the disk is fast.
const INTERVAL: Duration = Duration::from_millis(250);
/// Between two looks at memory near the limit.
const MEMORY_INTERVAL: Duration = Duration::from_millis(500);
/// Smaller temporary files are not worth the statement.
const WORTH_ENDING_BYTES: u64 = 16 << 20;
/// For a statement to be ended.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// Watches one life.
pub struct Watch<'a> {
    limits: Limits,
    pgdata: &'a Path,
    postmaster: i32,
    run_user: RunUser,
    conf_file: &'a ConfFile,
    board: &'a Board,
    disk: Use,
    /// What the files can still grow by, at least.
    disk_room_bytes: u64,
    pace: Pace,
    /// Those who take too much of the disk, and of the memory.
    sorters: Sessions,
    eaters: Sessions,
}

impl<'a> Watch<'a> {
    /// Of the postmaster that works there.
    pub fn new(
        limits: Limits,
        (postmaster, pgdata): (i32, &'a Path),
        run_user: RunUser,
        (conf_file, board): (&'a ConfFile, &'a Board),
    ) -> Self {
        let sessions = || Sessions::new(pgdata, run_user);
        let (sorters, eaters) = (sessions(), sessions());
        let (disk, pace) = Default::default();
        Self { limits, pgdata, postmaster, run_user, conf_file, board, disk, disk_room_bytes: 0, pace, sorters, eaters }
    }

    /// Never ends.
    pub async fn run(mut self) {
        let processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
        let mut memory_due = Instant::now();
        loop {
            let now = Instant::now();
            self.look_at_disk().await;
            let mut due = now + pause::for_room(self.disk_room_bytes, DISK_BYTES_PER_S, INTERVAL);
            if let Some(allowed) = self.limits.memory_bytes {
                if now >= memory_due {
                    let room_bytes = self.look_at_memory(allowed).await;
                    memory_due = now + pause::for_room(room_bytes, processors * MEMORY_BYTES_PER_S, MEMORY_INTERVAL);
                }
                due = due.min(memory_due);
            }
            sleep_until(due.into()).await;
        }
    }

    async fn look_at_disk(&mut self) {
        let Ok(disk) = statvfs(self.pgdata) else { return };
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        let (began, free) = (Instant::now(), bytes(disk.blocks_available()));
        if !self.pace.is_due(began, free, self.disk == Use::Beyond) {
            self.disk_room_bytes = self.disk_room_bytes.saturating_sub(self.pace.taken_since(free));
            return;
        }
        let (pgdata, user, measured_at) = (self.pgdata.to_owned(), self.run_user, SystemTime::now());
        let measured = ogel_service::task::spawn_blocking(move || user.with_its_rights(|| Files::of(&pgdata)));
        let Ok(files) = measured.await else { return };
        self.pace.measured(Instant::now(), began.elapsed(), free);
        if let Err(error) = self.conf_file.fit_file_cache(free, files.bytes, Some(self.postmaster)) {
            tracing::warn!(error = format!("{error:#}"), "could not resize the file cache");
        }
        let allowed = allowed_bytes(self.limits.disk_bytes, free, bytes(disk.blocks()));
        self.disk_room_bytes = near_bytes(allowed).min(free).saturating_sub(files.bytes);
        let next = self.disk.next(files.bytes, allowed, self.conf_file.file_cache_bytes());
        let refusal = Refusal::disk(files.bytes, allowed);
        if next != self.disk {
            if let Err(error) = self.enter(next, &refusal) {
                tracing::warn!(error = format!("{error:#}"), "could not apply the disk limit to PostgreSQL");
                return;
            }
            self.disk = next;
        }
        match if next == Use::Beyond { self.largest_user(&files, refusal).await } else { None } {
            Some((process, refusal)) => {
                end_statement(&mut self.sorters, self.board, &[process], measured_at, &refusal).await;
            }
            None => self.sorters.calm(),
        }
    }

    /// The process whose cancellation frees the most disk space, and the error for its client.
    async fn largest_user(&self, files: &Files, refusal: Refusal) -> Option<(i32, Refusal)> {
        let sorter = files.largest_temporary().filter(|(_, bytes)| *bytes > WORTH_ENDING_BYTES);
        let least_bytes = sorter.map_or(WORTH_ENDING_BYTES, |(_, bytes)| bytes);
        if files.slots.values().any(|bytes| *bytes > least_bytes)
            && let Some((slot, process, bytes)) = files.largest_slot(&self.decoders().await)
            && bytes > least_bytes
        {
            return Some((process, refusal.of_decoding(slot, bytes)));
        }
        sorter.map(|(process, _)| (process, refusal))
    }

    async fn decoders(&self) -> HashMap<String, i32> {
        let Some(socket) = self.board.shown().socket else { return HashMap::new() };
        let found = timeout(TIME_LIMIT, slots::decoders(&socket)).await;
        found.unwrap_or(Err(WireError::TimedOut("listing the replication slots"))).unwrap_or_else(|error| {
            tracing::warn!(%error, "could not find the logical decoding that exceeds the disk limit");
            HashMap::new()
        })
    }

    fn enter(&self, next: Use, refusal: &Refusal) -> anyhow::Result<()> {
        self.conf_file.save_disk(next != Use::Within, Some(self.postmaster))?;
        match next {
            Use::Beyond => {
                refusal.begin(self.pgdata, self.run_user)?;
                tracing::warn!(
                    reason = refusal.detail,
                    "disk limit reached: temporary data and unlogged tables cannot grow"
                );
            }
            Use::Near => {
                Refusal::end(self.pgdata)?;
                tracing::info!(
                    reason = refusal.detail,
                    "disabled the local file cache to stay within the disk limit; reads will be slower"
                );
            }
            Use::Within => {
                Refusal::end(self.pgdata)?;
                tracing::info!(reason = refusal.detail, "local disk usage is within the limit again");
            }
        }
        let limited =
            (next == Use::Beyond).then(|| format!("temporary data and unlogged tables to shrink: {}", refusal.detail));
        self.board.update(|shown| shown.limited = limited);
        Ok(())
    }

    /// Returns how many bytes are left.
    async fn look_at_memory(&mut self, allowed: u64) -> u64 {
        let (measured_at, processes) = (SystemTime::now(), Processes::of(self.postmaster));
        if processes.are_beyond(allowed) {
            let refusal = Refusal::memory(processes.bytes(), allowed);
            end_statement(&mut self.eaters, self.board, &processes.largest(self.run_user), measured_at, &refusal).await;
        } else {
            self.eaters.calm();
        }
        allowed.saturating_sub(processes.bytes())
    }
}

async fn end_statement(
    sessions: &mut Sessions,
    board: &Board,
    processes: &[i32],
    measured: SystemTime,
    refusal: &Refusal,
) {
    let Some(socket) = board.shown().socket else { return };
    match timeout(TIME_LIMIT, sessions.end_statement(&socket, processes, measured, refusal)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::warn!(%error, ?processes, "could not terminate a statement that exceeds the resource limit")
        }
        Err(_elapsed) => {
            tracing::warn!(
                ?processes,
                "could not terminate a statement that exceeds the resource limit: PostgreSQL is not responding"
            )
        }
    }
}
