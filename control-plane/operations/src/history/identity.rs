//! Checks that a transaction ID denotes the transaction that the client means (R13).
//!
//! A restore also restores the counter of transaction IDs, so later transactions get the IDs of the discarded ones.

use control_plane_catalog::problem::Problem;
use control_plane_core::branches::lineage::{self, Kept};
use jiff::{SignedDuration, Timestamp};
use ogel_api::{history::ApplyRequest, storage::history::CommittedTransaction};

use super::states::Request;

/// A request with nothing but an ID is assumed to have been prepared within this time.
const ID_LIFETIME: SignedDuration = SignedDuration::from_hours(7 * 24);
/// For up to this long after a reset has begun, the old state can still accept commits.
const RESET_DURATION: SignedDuration = SignedDuration::from_hours(1);

fn reused(message: String) -> Problem {
    Problem { code: "XID_REUSED", ..Problem::rule(message) }
}

impl Request {
    pub(super) async fn check_identity(
        &self,
        transaction: &CommittedTransaction,
        request: &ApplyRequest,
    ) -> Result<(), Problem> {
        let (CommittedTransaction { xid, lsn, committed_at, .. }, branch) = (transaction, &self.branch.name);
        if let Some(expected) = request.source_lsn.filter(|expected| expected != lsn) {
            return Err(reused(format!(
                "transaction {xid} of branch {branch} committed at {lsn}, not at {expected}, so nothing was changed; \
                 hint: a restore reuses transaction IDs; preview the undo again"
            )));
        }
        let since = match (request.known_at, request.source_lsn) {
            (Some(known_at), _) => known_at,
            (None, Some(_)) => return Ok(()),
            (None, None) => Timestamp::now() - ID_LIFETIME,
        };
        if !self.may_be_reused(transaction, since).await? {
            return Ok(());
        }
        let hint = match request.known_at {
            Some(_) => "select the transaction from the branch's history".to_owned(),
            None => format!("check it with `ogel history XID --rows`; to undo it, add --lsn {lsn} (source_lsn)"),
        };
        Err(reused(format!(
            "branch {branch} was restored, and the ID {xid} may have denoted another transaction before, so nothing was \
             changed; it now denotes one that committed at {committed_at}; hint: {hint}"
        )))
    }

    /// Whether a state that the branch has left after `since` has another transaction with this ID, or cannot be read.
    async fn may_be_reused(&self, transaction: &CommittedTransaction, since: Timestamp) -> Result<bool, Problem> {
        let mut reset_at = self.branch.last_reset_at;
        while let Some(reset) = reset_at.filter(|reset| *reset + RESET_DURATION > since) {
            let (branch, before) = (self.branch.clone(), (reset - SignedDuration::from_micros(1)).to_string());
            let kept = self.parts.store.with(move |tx| {
                let state = lineage::state_at(tx, &branch, Some(&before))?;
                let until = Kept::of(tx, &state.id)?.map(|kept| kept.until);
                Ok(until.filter(|_| !lineage::is_gone(&state, Some(&before))).map(|until| (state, until)))
            });
            let Some((state, until)) = kept.await? else { return Ok(reset > since) };
            if until <= since {
                break;
            }
            let Ok(page) = self.find_transaction(&state, transaction.xid).await else { return Ok(true) };
            let is_other = |other: &CommittedTransaction| {
                (other.lsn, &other.committed_at) != (transaction.lsn, &transaction.committed_at)
            };
            if page.transactions.first().map_or(page.is_incomplete, is_other) {
                return Ok(true);
            }
            reset_at = state.last_reset_at;
        }
        Ok(false)
    }
}
