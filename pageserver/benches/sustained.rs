//! Feeds a pageserver uniformly random synthetic WAL at a fixed rate, with its default limits: `make bench-ingest`.
//!
//! A page stores about 6 kB. A transaction changes five pages, with 130 bytes of WAL and about 55 stored bytes each, as
//! measured on rows that compress poorly. The generator runs in this process, so its CPU time and memory are included.
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "a benchmark reads files and the clock")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::{
    collections::HashMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::Parser;
use ogel_ids::Lsn;
use ogel_service::Shutdown;
use pageserver::{
    layer::{Io, file::LayerKind},
    stages::Stages,
};
use support::{
    FakeSafekeeper, Server, TENANT, TIMELINE, template,
    wal_writer::{WalWriter, rel},
};
use wal_decoder::key::PAGE_SIZE;

const RELATION: u32 = 50_000;
const ROW_BYTES: usize = 6000;
const CHANGE_BYTES: usize = 40;
const VERIFIED_EVERY: u32 = 1024;
const BATCH_BYTES: usize = 1 << 20;
/// The generator waits at this lag. Reports include the WAL that it has not written on time.
const MAX_LAG_BYTES: u64 = 8 << 20;

#[derive(Parser)]
struct Options {
    directory: PathBuf,
    size_mb: u32,
    mb_per_s: f64,
    minutes: u32,
    retention_s: String,
    /// Passed by Cargo.
    #[arg(long)]
    bench: bool,
}

struct Generator {
    wal: WalWriter,
    batch: Vec<u8>,
    random: u64,
    xid: u32,
    pages: u32,
    expected: HashMap<u32, [u8; ROW_BYTES]>,
}

impl Generator {
    fn number(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    fn bytes<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        bytes.as_chunks_mut().0.fill_with(|| self.number().to_le_bytes());
        bytes
    }

    fn load_page(&mut self, block: u32) {
        let row = self.bytes();
        self.batch.extend(self.wal.insert_into(rel(RELATION), block, 1, &row));
        self.expected.extend(block.is_multiple_of(VERIFIED_EVERY).then_some((block, row)));
    }

    fn transaction(&mut self) {
        for _ in 0..5 {
            let (block, bytes) = ((self.number() % u64::from(self.pages)) as u32, self.bytes::<CHANGE_BYTES>());
            let offset = self.number() as usize % (ROW_BYTES / CHANGE_BYTES) * CHANGE_BYTES;
            // The zeros land in free space, and stand for the part of a record that compresses well.
            let changes = [(100, &[0; 28][..]), (PAGE_SIZE - ROW_BYTES + offset, &bytes)];
            self.batch.extend(self.wal.overwrite(rel(RELATION), block, &changes));
            self.expected.entry(block).and_modify(|row| row[offset..][..CHANGE_BYTES].copy_from_slice(&bytes));
        }
        self.xid += 1;
        self.batch.extend(self.wal.commit(self.xid));
    }

    async fn send(&mut self, server: &Server, safekeeper: &FakeSafekeeper) {
        let ingested = Lsn(server.timeline().last_record_lsn().0.saturating_sub(PAGE_SIZE as u64));
        safekeeper.change(|wal| {
            let start = wal.start.max(ingested);
            wal.bytes.drain(..start.bytes_since(wal.start) as usize);
            wal.start = start;
            wal.bytes.append(&mut self.batch);
        });
        server.wait_for(Lsn(self.wal.at.end.0.saturating_sub(MAX_LAG_BYTES)), 1).await;
    }
}

/// Totals since the start: WAL, bytes of new layers, and CPU seconds.
fn totals(server: &Server) -> [f64; 3] {
    let (metrics, stat) = (server.pageserver.metrics(), std::fs::read_to_string("/proc/self/stat").unwrap());
    let ticks: f64 = stat.split(' ').skip(13).take(2).map(|field| field.parse::<f64>().unwrap()).sum();
    let written = metrics.flushed_bytes.get() + metrics.compacted_bytes.get();
    [server.timeline().last_record_lsn().0 as f64, written as f64, ticks / 100.0]
}

fn report(server: &Server, minute: u32, (loaded, due): (Lsn, Lsn), before: [f64; 3]) {
    let (timeline, after) = (server.timeline(), totals(server));
    let [wal, written, cpu_s] = [0, 1, 2].map(|index| after[index] - before[index]);
    let (summary, layers) = (timeline.layer_summary(), timeline.stored_layers());
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let memory_kb = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1).unwrap();
    let bases = layers.iter().filter(|layer| layer.desc.kind == LayerKind::Image);
    let lag_mb = |lsn: Lsn| due.0.saturating_sub(lsn.0) >> 20;
    println!(
        "minute {minute}: wal_mb_per_s={:.1} lag_mb={} upload_lag_mb={} throttle={:.2} uploaded_per_wal_byte={:.2} \
         cpu_s={cpu_s:.0} memory_mb={} locators_kb={} layers_mb={} partitions={} epochs={} bases_from_load={}",
        wal / 60e6,
        lag_mb(timeline.last_record_lsn()),
        lag_mb(timeline.remote_consistent_lsn()),
        timeline.pause_for_merges(),
        written / wal,
        memory_kb.parse::<u64>().unwrap() >> 10,
        layers.iter().map(|layer| layer.file.index_memory_bytes()).sum::<u64>() >> 10,
        summary.file_bytes >> 20,
        summary.partitions,
        summary.epochs,
        bases.filter(|layer| layer.desc.lsns.end <= loaded).count(),
    );
}

