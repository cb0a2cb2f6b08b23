//! A member that lacks WAL which nobody has any more takes what its peers still have (H45).
//!
//! It stays the member that it was, with its term and its vote: as a new one it would forget its promises (H4). Only its log is exchanged, in
//! one step, for one that it could have come by byte after byte:
//! 1. A peer's **committed** log that goes further than all that this node has acknowledged, as in `catch_up.rs`. What differs here
//!    cannot be committed, because the peer's WAL at that place is.
//! 2. Else its own log, from a peer that has the same up to the acknowledged end, as in `repair.rs`.

use ogel_ids::Lsn;

use super::{AcceptorState, Join, PeerStatus};
use crate::HistoryError;

impl Join {
    /// By the control file, the acknowledged end, and what the peers report; `None` while no peer has enough.
    pub fn renewal(state: &AcceptorState, acknowledged: Lsn, others: &[PeerStatus]) -> Option<Self> {
        let members = others.iter().filter(|peer| state.membership.contains(peer.member));
        members.filter_map(|peer| renewal_from(state, acknowledged, peer)).max_by_key(|join| join.state.commit_lsn)
    }
}

fn renewal_from(old: &AcceptorState, acknowledged: Lsn, peer: &PeerStatus) -> Option<Join> {
    let mut state = AcceptorState { archived_tail: None, ..old.clone() };
    if peer.commit_lsn > acknowledged {
        let committed = peer.history.written_below(peer.commit_lsn);
        match old.history.common_end(acknowledged, &committed, peer.commit_lsn) {
            Ok(cut) if cut >= old.commit_lsn => {}
            // Histories are shortened: the peer's has forgotten all terms of this log.
            Err(HistoryError::Foreign) if committed.entries()[0].term > old.history.last_log_term(acknowledged) => {}
            _ => return None,
        }
        if !old.history.agrees_below(peer.commit_lsn, &committed) {
            state.history = committed;
            if peer.last_log_term() > state.term {
                (state.term, state.voted_for) = (peer.last_log_term(), None);
            }
        }
    } else if old.history.common_end(acknowledged, &peer.history, peer.flush_lsn).ok()? < acknowledged {
        return None;
    }
    state.commit_lsn = old.commit_lsn.max(peer.commit_lsn);
    state.backup_lsn = old.backup_lsn.max(peer.backup_lsn.min(peer.commit_lsn));
    state.remote_consistent_lsn = old.remote_consistent_lsn.max(peer.remote_consistent_lsn.min(peer.commit_lsn));
    let flush_lsn = acknowledged.max(peer.commit_lsn);
    Some(Join { source: peer.member.node_id, source_term: peer.last_log_term(), flush_lsn, state })
}
