//! Long histories in little time: of a year, the object store must keep no more than a week.
//!
//! The load is like pgbench's: small transactions that each change one row of a page (four in ten within a hundredth
//! of the table) and store the running state. They go through the effects, batches, freezes, flushes, merges and
//! garbage collections of the product, with the clock of commits and of garbage collection simulated.

#[path = "../../benches/history/day.rs"]
mod day;
#[path = "../../benches/layers/steady_state.rs"]
mod steady_state;

use std::time::{Duration, Instant, UNIX_EPOCH};

use super::{
    ingest::effects::{SizeCache, Taken},
    store_model::*,
    *,
};
use crate::{keyspace::Timestamp, layer::memory::WriteBatch};
use wal_decoder::{
    delta,
    effect::{Effect, EffectSink, Version},
    key::{PAGE_SIZE, Page, SlruKind},
};

const KIND: SlruKind = SlruKind::MultixactOffsets;
/// WAL of a transaction of pgbench without full-page images, and of its page's share.
const WAL_BYTES: u64 = 512;
/// 2026-01-01, in seconds since 1970.
const MORNING_S: u64 = 1_767_225_600;

/// Splitmix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

struct Workload {
    began: Instant,
    world: World,
    batch: WriteBatch,
    sizes: SizeCache,
    random: Random,
    pages: u32,
    retention: Duration,
    transactions: u64,
}

impl Workload {
    fn new(world: World, pages: u32, retention: Duration) -> Self {
        let (batch, sizes) = (WriteBatch::default(), SizeCache::default());
        Self { began: Instant::now(), world, batch, sizes, random: Random(7), pages, retention, transactions: 0 }
    }

    fn timeline(&self) -> Arc<Timeline> {
        self.world.timelines[0].clone()
    }

    /// One record, and a freeze when one is due.
    fn record(&mut self, effect: Effect<'_>, now_us: u64) {
        let timeline = self.timeline();
        let lsn = Lsn(timeline.last_record_lsn().0 + WAL_BYTES);
        let mut writer = EffectWriter::new(&timeline, &mut self.batch, &mut self.sizes);
        writer.resume_record(lsn, Taken::default());
        writer.effect(effect);
        writer.end_record().unwrap();
        let state = RunningState { newest_commit: Some(time_of(now_us)), ..state(lsn) };
        writer.put_image(Key::checkpoint(), &state.encode());
        writer.finish();
        timeline.advance(Head { lsn, state });
        self.transactions += 1;
    }

    fn transaction(&mut self, now_us: u64) {
        let spread = if self.random.next() % 10 < 4 { (self.pages / 100).max(1) } else { self.pages };
        let page = (self.random.next() % u64::from(spread)) as u32;
        let balance = (PAGE_SIZE - 128 * (1 + (self.random.next() % 61) as usize) + 32) / 4;
        let mut bytes = Vec::new();
        delta::encode_multixact_offsets(&mut bytes, &[(balance as u16, self.random.next() as u32 % 10_000)]);
        let version = Version::Delta { bytes: &bytes, will_init: false };
        self.record(Effect::Slru { kind: KIND, page, version }, now_us);
    }

    /// `aged`: the open layer is as old as it may get.
    fn maintain(&self, now_us: u64, aged: bool) {
        let timeline = self.timeline();
        if aged || timeline.should_freeze(std::time::Duration::ZERO) {
            timeline.flush_all().unwrap();
        }
        let since = Duration::from_micros(now_us);
        let now = Moment { date: UNIX_EPOCH + since, passed: self.began + since };
        timeline.collect_garbage(&Retention { window: self.retention, wal_bytes: 0 }, now).unwrap();
        timeline.compact(&|| false).unwrap();
        if aged {
            crate::allocator::release_freed_memory(); // as a minute after merges
        }
    }
}

fn time_of(now_us: u64) -> Timestamp {
    Timestamp::from_unix(UNIX_EPOCH + Duration::from_micros(now_us))
}

/// Each week its WAL is as large as its data, which does not compress. For three months it has a snapshot, and each
/// month the process dies in the middle of its uploads. Sizes are a small part of real ones, and so are the limits of
/// merges.
#[test]
fn a_year_leaves_a_week() {
    const DAY_US: u64 = 86_400_000_000;
    let (pages, segment_bytes, per_day) = (128, 64 << 10, 292);
    let (live_bytes, week_bytes) = (u64::from(pages) * PAGE_SIZE as u64, 7 * per_day * WAL_BYTES);
    let freeze =
        FreezeLimits { size_bytes: 1 << 20, wal_bytes: u64::MAX, age: Duration::MAX, all_open_bytes: usize::MAX };
    let real = CompactionLimits::default();
    let scaled = |bytes: u64| bytes / (real.target_bytes / (live_bytes / 4));
    let (min_trim_bytes, small_bytes) = (scaled(real.min_trim_bytes), scaled(real.small_bytes));
    let limits = CompactionLimits { target_bytes: live_bytes / 4, min_trim_bytes, small_bytes, ..real };
    let mut load =
        Workload::new(World::in_memory(freeze, limits, segment_bytes), pages, Duration::from_micros(7 * DAY_US));
    let start_us = MORNING_S * 1_000_000;
    for page in 0..pages {
        let image: Page = std::array::from_fn(|_| load.random.next() as u8);
        load.record(Effect::Slru { kind: KIND, page, version: Version::Image(&image) }, start_us);
    }
    // The most without the snapshot, and with it.
    let (mut most, mut most_wal) = ([0; 2], 0);
    let snapshot = TimelineId::from_bytes([99; 16]);
    for day in 1..=365 {
        let morning_us = start_us + (day - 1) * DAY_US;
        (0..per_day).for_each(|number| load.transaction(morning_us + number * DAY_US / per_day));
        load.world.archive(0);
        load.maintain(morning_us + DAY_US, true);
        let timeline = load.timeline();
        match day {
            200 => load
                .world
                .record_edit(&timeline, &Edit::BranchAdded { timeline: snapshot, lsn: timeline.last_record_lsn() }),
            290 => load.world.record_edit(&timeline, &Edit::BranchRemoved { timeline: snapshot }),
            _ => {}
        }
        drop(timeline);
        load.world.trim(0);
        if day % 30 == 0 {
            load.transaction(morning_us + DAY_US);
            load.world.die(0, 1, Timeline::cutoff);
            load.world.check_nothing_is_left();
            load.world.check_nothing_is_lost();
        }
        load.world.wait_for_deletions(0);
        // Merges take what only the snapshot kept within two weeks.
        let most = &mut most[usize::from((200..304).contains(&day))];
        *most = load.world.stored_bytes(None).max(*most);
        most_wal = most_wal.max(load.world.stored_bytes(Some(Item::Segment)));
    }
    let [alone, with_snapshot] = most.map(|bytes| (bytes - week_bytes) as f64 / live_bytes as f64);
    let weeks = most_wal as f64 / week_bytes as f64;
    println!(
        "at most {weeks:.2} weeks of WAL; beside one week, {alone:.2} times the live data, {with_snapshot:.2} with the snapshot"
    );
    assert!(most_wal <= week_bytes + 2 * segment_bytes, "a week in whole segments, and the snapshot's");
    assert!(alone <= 3.0 && with_snapshot <= 4.0, "a snapshot of which every page has changed is one more copy");
}
