//! Requests to the services' HTTP ports.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use ogel_service::{
    auth::TokenSource,
    health::credentials::Watch,
    http::{ApiError, ErrorCode},
};
use reqwest::{Method, RequestBuilder, Response, StatusCode, header::HeaderValue};
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Value;

use super::mandate;

/// Long enough for what starts a compute, or copies a database.
const DEFAULT_LIMIT: Duration = Duration::from_secs(90);

/// A client whose every request has a time limit. Bodies and answers are JSON, unless a method's name says otherwise.
///
/// A refusal keeps the status that the service gave it; a service that does not answer is a 503.
pub struct Http {
    client: reqwest::Client,
    limit: Duration,
    token: Arc<(TokenSource, Watch)>,
}

impl Http {
    /// A client that reads its token for each request, so that the token can be replaced.
    pub fn new(token: &TokenSource) -> anyhow::Result<Http> {
        if let Some(token) = token.current()? {
            HeaderValue::try_from(token).context("the token must be a single line of text")?;
        }
        let client = mandate::bound_delivery(ogel_service::http_client::internal()).build()?;
        Ok(Http { client, limit: DEFAULT_LIMIT, token: Arc::new((token.clone(), token.clone().watch_expiry())) })
    }

    /// The same client and connections, with another time limit for each request.
    pub fn within(&self, limit: Duration) -> Http {
        Http { client: self.client.clone(), limit, token: self.token.clone() }
    }

    /// Whether the node says that it serves.
    pub async fn ready(&self, address: &str) -> bool {
        self.says_ready(address, "/readyz").await
    }

    /// The same of a node that starts: it keeps the question for a moment, and answers as soon as it serves. Asking
    /// again and again would take processor time from that start.
    pub async fn ready_soon(&self, address: &str) -> bool {
        self.says_ready(address, "/readyz?wait_ms=100").await
    }

    /// Whether the node responds at all.
    pub async fn responds(&self, address: &str) -> bool {
        self.request(Method::GET, address, "/healthz").send().await.is_ok()
    }

    async fn says_ready(&self, address: &str, path: &str) -> bool {
        let request = self.request(Method::GET, address, path).timeout(Duration::from_secs(2));
        matches!(request.send().await, Ok(response) if response.status().is_success())
    }

    /// What a node says that it waits for, if it says so.
    pub async fn complaint(&self, address: &str) -> Option<String> {
        let status: Value = self.within(Duration::from_secs(1)).get(address, "/v1/status").await.ok()?;
        status["error"].as_str().map(str::to_owned)
    }

    /// GET.
    pub async fn get<T: DeserializeOwned>(&self, address: &str, path: &str) -> Result<T, ApiError> {
        json(self.request(Method::GET, address, path), path).await
    }

    /// GET of what may not be there (404).
    pub async fn get_if_found<T: DeserializeOwned>(&self, address: &str, path: &str) -> Result<Option<T>, ApiError> {
        if_found(self.get(address, path).await)
    }

    /// GET with parameters, which are escaped here.
    pub async fn get_with_query<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<T, ApiError> {
        json(self.request(Method::GET, address, path).query(query), path).await
    }

    /// GET of a text.
    pub async fn get_text(&self, address: &str, path: &str, query: &[(&str, &str)]) -> Result<String, ApiError> {
        let response = send(self.request(Method::GET, address, path).query(query), path).await?;
        response.text().await.map_err(|error| unanswered(error, path))
    }

    /// GET of a body that the caller reads as it arrives.
    pub async fn get_stream(&self, address: &str, path: &str, query: &[(&str, &str)]) -> Result<Response, ApiError> {
        send(self.request(Method::GET, address, path).query(query), path).await
    }

    /// GET of bytes.
    pub async fn get_bytes(&self, address: &str, path: &str) -> Result<Bytes, ApiError> {
        let response = send(self.request(Method::GET, address, path), path).await?;
        response.bytes().await.map_err(|error| unanswered(error, path))
    }

    /// POST.
    pub async fn post<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ApiError> {
        json(self.request(Method::POST, address, path).json(body), path).await
    }

    /// POST of bytes, which returns bytes.
    pub async fn post_bytes(&self, address: &str, path: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let response = send(self.request(Method::POST, address, path).body(body), path).await?;
        response.bytes().await.map_err(|error| unanswered(error, path))
    }

    /// PUT.
    pub async fn put<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ApiError> {
        json(self.request(Method::PUT, address, path).json(body), path).await
    }

