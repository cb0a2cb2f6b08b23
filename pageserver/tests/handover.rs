//! A tenant changes its pageserver: on order, after a loss, and back again.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::support::{
    FakeSafekeeper, Server, TENANT, TIMELINE, template,
    wal_writer::{WalWriter, rel},
};
use ogel_ids::{Generation, Lsn, TenantId, Term, TimelineId};
use ogel_object_store::{
    ObjectStore, StoreMetrics,
    faults::{Fault, Faults},
    item::Item,
};
use ogel_pgwire::{WireError, sqlstate};
use ogel_storage_api::ownership::{CatchUp, ClaimAnswer, ClaimOrder};
use pageserver::{
    branch::point::Point,
    layer::Io,
    pageserver::{OrderError, TimelineUnavailable},
    remote::standing::{PAUSE_LIMIT, PREDECESSOR_READS},
    timeline::WaitError,
};

/// Tags of answers, and codes of errors, in the page stream.
const PAGES: u8 = 103;
const BLOCK_COUNT: u8 = 102;
const ASK_AGAIN: u8 = 6;
const FENCED: u8 = 2;
const PG_PROC: u32 = 1255;

/// Two pageservers on one store and one safekeeper. The first has made the timeline.
struct Pair {
    folder: tempfile::TempDir,
    template: String,
    store: ObjectStore,
    safekeeper: FakeSafekeeper,
    writer: WalWriter,
    /// Relations that were created.
    relations: u32,
    old: Server,
    new: Server,
}

impl Pair {
    async fn start(template: String) -> Pair {
        let folder = tempfile::tempdir().unwrap();
        let store = ObjectStore::memory(StoreMetrics::default());
        let safekeeper = FakeSafekeeper::start(Arc::default()).await;
        let old = start(&store, &folder.path().join("old"), &template, &safekeeper, "1").await;
        let new = start(&store, &folder.path().join("new"), &template, &safekeeper, "2").await;
        let (timeline, _) = old.pageserver.create(TENANT, TIMELINE, None).await.unwrap();
        safekeeper.change(|wal| (wal.start, wal.terms) = (timeline.start_lsn, vec![(1, timeline.start_lsn)]));
        let writer = WalWriter::behind(&old);
        let mut pair = Pair { folder, template, store, safekeeper, writer, relations: 0, old, new };
        let end = pair.write();
        pair.old.wait_for(end, 1).await;
        pair
    }

    /// Creates one more relation, and returns the end of the WAL.
    fn write(&mut self) -> Lsn {
        let records = [self.writer.create(rel(60_000 + self.relations)), self.writer.commit(1000 + self.relations)];
        self.relations += 1;
        self.safekeeper.change(|wal| wal.bytes.extend(records.concat()));
        self.writer.at.end
    }

    /// A compute finds all that was written there.
    async fn assert_serves(&self, server: &Server) {
        let (mut pages, newest) = (server.pagestream(u64::MAX).await, (Lsn::MAX, self.writer.at.end));
        for number in 0..self.relations {
            let answer = pages.block_count(rel(60_000 + number), newest).await;
            assert_eq!(answer.tag, BLOCK_COUNT, "relation {number}: {:?}", answer.error());
        }
        let answer = pages.pages(rel(PG_PROC), &[0, 50], newest).await;
        assert_eq!(answer.tag, PAGES, "{:?}", answer.error());
    }

    async fn stored_layers(&self) -> Vec<String> {
        let listed = self.store.list_all(&Item::Layer.of_timeline(TENANT, TIMELINE)).await.unwrap();
        listed.into_iter().map(|object| object.key).collect()
    }

    async fn stop(self) {
        tokio::join!(self.old.stop(), self.new.stop());
    }
}

async fn start(store: &ObjectStore, data: &Path, template: &str, safekeeper: &FakeSafekeeper, number: &str) -> Server {
    let limits = ["--disk-free-mb", "0", "--upload-queue-mb", "1", "--archive-after-s", "0", "--no-compression"];
    Server::start_on(store, data, template, &[&safekeeper.address], &[&limits[..], &["--node-id", number]].concat())
        .await
}

async fn order(server: &Server, after: u32) -> ClaimAnswer {
    let order = ClaimOrder { after: Generation(after), open: vec![TIMELINE] };
    server.pageserver.claim_on_order(TENANT, order).await.unwrap()
}

