//! From settings to a store.

mod azure;
mod bucket;
mod gcs;
mod s3;

use std::{path::Path, sync::Arc, time::Duration};

use object_store::{local::LocalFileSystem, memory::InMemory};
use ogel_service::privacy::{self, Others};

use self::bucket::Bucket;
use crate::{
    ObjectStore, Provider, RemoteArgs, StoreError, StoreMetrics, URL_FORMS,
    behind::BEHIND_VARIABLE,
    encryption::KeySettings,
    folder::Folder,
    settings::{Settings, Variables},
    store::{Backend, MEMORY_URL},
};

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
        let bucket = Bucket { url, args, settings, variables };
        let refused = |cause: &str| bucket.refused(cause, &format!("set OGEL_REMOTE (--remote) to {URL_FORMS}"));
        let (scheme, rest) = url.split_once(':').unwrap_or_default();
        let place = rest.strip_prefix("//").unwrap_or(rest);
        let provider = match (scheme, place) {
            ("file", "") => return Err(refused("the URL contains no directory")),
            ("file", directory) => return Self::local(Path::new(directory), metrics, timeout),
            ("memory", "") => return Ok(Self::memory(metrics)),
            _ => Provider::of_url(url).ok_or_else(|| refused("unsupported URL scheme"))?,
        };
        let (name, prefix) = first_segment(place);
        if name.is_empty() {
            return Err(refused("the URL contains no bucket"));
        }
        ogel_service::http_client::install_tls_provider();
        let (backend, prefix) = match provider {
            Provider::S3 => (s3::backend(&bucket, name)?, prefix),
            Provider::Gcs => (gcs::backend(&bucket, name)?, prefix),
            Provider::Azure => {
                let (container, prefix) = first_segment(prefix);
                (azure::backend(&bucket, name, container)?, prefix)
            }
        };
        Ok(Self::over(backend, url.to_owned(), prefix, metrics, timeout))
    }

    /// A store in memory that is gone with the process. For tests.
    pub fn memory(metrics: StoreMetrics) -> ObjectStore {
        let backend = Backend::of(Arc::new(InMemory::new()), None, Settings::First);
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
            upload_list: None,
            folder: Some(Folder::new(folder)),
            sorted_lists: false,
            token_lists: None,
            provider: None,
            settings: Settings::First,
        };
        Ok(Self::over(backend, url, "", metrics, timeout))
    }
}

fn first_segment(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(remote: &str) -> Result<ObjectStore, StoreError> {
        let args = RemoteArgs { remote: Some(remote.into()), ..RemoteArgs::default() };
        ObjectStore::open(&args, Path::new("/nowhere"), StoreMetrics::default())
    }

    #[test]
    fn mistakes_are_refused_with_what_to_do() {
        for (remote, expected) in [
            ("ftp://x", "OGEL_REMOTE (--remote) to s3://bucket/prefix"),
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
