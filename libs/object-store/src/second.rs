//! A store beside the cluster's own, with keys of its own: the one that is copied to, and the one that is restored from.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    ObjectStore, Provider, RemoteArgs, SECOND_CREDENTIALS, StoreError, StoreMetrics, URL_FORMS,
    settings::{Settings, Variables},
};

/// Where the backup repository is. Secrets come from the environment or a file, never from a flag.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct SecondArgs {
    /// Backup repository: s3://bucket/prefix, gs://bucket/prefix, az://account/container/prefix or file:///directory
    #[arg(long, env = "OGEL_SECOND_REMOTE", value_name = "URL")]
    pub second_remote: Option<String>,
    /// S3 endpoint URL of the backup repository [default: AWS]
    #[arg(long, env = "OGEL_SECOND_S3_ENDPOINT", value_name = "URL")]
    pub second_s3_endpoint: Option<String>,
    /// S3 region of the backup repository [default: that of an AWS endpoint, or auto with another
    /// --second-s3-endpoint]
    #[arg(long, env = "OGEL_SECOND_S3_REGION", value_name = "NAME")]
    pub second_s3_region: Option<String>,
    /// S3 access key id for the backup repository; the secret is read from OGEL_SECOND_S3_SECRET_ACCESS_KEY (and
    /// OGEL_SECOND_S3_SESSION_TOKEN), or from a file
    #[arg(long, env = "OGEL_SECOND_S3_ACCESS_KEY_ID", value_name = "ID")]
    pub second_s3_access_key_id: Option<String>,
    /// File that contains only the secret access key for the backup repository
    #[arg(long, env = "OGEL_SECOND_S3_SECRET_ACCESS_KEY_FILE", value_name = "FILE")]
    pub second_s3_secret_access_key_file: Option<PathBuf>,
    /// Google Cloud Storage endpoint URL of the backup repository [default: https://storage.googleapis.com]
    #[arg(long, env = "OGEL_SECOND_GCS_ENDPOINT", value_name = "URL")]
    pub second_gcs_endpoint: Option<String>,
    /// JSON key file of a Google service account for the backup repository; OGEL_SECOND_GCS_KEY can hold its contents
    /// instead [default: the workload identity]
    #[arg(long, env = "OGEL_SECOND_GCS_KEY_FILE", value_name = "FILE")]
    pub second_gcs_key_file: Option<PathBuf>,
    /// Azure Blob Storage endpoint URL of the backup repository [default: https://ACCOUNT.blob.core.windows.net]
    #[arg(long, env = "OGEL_SECOND_AZURE_ENDPOINT", value_name = "URL")]
    pub second_azure_endpoint: Option<String>,
    /// File that contains only the key of the backup repository's Azure storage account; alternatively, set
    /// OGEL_SECOND_AZURE_KEY or OGEL_SECOND_AZURE_SAS_TOKEN [default: the workload identity]
    #[arg(long, env = "OGEL_SECOND_AZURE_KEY_FILE", value_name = "FILE")]
    pub second_azure_key_file: Option<PathBuf>,
}

/// All that opens a second store, its secrets too: the variables `OGEL_SECOND_…` by name. A cluster that reads the
/// copies of another one keeps this in a file, since its own second store has the same variables.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Opening(pub BTreeMap<String, String>);

