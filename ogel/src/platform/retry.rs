//! Repeats a creating request whose response was lost. Its `Idempotency-Key` prevents a second object.

use std::time::{Duration, Instant};

use anyhow::Context;
use ogel_api::idempotency::{KEY, created_by};
use reqwest::{Method, RequestBuilder, Response, StatusCode};

use super::{Api, Refused};
use crate::{cluster::random_id, progress::say};

/// For how long a request is repeated. A restart or failover of the control plane takes less.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(500);

impl Api {
    pub(super) async fn send_with_retries(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        let (client, request) = request.build_split();
        let request = request.map_err(|error| self.unreached(error))?;
        let creates = request.method() == Method::POST && created_by(request.url().path()).is_some();
        let request = RequestBuilder::from_parts(client, request);
        if !creates {
            return self.send(request).await;
        }
        let request = request.header(KEY, format!("{:032x}", u128::from_be_bytes(random_id()?)));
        let mut first_failure: Option<Instant> = None;
        loop {
            let error = match self.send(request.try_clone().context("could not copy the request")?).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // A refused connection is repeated only if an earlier attempt may have taken effect.
            let is_lost = |error: &reqwest::Error| first_failure.is_some() || !error.is_connect();
            let is_from_gateway = [StatusCode::BAD_GATEWAY, StatusCode::GATEWAY_TIMEOUT]
                .iter()
                .any(|status| Refused::is(&error, *status));
            if !is_from_gateway && !error.downcast_ref::<reqwest::Error>().is_some_and(is_lost) {
                return Err(error);
            }
            let since = first_failure.get_or_insert_with(|| {
                say("the control plane did not respond; repeating the request");
                Instant::now()
            });
            if since.elapsed() > PATIENCE {
                return Err(error);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
