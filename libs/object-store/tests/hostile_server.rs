//! S3 as bad servers speak it: each answer must become the right kind of error, and none a hang or a wrong success.
#![allow(clippy::unwrap_used)]

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{Method, Response, StatusCode, request::Parts},
};
use ogel_object_store::{ObjectStore, RemoteArgs, StoreError, StoreMetrics};

/// A store whose server answers by this closure, given the method and how many requests came before.
async fn store(answer: impl Fn(&Method, usize) -> Response<Body> + Send + Sync + 'static) -> ObjectStore {
    store_by_request(move |request, before| answer(&request.method, before)).await
}

/// Returns the server's URL.
pub async fn serve(answer: impl Fn(&Parts, usize) -> Response<Body> + Send + Sync + 'static) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (answer, count) = (Arc::new(answer), Arc::new(AtomicUsize::new(0)));
    let router = Router::new().fallback(move |request: Request| {
        let (answer, count) = (answer.clone(), count.clone());
        async move {
            let (head, body) = request.into_parts();
            let _ = axum::body::to_bytes(body, usize::MAX).await;
            answer(&head, count.fetch_add(1, Ordering::Relaxed))
        }
    });
    ogel_service::task::spawn(async move { axum::serve(listener, router).await });
    format!("http://{address}")
}

async fn store_by_request(answer: impl Fn(&Parts, usize) -> Response<Body> + Send + Sync + 'static) -> ObjectStore {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "not a real one\n").unwrap();
    let args = RemoteArgs {
        remote: Some("s3://bucket/some/prefix".into()),
        s3_endpoint: Some(serve(answer).await),
        s3_access_key_id: Some("id".into()),
        s3_secret_access_key_file: Some(secret),
        remote_timeout_s: 1,
        ..RemoteArgs::default()
    };
    ObjectStore::open(&args, folder.path(), StoreMetrics::default()).unwrap()
}

pub fn status(code: u16, body: &'static str) -> Response<Body> {
    let etag = ("etag", "\"1\"");
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = StatusCode::from_u16(code).unwrap();
    response.headers_mut().insert(etag.0, etag.1.parse().unwrap());
    response.headers_mut().insert("last-modified", "Sat, 21 Nov 2026 10:00:00 GMT".parse().unwrap());
    response
}

