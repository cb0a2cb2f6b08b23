//! Which timelines are worth having open: those that safekeepers report WAL for are attached, those that nobody uses
//! are closed.
//!
//! A timeline at rest has no task, no connection and no memory here; what it has is in the object store. One connection
//! per safekeeper tells of all timelines that are written to (`TIMELINE_STATUS`, `docs/protocols.md` §3).

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use futures::{StreamExt, stream};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_pgwire::{Client, ConnectOptions, Endpoint, WireError};

use super::{Pageserver, TimelineUnavailable, health::ACTIVITY};
use crate::timeline::InUse;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A safekeeper that says nothing for this long is connected to anew.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);
/// Timelines that are attached at once because of news.
const PARALLEL_ATTACHES: usize = 8;
/// Each closing waits for the disk. For one tenant at a time, timelines would be opened faster than they are closed.
const PARALLEL_CLOSINGS: usize = 16;
/// One that cannot be attached is not tried again for this long.
const REFUSED_FOR: Duration = Duration::from_secs(30);
/// How often timelines are looked at for rest.
const REST_INTERVAL: Duration = Duration::from_secs(2);
/// A timeline at rest gives up half of its pages so often.
const HALF_LIFE_S: u64 = 60;

type Id = (TenantId, TimelineId);

/// A timeline that nobody uses.
struct Rest {
    at: Lsn,
    since: Instant,
    minutes: u32,
}

impl Rest {
    fn begins(at: Lsn) -> Self {
        Self { at, since: Instant::now(), minutes: 0 }
    }
}

/// One timeline as a safekeeper reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Report {
    id: Id,
    commit_lsn: Lsn,
    remote_consistent_lsn: Lsn,
}

impl Pageserver {
    /// Attaches what safekeepers report WAL for, until shutdown begins.
    pub async fn run_activity(self: Arc<Self>) {
        let mut listeners = tokio::task::JoinSet::new();
        for address in self.safekeepers.iter() {
            listeners.spawn(self.clone().listen_to(address.clone()));
        }
        listeners.spawn(self.clone().close_idle());
        tokio::select! {
            () = self.shutdown.wait() => {}
            // None of them ends but by a panic: then this ends too, which is noticed.
            _ = listeners.join_next() => {}
        }
        listeners.abort_all();
    }

