//! The manifest: the truth about a timeline.
//!
//! A base says everything; each edit after it says what changed. A layer file that the manifest does not name does not
//! exist: it is a leftover, or not finished. Pure: no I/O, no clock.
//!
//! - [`Manifest`]: the state. [`edit`]: what can change it, and the checks of every change. [`codec`]: the bytes of
//!   both.

mod absorbed;
pub mod codec;
pub mod edit;
mod tree_check;
pub mod tree_edit;

use std::collections::{BTreeMap, BTreeSet};

use ogel_ids::{Lsn, TenantId, Term, TimelineId};
use serde::{Deserialize, Serialize};

pub use absorbed::Absorbed;
pub use codec::{CodecError, MANIFEST_VERSION};
pub use edit::{Edit, EditError};
pub use tree_check::Readable;

use crate::{
    keyspace::{Key, RunningState},
    layer::{
        desc::{LayerDesc, LayerName},
        tree::Tree,
    },
};

/// When a term began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TermStart {
    /// The term.
    pub term: Term,
    /// WAL at and after this position was written in it (until the next one starts).
    pub lsn: Lsn,
}

/// Where a timeline branched off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ancestor {
    /// The timeline that has the older history.
    pub timeline: TimelineId,
    /// What is at or below this LSN is read there.
    pub lsn: Lsn,
}

/// Protects an LSN from garbage collection for a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    /// What can be read as long as the lease lives.
    pub lsn: Lsn,
    /// Seconds since 1970, UTC.
    pub expires_s: u64,
}

/// What a timeline is for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TimelineState {
    /// In use.
    #[default]
    Active,
    /// Kept, not ingested.
    Archived,
    /// Deleted, but still read by its branches: see `timeline/upkeep/retirement.rs`.
    Retired {
        /// The layers hold no data after this LSN.
        trimmed_to: Lsn,
    },
    /// On its way out.
    Deleting,
}

/// Everything about a timeline that survives.
///
/// Invariants: `start_lsn ≤ disk_consistent_lsn`; `gc_cutoff ≤ disk_consistent_lsn`; every version up to
/// `disk_consistent_lsn` is in the layers that the stacks name (or in the ancestor), and the running state at exactly
/// that LSN too; `layers` holds exactly the layers that some stack names; at every LSN ≥ `gc_cutoff` and at every
/// retained LSN reads give what was there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Owner.
    pub tenant: TenantId,
    /// Itself.
    pub timeline: TimelineId,
    /// PostgreSQL's `system_identifier`; never changes.
    pub system_identifier: u64,
    /// Such as 170011; never changes.
    pub pg_version_num: u32,
    /// Never changes.
    pub wal_segment_size: u32,
    /// Where its WAL begins: the branch point, or the end of the shutdown checkpoint of a template or an upgrade.
    pub start_lsn: Lsn,
    /// Start of the record that ends at `start_lsn`.
    pub prev_record_lsn: Lsn,
    /// Where reads continue for the keys that its own layers lack.
    pub ancestor: Option<Ancestor>,
    /// Set once it has absorbed an ancestor.
    pub absorbed: Option<Absorbed>,
    /// Of a branch: the state at `start_lsn`, so that it can be opened before its ancestor has got there again after a
    /// restart.
    pub start_state: Option<RunningState>,
    /// A restart resumes here.
    pub disk_consistent_lsn: Lsn,
    /// Sum of all relation sizes at `disk_consistent_lsn`.
    pub logical_size_bytes: u64,
    /// All known terms, in order.
    pub term_history: Vec<TermStart>,
    /// Below it, only retained LSNs can be read.
    pub gc_cutoff: Lsn,
    /// Branch points by child.
    pub branches: BTreeMap<TimelineId, Lsn>,
    /// Leases by id. One that has expired holds until it is removed.
    pub leases: BTreeMap<String, Lease>,
    /// What it is for now.
    pub state: TimelineState,
    /// Which layers serve which keys.
    pub tree: Tree<LayerName>,
    /// All layers.
    pub layers: BTreeMap<LayerName, LayerDesc>,
}

