//! Pages already made: the second level of the cache hierarchy, above the blocks of layer files.
//!
//! A tenant has a share of its own (its budget), or uses what is left together with the others. An entry is one version of one page and
//! knows how long it is the newest: a hit needs no look at the layers.
//!
//! # Why a hit is never stale (H28)
//!
//! An entry was made by a read at LSN `read_at` and holds the newest version at or below it, `version`. It serves a reader at `L` when
//! `version ≤ L ≤ valid_through`, where `valid_through` is `read_at` at least. It may be higher because of its state:
//!
//! - *Fresh*: `valid_through` = `read_at`. So it is put in.
//! - *Open*: no end is known. The reader that put it in makes it so, after it has looked for versions above `read_at` in the open layer
//!   and found none.
//! - *Closed*: ingest has put a version at W under the key; `valid_through` = W − 1 (`read_at`, when it was fresh).
//!
//! States change only from fresh to open, from fresh to closed and from open to closed. For each version, ingest (1) puts it into the
//! open layer, (2) closes the entry that the cache then holds, (3) raises `last_record_lsn`. A reader (a) takes L ≤ `last_record_lsn`,
//! (b) asks the cache. One that puts an entry in (c) inserts it fresh, (d) looks at the open layer, (e) opens it if it is still fresh.
//!
//! Claim: no reader at L ≥ W is served an entry with `read_at` < W. L ≥ W means that (3), and so (1) and (2), came before (a) and (b).
//! If the entry was inserted after (2) looked: then (1) came before (d), which found W, and the entry stayed fresh (or (d) could not tell,
//! because the open layer had changed meanwhile: the same). If it was inserted before and was in the cache when (2) looked: it was closed.
//! If it was inserted before but had been replaced or evicted when (2) looked: it never comes back, so (b) did not get it.
//! Looking, inserting and appending are each atomic under a lock, which gives the order. Entries of a read below the open layer's start,
//! where (d) could not tell, stay fresh.
//!
//! Tombstones are ranges and close no single entry: each raises `erased`, after (1) and before (3), and an entry with
//! `read_at` < `erased` serves up to `read_at` only. The next read finds its version again in the layers (or not), and puts it in anew.
//!
//! When a tenant's share changes, its pages get a new space in the cache's keys, before which nothing of it is found again: what is not
//! found is not closed either.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use ogel_ids::{Lsn, TenantId};
use parking_lot::{Mutex, RwLock};
use quick_cache::{Weighter, sync::Cache};

use super::{KeptPage, frames::Frames};
use crate::{
    doorkeeper::Doorkeeper,
    keyspace::{Key, KeyKind},
    layer::memory::WriteBatch,
    metrics::{CacheLevel, CacheMetrics, Metrics},
};

/// What an entry costs beside its page, by estimate.
const ENTRY_COST_BYTES: usize = 256;
/// The doorkeeper remembers eight times as many reads as the cache holds pages.
const BYTES_PER_REMEMBERED_READ: u64 = 1024;
/// Finding out whether the cache is full locks all of its shards, so only one in this many insertions does it.
const FULLNESS_CHECK_INTERVAL: u64 = 64;
const FRESH: u64 = 0;
const OPEN: u64 = u64::MAX;

/// One version of one page.
struct Entry {
    version: Lsn,
    read_at: Lsn,
    /// [`FRESH`], [`OPEN`], or the LSN at which it was closed.
    state: AtomicU64,
    page: KeptPage,
    holder: Arc<TenantPages>,
}

impl Entry {
    fn valid_through(&self) -> Lsn {
        Lsn(self.state.load(Ordering::Acquire)).max(self.read_at)
    }

    fn open(&self) {
        let _ = self.state.compare_exchange(FRESH, OPEN, Ordering::AcqRel, Ordering::Acquire); // else it has been closed
    }

    fn close(&self, written: Lsn) {
        let close = |state| match state {
            FRESH => Some(self.read_at.0),
            OPEN => Some(written.0.saturating_sub(1).max(self.read_at.0)),
            _ => None,
        };
        let _ = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, close); // else it has been closed before
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.holder.hold(-((self.page.bytes().len() + ENTRY_COST_BYTES) as i64));
    }
}

/// (space of a timeline, key).
type EntryKey = (u64, Key);

#[derive(Clone)]
struct ByLength;

impl Weighter<EntryKey, Arc<Entry>> for ByLength {
    fn weight(&self, _: &EntryKey, entry: &Arc<Entry>) -> u64 {
        (entry.page.bytes().len() + ENTRY_COST_BYTES) as u64
    }
}

type Entries = Cache<EntryKey, Arc<Entry>, ByLength>;

