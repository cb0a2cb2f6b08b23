//! Sends webhooks and heartbeats. Errors are described in fixed words, because those of the library contain the URL.

use std::{error::Error, io, iter, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use ogel_health::notify::outcome::{Failure, FailureKind};
use ogel_service::http_client;
use reqwest::{
    Method, RequestBuilder, Response,
    header::{CONTENT_TYPE, RETRY_AFTER},
    redirect::Policy,
};
use ring::hmac;

use super::target::SECRET_PREFIX;

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 16 << 10;

pub const NO_CERTIFICATES: &str = "could not load the system's certificates; hint: install ca-certificates";

pub async fn get(url: &str) -> Result<(), Failure> {
    send(request(Method::GET, url)?).await.map(drop)
}

/// Slack's Web API, and services that imitate it, report an error as `"ok": false` with the status 200.
pub async fn post_to_chat(url: &str, json: String) -> Result<(), Failure> {
    let mut response = send(request(Method::POST, url)?.header(CONTENT_TYPE, "application/json").body(json)).await?;
    let mut body = Vec::new();
    let read = async {
        while let Ok(Some(chunk)) = response.chunk().await
            && body.len() < MAX_RESPONSE_BYTES
        {
            body.extend_from_slice(&chunk);
        }
    };
    let _the_status_then_decides = tokio::time::timeout(TIMEOUT, read).await;
    if serde_json::from_slice::<serde_json::Value>(&body).is_ok_and(|body| body["ok"] == false) {
        let reason = "the server returned `\"ok\": false`; hint: use the URL of an incoming webhook".into();
        return Err(Failure { kind: FailureKind::Refused, reason });
    }
    Ok(())
}

/// Signs the request as Standard Webhooks specifies. The timestamp is that of this attempt.
pub async fn post_signed(url: &str, secret: &str, id: &str, json: String) -> Result<(), Failure> {
    let key = BASE64.decode(secret.trim_start_matches(SECRET_PREFIX)).map_err(|_| "its signing secret is corrupt")?;
    let timestamp = Timestamp::now().as_second();
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), format!("{id}.{timestamp}.{json}").as_bytes());
    let request = request(Method::POST, url)?
        .header("webhook-id", id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", format!("v1,{}", BASE64.encode(signature)));
    send(request.header(CONTENT_TYPE, "application/json").body(json)).await.map(drop)
}

fn request(method: Method, url: &str) -> Result<RequestBuilder, String> {
    let client = http_client::external().redirect(Policy::none()).user_agent("OgelBase");
    // Loading the system's certificates is slow, and fails if there are none.
    let client = if url.starts_with("https:") { client } else { client.tls_certs_only([]) };
    Ok(client.build().map_err(|_| NO_CERTIFICATES)?.request(method, url))
}

async fn send(request: RequestBuilder) -> Result<Response, Failure> {
    let response = tokio::time::timeout(TIMEOUT, request.send()).await.map_err(|_| no_response(TIMEOUT))?;
    let response = response.map_err(|error| describe(&error.without_url()))?;
    let pause_s = response.headers().get(RETRY_AFTER).and_then(|value| seconds_to_wait(value.to_str().ok()?));
    let (kind, consequence) = match (response.status().as_u16(), pause_s) {
        (200..=299, _) => return Ok(response),
        (300..=399, _) => (FailureKind::Unavailable, ", and redirects are not followed"),
        (410, _) => (FailureKind::Gone, ", so only one attempt per day is made"),
        (413, _) => (FailureKind::Refused, ""),
        (_, Some(seconds)) => (FailureKind::Throttled(seconds), ""),
        (401 | 404 | 405 | 407 | 408 | 429 | 502..=504, None) => (FailureKind::Unavailable, ""),
        // A size limit, a firewall's rule or a fault of the receiver can depend on the contents.
        _ => (FailureKind::Refused, ""),
    };
    Err(Failure { kind, reason: format!("the server returned {}{consequence}", response.status()) })
}

/// `Retry-After` contains a number of seconds or a date.
fn seconds_to_wait(value: &str) -> Option<u32> {
    let from_date =
        || Some(DateTimeParser::new().parse_timestamp(value).ok()?.as_second() - Timestamp::now().as_second());
    value.parse::<i64>().ok().or_else(from_date).map(|seconds| seconds.clamp(0, u32::MAX.into()) as u32)
}

pub fn no_response(limit: Duration) -> String {
    format!("the server did not respond within {} s", limit.as_secs())
}

/// The cause of a failed connection, without the host name.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = || iter::successors(Some(error), |error| (*error).source());
    let mentions = |words: &str| causes().any(|cause| cause.to_string().contains(words));
    let from_system = causes().find_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error());
    if mentions("certificate") {
        "could not verify the server's certificate; hint: for a private CA, set SSL_CERT_FILE on the control plane"
            .into()
    } else if mentions("dns error") || mentions("failed to lookup address") {
        "could not resolve the server's host name".into()
    } else if let Some(code) = from_system {
        format!("could not reach the server: {}", io::Error::from_raw_os_error(code))
    } else {
        "the server closed the connection, or uses another protocol".into()
    }
}