impl Opening {
    /// From a file with its JSON; none if there is no such file.
    pub fn read(file: &Path) -> Result<Option<Opening>, StoreError> {
        let refused = |cause: String| StoreError::Refused {
            store: format!("configured in {}", file.display()),
            cause,
            remedy:
                "correct the file: it must be a JSON object with the OGEL_SECOND_… variables of the backup repository"
                    .into(),
        };
        match std::fs::read(file) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| refused(error.to_string())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(refused(error.to_string())),
        }
    }

    /// Address of the store.
    pub fn url(&self) -> &str {
        self.0.get("OGEL_SECOND_REMOTE").map_or("", String::as_str)
    }

    /// Opens it. No variable of this process counts.
    pub fn open(&self, metrics: StoreMetrics) -> Result<ObjectStore, StoreError> {
        let value = |name: &str| self.0.get(name).cloned();
        let args = SecondArgs {
            second_remote: value("OGEL_SECOND_REMOTE"),
            second_s3_endpoint: value("OGEL_SECOND_S3_ENDPOINT"),
            second_s3_region: value("OGEL_SECOND_S3_REGION"),
            second_s3_access_key_id: value("OGEL_SECOND_S3_ACCESS_KEY_ID"),
            second_s3_secret_access_key_file: value("OGEL_SECOND_S3_SECRET_ACCESS_KEY_FILE").map(PathBuf::from),
            second_gcs_endpoint: value("OGEL_SECOND_GCS_ENDPOINT"),
            second_gcs_key_file: value("OGEL_SECOND_GCS_KEY_FILE").map(PathBuf::from),
            second_azure_endpoint: value("OGEL_SECOND_AZURE_ENDPOINT"),
            second_azure_key_file: value("OGEL_SECOND_AZURE_KEY_FILE").map(PathBuf::from),
        };
        ObjectStore::open_second_with(&args, &value, metrics)
    }
}

impl ObjectStore {
    /// Opens the second store. No setting of the first one counts for it: a key that opens both protects against nothing.
    pub fn open_second(args: &SecondArgs, metrics: StoreMetrics) -> Result<ObjectStore, StoreError> {
        Self::open_second_with(args, &|name| std::env::var(name).ok(), metrics)
    }

    fn open_second_with(
        args: &SecondArgs,
        variables: Variables<'_>,
        metrics: StoreMetrics,
    ) -> Result<ObjectStore, StoreError> {
        // docker-compose hands on what is not set as empty.
        let given = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
        let Some(url) = given(&args.second_remote) else {
            return Err(StoreError::Refused {
                store: "for backups".into(),
                cause: "no backup repository is configured".into(),
                remedy: format!("set OGEL_SECOND_REMOTE to {URL_FORMS}"),
            });
        };
        refuse_unused_credentials(&url, variables)?;
        let remote = RemoteArgs {
            remote: Some(url),
            s3_endpoint: given(&args.second_s3_endpoint),
            s3_region: given(&args.second_s3_region),
            s3_access_key_id: given(&args.second_s3_access_key_id),
            s3_secret_access_key_file: args.second_s3_secret_access_key_file.clone(),
            gcs_endpoint: given(&args.second_gcs_endpoint),
            gcs_key_file: args.second_gcs_key_file.clone(),
            azure_endpoint: given(&args.second_azure_endpoint),
            azure_key_file: args.second_azure_key_file.clone(),
            remote_timeout_s: 20,
        };
        let opened = ObjectStore::open_with(&remote, Settings::Second, variables, Path::new("."), metrics);
        opened.map_err(|error| match error {
            StoreError::Refused { store, cause, remedy } => {
                let named = |text: String| Settings::Second.named_in(&text);
                StoreError::Refused { store, cause: named(cause), remedy: named(remedy) }
            }
            other => other,
        })
    }
}

/// With only another provider's credentials, the workload identity would silently be used in their place.
fn refuse_unused_credentials(url: &str, variables: Variables<'_>) -> Result<(), StoreError> {
    let Some(provider) = Provider::of_url(url) else { return Ok(()) };
    let is_set = |name: &&str| variables(name).is_some_and(|value| !value.is_empty());
    match SECOND_CREDENTIALS.into_iter().filter(is_set).find(|name| !name.starts_with(&provider.second_prefix())) {
        Some(name) => Err(StoreError::Refused {
            store: url.to_owned(),
            cause: format!("{name} is set, but applies to another kind of store"),
            remedy: format!("remove it, and use the variables {}…", provider.second_prefix()),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_name_the_settings_of_the_second_store() {
        let args = SecondArgs {
            second_remote: Some("s3://bucket".into()),
            second_s3_endpoint: Some("http://127.0.0.1:1".into()),
            ..SecondArgs::default()
        };
        let error = ObjectStore::open_second(&args, StoreMetrics::default()).unwrap_err().to_string();
        assert!(error.contains("OGEL_SECOND_S3_ACCESS_KEY_ID") && !error.contains("OGEL_S3_"), "{error}");
    }
}
