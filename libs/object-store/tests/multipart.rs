//! No multipart upload stays in a bucket (H147).
#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use axum::{body::Body, http::Response};
use bytes::Bytes;
use ogel_object_store::{
    ObjectStore,
    faults::{Fault, Faults},
    transfer::finish_aborts,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    clouds::{Cloud, store},
    hostile_server::status,
};

/// A bucket, and the method and target of its requests.
async fn bucket(
    cloud: Cloud,
    answer: impl Fn(&str) -> Response<Body> + Send + Sync + 'static,
) -> (ObjectStore, Arc<Mutex<Vec<String>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();
    let store = store(cloud, move |request, _| {
        let line = format!("{} {}", request.method, request.uri).replace("%2F", "/");
        seen.lock().push(line.clone());
        answer(&line)
    });
    (store.await, requests)
}

#[tokio::test]
async fn an_upload_that_is_interrupted_between_its_parallel_parts_is_aborted() {
    let (store, requests) = bucket(Cloud::S3, |line| match line.split(' ').next() {
        Some("HEAD") => status(404, ""),
        _ => status(200, "<R><UploadId>7</UploadId></R>"),
    })
    .await;
    let (stalled, seen) = (Arc::new(Semaphore::new(0)), requests.clone());
    let count = stalled.clone();
    let store = store.with_faults_for_tests(Faults::new(move |operation, _| {
        let is_part = operation == "part" && seen.lock().iter().any(|line| line.starts_with("POST"));
        is_part.then(|| count.add_permits(1)).map(|()| Fault::Delay(Duration::from_secs(3_600)))
    }));
    tokio::select! {
        uploaded = store.upload_bytes("layer", Bytes::from(vec![0; 17 << 20])) => panic!("{uploaded:?}"),
        all = tokio::time::timeout(Duration::from_secs(60), stalled.acquire_many(3)) => drop(all.unwrap()),
    }
    finish_aborts().await;
    assert_eq!(requests.lock()[1..], ["POST /b/layer?uploads=", "DELETE /b/layer?uploadId=7"]);
}

#[tokio::test]
async fn only_our_old_uploads_are_removed() {
    const FIRST: &str = "<ListMultipartUploadsResult><NextKeyMarker>k</NextKeyMarker>\
        <NextUploadIdMarker>i</NextUploadIdMarker><IsTruncated>true</IsTruncated>\
        <Upload><Key>tenants/old</Key><UploadId>1</UploadId><Initiated>2020-01-01T00:00:00.000Z</Initiated></Upload>\
        <Upload><Key>tenants/young</Key><UploadId>2</UploadId><Initiated>2200-01-01T00:00:00.000Z</Initiated></Upload>\
        <Upload><Key>videos/old</Key><UploadId>3</UploadId><Initiated>2020-01-01T00:00:00.000Z</Initiated></Upload>\
        </ListMultipartUploadsResult>";
    const SECOND: &str = "<ListMultipartUploadsResult><IsTruncated>false</IsTruncated><Upload><UploadId>4</UploadId>\
        <Key>variants/tenants/old</Key><Initiated>2020-01-01T00:00:00Z</Initiated></Upload>\
        </ListMultipartUploadsResult>";
    for cloud in [Cloud::S3, Cloud::Google] {
        let page = |line: &str| if line.ends_with("key-marker=k&upload-id-marker=i") { SECOND } else { FIRST };
        let (store, requests) = bucket(cloud, move |line| status(200, page(line))).await;
        assert_eq!(store.remove_abandoned_uploads().await.unwrap(), 2);
        let deletions: Vec<String> =
            requests.lock().drain(..).filter(|line| !line.starts_with("GET /b?uploads")).collect();
        assert_eq!(deletions, ["DELETE /b/tenants/old?uploadId=1", "DELETE /b/variants/tenants/old?uploadId=4"]);

        let (denied, _) = bucket(cloud, |_| status(403, "")).await;
        assert_eq!(denied.remove_abandoned_uploads().await.unwrap(), 0);
    }
}
