//! Streams the WAL that leads to a position, from the timeline and its ancestors.

use std::{ops::Range, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use ogel_ids::Lsn;
use ogel_pgwire::{ConnectOptions, Endpoint, WireError};
use tokio::time::{Instant, timeout_at};
use wal_decoder::{
    interpret::row_changes::{RowEvent, classify, is_relevant},
    record::ParsedRecord,
    stream::{StreamDecoder, rmid_of},
};

use super::HistoryError;
use crate::{
    branch::{quorum_position::commit_lsn, wal_of},
    nearest,
    remote::archived_wal::is_outage,
    timeline::{InUse, Timeline},
    wal_budget::RecordReader,
};

/// The next safekeeper is asked if one sends no WAL for this long.
const SILENCE: Duration = Duration::from_secs(15);
/// Archived WAL is decoded in pieces of this size, between which other tasks run.
const CHUNK_BYTES: usize = 128 << 10;

/// Receives each event with the extent of its record.
pub type Visitor<'a> = &'a mut (dyn FnMut(Range<Lsn>, RowEvent) + Send);

/// The timelines whose WAL leads to `lsn`, newest first, each with the end of its part.
pub fn lineage(timeline: &InUse, lsn: Lsn) -> Vec<(InUse, Lsn)> {
    let parent = |(timeline, lsn): &(InUse, Lsn)| {
        timeline.ancestor().map(|ancestor| (ancestor.timeline.clone(), ancestor.lsn.min(*lsn)))
    };
    std::iter::successors(Some((timeline.clone(), lsn)), parent).collect()
}

/// Visits the records in `range` in order. Both of its ends must be ends of records.
pub async fn scan(
    safekeepers: &[Endpoint],
    timeline: &InUse,
    range: Range<Lsn>,
    visit: Visitor<'_>,
) -> Result<(), HistoryError> {
    for (timeline, end) in lineage(timeline, range.end).into_iter().rev() {
        // The WAL of absorbed ancestors lies between the current ancestor and the timeline's own start.
        let ancestor = timeline.ancestor();
        let has_absorbed =
            timeline.origin.map(|origin| origin.timeline) != ancestor.as_ref().map(|one| one.timeline.id);
        if has_absorbed && range.start.max(ancestor.map_or(Lsn::INVALID, |one| one.lsn)) < end.min(timeline.start_lsn) {
            return Err(HistoryError::MissingWal);
        }
        let start = range.start.max(timeline.start_lsn);
        if start < end {
            scan_own(safekeepers, &timeline, start..end, visit).await?;
        }
    }
    Ok(())
}

/// Scans WAL of one timeline, which is decoded with that timeline's version of PostgreSQL (R8).
async fn scan_own(
    safekeepers: &[Endpoint],
    timeline: &Timeline,
    range: Range<Lsn>,
    visit: Visitor<'_>,
) -> Result<(), HistoryError> {
    let system_id = Some(timeline.system_identifier);
    let decoder = StreamDecoder::new(timeline.pg_version, range.start, timeline.wal_segment_size, system_id);
    let records = timeline.wal_budget().reader(|prefix| is_relevant(rmid_of(prefix)));
    let mut stream =
        Stream { timeline, decoder: decoder.context("could not decode the WAL")?, records, end: range.end, visit };
    let (mut failures, mut is_outdated) = (Vec::new(), false);
    for position in 0..safekeepers.len() {
        match stream.read(safekeepers, position).await? {
            Ok(()) if stream.is_complete() => return Ok(()),
            Ok(()) => is_outdated = true,
            Err(error) => failures.push(error),
        }
    }
    let mut reasons: Vec<_> = failures.iter().map(ToString::to_string).collect();
    let is_expired = stream.decoder.fed_until() < timeline.cutoff() || timeline.is_retired();
    let is_gone = is_expired && failures.iter().any(|error| matches!(error, WireError::Server(_)))
        || is_outdated && timeline.survey(safekeepers).await.loss.is_some()
        || timeline.continuity().loss.is_some();
    match stream.read_archive().await? {
        Ok(()) => return Ok(()),
        Err(error) if is_gone && !is_outage(&error) => {
            tracing::debug!(timeline = %timeline.id, ?reasons, %error, "the WAL for row history no longer exists");
            return Err(HistoryError::MissingWal);
        }
        Err(error) => reasons.push(format!("{error:#}")),
    }
    Err(HistoryError::Safekeepers(reasons.join("; ")))
}

struct Stream<'a> {
    timeline: &'a Timeline,
    decoder: StreamDecoder,
    records: RecordReader,
    end: Lsn,
    visit: Visitor<'a>,
}

