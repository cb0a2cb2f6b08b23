//! The WAL that holds archives of unlogged tables. A replication slot retains it, but is never lost because of it.

use std::{io, ops::Range, path::Path};

use ogel_ids::Lsn;

use crate::postgres::tenant_file;

/// Written by `compute-ext/publishing/publish.c`.
const FILE: &str = "pg_logical/ogel_archive_wal";
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The positions of the archives, oldest first.
#[derive(Debug, Default)]
pub struct ArchiveWal(Vec<Range<Lsn>>);

impl ArchiveWal {
    /// Reads the list that the last shutdown has saved.
    pub fn read(pgdata: &Path) -> io::Result<Self> {
        let content = match tenant_file::read(&pgdata.join(FILE), MAX_FILE_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            content => content?,
        };
        let lsns: Vec<Lsn> = content.as_chunks::<8>().0.iter().map(|bytes| Lsn(u64::from_ne_bytes(*bytes))).collect();
        Ok(Self(lsns.as_chunks::<2>().0.iter().map(|&[begin, end]| begin..end).collect()))
    }

    /// The size of the archives that a slot at this position retains.
    pub fn bytes_after(&self, lsn: Lsn) -> u64 {
        self.0.iter().map(|range| range.end.0.saturating_sub(range.start.max(lsn).0)).fold(0, u64::saturating_add)
    }

    /// The size of the archives within the last `keep_bytes` of other WAL before `end`.
    pub fn bytes_within(&self, keep_bytes: u64, end: Lsn) -> u64 {
        self.0.iter().rev().fold(0, |bytes: u64, range| {
            let is_within = end.0.saturating_sub(range.end.0) < keep_bytes.saturating_add(bytes);
            if is_within { bytes.saturating_add(range.end.0.saturating_sub(range.start.0)) } else { bytes }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_wal_counts_toward_the_limit() {
        let archives = ArchiveWal(vec![Lsn(100)..Lsn(300), Lsn(320)..Lsn(990)]);
        assert_eq!([0, 11, 31].map(|keep_bytes| archives.bytes_within(keep_bytes, Lsn(1000))), [0, 670, 870]);
        assert_eq!([50, 200, 995].map(|lsn| archives.bytes_after(Lsn(lsn))), [870, 770, 0]);
    }
}
