//! How far the WAL is, for everybody to read without a lock.

use std::{num::NonZeroU64, sync::atomic::AtomicU64, time::Duration};

use ogel_ids::{Lsn, Term};
use ogel_service::{
    metrics::{
        metrics::{counter::Counter, gauge::Gauge},
        registry::Registry,
    },
    serial_stage::SerialStages,
};

/// Less than this is under way while all is well.
const WORTH_TELLING_BYTES: u64 = 4 << 20;

type LsnGauge = Gauge<u64, AtomicU64>;

/// Positions of this compute's WAL. last_record ≤ commit ≤ flush.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    term: LsnGauge,
    flush_lsn: LsnGauge,
    commit_lsn: LsnGauge,
    last_record_lsn: LsnGauge,
    disk_consistent_lsn: LsnGauge,
    remote_consistent_lsn: LsnGauge,
    writers_held: Gauge<u64, AtomicU64>,
    wal_rate_limit: Gauge<u64, AtomicU64>,
    pub(super) stages: SerialStages,
    election_seconds: Gauge<f64, AtomicU64>,
    first_commit_seconds: Gauge<f64, AtomicU64>,
    pub(super) elections: Counter,
    pub(super) walsender_attachments: Counter,
    pub(super) safekeeper_disconnections: Counter,
}

impl Progress {
    /// Makes the positions visible at `/metrics`.
    pub fn register(&self, registry: &mut Registry) {
        let compute = registry.sub_registry_with_prefix("ogel_compute");
        let mut gauge = |name, help, gauge: &LsnGauge| compute.register(name, help, gauge.clone());
        gauge("term", "Election term that this compute is campaigning for or has won", &self.term);
        gauge("flush_lsn_bytes", "End of the WAL received from PostgreSQL", &self.flush_lsn);
        gauge("commit_lsn_bytes", "End of the WAL that a quorum of safekeepers has", &self.commit_lsn);
        gauge(
            "pageserver_last_record_lsn_bytes",
            "End of the WAL that the pageserver has ingested",
            &self.last_record_lsn,
        );
        gauge(
            "pageserver_disk_consistent_lsn_bytes",
            "End of the WAL in the pageserver's fsynced layers",
            &self.disk_consistent_lsn,
        );
        gauge(
            "pageserver_remote_consistent_lsn_bytes",
            "End of the WAL in the object store",
            &self.remote_consistent_lsn,
        );
        compute.register(
            "writers_held",
            "1 while writers wait because the compute's disk is full",
            self.writers_held.clone(),
        );
        compute.register(
            "election_seconds",
            "Time from connecting to the safekeepers until the last election was won",
            self.election_seconds.clone(),
        );
        compute.register(
            "first_commit_seconds",
            "Time from connecting to the safekeepers until the first commit of the last term",
            self.first_commit_seconds.clone(),
        );
        compute.register(
            "wal_rate_limit_bytes",
            "WAL per second to which writers are limited because the archive lags; 0 without a limit",
            self.wal_rate_limit.clone(),
        );
        self.stages.register(compute);
        compute.register("elections", "Elections won", self.elections.clone());
        compute.register(
            "walsender_attachments",
            "Connections made to PostgreSQL's walsender to stream WAL to the safekeepers",
            self.walsender_attachments.clone(),
        );
        compute.register(
            "safekeeper_disconnections",
            "Connections to safekeepers lost",
            self.safekeeper_disconnections.clone(),
        );
    }

    /// Highest term that this process has asked for.
    pub fn term(&self) -> Term {
        Term(self.term.get())
    }

    /// End of the WAL received from Postgres.
    pub fn flush_lsn(&self) -> Lsn {
        Lsn(self.flush_lsn.get())
    }

    /// End of the WAL that a quorum has.
    pub fn commit_lsn(&self) -> Lsn {
        Lsn(self.commit_lsn.get())
    }

    /// End of the WAL that the pageserver has ingested, as far as heard.
    pub fn last_record_lsn(&self) -> Lsn {
        Lsn(self.last_record_lsn.get())
    }

    /// End of the WAL in the pageserver's fsynced layers, as far as heard.
    pub fn disk_consistent_lsn(&self) -> Lsn {
        Lsn(self.disk_consistent_lsn.get())
    }

    /// End of the WAL whose layers are in the object store, as far as heard.
    pub fn remote_consistent_lsn(&self) -> Lsn {
        Lsn(self.remote_consistent_lsn.get())
    }

    /// Lets Postgres' writers wait, or go on: while they are held, it does not hear that the pageserver gets on.
    pub fn hold_writers(&self, hold: bool) {
        self.writers_held.set(u64::from(hold));
    }

    pub(super) fn holds_writers(&self) -> bool {
        self.writers_held.get() > 0
    }

    /// Who is behind, in words; `None` when nobody is by more than what is always under way.
    pub fn waits_for(&self) -> Option<String> {
        if self.holds_writers() {
            return Some("free space on the compute's disk: writes are blocked and resume automatically".into());
        }
        let flush = self.flush_lsn();
        let behind = |lsn: Lsn| flush.bytes_since(lsn.min(flush));
        // Right after a start it has not been heard of yet.
        let heard = Some(self.last_record_lsn()).filter(|lsn| *lsn != Lsn(0));
        let (quorum, pageserver) = (behind(self.commit_lsn()), heard.map_or(0, behind));
        let told = |bytes: u64, who: &str, what: &str| {
            (bytes > WORTH_TELLING_BYTES).then(|| format!("{who} ({} MB of WAL behind): {what}", bytes >> 20))
        };
        let limited =
            |rate: NonZeroU64| format!("the WAL archive: writes are limited to {}/s", ogel_util::size(rate.get()));
        told(quorum, "a quorum of safekeepers", "commits wait")
            .or_else(|| {
                told(pageserver, "the pageserver", "reads of recently changed pages wait, and writes are throttled")
            })
            .or_else(|| self.wal_rate_limit().map(limited))
    }

    pub(super) fn wal_rate_limit(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.wal_rate_limit.get())
    }

    /// Returns whether the limit has changed.
    pub(super) fn set_wal_rate_limit(&self, limit: Option<NonZeroU64>) -> bool {
        NonZeroU64::new(self.wal_rate_limit.set(limit.map_or(0, NonZeroU64::get))) != limit
    }

    pub(super) fn set_elected_after(&self, time: Duration) {
        self.election_seconds.set(time.as_secs_f64());
    }

    pub(super) fn set_first_commit_after(&self, time: Duration) {
        self.first_commit_seconds.set(time.as_secs_f64());
    }

    pub(super) fn set_term(&self, term: Term) {
        self.term.set(term.0.max(self.term.get()));
    }

    pub(super) fn set_flush_lsn(&self, lsn: Lsn) {
        self.flush_lsn.set(lsn.0);
    }

    pub(super) fn set_commit_lsn(&self, lsn: Lsn) {
        self.commit_lsn.set(lsn.0);
    }

    pub(super) fn set_pageserver(&self, feedback: quorum::PageserverFeedback) {
        self.last_record_lsn.set(feedback.last_record_lsn.0);
        self.disk_consistent_lsn.set(feedback.disk_consistent_lsn.0);
        self.remote_consistent_lsn.set(feedback.remote_consistent_lsn.0);
    }
}