fn entries(capacity_bytes: u64) -> Arc<Entries> {
    Arc::new(Cache::with_weighter((capacity_bytes / 8192).max(16) as usize, capacity_bytes, ByLength))
}

fn is_nearly_full(entries: &Entries) -> bool {
    entries.weight() >= entries.capacity() / 10 * 9
}

/// The process's page cache: `total_bytes` for all tenants.
///
/// Invariant: capacity of `shared` + Σ budgets = `total_bytes`.
pub struct PageCache {
    shares: Mutex<Shares>,
    next_space: Arc<AtomicU64>,
    doorkeeper: Arc<Doorkeeper>,
    frames: Frames,
    metrics: Metrics,
}

struct Shares {
    total_bytes: u64,
    shared: Arc<Entries>,
    tenants: HashMap<TenantId, Arc<TenantPages>>,
}

impl Shares {
    fn budgets(&self, except: Option<TenantId>) -> u64 {
        let counted = self.tenants.iter().filter(|(tenant, _)| Some(**tenant) != except);
        counted.filter_map(|(_, pages)| pages.share.read().budget_bytes).sum()
    }
}

/// A tenant's part of the cache.
struct TenantPages {
    share: RwLock<Share>,
    held_bytes: AtomicI64,
    metrics: CacheMetrics,
}

impl TenantPages {
    fn hold(&self, bytes: i64) {
        self.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.metrics.held_bytes.inc_by(bytes);
    }
}

struct Share {
    entries: Arc<Entries>,
    budget_bytes: Option<u64>,
    /// Raised with each change of `entries`.
    epoch: u64,
}

/// Why a budget cannot be set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BudgetError {
    /// It does not fit beside the others'.
    #[error("a page cache budget of {asked} MiB does not fit: of {total} MiB, {others} MiB are reserved for other \
         tenants, and 1 MiB must remain for tenants without a budget", asked = asked_bytes >> 20, total = total_bytes >> 20, others = other_bytes >> 20)]
    TooMuch {
        /// Asked for.
        asked_bytes: u64,
        /// Of the process.
        total_bytes: u64,
        /// Budgets of the other tenants.
        other_bytes: u64,
    },
    /// The total would be below the budgets that were given out.
    #[error("a page cache of {asked} MiB is too small: the tenants' budgets total {budgets} MiB, and tenants without a \
         budget need 1 MiB", asked = asked_bytes >> 20, budgets = budget_bytes >> 20)]
    BelowBudgets {
        /// Asked for.
        asked_bytes: u64,
        /// Given out.
        budget_bytes: u64,
    },
}

/// What tenants without a budget have together at least.
const MIN_SHARED_BYTES: u64 = 1 << 20;

impl PageCache {
    /// Holds at most this much.
    pub fn new(total_bytes: u64, metrics: Metrics) -> Self {
        let shares = Shares { total_bytes, shared: entries(total_bytes), tenants: HashMap::new() };
        let doorkeeper = Arc::<Doorkeeper>::default();
        doorkeeper.set_window(total_bytes / BYTES_PER_REMEMBERED_READ);
        Self { shares: Mutex::new(shares), next_space: Arc::default(), doorkeeper, frames: Frames::default(), metrics }
    }

    /// For a timeline that is opened.
    pub(in crate::timeline) fn timeline(&self, tenant: TenantId) -> TimelinePages {
        TimelinePages {
            tenant: self.tenant(&mut self.shares.lock(), tenant),
            next_space: self.next_space.clone(),
            doorkeeper: self.doorkeeper.clone(),
            frames: self.frames.clone(),
            place: RwLock::new(Place { epoch: u64::MAX, space: 0 }),
            erased: AtomicU64::new(0),
            used: AtomicBool::new(false),
            insertions: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
        }
    }

    fn tenant(&self, shares: &mut Shares, tenant: TenantId) -> Arc<TenantPages> {
        let shared = &shares.shared;
        let new = || {
            let share = Share { entries: shared.clone(), budget_bytes: None, epoch: 0 };
            let metrics = self.metrics.cache(CacheLevel::Pages, tenant);
            Arc::new(TenantPages { share: RwLock::new(share), held_bytes: AtomicI64::new(0), metrics })
        };
        shares.tenants.entry(tenant).or_insert_with(new).clone()
    }

    /// Gives back the memory of pages that have left, and of tenants without open timeline or budget. Blocks.
    pub fn trim(&self) {
        let is_needed =
            |pages: &Arc<TenantPages>| Arc::strong_count(pages) > 1 || pages.share.read().budget_bytes.is_some();
        self.shares.lock().tenants.retain(|_, pages| is_needed(pages));
        self.frames.trim();
    }

