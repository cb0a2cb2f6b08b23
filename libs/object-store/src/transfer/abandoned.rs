//! Removes the uploads that a killed process has left. S3 and Google Cloud Storage bill their parts until they are
//! aborted, and Azure discards them after a week.

use std::{sync::Arc, time::SystemTime};

use jiff::Timestamp;
use object_store::{
    ClientOptions,
    aws::{AwsAuthorizer, AwsCredentialProvider},
    client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector},
    gcp::GcpCredentialProvider,
    path::Path,
};
use url::Url;

use super::{folder_failure, tasks};
use crate::{ObjectStore, StoreError, error::Failure, folder::ABANDONED_AFTER, item};

/// The request `ListMultipartUploads`, which the library lacks.
pub(crate) struct UploadList {
    bucket_url: String,
    signer: Signer,
    options: ClientOptions,
}

pub(crate) enum Signer {
    /// With the region.
    Aws(AwsCredentialProvider, String),
    Google(GcpCredentialProvider),
}

impl UploadList {
    pub(crate) fn new(bucket_url: String, signer: Signer, options: ClientOptions) -> Arc<Self> {
        Arc::new(Self { bucket_url, signer, options })
    }

    /// One page; `None` if the server or the credentials do not allow the request.
    async fn page(&self, client: &HttpClient, query: &[(&str, String)]) -> Result<Option<String>, Failure> {
        let url = Url::parse_with_params(&self.bucket_url, query).map_err(Failure::transient)?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.as_str().parse().map_err(Failure::transient)?;
        match &self.signer {
            Signer::Aws(credentials, region) => {
                let credential = credentials.get_credential().await?;
                AwsAuthorizer::new(&credential, "s3", region).try_authorize(&mut request, None)?;
            }
            Signer::Google(credentials) => {
                let header = format!("Bearer {}", credentials.get_credential().await?.bearer);
                request.headers_mut().insert("authorization", header.parse().map_err(Failure::transient)?);
            }
        }
        let response = client.execute(request).await.map_err(Failure::transient)?;
        match response.status().as_u16() {
            200 => {
                let body = response.into_body().bytes().await.map_err(Failure::transient)?;
                Ok(Some(String::from_utf8_lossy(&body).into_owned()))
            }
            400 | 403..=405 | 501 => Ok(None),
            status => Err(Failure::transient(format!("the list of multipart uploads has status {status}"))),
        }
    }
}

/// The contents of the XML elements with this name.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&open).skip(1).filter_map(|rest| Some(rest.split_once(&close)?.0)).collect()
}

fn text(xml: &str, name: &str) -> Option<String> {
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    let escaped = (*elements(xml, name).first()?).to_owned();
    Some(entities.into_iter().fold(escaped, |text, (entity, character)| text.replace(entity, character)))
}

/// The paths and ids of the abandoned uploads on a page. Those of other applications stay. Pure.
fn abandoned(page: &str, prefix: &str, now: Timestamp) -> Vec<(Path, String)> {
    let of_upload = |upload| {
        let (key, began) = (text(upload, "Key")?, text(upload, "Initiated")?.parse::<Timestamp>().ok()?);
        // In a backup repository, the names of replacements and variants begin with one more directory.
        let mut directories = key.strip_prefix(prefix)?.split('/').take(3);
        let is_ours = directories.any(|name| [item::TENANTS, item::CONTROL, item::EXTENSIONS].contains(&name));
        let is_old = now.as_second() - began.as_second() > ABANDONED_AFTER.as_secs().cast_signed();
        (is_ours && is_old).then_some((Path::parse(&key).ok()?, text(upload, "UploadId")?))
    };
    elements(page, "Upload").into_iter().filter_map(of_upload).collect()
}

impl ObjectStore {
    /// Removes the incomplete uploads that are more than a day old, and returns their number. If the credentials may
    /// not list or abort uploads, that is left to a lifecycle rule of the bucket.
    pub async fn remove_abandoned_uploads(&self) -> Result<usize, StoreError> {
        let backend = &self.inner.backend;
        if let Some(folder) = backend.folder.clone() {
            let removed = ogel_service::task::spawn_blocking(move || folder.remove_abandoned(SystemTime::now()));
            let removed = removed.await.map_err(tasks::failed)?;
            return removed.map_err(|error| self.error("delete", "incomplete files", folder_failure(error)));
        }
        let (Some(list), Some(bucket)) = (&backend.upload_list, &backend.multipart) else { return Ok(0) };
        let client = ReqwestConnector::default().connect(&list.options).map_err(tasks::failed)?;
        let prefix: String = self.inner.prefix.parts().map(|part| format!("{}/", part.as_ref())).collect();
        let first = vec![("uploads", String::new()), ("prefix", prefix.clone())];
        let (mut query, mut removed) = (first.clone(), 0);
        while let Some(page) = self.attempts("list", "multipart uploads", 0, || list.page(&client, &query)).await? {
            for (path, id) in abandoned(&page, &prefix, Timestamp::now()) {
                let abort = || async { Ok(bucket.abort_multipart(&path, &id).await?) };
                match self.attempts("delete", path.as_ref(), 0, abort).await {
                    Ok(()) => removed += 1,
                    Err(StoreError::NotFound { .. }) => {}
                    Err(StoreError::Refused { .. }) => return Ok(removed),
                    Err(error) => return Err(error),
                }
            }
            let markers = [("key-marker", "NextKeyMarker"), ("upload-id-marker", "NextUploadIdMarker")];
            let markers = markers.into_iter().filter_map(|(name, element)| Some((name, text(&page, element)?)));
            let next: Vec<_> = first.iter().cloned().chain(markers).collect();
            if text(&page, "IsTruncated").as_deref() != Some("true") || next == query {
                break;
            }
            query = next;
        }
        Ok(removed)
    }
}