async fn claim(server: &Server, after: u32) {
    let answer = order(server, after).await;
    assert!(answer.is_granted && answer.unopened.is_empty(), "{answer:?}");
    assert_eq!(answer.owner.generation, Generation(after + 1));
}

/// The text with which a compute is refused, in a way that it waits through.
async fn refusal(server: &Server) -> String {
    let command = format!("pagestream 3 {TENANT} {TIMELINE} 1");
    match server.client().await.copy_both(&command).await.map(drop) {
        Err(WireError::Server(error)) if error.sqlstate == sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE => error.message,
        other => panic!("{other:?}"),
    }
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while !holds().await {
        assert!(tokio::time::Instant::now() < deadline, "{what} did not come about");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Pauses with everything in the store. On a busy machine one order may stop waiting for that.
async fn pause(server: &Server) {
    let has_uploaded = async || {
        server.pageserver.resume(TENANT).await.unwrap();
        let positions = server.pageserver.pause(TENANT).await.unwrap();
        server.timeline().remote_consistent_lsn() == positions.timelines[&TIMELINE]
    };
    until("the upload before the pause", has_uploaded).await;
}

/// Writes all that is ingested to the store.
async fn upload(server: &Server) {
    let timeline = server.timeline();
    timeline.checkpoint(Duration::from_secs(30), &server.pageserver.shutdown).await.unwrap();
    timeline.published().durable().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_moves_while_both_serve() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    pair.old.pageserver.set_tenant_page_cache(TENANT, Some(8)).await.unwrap();
    let cache = pair.old.pageserver.cache_of(TENANT);
    let all_bytes = cache.layers.iter().map(|layer| layer.size_bytes).sum::<u64>();
    let is_warm = async || pair.new.pageserver.warm(TENANT, cache.clone()).await.unwrap().present_bytes == all_bytes;
    until("the warmth", is_warm).await;
    assert_eq!(pair.new.pageserver.owner(TENANT).await.unwrap().generation, Generation(1), "warming claims nothing");
    let branch = TimelineId::from_bytes([0xcc; 16]);
    pair.old.pageserver.create_branch(TENANT, branch, TIMELINE, Point::Head).await.unwrap();

    let paused = pair.old.pageserver.pause(TENANT).await.unwrap();
    assert!(paused.is_paused && pair.old.pageserver.node().tenants[0].is_paused);
    pair.write();
    claim(&pair.new, paused.generation.0).await;
    let local = pair.new.timeline().stored_layers().into_iter().filter(|layer| layer.file.is_local());
    assert!(local.map(|layer| layer.desc.size_bytes).sum::<u64>() >= all_bytes && all_bytes > 0);
    assert_eq!(pair.new.pageserver.page_cache().tenant_bytes(TENANT).0, Some(8 << 20));
    pair.write();
    pair.assert_serves(&pair.old).await;
    let timelines = pair.old.pageserver.positions(TENANT).await.unwrap().timelines;
    assert!(timelines.contains_key(&branch));
    let has_caught_up = async || {
        let reached = pair.new.pageserver.catch_up(TENANT, CatchUp { timelines: timelines.clone() }).await;
        reached.unwrap().timelines == timelines
    };
    until("the same positions", has_caught_up).await;
    pair.assert_serves(&pair.new).await;

    let mut waiting = pair.old.pagestream(1).await;
    let future = (Lsn::MAX, Lsn(pair.writer.at.end.0 + 8000));
    assert_eq!(waiting.block_count(rel(60_000), (Lsn::MAX, pair.writer.at.end)).await.tag, BLOCK_COUNT);
    let (ended, owner) = tokio::join!(waiting.is_sent_away(rel(60_000), future), pair.old.pageserver.let_go(TENANT));
    assert!(ended, "a compute that was not told waits at a pageserver that stands still");
    assert_eq!(owner.unwrap().node_id, Some(pair.new.pageserver.node_id));
    assert!(refusal(&pair.old).await.contains("pageserver 2"));
    assert!(pair.old.pageserver.node().tenants.is_empty());
    assert!(!pair.old.pageserver.cache_of(TENANT).layers.is_empty(), "its files stay for the way back");
    tokio::task::block_in_place(|| pair.old.pageserver.archive_now());
    let files = pair.folder.path().join(format!("old/tenants/{TENANT}/timelines/{TIMELINE}"));
    assert!(!files.exists(), "they stay for ever, also when the project is deleted");
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_that_come_twice_or_late_change_nothing() {
    let Some(template) = template() else { return };
    let pair = Pair::start(template).await;
    let (old, new) = (&pair.old.pageserver, &pair.new.pageserver);
    assert!(matches!(old.let_go(TENANT).await, Err(OrderError::StillOurs(..))));
    assert!(matches!(new.pause(TENANT).await, Err(OrderError::Elsewhere(_))));
    assert!(matches!(new.pause(TenantId::from_bytes([1; 16])).await, Err(OrderError::Unknown(_))));
    assert!(!order(&pair.new, 7).await.is_granted);
    claim(&pair.new, 1).await;
    let timeline = pair.new.timeline();
    claim(&pair.new, 1).await;
    assert!(Arc::ptr_eq(&timeline, &pair.new.timeline()), "its computes would lose their connections");
    drop(timeline);
    claim(&pair.old, 2).await;
    let late = order(&pair.new, 1).await;
    assert_eq!((late.is_granted, late.owner.generation), (false, Generation(3)));
    assert!(matches!(old.let_go(TENANT).await, Err(OrderError::StillOurs(..))));
    pair.assert_serves(&pair.old).await;
    pair.stop().await;
}

/// H89.
#[tokio::test(flavor = "multi_thread")]
async fn the_new_owner_spares_the_layers_that_the_old_one_reads() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    pause(&pair.old).await;
    let inherited = pair.stored_layers().await;
    let old = pair.old.timeline();
    old.stored_layers().iter().for_each(|layer| assert!(layer.file.evict()));
    claim(&pair.new, 1).await;
    let merge = async |server: &Server| {
        let timeline = server.timeline();
        assert!(tokio::task::block_in_place(|| timeline.compact_fully(&|| false)).unwrap().merges > 0);
        timeline.published().durable().await.unwrap();
    };
    merge(&pair.new).await;
    // Layers of its own go at once. When one has gone, the inherited ones have had their chance.
    let end = pair.write();
    pair.new.wait_for(end, 1).await;
    upload(&pair.new).await;
    let own: Vec<String> = pair.stored_layers().await.into_iter().filter(|key| !inherited.contains(key)).collect();
    merge(&pair.new).await;
    until("a deletion", async || !pair.stored_layers().await.iter().any(|key| *key == own[0])).await;
    let there = pair.stored_layers().await;
    assert!(inherited.iter().all(|key| there.contains(key)), "{inherited:?} are read, {there:?} are there");
    pair.assert_serves(&pair.old).await;

    pair.new.pageserver.pass_time(PREDECESSOR_READS).await;
    until("the deletion", async || !pair.stored_layers().await.iter().any(|key| inherited.contains(key))).await;
    until("the eviction", async || {
        old.stored_layers().iter().all(|layer| layer.file.evict() || !layer.file.is_local())
    })
    .await;
    let answer = pair.old.pagestream(1).await.pages(rel(1249), &[0, 30], (Lsn::MAX, end)).await;
    assert_eq!(answer.error().0, ASK_AGAIN, "a query would fail");
    until("the end of the old owner", async || pair.old.pageserver.timeline(TENANT, TIMELINE).is_err()).await;
    drop(old);
    pair.stop().await;
}

/// H90: the first owner was cut off, and has not noticed its loss.
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_comes_back_is_read_anew() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    upload(&pair.old).await; // an upload that is under way would tell it
    let stale = pair.old.timeline();
    claim(&pair.new, 1).await;
    let branch = TimelineId::from_bytes([0xcc; 16]);
    pair.new.pageserver.create_branch(TENANT, branch, TIMELINE, Point::Head).await.unwrap();
    let stale_end = stale.last_record_lsn();
    assert!(stale.store().tenant().fenced().is_none());

    claim(&pair.old, 2).await;
    assert!(pair.old.timeline().branches().contains_key(&branch), "history that the branch needs would be given up");
    let end = pair.write();
    pair.assert_serves(&pair.old).await;
    upload(&pair.old).await;
    assert_eq!(pair.old.timeline().remote_consistent_lsn(), end);
    let waited = stale.wait_for(end, Term(1), Duration::from_secs(30), &pair.old.pageserver.shutdown).await;
    assert!(matches!(waited, Err(WaitError::Moved)), "{waited:?}");
    assert_eq!(stale.last_record_lsn(), stale_end, "two ingests write into one folder");
    drop(stale);
    pair.stop().await;
}

/// H91.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_owner_learns_terms_also_after_the_new_claim() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    let mut deposed = pair.old.pagestream(1).await;
    pause(&pair.old).await;
    let (stored, fence) = (pair.old.timeline().remote_consistent_lsn(), pair.writer.at.end);
    claim(&pair.new, 1).await;
    pair.old.pageserver.pass_time(PAUSE_LIMIT).await; // it finds the claim, and a compute is connected

    pair.safekeeper.change(|wal| wal.terms.push((2, fence)));
    let end = pair.write();
    pair.assert_serves(&pair.old).await;
    let answer = deposed.block_count(rel(60_000), (Lsn::MAX, fence)).await;
    assert_eq!((answer.tag, answer.lsn), (BLOCK_COUNT, fence), "the deposed compute sees its successor's pages");
    assert_eq!(deposed.block_count(rel(60_001), (Lsn::MAX, end)).await.error().0, FENCED);
    let timeline = pair.old.timeline();
    timeline.checkpoint(Duration::from_secs(30), &pair.old.pageserver.shutdown).await.unwrap();
    assert_eq!(timeline.remote_consistent_lsn(), stored, "safekeepers would drop WAL");

    drop((timeline, deposed));
    until("the end without readers", async || pair.old.pageserver.timeline(TENANT, TIMELINE).is_err()).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_that_nobody_uses_ends() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    pause(&pair.old).await;
    let timeline = pair.old.timeline();
    let (before, end) = (pair.stored_layers().await, pair.write());
    pair.old.wait_for(end, 1).await;
    timeline.checkpoint(Duration::from_secs(30), &pair.old.pageserver.shutdown).await.unwrap();
    pair.old.pageserver.pass_time(PAUSE_LIMIT / 2).await;
    pair.assert_serves(&pair.old).await;
    assert_eq!(pair.stored_layers().await, before);
    pair.old.pageserver.pass_time(PAUSE_LIMIT / 2).await;
    until("the upload", async || timeline.remote_consistent_lsn() == end).await;
    drop(timeline);
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_owner_ingests_beyond_its_upload_queue() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    pause(&pair.old).await;
    let copy = pair.writer.copy_database(5, 77_777);
    pair.safekeeper.change(|wal| wal.bytes.extend(copy));
    pair.old.wait_for(pair.writer.at.end, 1).await;
    let timeline = pair.old.timeline();
    timeline.checkpoint(Duration::from_secs(60), &pair.old.pageserver.shutdown).await.unwrap();
    until("a full queue", async || timeline.store().queued_bytes() > 1 << 20).await;
    // A read of the safekeeper may have begun before the queue was full.
    for _ in 0..3 {
        pair.write();
        pair.assert_serves(&pair.old).await;
    }
    drop(timeline);
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_owner_leaves_nothing_in_a_deleted_timeline() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    claim(&pair.old, 1).await;
    let end = pair.write();
    pair.old.wait_for(end, 1).await;
    let stale = pair.old.timeline();
    stale.published().durable().await.unwrap();
    claim(&pair.new, 2).await;
    pair.new.pageserver.delete(TENANT, TIMELINE).await.unwrap();
    stale.checkpoint(Duration::from_secs(30), &pair.old.pageserver.shutdown).await.unwrap();
    assert!(stale.published().durable().await.is_err());
    assert_eq!(pair.stored_layers().await, [""; 0]);
    drop(stale);
    pair.stop().await;
}

