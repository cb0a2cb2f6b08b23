//! Forwards API requests to the active control plane, also across a handover.

use std::time::Duration;

use axum::{
    body::Bytes,
    http::{HeaderMap, HeaderValue, Method},
};
use ogel_api::{client::planes::ControlPlanes, proxy::THROUGH};
use ogel_service::http_client;
use reqwest::{Client, RequestBuilder, Response};
use tokio::time::{Instant, sleep};

/// For each part of a response. Changes are answered when they are done.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a request waits for a successor.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Health checks wait only for the proxy's first contact with the control planes.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A control plane responds to its last requests after it has closed its port.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub struct NoResponse {
    pub reason: String,
    pub may_have_taken_effect: bool,
}

pub struct Forwarder {
    planes: ControlPlanes,
    /// Has no key, because each request brings its own.
    http: Client,
}

impl Forwarder {
    pub fn new(planes: ControlPlanes) -> anyhow::Result<Self> {
        Ok(Self { planes, http: http_client::internal().read_timeout(READ_TIMEOUT).build()? })
    }

    /// Repeats a request only if it is a read, or was not sent. `path` includes the query.
    pub async fn forward(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response, NoResponse> {
        headers.insert(THROUGH, HeaderValue::from_static("proxy"));
        let is_probe = matches!(path, "/healthz" | "/readyz");
        let deadline = Instant::now() + if is_probe { PROBE_TIMEOUT } else { HANDOVER_TIMEOUT };
        loop {
            let sent = match self.planes.active() {
                Some(plane) => {
                    let request = self.http.request(method.clone(), http_client::url(plane, path));
                    self.send(plane, request.headers(headers.clone()).body(body.clone()), !method.is_safe()).await
                }
                None => Err(NoResponse { reason: "no control plane is active".into(), may_have_taken_effect: false }),
            };
            let can_repeat = sent.as_ref().is_err_and(|failure| !failure.may_have_taken_effect);
            if !can_repeat || self.planes.is_lone() || Instant::now() >= deadline {
                return sent;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn send(&self, plane: &str, request: RequestBuilder, is_change: bool) -> Result<Response, NoResponse> {
        let replaced = async {
            self.planes.until_other_than(Some(plane)).await;
            sleep(LAST_RESPONSE_TIMEOUT).await;
        };
        tokio::select! {
            response = request.send() => response.map_err(|error| NoResponse {
                may_have_taken_effect: is_change && !error.is_connect(),
                reason: error.without_url().to_string(),
            }),
            () = replaced => Err(NoResponse {
                may_have_taken_effect: is_change,
                reason: format!("control plane {plane} is no longer active"),
            }),
        }
    }
}
