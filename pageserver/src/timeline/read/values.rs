//! Values, sizes and lists at an LSN. Pages are in [`super::pages`].

use std::collections::BTreeMap;

use bytes::Bytes;
use ogel_ids::{Lsn, TimelineId};
use wal_decoder::{
    key::{Fork, PAGE_SIZE, RelFork, SlruKind},
    redo::RedoError,
};

use crate::{
    keyspace::{Key, KeyRange},
    layer::{Io, file::LayerError, reconstruct::Scan},
    timeline::Timeline,
};

/// Why something cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A layer file cannot be read (or, with [`Io::MemoryOnly`], not without waiting).
    #[error(transparent)]
    Layer(#[from] LayerError),
    /// A record cannot be applied to its page.
    #[error("{page} at {lsn}: {error}{}", remedy(.error))]
    Redo {
        /// Which page.
        page: String,
        /// End of the record that failed.
        lsn: Lsn,
        /// What was wrong.
        error: RedoError,
    },
    /// The timeline that this one branched from has been restarted and does not hold what the branch needs yet. It will.
    #[error(
        "the branch needs its ancestor {ancestor} up to {needed}, which has been ingested up to {reached} only: try again when its WAL has arrived"
    )]
    AncestorBehind {
        /// The ancestor.
        ancestor: TimelineId,
        /// Where the branch reads in it.
        needed: Lsn,
        /// How far it is.
        reached: Lsn,
    },
    /// The history there is not kept any more. Asking again does not help.
    #[error(
        "{at} is before {cutoff}, where the retained history begins: request that LSN or a later one, or retain more \
         history (--retention-s)"
    )]
    BelowCutoff {
        /// As asked.
        at: Lsn,
        /// Where history begins.
        cutoff: Lsn,
    },
    /// The timeline is retired, and no branch needs this LSN.
    #[error("cannot read timeline {timeline} after {ceiling}: it was deleted, and only its branches still use it")]
    Discarded {
        /// The retired timeline.
        timeline: TimelineId,
        /// The last LSN that can be read.
        ceiling: Lsn,
    },
    /// A stored value has an impossible form.
    #[error("{what} is stored with an invalid length of {len} bytes: a layer file is corrupt")]
    BadValue {
        /// Which value.
        what: String,
        /// Its length.
        len: usize,
    },
}

/// What helps against a record that cannot be applied: all that an index holds can be made again of its table.
fn remedy(error: &RedoError) -> &'static str {
    let (RedoError::Page { manager, .. }
    | RedoError::Record { manager, .. }
    | RedoError::NotImplemented { manager, .. }) = error
    else {
        return "";
    };
    match *manager {
        "Btree" | "Hash" | "Gin" | "Gist" | "SPGist" | "BRIN" => "; the relation is an index: REINDEX it",
        _ => "",
    }
}

impl ReadError {
    /// The read must be repeated on a thread that may block.
    pub fn would_block(&self) -> bool {
        matches!(self, ReadError::Layer(LayerError::WouldBlock))
    }

    /// The object store lacks a layer that the manifest names.
    pub fn is_missing_layer(&self) -> bool {
        matches!(self, ReadError::Layer(LayerError::Remote(ogel_object_store::StoreError::NotFound { .. })))
    }

    /// The same read can succeed later.
    pub fn is_passing(&self) -> bool {
        match self {
            ReadError::Layer(error) => error.is_passing(),
            ReadError::AncestorBehind { .. } => true,
            ReadError::Redo { .. }
            | ReadError::BelowCutoff { .. }
            | ReadError::Discarded { .. }
            | ReadError::BadValue { .. } => false,
        }
    }
}

impl Timeline {
    /// The value of a key that holds images only.
    pub fn read_value(&self, key: &Key, at: Lsn, io: Io) -> Result<Option<Bytes>, ReadError> {
        let layers = self.pin_layers();
        self.check_readable(at)?;
        Ok(layers.lineage().newest_image(key, at, io)?.map(|(_, value)| value))
    }

    /// All values of a range of keys that hold images only.
    pub fn scan(&self, range: KeyRange, at: Lsn, io: Io) -> Result<BTreeMap<Key, Bytes>, ReadError> {
        self.run_scan(Scan::new(range, at), io)
    }