/// The successor clears the old owner's logs away, so to that one a closed branch seems not to exist.
#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_was_cut_off_does_not_deny_a_branch() {
    let Some(template) = template() else { return };
    let pair = Pair::start(template).await;
    upload(&pair.old).await; // an upload that is under way would tell it
    claim(&pair.new, 1).await;
    let branch = TimelineId::from_bytes([0xcc; 16]);
    pair.new.pageserver.create_branch(TENANT, branch, TIMELINE, Point::Head).await.unwrap();
    let refused = pair.old.pageserver.attached(TENANT, branch).await.err().unwrap();
    assert!(matches!(refused, TimelineUnavailable::Elsewhere(..)), "{refused}");
    pair.stop().await;
}

/// H94.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_takes_back_only_what_its_folder_had() {
    let Some(template) = template() else { return };
    let pair = Pair::start(template).await;
    claim(&pair.new, 1).await;
    let Pair { folder, template, store, safekeeper, old, new, .. } = pair;
    tokio::join!(old.stop(), new.stop());
    for generation in [3, 4] {
        let twin = start(&store, &folder.path().join("twin"), &template, &safekeeper, "2").await;
        assert!(refusal(&twin).await.contains("give each its own OGEL_NODE_ID"));
        let restarted = start(&store, &folder.path().join("new"), &template, &safekeeper, "2").await;
        let timeline = restarted.timeline();
        assert_eq!(timeline.store().tenant().generation, Generation(generation));
        let size = tokio::task::block_in_place(|| timeline.rel_size(rel(PG_PROC), timeline.start_lsn, Io::MayBlock));
        assert!(size.unwrap().is_some());
        drop(timeline);
        tokio::join!(twin.stop(), restarted.stop());
    }
}

