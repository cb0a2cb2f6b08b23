//! A process that has too many files open lets commits wait; it does not take the disk for broken.
#![allow(clippy::unwrap_used)] // a test that panics has failed

mod node;

use std::fs::File;

use node::{Node, proposer::TestProposer, tenant, timeline, wal::Wal};
use quorum::RefusalCode;
use rustix::process::{Resource, getrlimit, setrlimit};

/// All descriptors that this process may still have.
fn take_all() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

#[tokio::test]
async fn commits_wait_until_files_can_be_opened() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(400);
    setrlimit(Resource::Nofile, limit).unwrap();
    let folder = node::folder("open_files");
    let node = Node::start(&folder, 1).await;
    let mut wal = Wal::new();
    for n in 1..=2 {
        assert_eq!(node.create(timeline(n), &wal, &node::with_strangers(node.member)).await.0, 201);
    }
    node.stop().await;
    let node = Node::start(&folder, 1).await; // nobody has asked for the second timeline
    let mut proposer = TestProposer::elect(&node, timeline(1), 1).await;
    let http = node::http_client();
    let state = |n| {
        let url = format!("http://{}/v1/tenant/{}/timeline/{}", node.http, tenant(), timeline(n));
        let request = http.get(url).send();
        async {
            let answer = request.await.unwrap();
            let status = answer.status();
            answer.bytes().await.unwrap(); // only then the connection is used again
            status
        }
    };
    assert_eq!(state(1).await, 200, "and the connection stays open");

    let all = take_all();
    let begin = wal.end();
    let bytes = wal.append(1000);
    proposer.append(begin, &bytes, begin).await;
    let (code, text) = proposer.refusal().await;
    assert!(code == RefusalCode::OutOfSpace && text.contains("open files"), "{text}");
    assert_eq!(state(2).await, 503, "it is not taken for damaged");
    drop(all);
    proposer.flushed(wal.end()).await;
    assert_eq!(state(2).await, 200);
}
