//! Safekeepers are upgraded one by one: the new ones and the old ones hear of each other all the time.

use crate::node::{self, LIMIT, Node, Ports, timeline, wal::Wal};
use bytes::Bytes;
use ogel_pgwire::{Accepted, Connection, FrontendMessage, Limits, ServerMessage, sqlstate};
use tokio::{net::TcpListener, time::timeout};

/// What a safekeeper that speaks only version 2 is told first.
async fn told_to_version_2(listener: TcpListener) -> Bytes {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let Accepted::Session(mut connection) = Connection::accept(stream, Limits::default()).await.unwrap() else {
            continue;
        };
        connection.welcome("17.11").await.unwrap();
        while let Ok(Some(message)) = connection.read_message().await {
            match message {
                FrontendMessage::Query(sql) if sql == "PEER_STATUS 2" => {
                    connection.writer().copy_both_response();
                    connection.writer().flush().await.unwrap();
                }
                FrontendMessage::Query(_) => {
                    let error = ServerMessage::error(sqlstate::FEATURE_NOT_SUPPORTED, "version 2 is spoken here");
                    connection.refuse(&error).await.unwrap();
                }
                FrontendMessage::CopyData(frame) if frame.len() > 1 => return frame,
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn an_older_safekeeper_is_told_the_news_in_its_version() {
    let older = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = [(2, older.local_addr().unwrap().to_string())];
    let told = ogel_service::task::spawn(told_to_version_2(older));
    let node = Node::start_with(&node::folder("older_peer"), 1, Ports::take().await, &peers).await;
    let members = node::with_strangers(node.member);
    assert_eq!(node.create(timeline(1), &Wal::new(), &members).await.0, 201);
    let frame = timeout(LIMIT, told).await.expect("it is told").unwrap();
    assert_eq!((frame[0], &frame[1..17]), (b's', &node::tenant().as_bytes()[..]));
}
