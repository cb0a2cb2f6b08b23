//! The users' replication slots, before Postgres starts.
//!
//! Their state files come with the basebackup. A logical slot starts decoding again at its restart_lsn, for which it needs what stock
//! PostgreSQL has in files: the WAL from there on, the snapshot that was serialized there, and the mapping files of catalogs that were
//! rewritten since. Without the snapshot, decoding would skip transactions until it finds a consistent point by itself.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use ogel_ids::Lsn;
use wal_decoder::{
    Version,
    pg::rmgr::{self, heap2},
    record::ParsedRecord,
    stream::{Payload, Record, StreamDecoder, rmid_of},
};

use crate::{
    life::{
        archive_wal::ArchiveWal,
        slot_limit::{SlotLimit, TooFarBehind},
    },
    postgres::{run_user::RunUser, slot_file, tenant_file},
};

/// `LogicalRewriteMappingData`.
const MAPPING_BYTES: u64 = 36;
/// WAL is read in pieces of this size.
const CHUNK_BYTES: u64 = 1 << 20;

/// The saved positions of the users' slots that are not lost.
pub(super) fn restart_lsns(pgdata: &Path) -> impl Iterator<Item = Lsn> {
    let slots = fs::read_dir(pgdata.join("pg_replslot")).into_iter().flatten().flatten();
    slots
        .filter(|slot| slot.file_name() != slot_file::SLOT_NAME)
        .filter_map(|slot| slot_file::restart_lsn(&tenant_file::read(&slot.path().join("state"), CHUNK_BYTES).ok()?))
}

/// Whether some slot would be lost for nothing but disk space.
pub fn lack_room(pgdata: &Path, limit: &SlotLimit) -> bool {
    restart_lsns(pgdata).any(|lsn| matches!(limit.excess(lsn), Some(TooFarBehind::Disk { .. })))
}

/// Fails if a slot would be lost only because the archives of unlogged tables in its WAL do not fit on the disk.
pub fn check_room_for_archives(pgdata: &Path, limit: &SlotLimit) -> anyhow::Result<()> {
    let archives = ArchiveWal::read(pgdata).context("could not read the positions of archives")?;
    for lsn in restart_lsns(pgdata) {
        let without_archives = SlotLimit { end: Lsn(limit.end.0.saturating_sub(archives.bytes_after(lsn))), ..*limit };
        if matches!(limit.excess(lsn), Some(TooFarBehind::Disk { .. })) && without_archives.excess(lsn).is_none() {
            bail!(
                "a replication slot retains {} MB of saved unlogged tables, which do not fit on the host's disk; \
                 hint: free disk space, or give up the slot by starting once with max_slot_wal_keep_size=0",
                archives.bytes_after(lsn).div_ceil(1 << 20)
            );
        }
    }
    Ok(())
}

/// Puts the slots' snapshots where PostgreSQL looks for them. Returns from where on WAL is needed. A slot beyond the limit is marked as
/// PostgreSQL marks one whose WAL is gone; the extension sees to it that it stays so.
pub fn restore(pgdata: &Path, limit: &SlotLimit) -> anyhow::Result<Option<Lsn>> {
    let slots = pgdata.join("pg_replslot");
    let entries = match fs::read_dir(&slots) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.context("could not read the replication slots")?,
    };
    let mut oldest = None;
    for entry in entries {
        let folder = entry?.path();
        let state = match fs::read(folder.join("state")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            state => state.with_context(|| format!("could not read the replication slot {}", folder.display()))?,
        };
        let snapshot = folder.join("snapshot");
        let restart_lsn = slot_file::restart_lsn(&state).filter(|lsn| can_go_on(&folder, *lsn, limit));
        if restart_lsn.is_none()
            && let Some(lost) = slot_file::invalidated(&state)
        {
            fs::write(folder.join("state"), lost).context("could not mark a replication slot as lost")?;
        }
        match restart_lsn {
            Some(lsn) => {
                oldest = Some(oldest.map_or(lsn, |oldest: Lsn| oldest.min(lsn)));
                let name = format!("pg_logical/snapshots/{:X}-{:X}.snap", lsn.0 >> 32, lsn.0 as u32);
                if snapshot.exists() {
                    fs::rename(&snapshot, pgdata.join(name))
                        .context("could not move the snapshot of a replication slot")?;
                }
            }
            None if snapshot.exists() => {
                fs::remove_file(&snapshot).context("could not remove the snapshot of a replication slot")?
            }
            None => {}
        }
    }
    Ok(oldest)
}

