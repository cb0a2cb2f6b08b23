//! How a service is told where its object store is.

use std::path::PathBuf;

use crate::{Provider, StoreError, URL_FORMS};

/// Where the object store is. Flatten it into a service's settings. Secrets come from the environment or a file, never from a flag.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct RemoteArgs {
    /// Object store: file:///directory, s3://bucket/prefix, gs://bucket/prefix, az://account/container/prefix, or
    /// memory: (for tests; not persistent) [default: `remote` in the data directory]. Encryption at rest is configured
    /// by OGEL_KEY, OGEL_OLD_KEY and OGEL_ENCRYPTION
    #[arg(long, env = "OGEL_REMOTE", value_name = "URL")]
    pub remote: Option<String>,
    /// S3 endpoint URL, for example https://ACCOUNT.r2.cloudflarestorage.com or http://127.0.0.1:9000 [default: AWS]
    #[arg(long, env = "OGEL_S3_ENDPOINT", value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// S3 region: `auto` for R2, often `us-east-1` for other providers [default: that of an AWS endpoint, or auto
    /// with another --s3-endpoint]
    #[arg(long, env = "OGEL_S3_REGION", value_name = "NAME")]
    pub s3_region: Option<String>,
    /// S3 access key id; the secret is read from OGEL_S3_SECRET_ACCESS_KEY (and OGEL_S3_SESSION_TOKEN), or from a file
    #[arg(long, env = "OGEL_S3_ACCESS_KEY_ID", value_name = "ID")]
    pub s3_access_key_id: Option<String>,
    /// File that contains only the S3 secret access key
    #[arg(long, env = "OGEL_S3_SECRET_ACCESS_KEY_FILE", value_name = "FILE")]
    pub s3_secret_access_key_file: Option<PathBuf>,
    /// Google Cloud Storage endpoint URL [default: https://storage.googleapis.com]
    #[arg(long, env = "OGEL_GCS_ENDPOINT", value_name = "URL")]
    pub gcs_endpoint: Option<String>,
    /// JSON key file of a Google service account; OGEL_GCS_KEY can hold its contents instead [default: the workload
    /// identity]
    #[arg(long, env = "OGEL_GCS_KEY_FILE", value_name = "FILE")]
    pub gcs_key_file: Option<PathBuf>,
    /// Azure Blob Storage endpoint URL [default: https://ACCOUNT.blob.core.windows.net]
    #[arg(long, env = "OGEL_AZURE_ENDPOINT", value_name = "URL")]
    pub azure_endpoint: Option<String>,
    /// File that contains only the key of the Azure storage account; alternatively, set OGEL_AZURE_KEY or
    /// OGEL_AZURE_SAS_TOKEN [default: the workload identity]
    #[arg(long, env = "OGEL_AZURE_KEY_FILE", value_name = "FILE")]
    pub azure_key_file: Option<PathBuf>,
    /// Timeout for one object store request, in seconds; transfers get additional time according to their size
    #[arg(long, env = "OGEL_REMOTE_TIMEOUT_S", value_name = "SECONDS", default_value_t = 20)]
    pub remote_timeout_s: u64,
}

impl RemoteArgs {
    /// What contradicts itself, before anything is opened.
    pub fn check(&self) -> Result<(), StoreError> {
        let remote = self.remote.as_deref();
        let refused = |cause: &str, remedy: &str| StoreError::Refused {
            store: remote.unwrap_or("(default)").to_owned(),
            cause: cause.to_owned(),
            remedy: remedy.to_owned(),
        };
        if remote.is_some_and(|url| url.trim().is_empty()) {
            return Err(refused("OGEL_REMOTE (--remote) is empty", &format!("set it to {URL_FORMS}, or remove it")));
        }
        let has_value = |value: &Option<String>| value.as_ref().is_some_and(|value| !value.is_empty());
        let options = [
            ("OGEL_S3_ENDPOINT", has_value(&self.s3_endpoint)),
            ("OGEL_S3_REGION", has_value(&self.s3_region)),
            ("OGEL_S3_ACCESS_KEY_ID", has_value(&self.s3_access_key_id)),
            ("OGEL_S3_SECRET_ACCESS_KEY_FILE", self.s3_secret_access_key_file.is_some()),
            ("OGEL_GCS_ENDPOINT", has_value(&self.gcs_endpoint)),
            ("OGEL_GCS_KEY_FILE", self.gcs_key_file.is_some()),
            ("OGEL_AZURE_ENDPOINT", has_value(&self.azure_endpoint)),
            ("OGEL_AZURE_KEY_FILE", self.azure_key_file.is_some()),
        ];
        let secrets = ["OGEL_GCS_KEY", "OGEL_AZURE_KEY", "OGEL_AZURE_SAS_TOKEN"];
        let secrets = secrets.map(|name| (name, has_value(&std::env::var(name).ok())));
        let used = remote.and_then(Provider::of_url);
        for (name, _) in options.into_iter().chain(secrets).filter(|(_, is_set)| *is_set) {
            if let Some(other) = Provider::of_variable(name).filter(|provider| Some(*provider) != used) {
                return Err(refused(
                    &format!("{name} is set, but OGEL_REMOTE (--remote) names another kind of store"),
                    &format!("set OGEL_REMOTE={}, or remove the settings {}…", other.url_form(), other.prefix()),
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictions_are_named() {
        let with = |remote: Option<&str>, endpoint: Option<&str>| {
            let args = RemoteArgs {
                remote: remote.map(Into::into),
                s3_endpoint: endpoint.map(Into::into),
                ..RemoteArgs::default()
            };
            args.check().map_err(|error| error.to_string())
        };
        assert!(with(None, None).is_ok() && with(Some("s3://b"), Some("http://x")).is_ok());
        for remote in [None, Some("file:///x"), Some(""), Some("gs://b"), Some("az://a/c")] {
            let error = with(remote, Some("http://x")).unwrap_err();
            assert!(error.contains("OGEL_REMOTE"), "{error}");
        }
    }
}
