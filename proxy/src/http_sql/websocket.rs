//! PostgreSQL's protocol in the binary messages of a WebSocket.
//!
//! A driver sends start-up packet, password and first query at once, before it has heard anything. So the password comes in clear: the WebSocket is what is encrypted.

use std::time::Duration;

use axum::{
    extract::{Query, Request, State},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use hyper::upgrade::{OnUpgrade, Parts};
use hyper_util::rt::TokioIo;
use ogel_pgwire::{FirstPacket, prepare_socket, read_first_packet};
use serde::Deserialize;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_util::either::Either;

use super::{caller::Caller, frames::Frames};
use crate::{
    entry,
    greeting::{self, Client, Duplex, Stream},
};

/// For the start-up packet, which drivers send at once.
const TIMEOUT: Duration = Duration::from_secs(10);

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
        serve(caller, name, Frames::new(stream, &read_buf)).await;
    });
    let headers = [
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accepted),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn serve(caller: Caller, server_name: Option<String>, mut bytes: Frames<Stream>) {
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
