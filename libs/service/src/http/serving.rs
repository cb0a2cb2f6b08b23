//! Connections to the HTTP port. Whoever reaches it needs no token to have one: so a connection that says nothing ends soon, and there are never
//! more than a bounded number.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{ConnectInfo, Request},
    middleware::{Next, from_fn},
    response::Response,
};
use hyper::{body::Incoming, server::conn::http1, service::Service};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::timeout,
};
use tokio_util::{either::Either, task::TaskTracker};

use crate::{Shutdown, auth::OPEN_PATHS, http::ApiError};

/// Connections at once; further ones wait to be accepted.
const MAX_CONNECTIONS: usize = 512;
/// A request's header must have come by then, counted from the end of the request before it.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// At a shutdown, a connection without a request has so long for what is still to be sent.
const LAST_BYTES_TIMEOUT: Duration = Duration::from_millis(200);
/// Between two tries to accept, when there are no descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves until shutdown begins and the requests under way are answered.
pub async fn serve(listener: TcpListener, router: Router, shutdown: Shutdown) -> std::io::Result<()> {
    serve_each(listener, move |_| router.clone(), shutdown).await
}

/// Like [`serve`], with routes that know the connection.
pub async fn serve_each(
    listener: TcpListener,
    routes: impl Fn(&TcpStream) -> Router,
    shutdown: Shutdown,
) -> std::io::Result<()> {
    let (places, connections) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), TaskTracker::new());
    loop {
        let accepted = async {
            let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
            (listener.accept().await, place)
        };
        let (accepted, place) = tokio::select! {
            accepted = accepted => accepted,
            () = shutdown.wait() => break,
        };
        match accepted {
            Ok((stream, _)) => {
                let (router, shutdown) = (routes(&stream), shutdown.clone());
                connections.spawn(async move {
                    answer(stream, router, shutdown).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    connections.close();
    connections.wait().await;
    Ok(())
}

/// Requests that were taken and not answered yet.
#[derive(Clone, Default)]
struct UnderWay(Arc<AtomicUsize>);

impl UnderWay {
    fn one(&self) -> Self {
        self.0.fetch_add(1, Ordering::SeqCst);
        self.clone()
    }
}

/// Probes and metrics carry no data of tenants, and remain available.
async fn refuse_plaintext(request: axum::extract::Request, next: Next) -> Result<Response, ApiError> {
    let path = request.uri().path();
    let is_scrape = path == "/metrics/targets" || path.starts_with("/v1/computes/") && path.ends_with("/metrics");
    match is_scrape || OPEN_PATHS.contains(&path) {
        true => Ok(next.run(request).await),
        false => Err(ApiError::forbidden("this service requires TLS", "set OGEL_CLUSTER_TLS_DIR on the client")),
    }
}

async fn answer(stream: TcpStream, router: Router, shutdown: Shutdown) {
    let peer = stream.peer_addr().ok();
    let accepted = tokio::select! {
        biased;
        accepted = ogel_tls::accept(stream) => accepted,
        () = shutdown.wait() => return,
    };
    let Ok(stream) = accepted.inspect_err(|error| tracing::debug!(%error, "TLS handshake failed")) else { return };
    let router = match ogel_tls::is_forbidden(&stream) {
        true => Router::new().fallback_service(router).layer(from_fn(refuse_plaintext)),
        false => router,
    };
    let stream = match stream {
        ogel_tls::Stream::Plain(tcp) => Either::Left(tcp),
        ogel_tls::Stream::Tls(tls) => Either::Right(tls),
    };
    let (routes, under_way) = (TowerToHyperService::new(router), UnderWay::default());
    let service = hyper::service::service_fn(|mut request: Request<Incoming>| {
        if let Some(peer) = peer {
            request.extensions_mut().insert(ConnectInfo(peer));
        }
        let (answer, request) = (routes.call(request), under_way.one());
        async move {
            let answer = answer.await;
            request.0.fetch_sub(1, Ordering::SeqCst);
            answer
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = shutdown.wait() => {
            connection.as_mut().graceful_shutdown();
            loop {
                match timeout(LAST_BYTES_TIMEOUT, connection.as_mut()).await {
                    Ok(ended) => break ended,
                    Err(_) if under_way.0.load(Ordering::SeqCst) == 0 => break Ok(()),
                    Err(_) => {}
                }
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP connection closed with an error"); // nobody's fault but the client's, or the network's
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use axum::routing::get;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        sync::Notify,
    };

    use super::*;

    async fn connect(address: std::net::SocketAddr, sent: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(sent.as_bytes()).await.unwrap();
        stream
    }

    #[tokio::test]
    async fn a_stop_waits_for_answers_and_not_for_silence() {
        let (asked, go_on) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (listener, shutdown) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Shutdown::new());
        let address = listener.local_addr().unwrap();
        let router = Router::new().route(
            "/slow",
            get({
                let (asked, go_on) = (asked.clone(), go_on.clone());
                || async move {
                    asked.notify_one();
                    go_on.notified().await;
                    "done"
                }
            }),
        );
        let server = crate::task::spawn(serve(listener, router, shutdown.clone()));
        let _silent = connect(address, "").await;
        let _slow = connect(address, "GET /slow HTTP/1.1\r\nHo").await;
        let mut waiting = connect(address, "GET /slow HTTP/1.1\r\nHost: x\r\n\r\n").await;
        asked.notified().await;
        shutdown.begin();
        tokio::time::sleep(2 * LAST_BYTES_TIMEOUT).await; // longer than silence is borne
        let began = Instant::now();
        go_on.notify_one();
        let mut answer = String::new();
        waiting.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("done"), "{answer}");
        server.await.unwrap().unwrap();
        assert!(began.elapsed() < Duration::from_secs(5));
    }

    /// More clients that say nothing than there are places: whoever comes behind them is answered all the same.
    #[tokio::test(start_paused = true)]
    async fn silent_connections_make_room() {
        let (listener, shutdown) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Shutdown::new());
        let address = listener.local_addr().unwrap();
        let server =
            crate::task::spawn(serve(listener, Router::new().route("/", get(|| async { "here" })), shutdown.clone()));
        let mut silent = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            silent.push(connect(address, "G").await);
        }
        let mut last = connect(address, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
        let mut answer = String::new();
        last.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("here"), "{answer}");
        shutdown.begin();
        server.await.unwrap().unwrap();
    }
}
