//! The WAL and the control file from which stock PostgreSQL starts.

use std::{
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, bail, ensure};
use compute::{
    basebackup::Manifest,
    config::endpoint,
    life::local_wal::{LocalWal, copy_from_safekeeper},
    postgres::run_user::RunUser,
};
use ogel_ids::{Lsn, TimelineId};
use wal_decoder::{
    checkpoint_state::CheckpointState,
    control_file::{Checkpoint, ControlFile, DbState},
    writer::{AppendAt, shutdown_checkpoint},
};

use super::{Config, Inventory, inventory::Stretch, say};

/// A cluster of its own that was stopped cleanly at `lsn`. Its WAL begins anew in the next segment, under another system identifier: neither it
/// nor the branch takes the other's WAL (H49).
pub fn on_its_own(folder: &Path, lsn: Lsn, control: ControlFile) -> anyhow::Result<ControlFile> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).context("the system clock is set to a time before 1970")?;
    // As initdb makes one.
    let system_id = now.as_secs() << 32 | u64::from(now.subsec_micros()) << 12 | u64::from(std::process::id() & 0xfff);
    let (segment_size, time_s) = (control.wal_segment_size, now.as_secs() as i64);
    let size_bytes = u64::from(segment_size);
    let end = Lsn(lsn.segment_start(size_bytes).0 + size_bytes);
    let mut state = CheckpointState::from_control_file(&control);
    state.checkpoint.full_page_writes = true;
    let at = AppendAt { version: control.version, end, prev: Lsn::INVALID, system_id, segment_size, timeline_id: 1 };
    let (record, checkpoint_copy) = shutdown_checkpoint(&at, &state, time_s)?;
    // Zeros, not a hole: PostgreSQL counts on having the room of a segment that is there.
    let mut segment = record.bytes;
    segment.resize(segment_size as usize, 0);
    let path = folder.join("pg_wal").join(end.segment_file_name(size_bytes));
    RunUser::Same.write_file(&path, &segment).with_context(|| format!("could not write {}", path.display()))?;
    Ok(ControlFile {
        system_identifier: system_id,
        state: DbState::Shutdowned,
        time_s,
        checkpoint: record.start,
        checkpoint_copy,
        ..control
    })
}

/// A standby that was stopped after it had replayed, and written, everything up to the moment. It replays again from the branch's last checkpoint,
/// whose WAL tells it which transactions are open, and lets nobody in before it is back at the moment (H51).
pub async fn as_follower(
    config: &Config,
    folder: &Path,
    manifest: &Manifest,
    inventory: &Inventory,
    control: ControlFile,
) -> anyhow::Result<ControlFile> {
    let (redo, checkpoint) = (inventory.redo_lsn, inventory.checkpoint_lsn);
    ensure!(
        redo.is_valid() && redo <= checkpoint && checkpoint < manifest.lsn,
        "could not find a checkpoint before {}; hint: run CHECKPOINT on the branch, and export again",
        manifest.lsn
    );
    say(&format!("fetching {} of WAL since the last checkpoint", ogel_util::size(manifest.lsn.bytes_since(redo))));
    let gathered = folder.join("pg_wal/gathered");
    let local =
        LocalWal::new(gathered.clone(), manifest.wal_segment_size, RunUser::Same).context("could not write pg_wal")?;
    for (timeline, range) in stretches(&inventory.lineage, (redo, manifest.lsn), manifest.wal_segment_size) {
        copy_wal(config, timeline, range, &local).await?;
    }
    local.install(&folder.join("pg_wal")).and_then(|()| fs::remove_dir(gathered)).context("could not write pg_wal")?;
    Ok(ControlFile {
        state: DbState::ShutdownedInRecovery,
        checkpoint,
        checkpoint_copy: Checkpoint { redo, ..control.checkpoint_copy },
        min_recovery_point: manifest.lsn,
        min_recovery_point_timeline: 1,
        ..control
    })
}

/// Whose safekeepers have which part of the WAL from the segment of `redo` up to `end`. A timeline's first segment is whole (H14).
fn stretches(lineage: &[Stretch], (redo, mut end): (Lsn, Lsn), size_bytes: u64) -> Vec<(TimelineId, (Lsn, Lsn))> {
    let mut found = Vec::new();
    for Stretch { timeline, start_lsn } in lineage {
        let begin = redo.max(*start_lsn).segment_start(size_bytes);
        if begin < end {
            found.push((*timeline, (begin, end)));
            end = begin;
        }
    }
    found
}

async fn copy_wal(config: &Config, timeline: TimelineId, range: (Lsn, Lsn), local: &LocalWal) -> anyhow::Result<()> {
    let mut reasons = Vec::new();
    for address in &config.safekeepers {
        match copy_from_safekeeper(endpoint(address, &config.token), (config.tenant, timeline), range, local).await {
            Ok(()) => return Ok(()),
            // This disk's, not the safekeeper's.
            Err(error) if error.is::<std::io::Error>() => return Err(error),
            Err(error) => reasons.push(format!("{address}: {error:#}")),
        }
    }
    bail!(
        "could not fetch the WAL since the last checkpoint at {} from any safekeeper ({}); hint: run CHECKPOINT on \
         the branch, and export again",
        range.0,
        reasons.join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_before_a_branch_comes_from_its_ancestors() {
        let id = |number| TimelineId::from_bytes([number; 16]);
        let lineage = [(3, 0x520), (2, 0x510), (1, 0x128)];
        let lineage = lineage.map(|(number, start)| Stretch { timeline: id(number), start_lsn: Lsn(start) });
        let of = |redo, end| stretches(&lineage, (Lsn(redo), Lsn(end)), 0x100);
        assert_eq!(of(0x628, 0x750), [(id(3), (Lsn(0x600), Lsn(0x750)))]);
        assert_eq!(of(0x228, 0x520), [(id(3), (Lsn(0x500), Lsn(0x520))), (id(1), (Lsn(0x200), Lsn(0x500)))]);
    }
}
