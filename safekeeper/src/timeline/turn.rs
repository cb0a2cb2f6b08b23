//! A turn at the disk: carries out what waits, tells the acceptor, until nothing is left or there is no space.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use ogel_ids::Lsn;
use quorum::{AcceptorEvent, AcceptorMessage, RefusalCode, Refused};

use super::{
    CHECKPOINT_PAUSE, Inner, Timeline,
    disk_work::{Disk, DiskWork, Outcome, crash, crash_by_bug},
};

/// How often work that found no disk space is tried again.
const SPACE_RETRY: Duration = Duration::from_secs(1);

/// Ends the process when a turn panics: the disk would go with it, and the timeline would take WAL and never write it.
struct CrashOnPanic;

impl Drop for CrashOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            crash_by_bug()
        }
    }
}

impl Inner {
    /// The disk, when there is work that can be done and nobody does it.
    pub(super) fn begin_turn(&mut self) -> Option<Box<Disk>> {
        if self.ended.is_some() { None } else { self.queue.begin_turn() }
    }
}

impl Timeline {
    pub(super) fn start_turn(self: &Arc<Self>, inner: &mut Inner) {
        if let Some(disk) = inner.begin_turn() {
            let timeline = self.clone();
            ogel_service::task::spawn_blocking(move || timeline.turn(disk));
        }
    }

    /// Works until nothing is left, or there is no space.
    pub(super) fn turn(self: Arc<Self>, mut disk: Box<Disk>) {
        let _panics_end_the_process = CrashOnPanic;
        loop {
            let batch = {
                let mut inner = self.lock();
                let batch = inner.queue.take_batch();
                if batch.is_empty() {
                    inner.queue.end_turn(disk);
                    drop(inner);
                    self.room.notify_waiters();
                    return;
                }
                batch
            };
            let outcome = self.carry_out_batch(&mut disk, &batch);
            if let Some(reason) = outcome.no_space {
                let rest = batch.into_iter().skip(outcome.done);
                return self.wait_for_space(disk, rest.collect(), reason, outcome.lacks_archive);
            }
        }
    }

    fn carry_out_batch(self: &Arc<Self>, disk: &mut Disk, batch: &[DiskWork]) -> BatchOutcome {
        let mut outcome = self.shared.metrics.write_stage.measure(|| self.execute(disk, batch));
        let mut inner = self.lock();
        self.finish(&mut inner, disk, &batch[..outcome.done], outcome.event.take());
        if let Some(reason) = &outcome.undecodable {
            self.drop_senders(&mut inner, reason);
        }
        outcome
    }

    /// The writes of one batch are reported as one, by the last of them.
    fn execute(&self, disk: &mut Disk, batch: &[DiskWork]) -> BatchOutcome {
        let mut total = BatchOutcome::default();
        for work in batch {
            let started = Instant::now();
            let outcome = disk.execute(work).unwrap_or_else(|error| crash(&error));
            work.count(&self.shared.metrics, started.elapsed());
            match outcome {
                Outcome::Done(event) => total.event = event,
                Outcome::Undecodable { event, reason } => {
                    total.event = Some(event);
                    total.undecodable.get_or_insert(reason);
                }
                Outcome::NoSpace { reason } => {
                    total.no_space = Some(format!("{reason}; free disk space on this safekeeper"));
                    break;
                }
                Outcome::NoFiles { reason } => {
                    total.no_space = Some(format!("{reason}; raise its limit of open files (LimitNOFILE, ulimit -n)"));
                    break;
                }
                Outcome::NotArchived { reason } => {
                    (total.no_space, total.lacks_archive) = (Some(reason), true);
                    break;
                }
            }
            if let DiskWork::Write { at, wal, .. } = work {
                self.shared.metrics.write_stage.add_wal(wal.len() as u64);
                self.lock_tail().push(*at, wal.clone(), Lsn(self.pageserver_at.load(Ordering::Relaxed)));
            }
            total.done += 1;
        }
        total
    }

