//! The blocks in which two positions can show different rows.

use std::collections::{BTreeMap, HashSet};

use ogel_ids::Lsn;
use ogel_pgwire::Endpoint;
use ogel_storage_api::history::{BlockChanges, FileChanges};
use wal_decoder::{interpret::row_changes::RowEvent, slru::xid_precedes};

use super::{
    HistoryError,
    blocks::BlockSet,
    scan::{lineage, scan},
    states::{next_xid, start_of_xid, state_before},
};
use crate::timeline::InUse;

#[derive(Default)]
struct Collected {
    database: u32,
    /// By file number: whether the file was created, and its blocks with row operations.
    files: BTreeMap<u32, (bool, BlockSet)>,
    is_database_replaced: bool,
    has_gap: bool,
}

impl Collected {
    fn add(&mut self, event: &RowEvent) {
        match *event {
            RowEvent::Rows { rel, blocks, .. } if rel.db == self.database => {
                let (_, set) = self.files.entry(rel.rel).or_default();
                blocks.into_iter().for_each(|block| set.insert(block));
            }
            RowEvent::FileCreated(rel) if rel.db == self.database => self.files.entry(rel.rel).or_default().0 = true,
            RowEvent::Database(database) if database == self.database => self.is_database_replaced = true,
            RowEvent::Gap => self.has_gap = true,
            _ => {}
        }
    }
}

/// Compares two positions, each the end of a record.
pub async fn changes(
    safekeepers: &[Endpoint],
    sides: [(InUse, Lsn); 2],
    database: u32,
) -> Result<BlockChanges, HistoryError> {
    let [one, other] = sides.each_ref().map(|(timeline, lsn)| lineage(timeline, *lsn));
    let shared = one.iter().find_map(|(timeline, end)| {
        other.iter().find(|(candidate, _)| candidate.id == timeline.id).map(|(_, lsn)| (timeline, *end.min(lsn)))
    });
    let (common, fork) = shared.ok_or(HistoryError::MissingWal)?;
    let (fork, fork_state) = state_before(common, fork)?;
    let fork_xid = next_xid(&fork_state);
    let mut last_xid = fork_xid;
    for (timeline, lsn) in &sides {
        last_xid = last_xid.max(next_xid(&state_before(timeline, *lsn)?.1));
    }
    // Beyond this distance, a 32-bit ID in the WAL does not tell on which side of the fork it was assigned.
    if last_xid - fork_xid >= 1 << 31 {
        return Err(HistoryError::MissingWal);
    }

    let (mut collected, mut late) = (Collected { database, ..Collected::default() }, HashSet::new());
    for (timeline, lsn) in &sides {
        let mut visit = |_, event: RowEvent| match event {
            RowEvent::Commit(commit) => {
                late.extend(commit.xids.into_iter().filter(|xid| xid_precedes(*xid, fork_xid as u32)));
            }
            other => collected.add(&other),
        };
        scan(safekeepers, timeline, fork..*lsn, &mut visit).await?;
    }
    // R1: a transaction that committed after the fork may have written its rows before.
    if let Some(oldest) = late.iter().map(|xid| fork_state.checkpoint.full_xid(*xid)).min() {
        let mut visit = |_, event: RowEvent| match event {
            RowEvent::Rows { xid, .. } if late.contains(&xid) => collected.add(&event),
            RowEvent::Gap => collected.add(&event),
            _ => {}
        };
        scan(safekeepers, common, start_of_xid(common, oldest, fork)?..fork, &mut visit).await?;
    }
    // R5: filler records would read as "no change".
    if collected.has_gap {
        return Err(HistoryError::MissingWal);
    }
    let files = collected.files.into_iter();
    Ok(BlockChanges {
        files: files.map(|(file, (is_created, set))| FileChanges { file, is_created, blocks: set.ranges() }).collect(),
        is_database_replaced: collected.is_database_replaced,
        fork_xid,
        next_xid: last_xid,
    })
}