/// Marks the slots as lost that need WAL from `restart_lsn` on, which is not kept any more.
pub fn lose(pgdata: &Path, restart_lsn: Lsn) -> anyhow::Result<()> {
    for entry in fs::read_dir(pgdata.join("pg_replslot")).context("could not read the replication slots")? {
        let entry = entry?;
        let (path, slot) = (entry.path().join("state"), entry.file_name().to_string_lossy().into_owned());
        let state = fs::read(&path).ok().filter(|state| slot_file::restart_lsn(state) == Some(restart_lsn));
        let Some(lost) = state.and_then(|state| slot_file::invalidated(&state)) else { continue };
        fs::write(path, lost).context("could not mark a replication slot as lost")?;
        tracing::warn!(
            slot,
            %restart_lsn,
            "replication slot {slot:?} is lost: it needs WAL from {restart_lsn}, which is no longer retained. Run \
             SELECT pg_drop_replication_slot('{slot}'), recreate the slot and resynchronize its consumer",
        );
    }
    Ok(())
}

fn can_go_on(folder: &Path, restart_lsn: Lsn, limit: &SlotLimit) -> bool {
    let Some(excess) = limit.excess(restart_lsn) else { return true };
    let slot = folder.file_name().unwrap_or_default().to_string_lossy();
    tracing::warn!(
        %slot,
        %restart_lsn,
        "replication slot {slot:?} is lost: it needs WAL from {restart_lsn}, but {excess}. Run SELECT \
         pg_drop_replication_slot('{slot}'), recreate the slot and resynchronize its consumer",
    );
    false
}

/// Makes the mapping files of catalogs that were rewritten since `oldest`, the lowest restart_lsn. Invalidates the slots
/// that need WAL which a restore has replaced by no-op records: they would skip its changes without an error.
pub fn restore_mappings(
    pgdata: &Path,
    version: Version,
    oldest: Lsn,
    limit: &SlotLimit,
    owner: RunUser,
) -> anyhow::Result<()> {
    let mut mappings = Mappings { folder: pgdata.join("pg_logical/mappings"), owner, files: HashMap::new() };
    let mut oldest = Some(oldest);
    while let Some(begin) = oldest
        && !scan(pgdata, version, begin, limit, &mut mappings)?
    {
        lose(pgdata, begin)?;
        oldest = restore(pgdata, limit)?.filter(|lsn| begin < *lsn && *lsn < limit.end);
    }
    Ok(())
}

/// Passes the records from `begin` on to `mappings`. Returns false at WAL that a restore has replaced.
fn scan(
    pgdata: &Path,
    version: Version,
    begin: Lsn,
    limit: &SlotLimit,
    mappings: &mut Mappings,
) -> anyhow::Result<bool> {
    let SlotLimit { end, segment_size_bytes, .. } = *limit;
    let segment_size = u32::try_from(segment_size_bytes).context("invalid WAL segment size")?;
    let mut decoder = StreamDecoder::new(version, begin, segment_size, None)
        .context("invalid restart_lsn in the oldest replication slot")?;
    let (mut at, mut is_first) = (begin, true);
    // A logical message can have 1 GB.
    let mut decide = |prefix: &[u8], _: usize| match rmid_of(prefix) {
        rmgr::HEAP2 => Payload::Keep,
        _ => Payload::Discard,
    };
    while at < end {
        let offset = at.segment_offset(segment_size_bytes);
        let length = CHUNK_BYTES.min(segment_size_bytes - offset).min(end.bytes_since(at));
        let path = pgdata.join("pg_wal").join(at.segment_file_name(segment_size_bytes));
        let mut chunk = vec![0; length as usize];
        File::open(&path)
            .and_then(|file| file.read_exact_at(&mut chunk, offset))
            .with_context(|| format!("reading {}", path.display()))?;
        decoder.feed_slice(&chunk);
        while let Some(record) = decoder.next_record_with(&mut decide).transpose() {
            let record = match record {
                // The position lies inside a no-op record.
                Err(_) if is_first => return Ok(false),
                record => record.context("could not decode the WAL that a replication slot needs")?,
            };
            // PostgreSQL itself never writes this record.
            if record.rmid() == rmgr::XLOG && record.info() == rmgr::xlog::NOOP {
                return Ok(false);
            }
            is_first = false;
            mappings.take(&record).with_context(|| format!("could not process the WAL record at {}", record.start))?;
        }
        at = Lsn(at.0 + length);
    }
    Ok(true)
}

/// `pg_logical/mappings` under construction.
struct Mappings {
    folder: PathBuf,
    owner: RunUser,
    files: HashMap<String, File>,
}

impl Mappings {
    fn take(&mut self, record: &Record) -> anyhow::Result<()> {
        if record.rmid() != rmgr::HEAP2 || record.info() & 0x70 != heap2::REWRITE {
            return Ok(());
        }
        let parsed = ParsedRecord::parse(&record.bytes)?;
        let mapping = Mapping::parse(parsed.main_data).context("a logical rewrite mapping record is truncated")?;
        let name = mapping.file_name(record.xid());
        let file = match self.files.entry(name) {
            std::collections::hash_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::hash_map::Entry::Vacant(entry) => {
                let file = self
                    .owner
                    .create_file(&self.folder.join(entry.key()))
                    .context("could not create a logical rewrite mapping file")?;
                entry.insert(file)
            }
        };
        Ok(file.write_all_at(mapping.data, mapping.offset)?)
    }
}

