//! The WAL before a branch's first byte, in its segment: a safekeeper's first segment is whole (H14).

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes};
use ogel_ids::{Lsn, WAL_PAGE_SIZE};
use ogel_pgwire::{ConnectOptions, Endpoint};
use tokio::time::{Instant, timeout_at};
use wal_decoder::writer::{
    AppendAt,
    filler::{self, LostRecord},
};

use crate::{
    nearest,
    timeline::{Ancestor, Timeline},
};

/// Time without WAL after which another safekeeper is asked.
const SILENCE: Duration = Duration::from_secs(5);

/// WAL from the start of the segment in which the timeline begins, up to there: its own, or its ancestor's from a safekeeper.
pub async fn wal_prefix(timeline: &Timeline, safekeepers: &[Endpoint]) -> anyhow::Result<Vec<u8>> {
    let Some(ancestor) = timeline.wal_ancestor() else {
        return tokio::task::block_in_place(|| timeline.wal_prefix())
            .context("could not read the WAL between the start of the segment and the start of the timeline");
    };
    let (parent, mut reasons) = (&ancestor.timeline, Vec::new());
    let has_lost_wal = async || parent.survey(safekeepers).await.loss.is_some();
    if parent.continuity().loss.is_some() && has_lost_wal().await {
        return without_safekeepers(timeline, &ancestor).await;
    }
    for (position, address) in safekeepers.iter().enumerate() {
        match copy(&ancestor, safekeepers, position).await {
            Ok(bytes) => return Ok(bytes),
            Err(error) => reasons.push(format!("{address}: {error:#}")),
        }
    }
    if has_lost_wal().await {
        return without_safekeepers(timeline, &ancestor).await;
    }
    bail!(
        "could not fetch the WAL of timeline {} before {} from any safekeeper: {}",
        ancestor.timeline.id,
        ancestor.lsn,
        reasons.join("; ")
    )
}

/// For an ancestor whose safekeepers have lost WAL (H140): its archived WAL, or else no-op records. Only the last record
/// matters to the branch, because the pageserver has the effects of all of them.
async fn without_safekeepers(branch: &Timeline, ancestor: &Ancestor) -> anyhow::Result<Vec<u8>> {
    let Ancestor { timeline: parent, lsn: end } = ancestor;
    let size = u64::from(parent.wal_segment_size);
    let (begin, length) = (end.segment_start(size), usize::try_from(end.segment_offset(size))?);
    if length == 0 {
        return Ok(Vec::new());
    }
    let archived = parent.archived_wal().await?.read(parent.store().store(), begin).await;
    if let Some(wal) = archived.as_ref().ok().and_then(|wal| wal.get(..length)) {
        return Ok(wal.to_vec());
    }
    let state = branch.manifest().start_state.context("the branch's manifest lacks its initial state")?;
    let shutdown = state.clean_shutdown.then_some(state.checkpoint);
    let last = LostRecord { start: state.prev_record_lsn, end: *end, shutdown };
    // The last record can begin in an earlier segment, or too close to the start of its own for a record before it.
    let from = Lsn(last.start.0.saturating_sub(WAL_PAGE_SIZE)).segment_start(size);
    let mut at = AppendAt {
        version: parent.pg_version,
        end: from,
        prev: Lsn::INVALID,
        system_id: parent.system_identifier,
        segment_size: parent.wal_segment_size,
        timeline_id: 1,
    };
    let mut wal = Vec::new();
    while let Some(record) = filler::next_record(&at, &last)? {
        wal.extend(record.bytes);
        (at.end, at.prev) = (record.end, record.start);
    }
    Ok(wal.split_off(usize::try_from(begin.bytes_since(from))?))
}

async fn copy(ancestor: &Ancestor, safekeepers: &[Endpoint], position: usize) -> anyhow::Result<Vec<u8>> {
    let Ancestor { timeline, lsn: end } = ancestor;
    let size = u64::from(timeline.wal_segment_size);
    let (begin, length) = (end.segment_start(size), usize::try_from(end.segment_offset(size))?);
    let mut bytes = Vec::with_capacity(length);
    if length == 0 {
        return Ok(bytes);
    }
    let options = |safekeeper: &Endpoint| {
        ConnectOptions::new(safekeeper.clone())
            .parameter("replication", "true")
            .parameter("application_name", "pageserver")
            .setting("ogel.tenant", timeline.tenant)
            .setting("ogel.timeline", timeline.id)
    };
    let (_, client) = nearest::connect(safekeepers, position, options).await?;
    let (mut reader, _writer) = client.copy_both(&format!("START_REPLICATION PHYSICAL {begin} TIMELINE 1")).await?;
    let mut deadline = Instant::now() + SILENCE;
    while bytes.len() < length {
        let piece = timeout_at(deadline, reader.receive()).await.context("the safekeeper did not send the WAL")??;
        let Some((position, wal)) = wal_of(piece.context("the safekeeper ended the stream")?) else { continue };
        ensure!(position == begin.0 + bytes.len() as u64, "the WAL stream has a gap");
        bytes.extend_from_slice(&wal[..wal.len().min(length - bytes.len())]);
        deadline = Instant::now() + SILENCE;
    }
    Ok(bytes)
}

/// Position and bytes of an XLogData; keepalives are nothing.
pub(crate) fn wal_of(mut message: Bytes) -> Option<(u64, Bytes)> {
    if message.first() != Some(&b'w') || message.len() < 25 {
        return None;
    }
    message.advance(1);
    let position = message.get_u64();
    message.advance(16);
    Some((position, message))
}