    fn finish(self: &Arc<Self>, inner: &mut Inner, disk: &mut Disk, batch: &[DiskWork], event: Option<AcceptorEvent>) {
        let done = batch.iter().map(DiskWork::size_bytes).sum::<usize>();
        inner.queue.note_written(done);
        if done > 0 {
            if inner.queue.clear_lack() {
                self.shared.metrics.timelines_out_of_space.dec();
                tracing::info!(timeline = %self.key, "resumed accepting and acknowledging WAL");
            }
            self.room.notify_waiters();
        }
        match batch.last() {
            Some(DiskWork::Cut { at, .. }) => self.lock_tail().cut(*at),
            Some(DiskWork::Rest) if inner.connections.is_empty() => self.lock_tail().clear(),
            _ => {}
        }
        if let Some(event) = event {
            self.apply_locked(inner, event);
        }
        match batch.last() {
            Some(DiskWork::Cut { .. }) => {
                self.cuts.fetch_add(1, Ordering::SeqCst);
            }
            Some(DiskWork::Flush { .. }) => {
                let acked = inner.acceptor.flush_lsn();
                disk.note_acked(acked).unwrap_or_else(|error| crash(&error));
                self.checkpoint_if_due(inner);
            }
            _ => {}
        }
    }

    /// Keeps the persisted commit_lsn, from which a restart reads the WAL, within a segment of the real one, or within
    /// a second where that is more.
    fn checkpoint_if_due(self: &Arc<Self>, inner: &mut Inner) {
        let commit_lsn = inner.acceptor.commit_lsn();
        let size = self.folder.segment_size_bytes();
        let (before, at) = inner.checkpointed;
        if commit_lsn.segment_number(size) > before.segment_number(size) && at.elapsed() >= CHECKPOINT_PAUSE {
            inner.checkpointed = (commit_lsn, Instant::now());
            self.apply_locked(inner, AcceptorEvent::Checkpoint);
        }
    }

    /// Whoever sent WAL that does not decode must start over.
    fn drop_senders(self: &Arc<Self>, inner: &mut Inner, reason: &str) {
        tracing::error!(timeline = %self.key, reason, "could not decode received WAL; closing the connections that may have sent it");
        let text =
            format!("the WAL sent is corrupt ({reason}); it is not acknowledged; reconnect, and check the sender");
        for outbox in std::mem::take(&mut inner.connections).into_values() {
            outbox.push(AcceptorMessage::Refused(Refused { code: RefusalCode::ProtocolError, text: text.clone() }));
            outbox.close("corrupt WAL".into());
            inner.answering.push(outbox);
        }
        for (fetch, task) in std::mem::take(&mut inner.fetches) {
            task.abort();
            self.apply_locked(inner, AcceptorEvent::FetchEnded { fetch });
        }
    }

    /// Puts back what found no space. What was written before it is flushed and acknowledged all the same, and progress
    /// is persisted: only then WAL that is archived and ingested may be removed, which is what this may wait for.
    fn wait_for_space(self: &Arc<Self>, mut disk: Box<Disk>, rest: Vec<DiskWork>, reason: String, lacks_archive: bool) {
        loop {
            let Some(flush) = self.lock().queue.take_flush() else { break };
            self.carry_out_batch(&mut disk, &[flush]);
        }
        let progress = self.lock().queue.take_progress(&disk);
        if let Some(progress) = progress
            && self.carry_out_batch(&mut disk, std::slice::from_ref(&progress)).no_space.is_some()
        {
            self.lock().queue.put_back(progress);
        }
        let mut inner = self.lock();
        rest.into_iter().rev().for_each(|work| inner.queue.put_back(work));
        inner.queue.end_turn(disk);
        if inner.queue.pause(reason.clone(), lacks_archive) {
            self.shared.metrics.timelines_out_of_space.inc();
            tracing::error!(timeline = %self.key, reason, "stopped acknowledging WAL; retrying every second; readers are not affected");
        }
        let text = format!("safekeeper {}: {reason}; commits wait for it", self.shared.me.node_id);
        let outboxes: Vec<_> = inner.connections.values().cloned().collect();
        for outbox in &outboxes {
            outbox.push(AcceptorMessage::Refused(Refused { code: RefusalCode::OutOfSpace, text: text.clone() }));
        }
        inner.answering.extend(outboxes);
        self.room.notify_waiters();
        let timeline = self.clone();
        ogel_service::task::spawn(async move {
            tokio::time::sleep(SPACE_RETRY).await;
            let mut inner = timeline.lock();
            let present = inner.acceptor.token();
            inner.queue.resume(present);
            timeline.start_turn(&mut inner);
        });
    }
}

/// What a batch came to.
#[derive(Default)]
struct BatchOutcome {
    /// How much of it was carried out.
    done: usize,
    event: Option<AcceptorEvent>,
    undecodable: Option<String>,
    no_space: Option<String>,
    lacks_archive: bool,
}