    /// PUT with headers that no log shall show.
    pub async fn put_with_headers<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        body: &impl Serialize,
        headers: &[(&'static str, &str)],
    ) -> Result<T, ApiError> {
        let mut request = self.request(Method::PUT, address, path);
        for (header, text) in headers {
            let mut value = HeaderValue::from_str(text)
                .map_err(|error| ApiError::internal(error, format!("specify {header} as a single line of text")))?;
            value.set_sensitive(true);
            request = request.header(*header, value);
        }
        json(request.json(body), path).await
    }

    /// PUT of bytes.
    pub async fn put_bytes<T: DeserializeOwned>(&self, address: &str, path: &str, body: Bytes) -> Result<T, ApiError> {
        json(self.request(Method::PUT, address, path).body(body), path).await
    }

    /// DELETE.
    pub async fn delete<T: DeserializeOwned>(&self, address: &str, path: &str) -> Result<T, ApiError> {
        json(self.request(Method::DELETE, address, path), path).await
    }

    /// DELETE of what may not be there (404).
    pub async fn delete_if_found(&self, address: &str, path: &str) -> Result<(), ApiError> {
        if_found(self.delete::<IgnoredAny>(address, path).await).map(drop)
    }

    fn request(&self, method: Method, address: &str, path: &str) -> RequestBuilder {
        let request = self.client.request(method, ogel_service::http_client::url(address, path)).timeout(self.limit);
        // If the file has become unreadable, the service refuses the request.
        self.token.0.current().ok().flatten().into_iter().fold(request, RequestBuilder::bearer_auth)
    }
}

fn if_found<T>(answer: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match answer {
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => Ok(None),
        answer => answer.map(Some),
    }
}

async fn json<T: DeserializeOwned>(request: RequestBuilder, path: &str) -> Result<T, ApiError> {
    let body = send(request, path).await?.bytes().await.map_err(|error| unanswered(error, path))?;
    let body: &[u8] = if body.is_empty() { b"null" } else { &body };
    serde_json::from_slice(body).map_err(|error| {
        ApiError::internal(format!("could not parse the response: {error}"), "run the same release of all services")
            .with_detail(format!("could not parse the response from {path}: {error}"))
    })
}

async fn send(request: RequestBuilder, path: &str) -> Result<Response, ApiError> {
    let (client, request) = request.build_split();
    let request = request.map_err(|error| unanswered(error, path))?;
    if request.method() != Method::GET {
        mandate::until_sure().await;
    }
    let response = client.execute(request).await.map_err(|error| unanswered(error, path))?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    Err(refusal(status, &response.text().await.unwrap_or_default(), path))
}

fn refusal(status: StatusCode, text: &str, path: &str) -> ApiError {
    let refusal: Value = serde_json::from_str(text).unwrap_or_default();
    let field = |name: &str| refusal[name].as_str().map(str::to_owned);
    let next = field("next").unwrap_or_else(|| "try again".into());
    // The control plane answers as the Neon API does.
    match field("error").or_else(|| field("message")) {
        Some(error) => {
            let code = serde_json::from_value(refusal["code"].clone());
            ApiError::new(status, &error, next)
                .with_code(code.unwrap_or_else(|_| ErrorCode::of_released(status, &error)))
        }
        None => {
            ApiError::new(status, format!("{status}: {text}"), next).with_detail(format!("{path}: {status}: {text}"))
        }
    }
}

fn unanswered(error: reqwest::Error, path: &str) -> ApiError {
    let host = error.url().and_then(|url| Some(format!("{}:{}", url.host_str()?, url.port()?)));
    let host = host.unwrap_or_else(|| "a service".into());
    let why = if error.is_timeout() { "did not respond in time" } else { "is unreachable" };
    ApiError::unavailable(format!("{host} {why}"), "check that the service is running, then try again")
        .with_detail(format!("request to {path}: {:#}", anyhow::Error::from(error)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_message_decides_only_if_the_peer_sends_no_code() {
        let code = |body: Value| refusal(StatusCode::NOT_FOUND, &body.to_string(), "/").code;
        let released = "timeline a/b was deleted on safekeeper 1";
        assert_eq!(code(json!({ "error": released })), ErrorCode::TimelineDeleted);
        assert_eq!(code(json!({ "error": "reworded", "code": "TIMELINE_DELETED" })), ErrorCode::TimelineDeleted);
        assert_eq!(code(json!({ "error": released, "code": "OTHER" })), ErrorCode::Other);
        assert_eq!(code(json!({ "error": released, "code": "OF_A_NEWER_RELEASE" })), ErrorCode::Other);
        assert_eq!(code(json!({ "error": "before the retained history" })), ErrorCode::Other, "another status");
    }
}