/// H95.
#[tokio::test(flavor = "multi_thread")]
async fn a_pageserver_asks_the_store_once_whose_a_tenant_is() {
    let Some(template) = template() else { return };
    let mut pair = Pair::start(template).await;
    let requests = Arc::new(AtomicU64::new(0));
    let counted = requests.clone();
    let seen = pair.store.with_faults_for_tests(Faults::new(move |_, key| {
        counted.fetch_add(u64::from(key.contains(&TENANT.to_string())), Ordering::SeqCst);
        None
    }));
    pair.safekeeper.change(|wal| wal.reports = true);
    let third = start(&seen, &pair.folder.path().join("third"), &pair.template, &pair.safekeeper, "3").await;
    let once = requests.load(Ordering::SeqCst);
    for _ in 0..5 {
        pair.write();
        refusal(&third).await;
    }
    assert_eq!(requests.load(Ordering::SeqCst), once);

    // After an order it opens the timeline for the WAL that it has heard of.
    let order = ClaimOrder { after: Generation(1), open: Vec::new() };
    assert!(third.pageserver.claim_on_order(TENANT, order).await.unwrap().is_granted);
    until("the opening", async || third.pageserver.timeline(TENANT, TIMELINE).is_ok()).await;
    third.stop().await;
    pair.stop().await;
}

