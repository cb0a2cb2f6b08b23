//! How far a compute of a term may read.

use anyhow::{Context, bail};
use ogel_ids::{Lsn, Term};

use crate::{
    manifest::{Edit, TermStart},
    timeline::Timeline,
};

impl Timeline {
    /// Start of the first term later than this one.
    pub fn fence(&self, term: Term) -> Option<Lsn> {
        fence(&self.terms.borrow(), term)
    }

    /// Whether a term begins in the ingested WAL after `lsn`. The manifest names that position, so it is flushed soon.
    pub(super) fn has_term_start_after(&self, lsn: Lsn) -> bool {
        self.terms.borrow().last().is_some_and(|last| lsn < last.lsn && last.lsn <= self.last_record_lsn())
    }

    /// Whether a safekeeper with this history lacks WAL that was ingested here, and may have other WAL in its place.
    pub(super) fn has_diverged(&self, announced: &[TermStart]) -> bool {
        has_diverged(&self.terms.borrow(), self.last_record_lsn(), announced)
    }

    /// Takes a term history that a safekeeper announced. WAL of its terms is ingested after this: so whatever of it becomes durable does so
    /// behind the history.
    pub(in crate::timeline) fn learn_terms(&self, history: Vec<TermStart>) -> anyhow::Result<()> {
        if !is_ordered(&history) {
            bail!("the safekeeper announced a term history that is not in order: {history:?}");
        }
        let known = self.manifest.lock().term_history.clone();
        // A safekeeper that lags behind knows less; forgetting a term would let its predecessor read too far.
        if known == history || history.last().map(|last| last.term) < known.last().map(|last| last.term) {
            return Ok(());
        }
        self.publish(&Edit::Terms { history: history.clone() }, &[], None)
            .context("could not store the term history")?;
        self.terms.send_replace(history.into());
        Ok(())
    }
}

/// Highest LSN at which a compute of `term` may be answered: the start of the first later term. `None`: no later term is known.
///
/// Without it a compute that was deposed would be handed pages written by its successor, whose transaction ids mean something else
/// to it (H10).
fn fence(history: &[TermStart], term: Term) -> Option<Lsn> {
    history.iter().filter(|entry| entry.term > term).map(|entry| entry.lsn).min()
}

/// Every term is announced before its WAL. So an unknown term that starts within the ingested WAL did not write it: it
/// was elected by a minority, or after a rollback (H140). Terms before the first known one may have been forgotten.
fn has_diverged(known: &[TermStart], ingested: Lsn, announced: &[TermStart]) -> bool {
    let (Some(first), Some(last)) = (known.first(), announced.last()) else { return false };
    last.lsn < ingested && last.term >= first.term && !known.contains(last)
}

/// Checks a history as it was announced: terms rise, starts do not fall.
fn is_ordered(history: &[TermStart]) -> bool {
    history.windows(2).all(|pair| pair[0].term < pair[1].term && pair[0].lsn <= pair[1].lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_that_starts_within_ingested_wal_is_of_another_history() {
        let history = |entries: &[(u64, u64)]| -> Vec<TermStart> {
            entries.iter().map(|&(term, lsn)| TermStart { term: Term(term), lsn: Lsn(lsn) }).collect()
        };
        let diverged =
            |announced: &[(u64, u64)]| has_diverged(&history(&[(2, 100), (3, 200)]), Lsn(300), &history(announced));
        assert!(!diverged(&[(2, 100)]) && !diverged(&[(1, 50)]), "a lagging safekeeper");
        assert!(!diverged(&[(2, 100), (3, 200), (4, 300)]));
        assert!(diverged(&[(2, 100), (3, 150)]), "a reused term");
        assert!(diverged(&[(2, 100), (3, 200), (4, 200)]));
    }

    #[test]
    fn the_first_later_term_is_the_limit() {
        let history = [(1, 100), (4, 200), (5, 300)].map(|(term, lsn)| TermStart { term: Term(term), lsn: Lsn(lsn) });
        assert!(is_ordered(&history));
        assert_eq!(fence(&history, Term(1)), Some(Lsn(200)));
        assert_eq!(fence(&history, Term(3)), Some(Lsn(200)));
        assert_eq!(fence(&history, Term(4)), Some(Lsn(300)));
        assert_eq!(fence(&history, Term(5)), None);
        assert_eq!(fence(&[], Term(5)), None);
    }
}
