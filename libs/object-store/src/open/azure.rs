//! Azure Blob Storage, with block blobs.

use std::sync::Arc;

use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};

use super::bucket::{Bucket, client_options, no_retries, platform_variable};
use crate::{Provider, StoreError, store::Backend};

/// AKS sets the first four for a workload identity. Without a token file, the machine's managed identity is used, and
/// the client ID selects one of several.
const IDENTITY_VARIABLES: [(&str, AzureConfigKey); 5] = [
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

pub(super) fn backend(bucket: &Bucket<'_>, account: &str, container: &str) -> Result<Backend, StoreError> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if container.is_empty() || !account.bytes().all(is_allowed) {
        return Err(bucket.refused(
            "the URL does not begin with a storage account and a container",
            "set OGEL_REMOTE (--remote) to az://account/container/prefix",
        ));
    }
    let endpoint = bucket.endpoint("OGEL_AZURE_ENDPOINT", bucket.args.azure_endpoint.as_deref())?;
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(container)
        .with_disable_tagging(true)
        .with_retry(no_retries())
        .with_client_options(client_options(endpoint));
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint.to_owned());
    }
    let key = bucket.secret("OGEL_AZURE_KEY", bucket.args.azure_key_file.as_deref())?;
    let builder = match (key, bucket.secret("OGEL_AZURE_SAS_TOKEN", None)?) {
        (Some(_), Some(_)) => {
            return Err(bucket.refused("both OGEL_AZURE_KEY and OGEL_AZURE_SAS_TOKEN are set", "remove one of them"));
        }
        (Some(key), None) => builder.with_access_key(key),
        (None, Some(token)) => builder.with_config(AzureConfigKey::SasKey, token),
        (None, None) => with_identity(builder),
    };
    let remedy = "check OGEL_AZURE_KEY or OGEL_AZURE_SAS_TOKEN, and OGEL_AZURE_ENDPOINT";
    let store = Arc::new(builder.build().map_err(|error| bucket.refused(error, remedy))?);
    Ok(Backend { token_lists: Some(store.clone()), ..Backend::of(store, Some(Provider::Azure), bucket.settings) })
}

fn with_identity(builder: MicrosoftAzureBuilder) -> MicrosoftAzureBuilder {
    IDENTITY_VARIABLES.into_iter().fold(builder, |builder, (name, key)| match platform_variable(name) {
        // AKS ends the authority host with a slash, and the library appends another one.
        Some(value) => builder.with_config(key, value.trim_end_matches('/')),
        None => builder,
    })
}
