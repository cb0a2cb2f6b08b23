//! `make bench-history`: a day of WAL at speed. Does anything grow that should not?
//!
//! It writes a line of CSV for each half hour. OGEL_BENCH_TPS, OGEL_BENCH_MB and OGEL_BENCH_OUT set transactions per
//! second, the table's size, and where the CSV goes.
//!
//! It drives a timeline from inside, with a simulated clock. So it is compiled with the unit tests, as a part of
//! `src/timeline/long_history.rs`, and is no program of its own.

use std::io::Write;

use super::*;

const HOURS: u64 = 24;
const RETENTION: Duration = Duration::from_secs(3600);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// A page as `pgbench -i` leaves it in pgbench_accounts: 61 rows of 128 bytes, each a header, three numbers and 84
/// blanks.
fn accounts_page(page: u32) -> Page {
    let mut content = [0; PAGE_SIZE];
    for row in 0..61_u32 {
        let at = PAGE_SIZE - 128 * (row as usize + 1);
        let line = 24 + 4 * row as usize;
        content[line..line + 4].copy_from_slice(&((at as u32) | 1 << 15 | 121 << 17).to_le_bytes());
        content[at..at + 4].copy_from_slice(&2_u32.to_le_bytes());
        content[at + 12..at + 16].copy_from_slice(&page.to_le_bytes());
        content[at + 16..at + 18].copy_from_slice(&(row as u16 + 1).to_le_bytes());
        content[at + 24..at + 28].copy_from_slice(&(page * 61 + row + 1).to_le_bytes());
        content[at + 28..at + 32].copy_from_slice(&1_u32.to_le_bytes());
        content[at + 36..at + 121].fill(b' ');
    }
    content
}

impl Workload {
    /// Deltas, layers and microseconds per read of a page, cold and uncached.
    fn read_cost(&mut self) -> (f64, f64, f64) {
        let timeline = self.timeline();
        let (deltas, layers) =
            (timeline.environment.metrics.deltas_applied.get(), timeline.environment.metrics.layers_visited.get());
        let (reads, started) = (2000, Instant::now());
        for _ in 0..reads {
            let page = PageId::Slru(KIND, (self.random.next() % u64::from(self.pages)) as u32);
            let at = timeline.last_record_lsn();
            let mut content = [0; PAGE_SIZE];
            timeline
                .make_pages(timeline.gather_pages(&[page], at, Io::MayBlock).unwrap())
                .next_into(&mut content)
                .unwrap();
        }
        let per_read = |now: u64, before: u64| (now - before) as f64 / f64::from(reads);
        (
            per_read(timeline.environment.metrics.deltas_applied.get(), deltas),
            per_read(timeline.environment.metrics.layers_visited.get(), layers),
            started.elapsed().as_micros() as f64 / f64::from(reads),
        )
    }
}

/// MiB of this process that are resident.
fn resident_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let resident = text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4096;
    resident >> 20
}

#[test]
#[ignore = "a benchmark"]
fn a_day_of_history() {
    let (tps, pages) = (setting("OGEL_BENCH_TPS", 50), setting("OGEL_BENCH_MB", 128) as u32 * 128);
    let out = std::env::var("OGEL_BENCH_OUT").unwrap_or_else(|_| "history.csv".into());
    let mut out = std::fs::File::create(out).unwrap();
    let freeze =
        FreezeLimits { size_bytes: 16 << 20, wal_bytes: 64 << 20, age: Duration::MAX, all_open_bytes: usize::MAX };
    let limits = CompactionLimits { target_bytes: 8 << 20, ..CompactionLimits::default() };
    let world = World::in_folders(freeze, limits);
    let mut load = Workload::new(world, pages, RETENTION);
    let start_us = MORNING_S * 1_000_000;
    for page in 0..pages {
        let image = accounts_page(page);
        load.record(Effect::Slru { kind: KIND, page, version: Version::Image(&image) }, start_us);
        if page % 512 == 0 {
            load.maintain(start_us, false);
        }
    }
    load.batch = Default::default(); // as ingest does when a burst is over
    writeln!(out, "hours,store_mib,layers,partitions,depth,resident_mib,deltas_per_read,layers_per_read,us_per_read")
        .unwrap();
    let logical_mib = f64::from(pages) / 128.0;
    let ticks = HOURS * 120; // half a minute each
    for tick in 1..=ticks {
        let base_us = start_us + (tick - 1) * 30_000_000;
        (0..tps * 30).for_each(|number| load.transaction(base_us + number * 1_000_000 / tps));
        load.maintain(base_us + 30_000_000, tick % 10 == 0); // 5 minutes, as --freeze-age-s says
        if tick % 60 == 0 {
            let summary = load.timeline().layer_summary();
            let (deltas, layers, us) = load.read_cost();
            let resident = resident_mib();
            let line = format!(
                "{:.1},{:.2},{},{},{},{resident},{deltas:.2},{layers:.2},{us:.1}",
                tick as f64 / 120.0,
                summary.file_bytes as f64 / f64::from(1 << 20),
                summary.files,
                summary.partitions,
                summary.depth
            );
            writeln!(out, "{line}").unwrap();
            println!("{line}");
        }
    }
    load.maintain(start_us + (HOURS + 2) * 3_600_000_000, true);
    load.timeline().move_cutoff(load.timeline().disk_consistent_lsn()).unwrap();
    load.timeline().compact_fully(&|| false).unwrap();
    let trimmed = load.timeline().layer_summary().file_bytes as f64 / f64::from(1 << 20);
    let written = load.world.environment.metrics.compacted_bytes.get() >> 20;
    let flushed = load.world.environment.metrics.flushed_bytes.get() >> 20;
    println!(
        "{} transactions; logical {logical_mib:.0} MiB, trimmed store {trimmed:.1} MiB ({:.2} of it); flushed {flushed} MiB, merges wrote {written} MiB",
        load.transactions,
        trimmed / logical_mib
    );
    assert!(trimmed <= logical_mib / 2.0, "the store is larger than half of what it holds");
}