/// `xl_heap_rewrite_mapping`, 40 bytes, and what follows it.
struct Mapping<'a> {
    xid: u32,
    db: u32,
    rel: u32,
    offset: u64,
    start_lsn: Lsn,
    data: &'a [u8],
}

impl<'a> Mapping<'a> {
    fn parse(main_data: &'a [u8]) -> Option<Self> {
        let (header, data) = main_data.split_first_chunk::<40>()?;
        let u32_at = |at: usize| Some(u32::from_le_bytes(*header[at..].first_chunk()?));
        let u64_at = |at: usize| Some(u64::from_le_bytes(*header[at..].first_chunk()?));
        let bytes = u64::from(u32_at(24)?) * MAPPING_BYTES;
        Some(Self {
            xid: u32_at(0)?,
            db: u32_at(4)?,
            rel: u32_at(8)?,
            offset: u64_at(16)?,
            start_lsn: Lsn(u64_at(32)?),
            data: data.get(..usize::try_from(bytes).ok()?)?,
        })
    }

    /// `LOGICAL_REWRITE_FORMAT`.
    fn file_name(&self, written_by: u32) -> String {
        let lsn = self.start_lsn.0;
        format!("map-{:x}-{:x}-{:X}_{:X}-{:x}-{written_by:x}", self.db, self.rel, lsn >> 32, lsn as u32, self.xid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_goes_where_its_slot_will_look_for_it() {
        let pgdata = tempfile::tempdir().expect("a folder");
        let path = |name: &str| pgdata.path().join(name);
        let limit =
            SlotLimit { end: Lsn(0x2_1000_0000), segment_size_bytes: 1 << 24, keep_bytes: None, free_bytes: u64::MAX };
        assert_eq!(restore(pgdata.path(), &limit).expect("no slots"), None);
        for folder in ["pg_logical/snapshots", "pg_replslot/old", "pg_replslot/new", "pg_replslot/damaged"] {
            fs::create_dir_all(path(folder)).expect("a folder");
        }
        fs::write(path("pg_replslot/old/state"), slot_file::encode(Lsn(0x1_0000_A028))).expect("a file");
        fs::write(path("pg_replslot/old/snapshot"), "snap").expect("a file");
        fs::write(path("pg_replslot/new/state"), slot_file::encode(Lsn(0x2_0000_0000))).expect("a file");
        fs::write(path("pg_replslot/damaged/state"), "x").expect("a file");
        assert_eq!(restore(pgdata.path(), &limit).expect("slots"), Some(Lsn(0x1_0000_A028)));
        assert_eq!(fs::read(path("pg_logical/snapshots/1-A028.snap")).expect("moved"), b"snap");
        assert!(!path("pg_replslot/old/snapshot").exists());

        fs::write(path("pg_replslot/old/snapshot"), "snap").expect("a file");
        assert!(!lack_room(pgdata.path(), &limit));
        assert!(lack_room(pgdata.path(), &SlotLimit { free_bytes: 1 << 30, ..limit }));
        let limit = SlotLimit { keep_bytes: Some(1 << 30), ..limit };
        assert!(!lack_room(pgdata.path(), &SlotLimit { free_bytes: 1 << 30, ..limit }), "space would not save it");
        assert_eq!(restore(pgdata.path(), &limit).expect("slots"), Some(Lsn(0x2_0000_0000)), "the old one is lost");
        assert!(!path("pg_replslot/old/snapshot").exists());
        let lost = fs::read(path("pg_replslot/old/state")).expect("there");
        assert_eq!(lost[104], 1);
        assert_eq!(restore(pgdata.path(), &limit).expect("slots"), Some(Lsn(0x2_0000_0000)), "and stays so");
    }

    #[test]
    fn a_mapping_is_read_as_postgres_writes_it() {
        let mut main = Vec::new();
        for number in [700_u32, 5, 1259, 0, 72, 0, 1, 0, 0x1528, 1] {
            main.extend_from_slice(&number.to_le_bytes());
        }
        main.extend_from_slice(&[7; 36]);
        let mapping = Mapping::parse(&main).expect("whole");
        assert_eq!((mapping.offset, mapping.data), (72, &[7; 36][..]));
        assert_eq!(mapping.file_name(701), "map-5-4eb-1_1528-2bc-2bd");
        assert!(Mapping::parse(&main[..main.len() - 1]).is_none());
    }
}