    /// Memory for all tenants together.
    pub fn total_bytes(&self) -> u64 {
        self.shares.lock().total_bytes
    }

    /// Memory in use.
    pub fn used_bytes(&self) -> u64 {
        let shares = self.shares.lock();
        let own = shares.tenants.values().filter_map(|pages| {
            let share = pages.share.read();
            share.budget_bytes.map(|_| share.entries.weight())
        });
        own.sum::<u64>() + shares.shared.weight()
    }

    /// Changes the memory for all tenants together.
    pub fn set_total(&self, total_bytes: u64) -> Result<(), BudgetError> {
        let mut shares = self.shares.lock();
        let budget_bytes = shares.budgets(None);
        if total_bytes < budget_bytes + MIN_SHARED_BYTES {
            return Err(BudgetError::BelowBudgets { asked_bytes: total_bytes, budget_bytes });
        }
        shares.total_bytes = total_bytes;
        self.doorkeeper.set_window(total_bytes / BYTES_PER_REMEMBERED_READ);
        shares.shared.set_capacity(total_bytes - budget_bytes);
        Ok(())
    }

    /// Budget and memory in use of a tenant.
    pub fn tenant_bytes(&self, tenant: TenantId) -> (Option<u64>, u64) {
        self.shares.lock().tenants.get(&tenant).map_or((None, 0), |pages| {
            (pages.share.read().budget_bytes, pages.held_bytes.load(Ordering::Relaxed).max(0) as u64)
        })
    }

    /// Gives a tenant a share of its own, changes it, or (`None`) lets it use what is left together with the others.
    pub fn set_budget(&self, tenant: TenantId, budget_bytes: Option<u64>) -> Result<(), BudgetError> {
        let mut shares = self.shares.lock();
        let other_bytes = shares.budgets(Some(tenant));
        let rest = shares.total_bytes.checked_sub(other_bytes + budget_bytes.unwrap_or(0));
        let Some(rest) = rest.filter(|rest| *rest >= MIN_SHARED_BYTES) else {
            let (asked_bytes, total_bytes) = (budget_bytes.unwrap_or(0), shares.total_bytes);
            return Err(BudgetError::TooMuch { asked_bytes, total_bytes, other_bytes });
        };
        let pages = self.tenant(&mut shares, tenant);
        let mut share = pages.share.write();
        match (share.budget_bytes, budget_bytes) {
            (Some(_), Some(bytes)) => share.entries.set_capacity(bytes),
            (before, after) if before != after => {
                share.entries = after.map_or_else(|| shares.shared.clone(), entries);
                share.epoch += 1;
            }
            _ => {}
        }
        share.budget_bytes = budget_bytes;
        shares.shared.set_capacity(rest);
        Ok(())
    }
}

/// A page of the cache, which stays for as long as this does.
pub struct Hit(Arc<Entry>);

impl std::ops::Deref for Hit {
    type Target = KeptPage;

    fn deref(&self) -> &KeptPage {
        &self.0.page
    }
}

impl AsRef<[u8]> for Hit {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

/// What the cache says about a page.
pub(in crate::timeline) enum Cached {
    /// It is this.
    Valid(Hit),
    /// Its version at this LSN is this; whether that is the newest is not known.
    Version(Lsn, Bytes),
    /// Nothing.
    Nothing,
}

/// An opened timeline's pages in the cache.
pub(in crate::timeline) struct TimelinePages {
    tenant: Arc<TenantPages>,
    next_space: Arc<AtomicU64>,
    doorkeeper: Arc<Doorkeeper>,
    frames: Frames,
    place: RwLock<Place>,
    /// LSN of the newest tombstone.
    erased: AtomicU64,
    /// Whether anything was ever put in.
    used: AtomicBool,
    insertions: AtomicU64,
    is_full: AtomicBool,
}

/// Where the entries are: found out again when the tenant's share has changed.
#[derive(Clone)]
struct Place {
    epoch: u64,
    space: u64,
}

/// Nothing finds its pages again: when the timeline is opened once more, it has another space.
impl Drop for TimelinePages {
    fn drop(&mut self) {
        if *self.used.get_mut() {
            self.with(|entries, own| entries.retain(|(space, _), _| *space != own));
        }
    }
}

impl TimelinePages {
    /// Runs `with` on the cache and the timeline's space in it. The share cannot change meanwhile.
    fn with<T>(&self, with: impl FnOnce(&Entries, u64) -> T) -> T {
        let share = self.tenant.share.read();
        let place = self.place.read();
        if place.epoch == share.epoch {
            return with(&share.entries, place.space);
        }
        drop(place);
        let mut place = self.place.write();
        if place.epoch != share.epoch {
            let space = self.next_space.fetch_add(1, Ordering::Relaxed);
            *place = Place { epoch: share.epoch, space };
        }
        with(&share.entries, place.space)
    }

