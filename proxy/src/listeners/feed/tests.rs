use bytes::Bytes;
use ogel_pgwire::scram::Keys;

use super::*;
use crate::{conversation::Position, listeners::backlog::Who};

/// A database with one listener that leaves this many notifications of 1 MB unread.
async fn unread(feeds: &Feeds, endpoint: &str, database: u32, share: &Taken, count: u64) -> Arc<Running> {
    static BODY: [u8; 1 << 20] = [0; 1 << 20];
    let login = Key { parameters: [].into(), keys: Keys::of_secret("secret", b"salt") };
    let source = Source { database, timeline: String::new() };
    let feed = feeds.of(endpoint, &login, source, share.clone(), &States::default(), &Metrics::default());
    feed.task.abort();
    feed.backlog.lock().begin(Position { term: 1, offset: 0 }).expect("the first connection");
    feed.backlog.lock().note_roles([10].into(), |_| {});
    feed.backlog.lock().enter(1, Who { role: 10, process: [0; 4] }, Arc::default()).expect("a known role");
    for offset in 0..count {
        feed.backlog.lock().hear(offset, Bytes::from_static(&BODY), |_| {});
        feed.make_room().await;
    }
    feed
}

fn megabytes(all: &[Arc<Running>]) -> usize {
    all.iter().map(|one| one.bytes()).sum::<usize>() >> 20
}

#[tokio::test(start_paused = true)]
async fn the_databases_of_a_compute_share_one_limit() {
    let (feeds, share) = (Feeds::default(), Taken::default());
    let neighbor = unread(&feeds, "other", 0, &Taken::default(), 7).await;
    let mut all = vec![unread(&feeds, "shop", 0, &share, 1).await];
    for database in 1..20 {
        all.push(unread(&feeds, "shop", database, &share, 6).await);
    }
    assert_eq!((megabytes(&all), share.load(Ordering::Relaxed) >> 20), (31, 31));
    assert_eq!((megabytes(&all[..1]), megabytes(&[neighbor])), (1, 7), "only its largest backlogs are dropped");
    drop(all);
    sleep(RETRY.min).await;
    assert_eq!((share.load(Ordering::Relaxed), feeds.bytes.load(Ordering::Relaxed)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn all_computes_share_the_limit_of_the_proxy() {
    let (feeds, mut all) = (Feeds::default(), Vec::new());
    for compute in 0..50 {
        all.push(unread(&feeds, &compute.to_string(), 0, &Taken::default(), 7).await);
    }
    assert_eq!(megabytes(&all), 252);
}
