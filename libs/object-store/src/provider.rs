//! The kinds of buckets, with their URL schemes and variables.

use crate::settings::Settings;

/// The URL forms, for hints.
pub const URL_FORMS: &str =
    "s3://bucket/prefix, gs://bucket/prefix, az://account/container/prefix or file:///directory";

/// The API through which a bucket is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// AWS S3, or a compatible server.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
}

/// The variables that contain or locate the credentials of the cluster's object store.
pub const CREDENTIALS: [&str; 9] = [
    "OGEL_S3_ACCESS_KEY_ID",
    "OGEL_S3_SECRET_ACCESS_KEY",
    "OGEL_S3_SECRET_ACCESS_KEY_FILE",
    "OGEL_S3_SESSION_TOKEN",
    "OGEL_GCS_KEY",
    "OGEL_GCS_KEY_FILE",
    "OGEL_AZURE_KEY",
    "OGEL_AZURE_KEY_FILE",
    "OGEL_AZURE_SAS_TOKEN",
];

/// The same for the backup repository.
pub const SECOND_CREDENTIALS: [&str; CREDENTIALS.len()] = [
    "OGEL_SECOND_S3_ACCESS_KEY_ID",
    "OGEL_SECOND_S3_SECRET_ACCESS_KEY",
    "OGEL_SECOND_S3_SECRET_ACCESS_KEY_FILE",
    "OGEL_SECOND_S3_SESSION_TOKEN",
    "OGEL_SECOND_GCS_KEY",
    "OGEL_SECOND_GCS_KEY_FILE",
    "OGEL_SECOND_AZURE_KEY",
    "OGEL_SECOND_AZURE_KEY_FILE",
    "OGEL_SECOND_AZURE_SAS_TOKEN",
];

impl Provider {
    const ALL: [Provider; 3] = [Provider::S3, Provider::Gcs, Provider::Azure];

    /// `None` for a directory, for memory, and for an unknown scheme.
    pub fn of_url(url: &str) -> Option<Provider> {
        let (scheme, _) = url.split_once(':')?;
        Self::ALL.into_iter().find(|provider| provider.url_form().split(':').next() == Some(scheme))
    }

    /// The provider that this variable configures for the cluster's object store.
    pub fn of_variable(name: &str) -> Option<Provider> {
        Self::ALL.into_iter().find(|provider| name.starts_with(provider.prefix()))
    }

    /// The provider that this variable configures for the backup repository.
    pub fn of_second_variable(name: &str) -> Option<Provider> {
        Self::ALL.into_iter().find(|provider| name.starts_with(&provider.second_prefix()))
    }

    /// The prefix of its variables for the cluster's object store.
    pub fn prefix(self) -> &'static str {
        match self {
            Provider::S3 => "OGEL_S3_",
            Provider::Gcs => "OGEL_GCS_",
            Provider::Azure => "OGEL_AZURE_",
        }
    }

    /// The prefix of its variables for the backup repository.
    pub fn second_prefix(self) -> String {
        Settings::Second.named_in(self.prefix())
    }

    pub(crate) fn url_form(self) -> &'static str {
        match self {
            Provider::S3 => "s3://bucket/prefix",
            Provider::Gcs => "gs://bucket/prefix",
            Provider::Azure => "az://account/container/prefix",
        }
    }

    /// Replaces advice about the S3 settings for a store that does not use them.
    pub(crate) fn remedy(self, general: &'static str) -> &'static str {
        match self {
            Provider::Gcs if general.contains("OGEL_S3_") => {
                "check OGEL_REMOTE (--remote), the key (OGEL_GCS_KEY or OGEL_GCS_KEY_FILE) or else the workload \
                 identity, and its permissions on the bucket"
            }
            Provider::Azure if general.contains("OGEL_S3_") => {
                "check OGEL_REMOTE (--remote), the credentials (OGEL_AZURE_KEY, OGEL_AZURE_KEY_FILE or \
                 OGEL_AZURE_SAS_TOKEN) or else the workload identity, and their permissions on the container"
            }
            _ => general,
        }
    }

    /// The objects that one attempt deletes. Google Cloud Storage needs a request for each, and all of them share the
    /// attempt's timeout.
    pub(crate) fn delete_batch(provider: Option<Provider>) -> usize {
        if provider == Some(Provider::Gcs) { 100 } else { 1000 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A credential that the second list lacks would be passed to every service of a local cluster.
    #[test]
    fn both_stores_have_the_same_credentials() {
        assert_eq!(CREDENTIALS.map(|name| Settings::Second.named_in(name)), SECOND_CREDENTIALS);
        assert_eq!(CREDENTIALS.map(Provider::of_variable), SECOND_CREDENTIALS.map(Provider::of_second_variable));
    }
}
