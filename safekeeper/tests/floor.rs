//! The object store has WAL from a floor on only. The tests do to it what a pageserver does.

use std::{
    fs,
    path::{Path, PathBuf},
};

use bytes::BufMut;
use ogel_ids::Lsn;
use ogel_object_store::item::{Item, wal};
use ogel_pgwire::WireError;

use crate::node::{
    self, Node,
    archiving::{Archiving, SIZE, remote_flag, wait_until},
    proposer::TestProposer,
    reader::TestReader,
    tenant,
    three::{Three, three_with},
    timeline,
    wal::Wal,
};

/// Segments and tails, each with the start of its segment.
fn archived(remote: &Path) -> Vec<(Lsn, PathBuf)> {
    let folders = [Item::Segment, Item::Tail].map(|item| remote.join(item.of_timeline(tenant(), timeline(1))));
    let paths = folders.iter().flat_map(fs::read_dir).flatten().map(|entry| entry.unwrap().path());
    let segment = |path: &Path| wal::segment_of(path.strip_prefix(remote).unwrap().to_str().unwrap(), SIZE);
    paths.filter_map(|path| Some((Lsn(segment(&path)? * SIZE), path))).collect()
}

fn put(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, "{}").unwrap();
}

fn raise_floor(remote: &Path, floor: Lsn, kept: &[Lsn]) {
    put(&remote.join(wal::floor_key(tenant(), timeline(1), floor, 0)));
    for (_, path) in archived(remote).iter().filter(|(start, _)| *start < floor && !kept.contains(start)) {
        let _a_safekeeper_may_be_faster = fs::remove_file(path);
    }
}

fn local_segment(folder: &Path, lsn: Lsn) -> PathBuf {
    folder.join(format!("tenants/{}/timelines/{}", tenant(), timeline(1))).join(lsn.segment_file_name(SIZE))
}

async fn ingested(node: &Node, lsn: Lsn) {
    let options = node.options(timeline(1)).setting("ogel.reader", "pageserver");
    let mut reader = TestReader::start(&options, lsn).await.unwrap();
    reader.writer.write(|body| {
        body.put_u8(b'p');
        (0..3).for_each(|_| body.put_u64(lsn.0));
    });
    reader.writer.flush().await.unwrap();
    node.wait_state(timeline(1), "remote_consistent_lsn", lsn).await;
}

/// The first two go on in term 2, until nobody has anything below their last two segments. Returns the floor.
async fn go_on_without_the_third(three: &mut Three, remote: &Path) -> Lsn {
    three.push_to_two(2, 20).await;
    let (end, floor) = (three.wal.end(), Lsn(three.wal.end().segment_start(SIZE).0 - SIZE));
    for (node, folder) in three.nodes.iter().zip(&three.folders) {
        node.wait_state(timeline(1), "commit_lsn", end).await;
        node.wait_state(timeline(1), "backup_lsn", end.segment_start(SIZE)).await;
        ingested(node, end).await;
        wait_until("local WAL goes", || !local_segment(folder, floor).exists()).await;
    }
    raise_floor(remote, floor, &[]);
    floor
}

/// It has the log from the floor on, and counts: the first one stops, and commits go on.
async fn check_return(mut three: Three, floor: Lsn) {
    three.nodes[2].wait_state(timeline(1), "flush_lsn", three.wal.end()).await;
    let first = three.nodes.remove(0);
    first.stop().await;
    three.push_to([0, 1], 100, 5).await;
    let (third, end) = (&three.nodes[1], three.wal.end());
    third.wait_state(timeline(1), "commit_lsn", end).await;
    let mut reader = TestReader::start(&third.options(timeline(1)), floor).await.unwrap();
    reader.read_to(end).await;
    assert!(reader.wal == three.wal.range(floor, end), "byte for byte the same log");
    assert_eq!(third.state(timeline(1)).await["membership"]["generation"], 1, "it is the member that it was");
}

#[tokio::test]
async fn a_node_whose_missing_wal_is_gone_comes_back_with_its_promises() {
    let remote = node::folder("returns-remote");
    let mut three = three_with("returns", &[&remote_flag(&remote)]).await;
    three.push_to_two(1, 5).await;
    three.check_third().await;
    let mut candidate = TestProposer::connect(&three.nodes[2], timeline(1)).await;
    candidate.greet().await;
    assert!(candidate.vote(50).await.granted);
    drop(candidate);
    let third = three.nodes.pop().unwrap();
    let (pg, http) = (third.pg.clone(), third.http.clone());
    third.stop().await;
    let floor = go_on_without_the_third(&mut three, &remote).await;

    three.restart(2, &pg, &http).await;
    three.nodes[2].wait_state(timeline(1), "flush_lsn", three.wal.end()).await;
    let mut older = TestProposer::connect(&three.nodes[2], timeline(1)).await;
    older.greet().await;
    assert!(!older.vote(49).await.granted, "it has promised term 50");
    drop(older);
    check_return(three, floor).await;
}

