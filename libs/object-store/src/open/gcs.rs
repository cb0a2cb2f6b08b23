//! Google Cloud Storage, through its XML API. A creation is conditional on generation 0.

use std::sync::Arc;

use object_store::gcp::GoogleCloudStorageBuilder;

use super::bucket::{Bucket, client_options, no_retries, platform_variable};
use crate::{
    Provider, StoreError,
    store::Backend,
    transfer::{Signer, UploadList},
};

pub(super) fn backend(bucket: &Bucket<'_>, name: &str) -> Result<Backend, StoreError> {
    let endpoint = bucket.endpoint("OGEL_GCS_ENDPOINT", bucket.args.gcs_endpoint.as_deref())?;
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(name)
        // Batches use the JSON API, whose errors lack the codes by which we recognize a retention policy.
        .with_disable_bulk_delete(true)
        .with_retry(no_retries())
        .with_client_options(client_options(endpoint));
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let store = match bucket.secret("OGEL_GCS_KEY", bucket.args.gcs_key_file.as_deref())? {
        // The library's error can quote the key.
        Some(key) => builder.with_service_account_key(key).build().map_err(|_| {
            bucket.refused(
                "the service account key is invalid",
                "set OGEL_GCS_KEY to the contents of a JSON key file, or OGEL_GCS_KEY_FILE to its path",
            )
        }),
        // Application Default Credentials: this file, then gcloud's file, and then the metadata server.
        None => {
            if let Some(file) = platform_variable("GOOGLE_APPLICATION_CREDENTIALS") {
                builder = builder.with_application_credentials(file);
            }
            builder.build().map_err(|error| {
                bucket.refused(error, "set OGEL_GCS_KEY_FILE, or correct or remove the Application Default Credentials")
            })
        }
    };
    let (store, server) = (Arc::new(store?), endpoint.unwrap_or("https://storage.googleapis.com"));
    let signer = Signer::Google(store.credentials().clone());
    let upload_list = Some(UploadList::new(format!("{server}/{name}"), signer, client_options(endpoint)));
    Ok(Backend { upload_list, ..Backend::of(store, Some(Provider::Gcs), bucket.settings) })
}