/// What contradicts itself in a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Inconsistency {
    /// The nodes or epochs do not fit together.
    #[error("the layer tree is invalid at key {key}: {what}")]
    Tree { key: Key, what: &'static str },
    /// A stack names a layer that is not described.
    #[error("layer {0} is in the layer tree but has no metadata")]
    Undescribed(LayerName),
    /// A described layer is in no stack.
    #[error("layer {0} has metadata but is not in the layer tree")]
    Unused(LayerName),
    /// A layer's description is impossible.
    #[error("invalid metadata for layer {name}: {what}")]
    BadLayer {
        /// Which.
        name: LayerName,
        /// What is wrong.
        what: &'static str,
    },
    /// A stack is not in order.
    #[error("layers {above} and {below} are stacked in the wrong order")]
    WrongOrder {
        /// Upper one.
        above: LayerName,
        /// Lower one.
        below: LayerName,
    },
    /// Positions are out of order.
    #[error("{0}")]
    Positions(&'static str),
}

impl Manifest {
    /// Whether its WAL begins after the position at which it reads in its ancestor. An upgrade makes such a timeline,
    /// and so does the absorption of an ancestor that is not a root.
    pub fn is_upgrade(&self) -> bool {
        self.ancestor.is_some_and(|ancestor| ancestor.lsn < self.start_lsn)
    }

    /// Whether it has a `pg_control` and a WAL prefix of its own. A branch has its ancestor's.
    pub fn has_creation_files(&self) -> bool {
        self.ancestor.is_none() || self.is_upgrade()
    }

    /// Removes the terms of which the layers have no WAL. A safekeeper announces each again before its WAL, unless a
    /// rollback has lost it; such a term would fence the primaries of the remaining history (H140).
    pub fn forget_unstored_terms(&mut self) {
        self.term_history.retain(|start| start.lsn < self.disk_consistent_lsn);
    }

    /// LSNs below the cutoff that stay readable, in order.
    pub fn retained(&self) -> BTreeSet<Lsn> {
        self.branches.values().copied().chain(self.leases.values().map(|lease| lease.lsn)).collect()
    }

    /// The last LSN that can be read. Of a retired timeline, that is the last one that a branch or a lease needs.
    pub fn ceiling(&self) -> Lsn {
        match self.state {
            TimelineState::Retired { .. } => self.retained().last().copied().unwrap_or(self.start_lsn),
            _ => Lsn::MAX,
        }
    }

    /// Whether reads at `lsn` can be answered.
    pub fn is_readable(&self, lsn: Lsn) -> bool {
        lsn >= self.gc_cutoff
            || self.branches.values().any(|point| *point == lsn)
            || self.leases.values().any(|lease| lease.lsn == lsn)
    }

    /// Bytes of all layer files.
    pub fn stored_bytes(&self) -> u64 {
        self.layers.values().map(|layer| layer.size_bytes).fold(0, u64::saturating_add)
    }

    /// The longest stack.
    pub fn depth(&self) -> usize {
        self.tree.depth()
    }

    /// Looks for contradictions; what was written by us has none.
    pub fn check(&self) -> Result<(), Inconsistency> {
        if self.start_lsn > self.disk_consistent_lsn {
            return Err(Inconsistency::Positions("disk_consistent_lsn is before start_lsn"));
        }
        if self.gc_cutoff > self.disk_consistent_lsn {
            return Err(Inconsistency::Positions("gc_cutoff is after disk_consistent_lsn"));
        }
        // An upgrade begins in a segment of its own.
        let is_behind = |lsn: Lsn| match self.absorbed {
            Some(_) => lsn < self.start_lsn,
            None => lsn <= self.start_lsn.segment_start(self.wal_segment_size.max(1).into()),
        };
        if self.ancestor.is_some_and(|ancestor| ancestor.lsn != self.start_lsn && !is_behind(ancestor.lsn)) {
            return Err(Inconsistency::Positions(
                "the branch point must equal start_lsn or precede the WAL segment that contains it",
            ));
        }
        for (name, desc) in &self.layers {
            if desc.name != *name {
                return Err(Inconsistency::BadLayer { name: *name, what: "the metadata has another layer's name" });
            }
            check_layer(desc, self.disk_consistent_lsn, self.ancestor.is_some())?;
        }
        self.check_tree()
    }
}

/// Checks one layer by itself.
fn check_layer(desc: &LayerDesc, disk_consistent_lsn: Lsn, has_ancestor: bool) -> Result<(), Inconsistency> {
    let what = if desc.name.end_lsn != desc.lsns.end {
        "the LSN in the layer's name does not match its LSN range"
    } else if desc.lsns.start > desc.lsns.end || (desc.lsns.start == desc.lsns.end && !desc.is_complete()) {
        "its LSN range is empty or reversed"
    } else if desc.lsns.end > disk_consistent_lsn {
        "the layer ends after disk_consistent_lsn"
    } else if desc.keys.start >= desc.keys.end {
        "its key range is empty or reversed"
    } else if desc.index_offset > desc.size_bytes {
        "its index is outside the file"
    } else if desc.is_complete() && has_ancestor {
        "the layer is marked complete, but the timeline has an ancestor"
    } else {
        return Ok(());
    };
    Err(Inconsistency::BadLayer { name: desc.name, what })
}
