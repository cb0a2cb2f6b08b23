//! Sends webhooks and heartbeats. Errors are described in fixed words, because those of the library contain the URL.

use std::{error::Error, io, iter};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use jiff::Timestamp;
use ogel_service::http_client;
use reqwest::{Method, RequestBuilder, header::CONTENT_TYPE, redirect::Policy};
use ring::hmac;

use super::target::SECRET_PREFIX;

pub const NO_CERTIFICATES: &str = "could not load the system's certificates; hint: install ca-certificates";

pub async fn get(url: &str) -> Result<(), String> {
    send(request(Method::GET, url)?).await
}

pub async fn post(url: &str, json: String) -> Result<(), String> {
    send(request(Method::POST, url)?.header(CONTENT_TYPE, "application/json").body(json)).await
}

/// Signs the request as Standard Webhooks specifies. The timestamp is that of this attempt.
pub async fn post_signed(url: &str, secret: &str, id: &str, json: String) -> Result<(), String> {
    let key = BASE64.decode(secret.trim_start_matches(SECRET_PREFIX)).map_err(|_| "its signing secret is corrupt")?;
    let timestamp = Timestamp::now().as_second();
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), format!("{id}.{timestamp}.{json}").as_bytes());
    let request = request(Method::POST, url)?
        .header("webhook-id", id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", format!("v1,{}", BASE64.encode(signature)));
    send(request.header(CONTENT_TYPE, "application/json").body(json)).await
}

fn request(method: Method, url: &str) -> Result<RequestBuilder, String> {
    let client = http_client::external().redirect(Policy::none()).user_agent("OgelBase");
    // Loading the system's certificates is slow, and fails if there are none.
    let client = if url.starts_with("https:") { client } else { client.tls_certs_only([]) };
    Ok(client.build().map_err(|_| NO_CERTIFICATES)?.request(method, url))
}

async fn send(request: RequestBuilder) -> Result<(), String> {
    match request.send().await.map_err(|error| describe(&error.without_url()))?.status() {
        status if status.is_success() => Ok(()),
        status if status.is_redirection() => {
            Err(format!("the server returned {status}, and redirects are not followed"))
        }
        status => Err(format!("the server returned {status}")),
    }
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