#[tokio::test]
async fn so_does_one_that_slept_and_whose_tail_is_gone() {
    let remote = node::folder("slept-remote");
    let mut three = three_with("slept", &[&remote_flag(&remote), "--idle-after-s=1"]).await;
    three.push_to_two(1, 5).await;
    three.check_third().await;
    three.nodes[2].wait_state(timeline(1), "wal_dropped", true).await;
    let third = three.nodes.pop().unwrap();
    let (pg, http) = (third.pg.clone(), third.http.clone());
    third.stop().await;
    let files = fs::read_dir(local_segment(&three.folders[2], Wal::first()).parent().unwrap()).unwrap();
    files.flatten().filter(|file| file.file_name() != "control").for_each(|file| fs::remove_file(file.path()).unwrap());
    let floor = go_on_without_the_third(&mut three, &remote).await;
    three.restart(2, &pg, &http).await;
    check_return(three, floor).await;
}

#[tokio::test]
async fn so_does_one_with_rot_below_the_floor() {
    let remote = node::folder("rot-below-remote");
    let mut three = three_with("rot-below", &[&remote_flag(&remote)]).await;
    three.push_to_two(1, 5).await;
    three.check_third().await;
    let third = three.nodes.pop().unwrap();
    let (pg, http) = (third.pg.clone(), third.http.clone());
    third.stop().await;
    let segment = local_segment(&three.folders[2], three.wal.end());
    let mut bytes = fs::read(&segment).unwrap();
    bytes[three.wal.end().segment_offset(SIZE) as usize - 1000] ^= 1;
    fs::write(segment, bytes).unwrap();
    let floor = go_on_without_the_third(&mut three, &remote).await;
    three.restart(2, &pg, &http).await;
    check_return(three, floor).await;
}

#[tokio::test]
async fn nothing_is_uploaded_below_the_floor_and_readers_are_told() {
    let mut it = Archiving::start("below_the_floor").await;
    let floor = Lsn(Wal::first().0 + 2 * SIZE);
    raise_floor(&it.remote, floor, &[]);
    let mut proposer = TestProposer::elect(&it.node, timeline(1), 1).await;
    it.push(&mut proposer, 20).await;
    it.node.wait_state(timeline(1), "backup_lsn", it.finished()).await;
    assert_eq!(archived(&it.remote).iter().map(|(start, _)| *start).min(), Some(floor));
    it.ingested(it.wal.end()).await;
    // Nothing of it is in memory then.
    drop(proposer);
    it.node.wait_state(timeline(1), "wal_dropped", true).await;
    let it = it.restart().await;

    let (kept, floor) = (floor, Lsn(floor.0 + 2 * SIZE));
    raise_floor(&it.remote, floor, &[kept]);
    let mut reader = TestReader::start(&it.node.options(timeline(1)), kept).await.unwrap();
    reader.read_to(Lsn(kept.0 + SIZE)).await;
    assert!(reader.wal == it.wal.range(kept, Lsn(kept.0 + SIZE)), "a branch begins there");
    let Err(WireError::Server(refusal)) = reader.receive().await else { panic!("WAL behind the gap") };
    assert!(refusal.sqlstate == "58P01" && refusal.to_string().contains(&format!("begins at {floor}")), "{refusal}");

    assert_eq!(findings(&it).await, [""; 0], "gaps below the floor are right");
    fs::remove_file(it.object(floor)).unwrap();
    let found = findings(&it).await;
    assert!(found.len() == 1 && found[0].contains(&floor.segment_file_name(SIZE)), "{found:?}");
}

async fn findings(it: &Archiving) -> Vec<String> {
    let remote =
        ogel_object_store::RemoteArgs { remote: Some(format!("file://{}", it.remote.display())), ..Default::default() };
    let data_dir = Some(it.folder.clone());
    let args = safekeeper::archive::check::CheckArgs { remote, tenant: None, timeline: None, data_dir, json: false };
    let report = safekeeper::archive::check::check(&args).await.unwrap();
    report.timelines.into_iter().flat_map(|timeline| timeline.findings).map(|finding| finding.object).collect()
}

#[tokio::test]
async fn a_deletion_on_one_node_leaves_the_archive_of_all() {
    let mut it = Archiving::start("one_deletes").await;
    let manifest = it.objects("manifest").join("00000001-00000000.base");
    put(&manifest);
    let mut proposer = TestProposer::elect(&it.node, timeline(1), 1).await;
    it.push(&mut proposer, 10).await;
    it.node.wait_state(timeline(1), "backup_lsn", it.finished()).await;
    let (before, path) = (archived(&it.remote).len(), format!("/v1/tenant/{}/timeline/{}", tenant(), timeline(1)));
    assert_eq!(it.node.delete(&format!("/v1/tenant/{}", tenant())).await.0, 200);
    assert_eq!(it.node.delete(&path).await.0, 200);
    assert!(before > 0 && archived(&it.remote).len() == before, "the pageserver and the other safekeepers go on");
    fs::remove_file(manifest).unwrap();
    assert_eq!(it.node.delete(&path).await.0, 200);
    assert_eq!(archived(&it.remote), []);
}
