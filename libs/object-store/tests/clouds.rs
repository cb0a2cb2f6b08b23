//! The responses in which Google Cloud Storage and Azure Blob Storage differ from S3.
#![allow(clippy::unwrap_used)]

use axum::{
    body::Body,
    http::{Response, request::Parts},
};
use ogel_object_store::{ObjectStore, Opening, StoreError, StoreMetrics};

use crate::hostile_server::{serve, status};

#[derive(Debug, Clone, Copy)]
pub enum Cloud {
    S3,
    Google,
    Azure,
}

/// With fixed credentials, so that no token is requested.
fn opening(cloud: Cloud, endpoint: &str) -> Opening {
    let key = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    let variables: &[_] = match cloud {
        Cloud::S3 => {
            &[("REMOTE", "s3://b"), ("S3_ENDPOINT", endpoint), ("S3_ACCESS_KEY_ID", "a"), ("S3_SECRET_ACCESS_KEY", "b")]
        }
        Cloud::Google => &[("REMOTE", "gs://b"), ("GCS_ENDPOINT", endpoint), ("GCS_KEY", key)],
        Cloud::Azure => &[("REMOTE", "az://a/c"), ("AZURE_ENDPOINT", endpoint), ("AZURE_SAS_TOKEN", "sig=topsecret")],
    };
    Opening(variables.iter().map(|(name, value)| (format!("OGEL_SECOND_{name}"), (*value).to_owned())).collect())
}

pub async fn store(
    cloud: Cloud,
    answer: impl Fn(&Parts, usize) -> Response<Body> + Send + Sync + 'static,
) -> ObjectStore {
    opening(cloud, &serve(answer).await).open(StoreMetrics::default()).unwrap()
}

fn batch_response(status_line: &str) -> Response<Body> {
    let part = format!("Content-ID: 0\r\n\r\nHTTP/1.1 {status_line}\r\nServer: mock\r\n\r\n");
    let response = Response::builder().status(202).header("content-type", "multipart/mixed; boundary=b");
    response.body(format!("--b\r\n{part}--b--\r\n").into()).unwrap()
}

#[tokio::test]
async fn a_store_that_rejects_the_condition_is_refused_at_startup() {
    for cloud in [Cloud::S3, Cloud::Google, Cloud::Azure] {
        let store = store(cloud, |_, _| status(501, "<Error><Code>NotImplemented</Code></Error>")).await;
        let error = store.probe_at_start().await.unwrap_err();
        assert!(matches!(&error, StoreError::Refused { cause, .. } if cause.contains("conditional")), "{error}");
        assert_eq!(store.metrics().requests("put"), 1, "{cloud:?}");
    }
}

/// Otherwise a mistyped name would look like an empty store, or like lost objects.
#[tokio::test]
async fn a_missing_bucket_is_not_a_missing_object() {
    for (cloud, body, is_object) in [
        (Cloud::Azure, "<Error><Code>ContainerNotFound</Code></Error>", false),
        (Cloud::Azure, "<Error><Code>BlobNotFound</Code></Error>", true),
        (Cloud::Google, "<Error><Code>NoSuchBucket</Code></Error>", false),
        (Cloud::Google, "<Error><Code>NoSuchKey</Code></Error>", true),
    ] {
        let store = store(cloud, move |_, _| status(404, body)).await;
        let error = store.get(&format!("{}layer", "long/".repeat(40)), 10).await.unwrap_err();
        assert_eq!((error.is_not_found(), error.is_retryable()), (is_object, false), "{error}");
    }
}

/// A web server at a mistyped endpoint answers like this.
#[tokio::test]
async fn a_listing_that_is_not_found_is_refused() {
    for cloud in [Cloud::Azure, Cloud::Google] {
        let store = store(cloud, |_, _| status(404, "Not Found")).await;
        assert!(matches!(store.list_all("d").await, Err(StoreError::Refused { .. })));
        assert!(matches!(store.folders("d").await, Err(StoreError::Refused { .. })));
    }
}

#[tokio::test]
async fn a_locked_repository_accepts_new_objects_and_is_recognized() {
    for (cloud, code, body) in [
        (Cloud::Google, 403, "<Error><Code>RetentionPolicyNotMet</Code></Error>"),
        (Cloud::Google, 403, "<Error><Code>AccessDenied</Code><Details>storage.objects.delete</Details></Error>"),
        (Cloud::Azure, 403, "<Error><Code>UnauthorizedBlobOverwrite</Code></Error>"),
        (Cloud::Azure, 409, "<Error><Code>BlobImmutableDueToLegalHold</Code></Error>"),
    ] {
        let store = store(cloud, move |request, before| match (request.method.as_str(), before) {
            ("GET", _) if request.uri.query().is_some_and(|query| query.contains("list")) => {
                status(200, "<R><Blobs></Blobs></R>")
            }
            ("PUT", 0) | ("GET" | "HEAD", _) => status(200, "first"),
            ("POST", _) => batch_response(&format!("{code} Denied")),
            _ => status(code, body),
        })
        .await;
        assert!(store.try_lock().await.unwrap(), "{body}");
        store.put_new("a", "first").await.unwrap();
        assert!(matches!(store.put_new("a", "other").await, Err(StoreError::AlreadyExists { .. })), "{body}");
        assert!(matches!(store.delete("a").await, Err(StoreError::Refused { .. })), "{body}");
    }
}

/// Like Azurite, this server ignores the name at which a listing should start.
#[tokio::test]
async fn a_listing_on_azure_follows_its_markers() {
    let store = store(Cloud::Azure, |request, _| {
        let is_first = !request.uri.query().unwrap().contains("marker=");
        let (numbers, marker) = if is_first { (0..1000, "next") } else { (1000..1500, "") };
        let properties = "<Last-Modified>Sat, 21 Nov 2026 10:00:00 GMT</Last-Modified>\
                          <Content-Length>1</Content-Length><Content-Type>a/b</Content-Type>";
        let blob = |number| format!("<Blob><Name>d/{number:04}</Name><Properties>{properties}</Properties></Blob>");
        let blobs: String = numbers.map(blob).collect();
        Response::new(format!("<R><Blobs>{blobs}</Blobs><NextMarker>{marker}</NextMarker></R>").into())
    })
    .await;
    let keys = store.list_after("d", "d/1200").await.unwrap().into_iter().map(|object| object.key);
    assert!(keys.eq((1201..1500).map(|number| format!("d/{number}"))));
    assert_eq!(store.list_all("d").await.unwrap().len(), 1500);
}

#[tokio::test(start_paused = true)]
async fn a_failed_connection_does_not_reveal_the_sas_token() {
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = format!("http://{}", reserved.local_addr().unwrap());
    let store = opening(Cloud::Azure, &endpoint).open(StoreMetrics::default()).unwrap();
    for error in [store.get("a", 1).await.err(), store.list_all("").await.err(), store.delete("a").await.err()] {
        let text = error.unwrap().to_string();
        assert!(!text.contains("topsecret"), "{text}");
    }
}

#[test]
fn the_credentials_of_another_provider_are_refused() {
    let mut opening = opening(Cloud::Google, "http://127.0.0.1:1");
    opening.open(StoreMetrics::default()).unwrap();
    opening.0.insert("OGEL_SECOND_S3_ACCESS_KEY_ID".into(), "id".into());
    assert!(matches!(opening.open(StoreMetrics::default()), Err(StoreError::Refused { .. })));
}
