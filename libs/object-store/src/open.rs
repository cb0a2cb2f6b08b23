//! From settings to a store.

use std::{path::Path, sync::Arc, time::Duration};

use object_store::{
    RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut},
    client::ClientOptions,
    local::LocalFileSystem,
    memory::InMemory,
};
use ogel_service::privacy::{self, Others};

use crate::{
    ObjectStore, RemoteArgs, StoreError, StoreMetrics,
    behind::BEHIND_VARIABLE,
    checksums::{Checksums, with_checksums},
    encryption::KeySettings,
    folder::Folder,
    settings::{Settings, Variables},
    store::{Backend, MEMORY_URL},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl ObjectStore {
    /// Opens the store that the settings name, or the local directory `default_dir`. Nothing is asked of a remote store yet, so that a
    /// process starts during its outage; see [`ObjectStore::probe`].
    pub fn open(args: &RemoteArgs, default_dir: &Path, metrics: StoreMetrics) -> Result<ObjectStore, StoreError> {
        Self::open_with_keys(args, &KeySettings::from_environment(), default_dir, metrics)
    }

    /// The same with other encryption settings than those of the environment.
    pub fn open_with_keys(
        args: &RemoteArgs,
        keys: &KeySettings,
        default_dir: &Path,
        metrics: StoreMetrics,
    ) -> Result<ObjectStore, StoreError> {
        let store = Self::open_with(args, Settings::First, &|name| std::env::var(name).ok(), default_dir, metrics)?;
        let store = store.with_keys(keys)?;
        match std::env::var_os(BEHIND_VARIABLE).filter(|file| !file.is_empty()) {
            Some(file) => store.with_behind_of(Path::new(&file)),
            None => Ok(store),
        }
    }

    pub(crate) fn open_with(
        args: &RemoteArgs,
        settings: Settings,
        variables: Variables<'_>,
        default_dir: &Path,
        metrics: StoreMetrics,
    ) -> Result<ObjectStore, StoreError> {
        let timeout = Duration::from_secs(args.remote_timeout_s.max(1));
        let Some(url) = args.remote.as_deref() else {
            return Self::local(default_dir, metrics, timeout);
        };
        let refused = |cause: &str| StoreError::Refused {
            store: url.to_owned(),
            cause: cause.to_owned(),
            remedy: "set OGEL_REMOTE (--remote) to file:///directory, s3://bucket/prefix or memory:".to_owned(),
        };
        match url.split_once(':') {
            Some(("file", rest)) => {
                let folder = rest.strip_prefix("//").unwrap_or(rest);
                if folder.is_empty() {
                    return Err(refused("the URL contains no directory"));
                }
                Self::local(Path::new(folder), metrics, timeout)
            }
            Some(("memory", "" | "//")) => Ok(Self::memory(metrics)),
            Some(("s3", rest)) => {
                let place = rest.strip_prefix("//").unwrap_or(rest);
                let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
                if bucket.is_empty() {
                    return Err(refused("the URL contains no bucket"));
                }
                Self::s3((args, settings, variables), url, bucket, prefix, metrics, timeout)
            }
            _ => Err(refused("unsupported URL scheme")),
        }
    }

    /// A store in memory that is gone with the process. For tests.
    pub fn memory(metrics: StoreMetrics) -> ObjectStore {
        let memory = Arc::new(InMemory::new());
        let backend = Backend {
            store: memory.clone(),
            multipart: Some(memory),
            checksums: None,
            folder: None,
            sorted_lists: true,
            settings: Settings::First,
        };
        Self::over(backend, MEMORY_URL.into(), "", metrics, Duration::from_secs(20))
    }

    fn local(folder: &Path, metrics: StoreMetrics, timeout: Duration) -> Result<ObjectStore, StoreError> {
        let url = format!("file://{}", folder.display());
        let refused = |cause: String| StoreError::Refused {
            store: url.clone(),
            cause,
            remedy: "set OGEL_REMOTE (--remote) to a directory that this process can write to".to_owned(),
        };
        privacy::create_folder(folder, Others::StayOut).map_err(|error| refused(error.to_string()))?;
        let store = LocalFileSystem::new_with_prefix(folder).map_err(|error| refused(error.to_string()))?;
        // Without fsync an object would be announced as durable while it is only in the page cache (H23).
        let backend = Backend {
            store: Arc::new(store.with_fsync(true)),
            multipart: None,
            checksums: None,
            folder: Some(Folder::new(folder)),
            sorted_lists: false,
            settings: Settings::First,
        };
        Ok(Self::over(backend, url, "", metrics, timeout))
    }

    fn s3(
        (args, settings, variables): (&RemoteArgs, Settings, Variables<'_>),
        url: &str,
        bucket: &str,
        prefix: &str,
        metrics: StoreMetrics,
        timeout: Duration,
    ) -> Result<ObjectStore, StoreError> {
        let refused = |cause: String, remedy: &str| StoreError::Refused {
            store: url.to_owned(),
            cause,
            remedy: remedy.to_owned(),
        };
        ogel_service::http_client::install_tls_provider();
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_disable_tagging(true)
            // Time limits and retries are ours: the library's would hide lost replies from us.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_client_options(ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT));
        let region = match (&args.s3_region, &args.s3_endpoint) {
            (Some(region), _) => region.as_str(),
            (None, Some(_)) => "auto",
            (None, None) => {
                return Err(refused(
                    "no S3 region is configured".into(),
                    "set OGEL_S3_REGION, or OGEL_S3_ENDPOINT for a store that is not AWS",
                ));
            }
        };
        builder = builder.with_region(region);
        if let Some(endpoint) = &args.s3_endpoint {
            builder =
                builder.with_endpoint(endpoint.trim_end_matches('/')).with_allow_http(endpoint.starts_with("http://"));
        }
        let secret = secret_key(args, settings, variables)
            .map_err(|cause| refused(cause, "check that the file exists and is readable"))?;
        match (&args.s3_access_key_id, secret) {
            (Some(id), Some(secret)) => {
                builder = builder.with_access_key_id(id).with_secret_access_key(secret);
                if let Some(token) = settings.variable(variables, "OGEL_S3_SESSION_TOKEN") {
                    builder = builder.with_token(token);
                }
            }
            // On AWS the machine's own role is asked for keys, or the container's.
            (None, None) if args.s3_endpoint.is_none() => builder = with_role(builder, |name| std::env::var(name).ok()),
            _ => {
                return Err(refused(
                    "both an access key id and a secret access key are required".into(),
                    "set OGEL_S3_ACCESS_KEY_ID and OGEL_S3_SECRET_ACCESS_KEY (or OGEL_S3_SECRET_ACCESS_KEY_FILE)",
                ));
            }
        }
        let backend = s3_backend(builder, args.s3_endpoint.is_none(), settings);
        let backend = backend.map_err(|error| refused(error.to_string(), "check the S3 settings"))?;
        Ok(Self::over(backend, url.to_owned(), prefix, metrics, timeout))
    }
}

fn s3_backend(builder: AmazonS3Builder, is_aws: bool, settings: Settings) -> object_store::Result<Backend> {
    let checksums = (!is_aws).then(|| Checksums::new(builder.clone()));
    let store = Arc::new(if is_aws { with_checksums(builder) } else { builder }.build()?);
    Ok(Backend { store: store.clone(), multipart: Some(store), checksums, folder: None, sorted_lists: true, settings })
}

/// What ECS and EKS tell a container of its role. On other machines none of them is set, and EC2 is asked.
const ROLE_VARIABLES: [&str; 7] = [
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
];

fn with_role(builder: AmazonS3Builder, variable: impl Fn(&str) -> Option<String>) -> AmazonS3Builder {
    ROLE_VARIABLES.iter().fold(builder, |builder, name| {
        match (name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>(), variable(name)) {
            (Ok(key), Some(value)) => builder.with_config(key, value),
            _ => builder,
        }
    })
}

fn secret_key(args: &RemoteArgs, settings: Settings, variables: Variables<'_>) -> Result<Option<String>, String> {
    match &args.s3_secret_access_key_file {
        Some(path) => std::fs::read_to_string(path)
            .map(|text| Some(text.trim().to_owned()))
            .map_err(|error| format!("could not read the secret access key file {}: {error}", path.display())),
        None => Ok(settings.variable(variables, "OGEL_S3_SECRET_ACCESS_KEY")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(remote: &str) -> Result<ObjectStore, StoreError> {
        let args = RemoteArgs { remote: Some(remote.into()), ..RemoteArgs::default() };
        ObjectStore::open(&args, Path::new("/nowhere"), StoreMetrics::default())
    }

    #[test]
    fn a_container_s_role_is_handed_on() {
        let builder = with_role(AmazonS3Builder::new(), |name| Some(format!("value of {name}")));
        for name in ROLE_VARIABLES {
            let key: AmazonS3ConfigKey = name.to_ascii_lowercase().parse().unwrap();
            assert_eq!(builder.get_config_value(&key), Some(format!("value of {name}")));
        }
    }

    #[test]
    fn mistakes_are_refused_with_what_to_do() {
        for (remote, expected) in [
            ("ftp://x", "OGEL_REMOTE (--remote) to file:///directory"),
            ("s3://", "contains no bucket"),
            ("file:", "contains no directory"),
            ("s3://bucket/prefix", "OGEL_S3_REGION"),
            ("nonsense", "unsupported URL scheme"),
        ] {
            let error = open(remote).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(error.contains(expected), "{remote}: {error}");
        }
        let args = RemoteArgs {
            remote: Some("s3://bucket".into()),
            s3_endpoint: Some("http://127.0.0.1:1".into()),
            s3_access_key_id: Some("id".into()),
            ..RemoteArgs::default()
        };
        let error = ObjectStore::open(&args, Path::new("/nowhere"), StoreMetrics::default()).unwrap_err().to_string();
        assert!(error.contains("OGEL_S3_SECRET_ACCESS_KEY"), "{error}");
    }
}
