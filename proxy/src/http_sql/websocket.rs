//! PostgreSQL's protocol in the binary messages of a WebSocket.
//!
//! A driver sends start-up packet, password and first query at once, before it has heard anything. So the password comes in clear: the WebSocket is what is encrypted.

use std::{io, time::Duration};

use axum::{
    extract::{Query, Request, State},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use futures::{SinkExt, StreamExt, future::ready};
use hyper::upgrade::{OnUpgrade, Parts};
use hyper_util::rt::TokioIo;
use ogel_pgwire::{FirstPacket, prepare_socket, read_first_packet};
use serde::Deserialize;
use tokio::time::timeout;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};
use tokio_util::{
    either::Either,
    io::{CopyToBytes, SinkWriter, StreamReader},
};

use super::caller::Caller;
use crate::{
    entry,
    greeting::{self, Client, Duplex, Stream},
};

/// For the start-up packet, which drivers send at once.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A driver sends each message of PostgreSQL's protocol as one, so this bounds a query with its parameters. It is held in memory until it is whole.
const LONGEST: usize = 256 << 20;

fn limits() -> WebSocketConfig {
    WebSocketConfig::default().max_frame_size(Some(LONGEST)).max_message_size(Some(LONGEST))
}

/// Where the database is, if the name in the URL does not say it.
#[derive(Deserialize)]
pub struct Asked {
    address: Option<String>,
}

/// Has the connection go on as a WebSocket.
pub async fn open(State(caller): State<Caller>, Query(asked): Query<Asked>, mut request: Request) -> Response {
    if let Err(refusal) = greeting::check_encryption(caller.is_encrypted, caller.peer, caller.proxy.allow_plaintext) {
        return (StatusCode::FORBIDDEN, refusal.message).into_response();
    }
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let headers = request.headers();
    let (Some(upgrade), Some(key)) = (upgrade, headers.get(header::SEC_WEBSOCKET_KEY)) else {
        return (StatusCode::UPGRADE_REQUIRED, "this path accepts only WebSocket connections").into_response();
    };
    let accepted = HeaderValue::from_str(&derive_accept_key(key.as_bytes())).expect("it is base64");
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let place = asked.address.or_else(|| host.map(str::to_owned));
    let name = place.map(|place| place.rsplit_once(':').map_or(place.as_str(), |(host, _)| host).to_owned());
    ogel_service::task::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let Ok(Parts { io, read_buf, .. }) = upgraded.downcast::<TokioIo<Stream>>() else { return };
        let stream = io.into_inner();
        if greeting::tcp(&stream).is_some_and(|tcp| prepare_socket(tcp).is_err()) {
            return;
        }
        let (read, role) = (read_buf.to_vec(), Role::Server);
        serve(caller, name, WebSocketStream::from_partially_read(stream, read, role, Some(limits())).await).await;
    });
    let headers = [
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accepted),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn serve(caller: Caller, server_name: Option<String>, socket: WebSocketStream<Stream>) {
    let mut bytes = bytes(socket);
    let packet = timeout(TIMEOUT, read_first_packet(&mut bytes)).await;
    // Queries are cancelled by other connections, which need no WebSocket.
    let Ok(Ok(Some(packet))) = packet else { return };
    let request = match greeting::understand(&packet, &mut bytes).await {
        Ok(FirstPacket::Session(request)) => request,
        Ok(FirstPacket::Cancel(key)) => return caller.proxy.cancels.carry_out(&key).await,
        _ => return,
    };
    let stream = Either::Right(Either::Right(Box::new(bytes) as Box<dyn Duplex>));
    let is_encrypted = caller.is_encrypted;
    let client = Client { stream, is_encrypted, binding: None, says_password: true, server_name, request };
    entry::attend(&caller.proxy, client, caller.peer, None).await;
}

/// Messages as a stream of bytes: where one ends means nothing.
fn bytes(socket: WebSocketStream<Stream>) -> impl Duplex {
    let (write, read) = socket.split();
    let read = read.filter_map(|message| {
        ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(Message::Text(text)) => Some(Ok(text.into())),
            Ok(_) => None, // pings, which are answered elsewhere, and the good-bye
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let write = write.sink_map_err(io::Error::other).with(|bytes| ready(io::Result::Ok(Message::Binary(bytes))));
    tokio::io::join(StreamReader::new(read), SinkWriter::new(CopyToBytes::new(write)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    /// A driver sends a parameter with its message, whatever the usual limit of a frame is.
    #[tokio::test]
    async fn a_message_may_have_more_than_16_mb() {
        const LENGTH: usize = 17 << 20;
        let (far, near) = duplex(1 << 20);
        let near: Stream = Either::Right(Either::Right(Box::new(near)));
        let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        let mut server = bytes(WebSocketStream::from_raw_socket(near, Role::Server, Some(limits())).await);
        let mut heard = vec![0; LENGTH];
        let said = client.send(Message::Binary(vec![7; LENGTH].into()));
        let (said, read) = tokio::join!(said, server.read_exact(&mut heard));
        assert!(said.is_ok() && read.is_ok_and(|length| length == LENGTH) && heard.iter().all(|byte| *byte == 7));
    }
}