/// For each stage: its serial wall time and CPU time in milliseconds, and its WAL in MB.
fn stage_totals(server: &Server) -> [(&'static str, [f64; 3]); 3] {
    let Stages { ingest, flush, root_push } = &server.pageserver.metrics().stages;
    [("ingest", ingest), ("flush", flush), ("root_push", root_push)].map(|(name, stage)| {
        (name, [stage.seconds.get() * 1e3, stage.cpu_seconds.get() * 1e3, stage.wal_bytes.get() as f64 / 1e6])
    })
}

fn report_stages(server: &Server, before: [(&str, [f64; 3]); 3]) {
    for ((name, after), (_, before)) in stage_totals(server).into_iter().zip(before) {
        let [ms, cpu_ms, wal_mb] = [0, 1, 2].map(|index| after[index] - before[index]);
        if wal_mb > 0.0 {
            println!("{name}: serial_ms_per_wal_mb={:.2} serial_cpu_ms_per_wal_mb={:.2}", ms / wal_mb, cpu_ms / wal_mb);
        }
    }
}

#[tokio::main]
async fn main() {
    let (options, template) = (Options::parse(), template().expect("PostgreSQL is built"));
    let safekeeper = FakeSafekeeper::start(Default::default()).await;
    let remote = format!("file://{}/remote", options.directory.display());
    let settings = ["--remote", &remote, "--retention-s", &options.retention_s, "--keep-wal"];
    let server = Server::start(&options.directory.join("data"), &template, &[&safekeeper.address], &settings).await;
    tokio::spawn(server.pageserver.clone().run_compaction());
    tokio::spawn(server.pageserver.clone().run_eviction());
    let (timeline, _) = server.pageserver.create(TENANT, TIMELINE, None).await.unwrap();
    safekeeper.change(|wal| (wal.start, wal.terms) = (timeline.start_lsn, vec![(1, timeline.start_lsn)]));
    let (wal, pages) = (WalWriter::behind(&server), options.size_mb * 128);
    let mut source = Generator { wal, batch: Vec::new(), random: 1, xid: 1000, pages, expected: HashMap::new() };
    for block in 0..pages {
        source.load_page(block);
        if source.batch.len() >= BATCH_BYTES || block + 1 == pages {
            source.send(&server, &safekeeper).await;
        }
    }
    timeline.checkpoint(Duration::from_secs(3600), &Shutdown::new()).await.unwrap();
    let (loaded, began) = (source.wal.at.end, Instant::now());
    let due = || Lsn(loaded.0 + (began.elapsed().as_secs_f64() * options.mb_per_s * 1e6) as u64);
    let stages_before = stage_totals(&server);
    for minute in 1..=options.minutes {
        let before = totals(&server);
        while began.elapsed() < minute * Duration::from_secs(60) {
            if source.wal.at.end > due() {
                tokio::time::sleep(Duration::from_millis(5)).await;
                continue;
            }
            while source.batch.len() < BATCH_BYTES {
                source.transaction();
            }
            source.send(&server, &safekeeper).await;
        }
        report(&server, minute, (loaded, due()), before);
    }
    server.wait_for(source.wal.at.end, 1).await;
    report_stages(&server, stages_before);
    for (block, row) in &source.expected {
        let mut page = [0; PAGE_SIZE];
        timeline.read_page(rel(RELATION), *block, source.wal.at.end, &mut page, Io::MayBlock).unwrap();
        assert!(page.ends_with(row), "block {block} differs");
    }
    println!("{} sampled pages are correct", source.expected.len());
    server.stop().await;
}