impl Stream<'_> {
    fn is_complete(&self) -> bool {
        self.decoder.fed_until() >= self.end
    }

    /// Continues from the archive, which has the WAL that a recovery has kept (H140).
    async fn read_archive(&mut self) -> anyhow::Result<anyhow::Result<()>> {
        let archive = match self.timeline.archived_wal().await {
            Ok(archive) => archive,
            Err(error) => return Ok(Err(error.into())),
        };
        while !self.is_complete() {
            let mut wal = match archive.read(self.timeline.store().store(), self.decoder.fed_until()).await {
                Ok(wal) => wal,
                Err(error) => return Ok(Err(error)),
            };
            while !wal.is_empty() && !self.is_complete() {
                self.feed(wal.split_to(wal.len().min(CHUNK_BYTES))).await?;
            }
        }
        Ok(Ok(()))
    }

    /// Continues from one safekeeper, as far as it has the WAL. After the inner error, another one can take over.
    async fn read(&mut self, safekeepers: &[Endpoint], position: usize) -> anyhow::Result<Result<(), WireError>> {
        let options = |safekeeper: &Endpoint| {
            ConnectOptions::new(safekeeper.clone())
                .parameter("replication", "true")
                .parameter("application_name", "row history")
                .setting("ogel.tenant", self.timeline.tenant)
                .setting("ogel.timeline", self.timeline.id)
        };
        let command = format!("START_REPLICATION PHYSICAL {} TIMELINE 1", self.decoder.fed_until());
        let mut client = match nearest::connect(safekeepers, position, options).await {
            Ok((_, client)) => client,
            Err(error) => return Ok(Err(error)),
        };
        let mut end = self.end;
        // A safekeeper that was rolled back would wait for the remaining WAL, but never receives it.
        if self.timeline.is_retired() || self.timeline.continuity().loss.is_some() {
            end = end.min(commit_lsn(&mut client).await.unwrap_or(end));
            if end <= self.decoder.fed_until() {
                return Ok(Ok(()));
            }
        }
        let (mut reader, _writer) = match client.copy_both(&command).await {
            Ok(halves) => halves,
            Err(error) => return Ok(Err(error)),
        };
        let mut deadline = Instant::now() + SILENCE;
        while self.decoder.fed_until() < end {
            let message = match timeout_at(deadline, reader.receive()).await {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) => return Ok(Err(WireError::Closed)),
                Ok(Err(error)) => return Ok(Err(error)),
                Err(_) => return Ok(Err(WireError::TimedOut("waiting for WAL"))),
            };
            let Some((start, wal)) = wal_of(message) else { continue };
            if Lsn(start) != self.decoder.fed_until() {
                return Ok(Err(WireError::Malformed("the WAL stream has a gap")));
            }
            self.feed(wal).await?;
            deadline = Instant::now() + SILENCE;
        }
        Ok(Ok(()))
    }

    async fn feed(&mut self, mut wal: Bytes) -> anyhow::Result<()> {
        wal.truncate(usize::try_from(self.end.bytes_since(self.decoder.fed_until())).unwrap_or(usize::MAX));
        self.decoder.feed(wal);
        self.decode().await.context("could not decode the WAL")?;
        // Ingest and page requests share this thread.
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn decode(&mut self) -> anyhow::Result<()> {
        self.visit_records()?;
        while self.records.wait_for_memory().await {
            self.visit_records()?;
        }
        Ok(())
    }

    fn visit_records(&mut self) -> anyhow::Result<()> {
        while let Some(record) = self.records.next_record(&mut self.decoder)? {
            if is_relevant(record.rmid())
                && let Some(event) = classify(self.timeline.pg_version, &ParsedRecord::parse(&record.bytes)?)?
            {
                (self.visit)(record.start..record.end, event);
            }
        }
        Ok(())
    }
}
