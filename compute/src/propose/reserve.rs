//! The safekeeper that commits do not wait for.
//!
//! Two of three make a commit durable. While WAL keeps coming, sending each piece to the third at once costs a wake-up, a flush and
//! an answer per commit, and brings nothing forward: it gets the same WAL some milliseconds later, several commits at a time.
//! What is safe does not depend on who that is: to the quorum it is a node with a slower network.

use ogel_ids::{Lsn, NodeId};
use quorum::{Proposer, proposer::NodeStatus};

/// Who is in reserve.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    node: Option<NodeId>,
    /// The pageserver reads from this one: reads of pages just changed would wait for what it gets late.
    feeds_pageserver: Option<NodeId>,
    /// What was committed at the last choice.
    committed: Lsn,
}

impl Reserve {
    /// Whether this node can get its WAL late.
    pub fn is(&self, node: NodeId) -> bool {
        self.node == Some(node)
    }

    /// The pageserver's progress was first heard of from this node.
    pub fn feeds_the_pageserver(&mut self, node: NodeId) {
        self.feeds_pageserver = Some(node);
    }

    /// To be called some times a second while WAL comes. A node that has not flushed by now what was committed at the
    /// last call hangs, and changes places with the one in reserve.
    pub fn choose(&mut self, proposer: &Proposer) {
        let candidates = proposer.nodes().into_iter().filter(|status| proposer.can_spare(status.node));
        self.node = self.best(candidates);
        self.committed = proposer.commit_lsn();
    }

    fn best(&self, candidates: impl Iterator<Item = NodeStatus>) -> Option<NodeId> {
        let rank = |status: &NodeStatus| {
            let keeps_up = status.flush_lsn >= self.committed;
            (keeps_up, self.feeds_pageserver == Some(status.node), self.node != Some(status.node))
        };
        candidates.min_by_key(rank).map(|status| status.node)
    }

    /// Commits need every node that is left: nobody is in reserve until the next choice. Returns who was.
    pub fn call(&mut self) -> Option<NodeId> {
        self.node.take()
    }
}

#[cfg(test)]
mod tests {
    use quorum::proposer::NodeState;

    use super::*;

    #[test]
    fn the_one_that_hangs_is_not_waited_for() {
        let status = |(node, flush_lsn)| NodeStatus {
            node: NodeId(node),
            state: NodeState::Streaming,
            flush_lsn: Lsn(flush_lsn),
            error: None,
        };
        let mut reserve = Reserve { committed: Lsn(100), ..Reserve::default() };
        let mut choose = |flushed: [u64; 3]| {
            reserve.node = reserve.best((1..).zip(flushed).map(status));
            reserve.node.map(|node| node.0)
        };
        assert_eq!(choose([120, 120, 110]), Some(1));
        assert_eq!(choose([120, 99, 110]), Some(2), "it hangs");
        assert_eq!(choose([120, 120, 110]), Some(2), "no change without a reason");
        reserve.feeds_the_pageserver(NodeId(2));
        assert_eq!(reserve.best((1..).zip([120, 120, 110]).map(status)), Some(NodeId(1)));
        assert_eq!(reserve.best((1..).zip([120, 50, 110]).map(status)), Some(NodeId(2)));
    }
}
