//! `Idempotency-Key`: a repeated request returns the response of the first one, and creates nothing.

use std::sync::Arc;

use axum::{
    body::{self, Body},
    extract::Request,
    http::{HeaderValue, Method, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};
use control_plane_catalog::{
    caller,
    idempotency::{self, Outcome, REQUEST},
    problem::Problem,
    secrets,
};
use control_plane_operations::Parts;
use ogel_api::idempotency::{KEY, REPLAYED, created_by};
use serde_json::json;

use crate::audit;

/// The header in the OpenAPI description.
pub const DESCRIPTION: [&str; 2] = [
    "Idempotency-Key",
    "A random text of up to 255 characters. For 24 hours, a repeated request with the same text returns the first \
     response, and creates nothing.",
];
const MAX_KEY_BYTES: usize = 255;
/// Axum's limit, which the handlers apply too.
const MAX_BODY_BYTES: usize = 2 << 20;

/// Runs a permitted request to a path below `root`, unless it repeats an earlier one.
pub async fn run_once(parts: &Parts, root: &str, request: Request, next: Next) -> Result<Response, Problem> {
    let key = request.headers().get(KEY).filter(|_| request.method() == Method::POST);
    let table = key.and_then(|_| created_by(&format!("{root}{}", request.uri().path())));
    let Some((key, table)) = key.cloned().zip(table) else { return Ok(next.run(request).await) };
    let key = validate(&key)?;
    let (head, sent) = request.into_parts();
    let sent = body::to_bytes(sent, MAX_BODY_BYTES).await.map_err(Problem::bad_request)?;
    let this = Arc::new(idempotency::Request {
        id: secrets::hash(&format!("{} {key}", caller::key_id().unwrap_or_default())),
        // With the key, so that a password in the body cannot be guessed from the hash.
        fingerprint: secrets::hash(&format!("{key} {root}{} {}", head.uri, sent.escape_ascii())),
        table,
    });
    let vault = parts.vault.for_response(&key);

    // The first request continues after its client has disconnected.
    let _guard = parts.projects.locks.take_part(&this.id).await;
    let asked = this.clone();
    let Outcome { object, response } = parts.store.with_late_copy(move |tx| asked.earlier_outcome(tx)).await?;
    if let Some((status, text)) = response.and_then(|(status, sealed)| Some((status, vault.reveal(&sealed)?))) {
        audit::note_body(&json!({ "replayed": true }));
        let status = StatusCode::from_u16(status).map_err(Problem::internal)?;
        return Ok((status, [("content-type", "application/json"), (REPLAYED, "true")], text).into_response());
    }
    if let Some(id) = object {
        let message = format!(
            "an earlier request with this Idempotency-Key has created {} {id}, but its response is not available; \
             hint: use that object",
            table.replace('_', " ")
        );
        return Err(Problem::new(StatusCode::CONFLICT, "ALREADY_CREATED", message));
    }

    let response = REQUEST.scope(Some(this.clone()), next.run(Request::from_parts(head, Body::from(sent)))).await;
    if !response.status().is_success() {
        return Ok(response);
    }
    let (head, text) = response.into_parts();
    let text = body::to_bytes(text, usize::MAX).await.map_err(Problem::internal)?;
    let (status, sealed) = (head.status.as_u16(), vault.close(&String::from_utf8_lossy(&text)));
    parts.store.with_late_copy(move |tx| this.save_response(tx, status, &sealed)).await?;
    Ok(Response::from_parts(head, Body::from(text)))
}

fn validate(key: &HeaderValue) -> Result<String, Problem> {
    let key = key.to_str().ok().filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()));
    key.map(str::to_owned).ok_or_else(|| {
        Problem::bad_request(format!(
            "invalid Idempotency-Key; hint: use 1 to {MAX_KEY_BYTES} printable ASCII characters, such as a UUID"
        ))
    })
}