#[tokio::test]
async fn a_store_that_lets_both_creations_win_is_refused() {
    let store = store(|method, _| match *method {
        Method::GET => status(200, "second"),
        _ => status(200, ""),
    })
    .await;
    let error = store.put_new("a", "x").await.unwrap_err();
    assert!(matches!(error, StoreError::Refused { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("s3://bucket/some/prefix") && text.contains("conditional writes"), "{text}");
}

#[tokio::test]
async fn refusals_say_what_to_change_and_are_not_retried() {
    for (code, body, expected) in [
        (403, "<Error><Code>SignatureDoesNotMatch</Code></Error>", "check the access key"),
        (401, "", "check the access key"),
        (404, "<Error><Code>NoSuchBucket</Code></Error>", "create the bucket"),
        (400, "<Error><Code>ExpiredRequest</Code></Error>", "machine's clock"),
        (400, "<Error><Code>InvalidRequest</Code></Error>", "S3 settings"),
        (501, "", "could not get"),
    ] {
        let store = store(move |_, _| status(code, body)).await;
        let error = store.get("a", 100).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{code}: {error}");
        if code < 500 {
            assert_eq!(store.metrics().requests("get"), 1, "{code}: {error}");
        }
    }
    let store = store(|_, _| status(404, "<Error><Code>NoSuchKey</Code></Error>")).await;
    assert!(store.get("a", 100).await.unwrap_err().is_not_found());
    assert!(matches!(store.list_all("d").await, Err(StoreError::Refused { .. })));
}

#[tokio::test]
async fn too_many_requests_and_server_errors_are_tried_again() {
    for code in [429, 500, 503] {
        let store = store(move |_, before| if before < 2 { status(code, "later") } else { status(200, "here") }).await;
        assert_eq!(store.get("a", 100).await.unwrap(), "here");
        assert_eq!(store.metrics().requests("get"), 3, "{code}");
    }
}

/// A slow part must not end an upload, nor the start of a process.
#[tokio::test]
async fn what_passes_is_tried_again_whatever_its_status() {
    for body in [
        "<Error><Code>RequestTimeout</Code><Message>Your socket connection to the server was not read from</Message></Error>",
        "<Error><Code>BadDigest</Code></Error>",
        "<Error><Code>ClientDisconnect</Code></Error>",
        "<Error><Code>IncompleteBody</Code></Error>",
    ] {
        let store = store(move |_, before| if before == 0 { status(400, body) } else { status(200, "here") }).await;
        let read = store.get("a", 100).await;
        assert_eq!(read.unwrap_or_else(|error| panic!("{body}: {error}")), "here");
    }
}

#[tokio::test]
async fn a_cut_body_is_not_taken_for_the_whole() {
    let store = store(|_, before| {
        let mut response = status(200, "four");
        if before < 2 {
            // Says more than it sends; the connection then ends.
            let cut = futures::stream::iter([Ok("fo"), Err(std::io::Error::other("cut"))]);
            *response.body_mut() = Body::from_stream(cut);
            response.headers_mut().insert("content-length", "4".parse().unwrap());
        }
        response
    })
    .await;
    assert_eq!(store.get("a", 100).await.unwrap(), "four");
}

#[tokio::test]
async fn a_lost_reply_to_a_creation_is_not_a_conflict() {
    // Probe: taken, taken, "first", deleted. Then the creation itself: 500 although it was done, then 412, then read back.
    let store = store(|method, before| match (method, before) {
        (&Method::PUT, 0 | 1) => status(412, ""),
        (&Method::GET, 2) => status(200, "first"),
        (&Method::PUT, 4) => status(500, ""),
        (&Method::PUT, _) => status(412, ""),
        (&Method::GET, _) => status(200, "mine"),
        _ => status(200, ""),
    })
    .await;
    store.put_new("a", "mine").await.unwrap();
    let error = store.put_new("b", "other").await.unwrap_err();
    assert!(matches!(error, StoreError::AlreadyExists { .. }), "{error}");
}

/// S3 answers 409, "a conflicting conditional operation is currently in progress", to requests without a condition, too.
#[tokio::test]
async fn a_conflict_within_an_upload_in_parts_passes() {
    let store = store(|method, before| match (method.as_str(), before) {
        ("HEAD", _) => status(404, ""),
        ("POST", 1 | 7) | ("PUT", 3) => status(409, "<Error><Code>OperationAborted</Code></Error>"),
        ("POST", 2) => status(
            200,
            "<InitiateMultipartUploadResult><Bucket>b</Bucket><Key>k</Key><UploadId>1</UploadId></InitiateMultipartUploadResult>",
        ),
        ("POST", 9) => status(200, "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>"),
        ("PUT", 4..=6) => status(200, ""),
        _ => status(400, "unexpected"),
    })
    .await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("layer");
    std::fs::write(&file, vec![1; 17 << 20]).unwrap();
    store.upload("layer", &file).await.unwrap();
}

/// A bucket that answers the probe correctly, and either requires checksum headers or rejects them.
async fn bucket(has_object_lock: bool) -> ObjectStore {
    const REQUIRED: &str = "<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header is \
                            required for Put Object requests with Object Lock parameters</Message></Error>";
    store_by_request(move |request, _| {
        let has_checksum = request.headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
        let uri = request.uri.to_string();
        match request.method.as_str() {
            "PUT" if has_object_lock && !has_checksum => status(400, REQUIRED),
            "PUT" if !has_object_lock && has_checksum => status(400, "<Error><Code>InvalidArgument</Code></Error>"),
            "PUT" if uri.contains("probe") => status(412, ""),
            "PUT" if has_checksum && uri.contains("uploadId=plain") => status(400, "the algorithm differs"),
            "POST" if uri.contains("uploads") && has_checksum => status(200, "<R><UploadId>sha</UploadId></R>"),
            "POST" if uri.contains("uploads") => status(200, "<R><UploadId>plain</UploadId></R>"),
            "POST" if uri.contains("uploadId") => status(200, "<R><ETag>1</ETag></R>"),
            "POST" => status(403, ""),
            "HEAD" => status(404, ""),
            _ => status(200, "first"),
        }
    })
    .await
}

#[tokio::test]
async fn uploads_have_a_checksum_header_if_the_bucket_requires_one() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(17 << 20).unwrap();
    for has_object_lock in [true, false] {
        bucket(has_object_lock).await.put_new("a", "x").await.unwrap();
        bucket(has_object_lock).await.upload("layer", file.path()).await.unwrap();
    }
}

#[tokio::test]
async fn a_bucket_lock_that_refuses_an_existing_name_is_a_conflict() {
    let store = store(|method, before| match (method.as_str(), before) {
        ("PUT", 0) | ("GET", _) => status(200, "first"),
        _ => status(403, "<Error><Code>ObjectLockedByBucketPolicy</Code></Error>"),
    })
    .await;
    store.put_new("a", "first").await.unwrap();
    assert!(matches!(store.put_new("a", "other").await, Err(StoreError::AlreadyExists { .. })));
}
