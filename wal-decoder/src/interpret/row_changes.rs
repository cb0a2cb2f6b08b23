//! Classifies records by their effect on the rows that a query sees. Locks, pruning and freezing have none.

use super::{
    InterpretErrorKind,
    xact::{Completion, xids},
};
use crate::{
    ByteReader, Version,
    key::{Fork, Rel},
    pg::rmgr::{self, heap, heap2, xact},
    record::ParsedRecord,
};

/// `XLH_DELETE_IS_SUPER`: the deletion withdraws a speculative insertion.
const DELETE_IS_SUPER: u8 = 1 << 3;

/// Numbers of row operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowCounts {
    /// Negative for an `INSERT … ON CONFLICT` that withdraws its row.
    pub inserted: i64,
    /// Rows updated.
    pub updated: i64,
    /// Rows deleted.
    pub deleted: i64,
}

impl std::ops::AddAssign for RowCounts {
    fn add_assign(&mut self, other: Self) {
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.deleted += other.deleted;
    }
}

/// A commit record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The top-level transaction, followed by those of its subtransactions that were not rolled back.
    pub xids: Vec<u32>,
    /// The commit time, in microseconds since 2000.
    pub at_us: i64,
    /// The files that the commit removes.
    pub dropped: Vec<Rel>,
}

/// A record that can change what a query sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowEvent {
    /// A transaction wrote rows.
    Rows {
        /// The transaction or subtransaction.
        xid: u32,
        /// The table's file.
        rel: Rel,
        /// The blocks of the new and the old row version, which are often the same.
        blocks: [u32; 2],
        /// What was done.
        counts: RowCounts,
    },
    /// A relation file was created. It may be filled without row operations.
    FileCreated(Rel),
    /// The database with this OID was created or dropped.
    Database(u32),
    /// A transaction committed.
    Commit(Commit),
    /// A restore wrote this record in place of WAL that was lost.
    Gap,
}

/// Whether records of this resource manager can be a [`RowEvent`], so that the others need not be parsed.
pub const fn is_relevant(rmid: u8) -> bool {
    matches!(rmid, rmgr::HEAP | rmgr::HEAP2 | rmgr::XACT | rmgr::SMGR | rmgr::DBASE | rmgr::XLOG)
}

/// Returns `None` for a record that changes no visible row.
pub fn classify(version: Version, record: &ParsedRecord<'_>) -> Result<Option<RowEvent>, InterpretErrorKind> {
    let (info, mut data) = (record.rmgr_info(), ByteReader::new(record.main_data));
    Ok(match record.rmid {
        rmgr::HEAP | rmgr::HEAP2 => row_counts(record)?.map(|counts| rows(record, counts)).transpose()?,
        rmgr::XACT if matches!(info & xact::OPMASK, xact::COMMIT | xact::COMMIT_PREPARED) => {
            Some(RowEvent::Commit(commit(version, record)?))
        }
        rmgr::SMGR if info == rmgr::smgr::CREATE => {
            let rel = Rel { spc: data.u32()?, db: data.u32()?, rel: data.u32()? };
            (data.u32()? == Fork::Main as u32).then_some(RowEvent::FileCreated(rel))
        }
        rmgr::DBASE => Some(RowEvent::Database(data.u32()?)),
        rmgr::XLOG if info == rmgr::xlog::NOOP => Some(RowEvent::Gap),
        _ => None,
    })
}

fn row_counts(record: &ParsedRecord<'_>) -> Result<Option<RowCounts>, InterpretErrorKind> {
    let (none, mut data) = (RowCounts::default(), ByteReader::new(record.main_data));
    Ok(Some(match (record.rmid, record.rmgr_info() & heap::OPMASK) {
        (rmgr::HEAP, heap::INSERT) => RowCounts { inserted: 1, ..none },
        (rmgr::HEAP, heap::UPDATE | heap::HOT_UPDATE) => RowCounts { updated: 1, ..none },
        (rmgr::HEAP, heap::DELETE) => {
            data.skip(7)?;
            match data.u8()? & DELETE_IS_SUPER {
                0 => RowCounts { deleted: 1, ..none },
                _ => RowCounts { inserted: -1, ..none },
            }
        }
        (rmgr::HEAP2, heap2::MULTI_INSERT) => {
            data.skip(2)?;
            RowCounts { inserted: data.u16()?.into(), ..none }
        }
        _ => return Ok(None),
    }))
}

fn rows(record: &ParsedRecord<'_>, counts: RowCounts) -> Result<RowEvent, InterpretErrorKind> {
    let missing = InterpretErrorKind::Malformed("the WAL record has no reference to its heap block");
    let new = record.block(0).ok_or(missing)?;
    // Further references may be to the visibility map.
    let old = record.block(1).filter(|old| old.rel == new.rel).unwrap_or(new);
    Ok(RowEvent::Rows { xid: record.xid, rel: new.rel.rel, blocks: [new.block, old.block], counts })
}

fn commit(version: Version, record: &ParsedRecord<'_>) -> Result<Commit, InterpretErrorKind> {
    let completion = Completion::parse(version, record.info, record.main_data)?;
    let top = completion.two_phase_xid.unwrap_or(record.xid);
    let (mut relations, mut dropped) = (ByteReader::new(completion.relations), Vec::new());
    while !relations.rest().is_empty() {
        dropped.push(Rel { spc: relations.u32()?, db: relations.u32()?, rel: relations.u32()? });
    }
    let xids = std::iter::once(top).chain(xids(completion.subxids)).collect();
    Ok(Commit { xids, at_us: completion.at_us, dropped })
}
