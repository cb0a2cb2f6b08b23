//! Whether a store keeps the one promise that everything rests on.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use object_store::PutPayload;

use crate::{ObjectStore, Provider, StoreError, error::USE_CONDITIONAL_WRITES, item};

/// A start does not wait longer for a store that does not answer.
pub const START_LIMIT: Duration = Duration::from_secs(8);
/// How a deletion is denied without a status that says so: for one object of a batch, by a rule of the bucket, by a file system.
const DENIALS: [&str; 4] = ["AccessDenied", "ObjectLocked", "Permission denied", "Operation not permitted"];

impl ObjectStore {
    /// For the start of a process: the store can be used with these settings, or somebody must change them first. A store that does not
    /// answer, or only "later", is no reason not to start.
    pub async fn probe_at_start(&self) -> Result<(), StoreError> {
        self.remove_abandoned();
        let checks = async {
            self.probe().await?;
            self.check_operator_key().await
        };
        let unanswered = match tokio::time::timeout(START_LIMIT, checks).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if !error.is_retryable() => return Err(error),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} s", START_LIMIT.as_secs()),
        };
        let prefix = self.inner.backend.provider.unwrap_or(Provider::S3).prefix();
        tracing::warn!(
            store = self.url(),
            cause = unanswered,
            "the object store is not responding; continuing startup without it (check {prefix}ENDPOINT, any workload \
             identity, and any command in OGEL_KEY, if this persists)"
        );
        Ok(())
    }

    /// Checks that the second of two creations of one object loses; the first [`ObjectStore::put_new`] does it by itself. A store that lets
    /// both win would let two pageservers own one tenant, and is refused. Costs four requests, once per process.
    pub async fn probe(&self) -> Result<(), StoreError> {
        self.inner.probed.get_or_try_init(|| self.probe_now()).await.copied()
    }

    async fn probe_now(&self) -> Result<(), StoreError> {
        let key = self.create_twice().await?;
        if let Err(error) = self.delete_own(std::slice::from_ref(&key)).await {
            tracing::warn!(%error, "could not delete the probe object from the object store");
        }
        Ok(())
    }

    /// Tries to delete an object that is made for that, and the oldest one that was, and tells whether the store has refused (H55). A store that
    /// merely fails is an error: it has shown no lock. This is [`ObjectStore::probe`], too.
    pub async fn try_lock(&self) -> Result<bool, StoreError> {
        let key = self.create_twice().await?;
        let _probed_before = self.inner.probed.set(());
        if !self.survives_deletion(&key).await? {
            return Ok(false);
        }
        // A lock may hold for young objects only, and the newest copy needs old ones.
        let earlier = self.list_all(&item::probe("")).await?.into_iter().filter(|object| object.key != key);
        match earlier.min_by_key(|object| object.modified_unix_s) {
            Some(oldest) => self.survives_deletion(&oldest.key).await,
            None => Ok(true),
        }
    }

    async fn survives_deletion(&self, key: &str) -> Result<bool, StoreError> {
        match self.delete(key).await {
            Ok(()) | Err(StoreError::Refused { .. }) => {}
            Err(StoreError::Unavailable { cause, .. }) if DENIALS.iter().any(|denial| cause.contains(denial)) => {}
            Err(error) => return Err(error),
        }
        // Whatever the answer was: what counts is whether it is there.
        match self.head(key).await {
            Ok(_) => Ok(true),
            Err(StoreError::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the name of the object, which is garbage from then on.
    async fn create_twice(&self) -> Result<String, StoreError> {
        let key = item::probe(&hex::encode(crate::store::random_id()?));
        // No racing writers here, so that "taken" on the first is a lost reply of our own.
        match self.create_unprobed(&key, b"first").await {
            Ok(()) | Err(StoreError::AlreadyExists { .. }) => {}
            Err(error) => return Err(error),
        }
        let second = self.create_unprobed(&key, b"second").await;
        let content = self.get_own(&key, 64).await?;
        if matches!(second, Err(StoreError::AlreadyExists { .. })) && &content[..] == b"first" {
            return Ok(key);
        }
        if let Err(error) = self.delete_own(std::slice::from_ref(&key)).await {
            tracing::warn!(%error, "could not delete the probe object from the object store");
        }
        match second {
            Ok(()) | Err(StoreError::AlreadyExists { .. }) => Err(StoreError::Refused {
                store: self.url().to_owned(),
                cause: "it does not enforce conditional writes, so two servers could own the same data".into(),
                remedy: USE_CONDITIONAL_WRITES.into(),
            }),
            Err(error) => Err(error),
        }
    }

    /// In the background: nobody waits for that.
    fn remove_abandoned(&self) {
        let Some(folder) = self.inner.backend.folder.clone() else { return };
        ogel_service::task::spawn_blocking(move || match folder.remove_abandoned(SystemTime::now()) {
            Ok(0) => {}
            Ok(count) => {
                tracing::info!(count, "removed incomplete files from the object store directory")
            }
            Err(error) => tracing::debug!(%error, "could not scan the object store directory for incomplete files"),
        });
    }

    async fn create_unprobed(&self, key: &str, bytes: &'static [u8]) -> Result<(), StoreError> {
        let path = self.path(key)?;
        self.attempts("put", key, bytes.len() as u64, || async {
            let payload = PutPayload::from_bytes(Bytes::from_static(bytes));
            self.inner.backend.create(&path, payload).await
        })
        .await
    }
}