    async fn listen_to(self: Arc<Self>, address: Endpoint) {
        let (mut refused, mut said) = (HashMap::new(), String::new());
        loop {
            let began = Instant::now();
            let taken = self.take_reports(&address, &mut refused).await;
            ACTIVITY.report(&address, &taken);
            if began.elapsed() > SILENCE_LIMIT {
                said.clear();
            }
            // Once for each way in which it fails, not every second of an outage.
            if let Some(error) = taken.err().map(|error| error.to_string()).filter(|error| *error != said) {
                tracing::warn!(safekeeper = %address, error, "could not receive timeline status from a safekeeper; retrying");
                said = error;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn take_reports(
        self: &Arc<Self>,
        address: &Endpoint,
        refused: &mut HashMap<Id, Instant>,
    ) -> Result<(), WireError> {
        let options = ConnectOptions::new(address.clone()).parameter("replication", "true");
        let (mut reader, _writer) = Client::connect(&options).await?.copy_both("TIMELINE_STATUS 1").await?;
        let mut attaching = tokio::task::JoinSet::new();
        let mut reporting = None;
        while let Ok(frame) = tokio::time::timeout(SILENCE_LIMIT, reader.receive()).await {
            let Some(frame) = frame? else { break };
            ACTIVITY.succeed(address);
            refused.retain(|_, since| since.elapsed() < REFUSED_FOR);
            let is_unread = |report: &Report| report.commit_lsn > report.remote_consistent_lsn;
            let told = reports(frame);
            told.iter().for_each(|report| self.news.note(report.id, is_unread(report)));
            reporting.get_or_insert_with(|| self.news.begin()); // the first frame has told of all
            let news = told.into_iter().filter(is_unread);
            for report in news.filter(|report| !refused.contains_key(&report.id)).collect::<Vec<_>>() {
                let is_closed =
                    matches!(self.timeline(report.id.0, report.id.1), Err(TimelineUnavailable::Unknown(..)));
                if !is_closed || self.tenants.is_elsewhere(report.id.0) {
                    continue;
                }
                if attaching.len() >= PARALLEL_ATTACHES {
                    note(attaching.join_next().await, refused);
                }
                let this = self.clone();
                attaching.spawn(async move {
                    let (tenant, timeline) = report.id;
                    // Another's tenant may be ordered here at any moment, and costs nothing until then.
                    let attached = this.attached(tenant, timeline).await;
                    (report.id, matches!(attached, Ok(_) | Err(TimelineUnavailable::Elsewhere(..))))
                });
            }
            while let Some(ended) = attaching.try_join_next() {
                note(Some(ended), refused);
            }
        }
        Ok(())
    }

    /// Closes timelines that have been at rest for long enough.
    async fn close_idle(self: Arc<Self>) {
        let mut resting: BTreeMap<Id, Rest> = BTreeMap::new();
        loop {
            tokio::time::sleep(REST_INTERVAL.min(self.idle_timeout)).await;
            let open = self.timeline_ids(); // in order
            resting.retain(|id, _| open.binary_search(id).is_ok());
            let mut due: BTreeMap<TenantId, Vec<TimelineId>> = BTreeMap::new();
            for id in open {
                let Ok(timeline) = self.timeline(id.0, id.1) else { continue };
                let at = timeline.last_record_lsn();
                let rest = resting.entry(id).or_insert_with(|| Rest::begins(at));
                let minutes = (rest.since.elapsed().as_secs() / HALF_LIFE_S) as u32;
                if rest.at != at || !timeline.is_alone() {
                    *rest = Rest::begins(at);
                } else if minutes > rest.minutes {
                    rest.minutes = minutes;
                    timeline.give_way(minutes);
                } else if rest.since.elapsed() >= self.idle_timeout {
                    // What is in memory goes to the store first, while the safekeeper still hears of it.
                    match timeline.is_at_rest() {
                        true => due.entry(id.0).or_default().push(id.1),
                        false => timeline.ask_for_checkpoint(),
                    }
                }
            }
            let closings =
                stream::iter(due).map(|(tenant, ids)| self.close_each(tenant, ids)).buffer_unordered(PARALLEL_CLOSINGS);
            if closings.collect::<Vec<_>>().await.contains(&true) {
                while self.ingests.lock().await.try_join_next().is_some() {}
                self.forget_closed_files().await;
            }
        }
    }

    /// One at a time, because they share the tenant's lock. Whether any was closed.
    async fn close_each(self: &Arc<Self>, tenant: TenantId, ids: Vec<TimelineId>) -> bool {
        let mut closed = false;
        for id in ids {
            let Ok(timeline) = self.timeline(tenant, id) else { continue };
            closed |= self.close_one(timeline).await;
        }
        closed
    }

    /// Closes a timeline that has everything in the object store, unless somebody turns out to use it. Whether it did.
    async fn close_one(self: &Arc<Self>, timeline: InUse) -> bool {
        let (tenant, id) = (timeline.tenant, timeline.id);
        let entry = self.tenants.get(tenant);
        let _nobody_attaches = entry.attaching.lock().await;
        {
            let mut timelines = self.timelines.write();
            // While the table is locked nobody begins to use a timeline.
            let unused = timeline.is_alone() && timeline.is_at_rest();
            // Under a later claim the table may have another timeline of this id.
            let is_current = !timeline.store().tenant().standing().is_closed();
            if !unused || !is_current || timelines.remove(&(tenant, id)).is_none() {
                return false;
            }
        }
        timeline.closing.begin();
        drop(timeline.ingest_running.lock().await);
        let closed = timeline.clone();
        if let Ok(Err(error)) = ogel_service::task::spawn_blocking(move || closed.keep_manifest()).await {
            tracing::warn!(%tenant, timeline = %id, %error, "could not cache the timeline's state locally; reopening it will require the object store");
        }
        self.note_closed(tenant, id);
        tracing::info!(%tenant, timeline = %id, lsn = %timeline.last_record_lsn(), "closed an idle timeline");
        true
    }
}

fn note(ended: Option<Result<(Id, bool), tokio::task::JoinError>>, refused: &mut HashMap<Id, Instant>) {
    if let Some(Ok((id, false))) = ended {
        refused.insert(id, Instant::now());
    }
}

/// Reads a frame; a cut entry at its end is left out.
fn reports(mut frame: Bytes) -> Vec<Report> {
    const ENTRY_BYTES: usize = 16 + 16 + 8 + 8;
    if frame.try_get_u8() != Ok(b's') {
        return Vec::new();
    }
    let id = |frame: &mut Bytes| {
        let mut bytes = [0; 16];
        frame.copy_to_slice(&mut bytes);
        bytes
    };
    let mut reports = Vec::with_capacity(frame.len() / ENTRY_BYTES);
    while frame.remaining() >= ENTRY_BYTES {
        let tenant = TenantId::from_bytes(id(&mut frame));
        let timeline = TimelineId::from_bytes(id(&mut frame));
        let (commit_lsn, remote_consistent_lsn) = (Lsn(frame.get_u64()), Lsn(frame.get_u64()));
        reports.push(Report { id: (tenant, timeline), commit_lsn, remote_consistent_lsn });
    }
    reports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_read_and_rubbish_is_not() {
        let mut frame = vec![b's'];
        frame.extend([1; 16]);
        frame.extend([2; 16]);
        frame.extend(9_u64.to_be_bytes());
        frame.extend(7_u64.to_be_bytes());
        let id = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));
        let expected = Report { id, commit_lsn: Lsn(9), remote_consistent_lsn: Lsn(7) };
        assert_eq!(reports(frame.clone().into()), [expected]);
        assert_eq!(reports(frame[..frame.len() - 1].to_vec().into()), []);
        assert_eq!(reports(Bytes::from_static(b"x")), []);
        assert_eq!(reports(Bytes::new()), []);
    }
}