/// After the loss of a pageserver, the computes of hundreds of tenants wait for their claims.
#[tokio::test(flavor = "multi_thread")]
async fn a_claim_takes_few_requests_and_waits_for_no_other_tenant() {
    let Some(template) = template() else { return };
    let pair = Pair::start(template).await;
    let slow = TenantId::from_bytes([0x11; 16]);
    pair.old.pageserver.create(slow, TIMELINE, None).await.unwrap();
    let (requests, is_stuck) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (counted, stuck) = (requests.clone(), is_stuck.clone());
    let orders = std::thread::current().id();
    let seen = pair.store.with_faults_for_tests(Faults::new(move |operation, key| {
        // Tasks that a claim starts run on other threads, and its answer does not wait for them.
        let is_waited_for = std::thread::current().id() == orders && key.contains(&TENANT.to_string());
        counted.fetch_add(u64::from(is_waited_for), Ordering::SeqCst);
        let sticks = operation == "put" && key.contains(&slow.to_string()) && key.ends_with(".base");
        stuck.fetch_or(sticks, Ordering::SeqCst);
        sticks.then_some(Fault::Delay(Duration::from_secs(3600)))
    }));
    let third = start(&seen, &pair.folder.path().join("third"), &pair.template, &pair.safekeeper, "3").await;
    let before = requests.load(Ordering::SeqCst);
    let stuck_order = ClaimOrder { after: Generation(1), open: vec![TIMELINE] };
    let other = async {
        until("the stuck request", async || is_stuck.load(Ordering::SeqCst)).await;
        claim(&third, 1).await;
    };
    tokio::select! {
        answer = third.pageserver.claim_on_order(slow, stuck_order) => panic!("{answer:?}"),
        () = other => {}
    }
    let needed = requests.load(Ordering::SeqCst) - before;
    assert!((10..=28).contains(&needed), "{needed} requests");
    third.stop().await;
    pair.stop().await;
}
