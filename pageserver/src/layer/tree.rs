//! Which layers serve which keys. Pure.
//!
//! ```text
//! level 2   |                     root                      |   flushes arrive at the top level
//! level 1   |         node          |         node          |   a full node pushes its layers down
//! level 0   | partition | partition | partition | partition |   a full partition is sealed
//! epochs    |   epoch   |         epoch         |   epoch   |   an expired epoch is dropped
//! ```
//!
//! A small timeline has only level 0. Only the edits of [`crate::manifest`] change a tree.

use std::sync::Arc;

use ogel_ids::Lsn;

use super::{
    epochs::{Epoch, Epochs},
    range_map::RangeMap,
};
use crate::keyspace::{Key, KeyRange};

/// The layers of one key range on one level. A node of level 0 is a *partition*.
///
/// A layer serves only the keys of the nodes that list it, so it can be replaced in one node and stay in another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node<L> {
    /// The LSN at which a partition was last sealed. Reads below it use a sealed epoch.
    pub since: Lsn,
    /// Newest first. Layers with disjoint key ranges may overlap in LSN.
    pub stack: Arc<[L]>,
}

impl<L> Node<L> {
    pub fn new(stack: Vec<L>) -> Self {
        Self { since: Lsn::INVALID, stack: stack.into() }
    }
}

/// A key range of a compaction's output.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Piece<L> {
    /// Its first key. It ends where the next piece starts.
    pub start: Key,
    /// `None` if nothing remains in this range.
    pub layer: Option<L>,
}

/// Invariants: there is at least one level; every node boundary is also a boundary on all lower levels; every layer of
/// a node is newer than everything below that node. Clones share memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tree<L: Clone> {
    /// Level 0 first.
    pub levels: Vec<Arc<RangeMap<Node<L>>>>,
    pub epochs: Epochs<L>,
}

impl<L: Clone> Tree<L> {
    /// One partition with this stack.
    pub fn single(stack: Vec<L>) -> Self {
        Self { levels: vec![Arc::new(RangeMap::single(Node::new(stack)))], epochs: std::iter::empty().collect() }
    }

    /// Whether the timeline has become large, and uses the version 3 formats.
    pub fn has_levels(&self) -> bool {
        self.levels.len() > 1
    }

    /// The keys whose nodes can list a layer with the range `keys`. Without levels, a split partition keeps all layers.
    pub fn reach_of(&self, keys: KeyRange) -> KeyRange {
        if self.has_levels() { keys } else { KeyRange::ALL }
    }

    pub fn top_level(&self) -> usize {
        self.levels.len() - 1
    }

    pub fn partitions(&self) -> &RangeMap<Node<L>> {
        &self.levels[0]
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node<L>> {
        self.levels.iter().flat_map(|level| level.iter()).map(|(_, node)| node)
    }

    /// Every layer, once for each node or epoch that lists it.
    pub fn layers(&self) -> impl Iterator<Item = &L> {
        self.nodes().flat_map(|node| node.stack.iter()).chain(self.epochs.iter().flat_map(|epoch| &epoch.stack))
    }

    /// The number of layers in the longest stack.
    pub fn depth(&self) -> usize {
        self.nodes().map(|node| node.stack.len()).max().unwrap_or(0)
    }

    pub fn map<M: Clone>(&self, convert: impl Fn(&L) -> M) -> Tree<M> {
        let node = |_, node: &Node<L>| Node { since: node.since, stack: node.stack.iter().map(&convert).collect() };
        let epoch = |&Epoch { keys, since, until, ref stack }: &Epoch<L>| Epoch {
            keys,
            since,
            until,
            stack: stack.iter().map(&convert).collect(),
        };
        let levels = self.levels.iter().map(|level| Arc::new(level.map(node))).collect();
        Tree { levels, epochs: self.epochs.iter().map(epoch).collect() }
    }
}
