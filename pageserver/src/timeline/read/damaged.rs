//! Pages that cannot be served. They are read again at intervals, so that their report ends after a repair.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use ogel_ids::Lsn;

use super::{PageId, ReadError};
use crate::{
    layer::{file::LayerError, reconstruct::Reconstruction},
    timeline::Timeline,
};

/// Damaged pages that are remembered by name; beyond it they are only counted.
const MAX_DAMAGED_NAMED: usize = 1000;
/// Each attempt can download from the object store, so the interval grows with the age of the failure.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Pages that could not be rebuilt.
#[derive(Debug, Default, Clone)]
pub struct DamagedPages {
    /// By page or file; the first [`MAX_DAMAGED_NAMED`].
    pub named: BTreeMap<String, FailedRead>,
    /// How many beyond those.
    pub unnamed: u64,
    next_retry: Option<Instant>,
}

#[derive(Debug, Clone)]
pub struct FailedRead {
    pub error: String,
    pages: Vec<PageId>,
    /// `None` if a later version of the page is the repair, as after `REINDEX`.
    at: Option<Lsn>,
    since: Instant,
}

/// The page or file that an error shows to be corrupt.
fn corrupt_object(error: &ReadError) -> Option<String> {
    match error {
        error if error.is_passing() => None,
        ReadError::AncestorBehind { .. }
        | ReadError::BelowCutoff { .. }
        | ReadError::Discarded { .. }
        | ReadError::Layer(LayerError::Expired(_)) => None,
        ReadError::Redo { page, .. } => Some(page.clone()),
        ReadError::BadValue { what, .. } => Some(what.clone()),
        ReadError::Layer(file) => Some(file.to_string()),
    }
}

impl Timeline {
    /// Pages that could not be rebuilt at the last attempt.
    pub fn damaged_pages(&self) -> DamagedPages {
        self.damaged.lock().clone()
    }

    /// Remembers the failure of these reads at `at`, if it shows corruption.
    pub(super) fn note(&self, error: &ReadError, reads: &[Reconstruction], at: Lsn) {
        let Some(page) = corrupt_object(error) else { return };
        let mut damaged = self.damaged.lock();
        if damaged.named.contains_key(&page) {
            return;
        }
        tracing::error!(tenant = %self.tenant, timeline = %self.id, page, %error, "page cannot be served");
        self.environment.metrics.damaged_pages.inc();
        if damaged.named.len() >= MAX_DAMAGED_NAMED {
            damaged.unnamed += 1;
            return;
        }
        let pages = reads.iter().filter_map(|read| PageId::of(read.key())).collect();
        let at = (!matches!(error, ReadError::Redo { .. })).then_some(at);
        damaged.named.insert(page, FailedRead { error: error.to_string(), pages, at, since: Instant::now() });
    }

    /// Whether [`Self::retry_damaged_pages`] is due. If so, it is not due again for a while.
    pub(crate) fn take_damaged_pages_retry(&self) -> bool {
        let (mut damaged, now) = (self.damaged.lock(), Instant::now());
        let Some(age) = damaged.named.values().next().map(|first| now - first.since) else { return false };
        let is_due = damaged.next_retry.is_none_or(|next| next <= now);
        if is_due {
            damaged.next_retry = Some(now + (age / 4).min(MAX_RETRY_INTERVAL));
        }
        is_due
    }

    /// Forgets the failed reads that succeed now or have expired, up to the first that still fails. Blocks.
    pub(crate) fn retry_damaged_pages(&self) {
        for (name, failed) in self.damaged_pages().named {
            let at = failed.at.filter(|at| *at >= self.cutoff()).unwrap_or_else(|| self.last_record_lsn());
            let result = self.read_uncached(&failed.pages, at, &mut vec![[0; _]; failed.pages.len()]);
            if result.is_err_and(|error| error.is_passing() || corrupt_object(&error).as_ref() == Some(&name)) {
                return;
            }
            let mut damaged = self.damaged.lock();
            damaged.named.remove(&name);
            if damaged.named.is_empty() {
                *damaged = DamagedPages::default();
            }
        }
    }
}