    /// The pages as of `at`, which the reader took from `last_record_lsn` or below.
    pub fn get(&self, keys: &[Key], at: Lsn) -> Vec<Cached> {
        // Each lookup waits for memory. The pages that were found before are fetched meanwhile.
        let found: Vec<_> = self.with(|entries, space| {
            keys.iter().map(|key| entries.get(&(space, *key)).inspect(|entry| entry.page.prefetch())).collect()
        });
        let erased = Lsn(self.erased.load(Ordering::Acquire));
        let (mut hits, mut hit_bytes) = (0, 0);
        let judge = |found: Option<Arc<Entry>>| match found.filter(|entry| entry.version <= at) {
            Some(entry) if at <= entry.read_at || erased <= entry.read_at && at <= entry.valid_through() => {
                hits += 1;
                hit_bytes += entry.page.bytes().len() as u64;
                Cached::Valid(Hit(entry))
            }
            Some(entry) => Cached::Version(entry.version, Bytes::from_owner(Hit(entry))),
            None => Cached::Nothing,
        };
        let cached = found.into_iter().map(judge).collect();
        let metrics = &self.tenant.metrics;
        metrics.hits.inc_by(hits);
        metrics.read_bytes.inc_by(hit_bytes);
        metrics.misses.inc_by(keys.len() as u64 - hits);
        cached
    }

    /// Notes that the page was read, and says whether it had been not long ago: then it is worth keeping.
    pub fn note_read(&self, key: &Key) -> bool {
        self.with(|_, space| self.doorkeeper.note(space, key.as_bytes()))
    }

    /// Whether an insertion recently had to evict another page.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Keeps the page that a read at `read_at` found. `unwritten`: whether no version above `read_at` has been put into any layer.
    pub fn insert(&self, key: &Key, version: Lsn, read_at: Lsn, page: &[u8], unwritten: impl FnOnce() -> bool) {
        if read_at.0 == OPEN {
            return; // a read of everything that is there, published or not
        }
        let Some(frame) = self.frames.copy(page) else { return };
        self.used.store(true, Ordering::Release);
        let tenant = &self.tenant;
        tenant.hold((page.len() + ENTRY_COST_BYTES) as i64);
        let (page, holder) = (KeptPage::new(frame), tenant.clone());
        let entry = Arc::new(Entry { version, read_at, state: AtomicU64::new(FRESH), page, holder });
        let inserted = self.with(|entries, space| {
            if self.insertions.fetch_add(1, Ordering::Relaxed).is_multiple_of(FULLNESS_CHECK_INTERVAL) {
                self.is_full.store(is_nearly_full(entries), Ordering::Relaxed);
            }
            let place = (space, *key);
            // A look into the past does not push out what is newer.
            let newest = entries.peek(&place).is_none_or(|held| held.read_at <= read_at);
            if newest {
                entries.insert(place, entry.clone());
            }
            newest
        });
        if inserted && unwritten() {
            entry.open();
        }
    }

    /// Gives up half of its pages, where others could use the room: nobody has read them for another minute.
    pub fn give_way(&self, minute: u32) {
        if !self.used.load(Ordering::Acquire) || self.tenant.share.read().budget_bytes.is_some() {
            return;
        }
        // A bit of its own for each minute, so that what is left stays spread over all relations.
        let goes = |key: &Key| crc32c::crc32c(key.as_bytes()).rotate_right(minute) & 1 == 1;
        self.with(|entries, own| {
            if is_nearly_full(entries) {
                entries.retain(|(space, key), _| *space != own || !goes(key));
            }
        });
    }

    /// Ingest has put this batch into the open layer.
    pub fn close(&self, batch: &WriteBatch) {
        if let Some(erased) = batch.applied_erasure() {
            self.erased.fetch_max(erased.0, Ordering::AcqRel);
        }
        if !self.used.load(Ordering::Acquire) {
            return;
        }
        self.with(|entries, space| {
            let mut last = None;
            for (key, lsn) in batch.applied_versions().filter(|(key, _)| key.is(KeyKind::RelPage)) {
                // The first of several versions in a row has closed it.
                if last.replace(*key) != Some(*key)
                    && let Some(entry) = entries.peek(&(space, *key))
                {
                    entry.close(lsn);
                }
            }
        });
    }
}

#[cfg(test)]
#[path = "page_cache_tests.rs"]
mod tests;