    fn run_scan(&self, mut scan: Scan, io: Io) -> Result<BTreeMap<Key, Bytes>, ReadError> {
        let layers = self.pin_layers();
        self.check_readable(scan.at)?;
        layers.lineage().scan(&mut scan, io)?;
        Ok(scan.finish())
    }

    /// Blocks of a fork; `None` when it does not exist.
    pub fn rel_size(&self, rel: RelFork, at: Lsn, io: Io) -> Result<Option<u32>, ReadError> {
        self.read_number(&Key::rel_size(rel), at, io)
    }

    /// Pages of an SLRU segment; `None` when it does not exist.
    pub fn slru_size(&self, kind: SlruKind, segment: u32, at: Lsn, io: Io) -> Result<Option<u32>, ReadError> {
        self.read_number(&Key::slru_size(kind, segment), at, io)
    }

    fn read_number(&self, key: &Key, at: Lsn, io: Io) -> Result<Option<u32>, ReadError> {
        self.read_value(key, at, io)?.map(|value| number_value(key, &value)).transpose()
    }

    /// Sizes of all forks of a database, in one tablespace or (0) in all.
    pub fn relations(&self, spc: u32, db: u32, at: Lsn, io: Io) -> Result<Vec<(RelFork, u32)>, ReadError> {
        let range = if spc == 0 { KeyRange::all_rel_sizes() } else { KeyRange::database_sizes(spc, db) };
        let in_database = move |key: &Key| key.as_rel_size().is_some_and(|rel| rel.rel.db == db);
        sizes_of(&self.run_scan(Scan::new(range, at).only(in_database), io)?)
    }

    /// The init forks of all unlogged relations.
    pub fn init_forks(&self, at: Lsn, io: Io) -> Result<Vec<RelFork>, ReadError> {
        let is_init_fork = |key: &Key| key.as_rel_size().is_some_and(|rel| rel.fork == Fork::Init);
        let sizes = self.run_scan(Scan::new(KeyRange::all_rel_sizes(), at).only(is_init_fork), io)?;
        Ok(sizes.keys().filter_map(Key::as_rel_size).collect())
    }

    /// Sizes of all forks in a range of their keys.
    pub fn relation_sizes(&self, range: KeyRange, at: Lsn, io: Io) -> Result<Vec<(RelFork, u32)>, ReadError> {
        sizes_of(&self.scan(range, at, io)?)
    }

    /// Bytes of all relations of a database, in one tablespace or (0) in all.
    pub fn database_size(&self, spc: u32, db: u32, at: Lsn, io: Io) -> Result<u64, ReadError> {
        let relations = self.relations(spc, db, at, io)?;
        Ok(relations.iter().map(|(_, blocks)| u64::from(*blocks) * PAGE_SIZE as u64).sum())
    }
}

fn sizes_of(values: &BTreeMap<Key, Bytes>) -> Result<Vec<(RelFork, u32)>, ReadError> {
    let known = values.iter().filter_map(|(key, value)| Some((key.as_rel_size()?, key, value)));
    known.map(|(rel, key, value)| Ok((rel, number_value(key, value)?))).collect()
}

fn number_value(key: &Key, value: &[u8]) -> Result<u32, ReadError> {
    let bytes: [u8; 4] =
        value.try_into().map_err(|_| ReadError::BadValue { what: key.describe(), len: value.len() })?;
    Ok(u32::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_index_is_to_be_made_anew() {
        let text = |rmid: u8| {
            let manager = wal_decoder::pg::rmgr::name(rmid);
            let error = RedoError::Page { manager, name: "X", lsn: Lsn(8), what: "it is new" };
            ReadError::Redo { page: "block 1".into(), lsn: Lsn(8), error }.to_string()
        };
        use wal_decoder::pg::rmgr::{BRIN, BTREE, GIN, GIST, HASH, HEAP, HEAP2, SPGIST};
        for index in [BTREE, HASH, GIN, GIST, SPGIST, BRIN] {
            assert!(text(index).ends_with("REINDEX it"), "{}", text(index));
        }
        for table in [HEAP, HEAP2] {
            assert!(!text(table).contains("REINDEX"));
        }
    }
}
