//! The operations on whole objects and ranges.

use std::{
    fmt,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use object_store::{
    GetOptions, GetResult, GetResultPayload, PutPayload, list::PaginatedListStore, multipart::MultipartStore,
    path::Path,
};
use tokio::sync::OnceCell;

use crate::{
    ObjectInfo, Provider, Rush, StoreError, StoreMetrics, behind::Behind, checksums::Checksums, encryption::Keyring,
    error::Failure, folder::Folder, request_limit::RequestLimit, retry, settings::Settings, transfer,
};

/// Address of a store in memory.
pub(crate) const MEMORY_URL: &str = "memory:";

/// A handle to the object store; clones are cheap and share everything.
#[derive(Clone)]
pub struct ObjectStore {
    pub(crate) inner: Arc<Inner>,
    pub(crate) behind: Option<Arc<Behind>>,
    pub(crate) keyring: Arc<Keyring>,
}

pub(crate) struct Inner {
    pub(crate) backend: Backend,
    url: String,
    pub(crate) prefix: Path,
    metrics: StoreMetrics,
    pub(crate) timeout: Duration,
    requests: RequestLimit,
    rush: Rush,
    pub(crate) probed: OnceCell<()>,
    /// Pauses are divided by this: 1, but for tests with faults.
    haste: u32,
    #[cfg(feature = "faults")]
    pub(crate) faults: Option<Arc<crate::faults::Faults>>,
}

#[cfg(feature = "faults")]
impl ObjectStore {
    /// The same store, seen through faults. The objects are shared with the original.
    pub fn with_faults_for_tests(&self, faults: Arc<crate::faults::Faults>) -> ObjectStore {
        let inner = Inner {
            backend: self.inner.backend.clone(),
            url: self.inner.url.clone(),
            prefix: self.inner.prefix.clone(),
            metrics: self.inner.metrics.clone(),
            timeout: self.inner.timeout,
            requests: RequestLimit::of_this_machine(),
            rush: Rush::default(),
            probed: OnceCell::new(),
            haste: 50,
            faults: Some(faults),
        };
        ObjectStore { inner: Arc::new(inner), ..self.clone() }
    }
}

/// What is underneath.
#[derive(Clone)]
pub(crate) struct Backend {
    pub(crate) store: Arc<dyn object_store::ObjectStore>,
    /// Uploads in numbered parts; absent for a directory.
    pub(crate) multipart: Option<Arc<dyn MultipartStore>>,
    /// Present for S3 servers other than AWS.
    pub(crate) checksums: Option<Arc<Checksums>>,
    /// Present if the store keeps incomplete multipart uploads indefinitely.
    pub(crate) upload_list: Option<Arc<transfer::UploadList>>,
    /// Where a local store is.
    pub(crate) folder: Option<Folder>,
    /// Lists come in the order of names, and can be resumed after one.
    pub(crate) sorted_lists: bool,
    /// Present if a listing must be continued with the server's token instead of a name.
    pub(crate) token_lists: Option<Arc<dyn PaginatedListStore>>,
    /// Present for a bucket.
    pub(crate) provider: Option<Provider>,
    /// Which variables its errors name.
    pub(crate) settings: Settings,
}

impl Backend {
    /// For a store with multipart uploads and sorted listings.
    pub(crate) fn of<T>(store: Arc<T>, provider: Option<Provider>, settings: Settings) -> Backend
    where
        T: object_store::ObjectStore + MultipartStore,
    {
        Backend {
            store: store.clone(),
            multipart: Some(store),
            checksums: None,
            upload_list: None,
            folder: None,
            sorted_lists: true,
            token_lists: None,
            provider,
            settings,
        }
    }
}

impl fmt::Debug for ObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ObjectStore").field(&self.inner.url).finish()
    }
}

impl ObjectStore {
    pub(crate) fn over(
        backend: Backend,
        url: String,
        prefix: &str,
        metrics: StoreMetrics,
        timeout: Duration,
    ) -> ObjectStore {
        let inner = Inner {
            backend,
            url,
            prefix: Path::from(prefix),
            metrics,
            timeout,
            requests: RequestLimit::of_this_machine(),
            rush: Rush::default(),
            probed: OnceCell::new(),
            haste: 1,
            #[cfg(feature = "faults")]
            faults: None,
        };
        ObjectStore { inner: Arc::new(inner), behind: None, keyring: Arc::default() }
    }

    /// Its address, without secrets.
    pub fn url(&self) -> &str {
        &self.inner.url
    }

    /// Whether what is put there outlives this process.
    pub fn is_lasting(&self) -> bool {
        self.inner.url != MEMORY_URL
    }

    /// Which folder is at the address of a local store now; whoever writes several objects that belong together finds the same one before and
    /// after. `None`: it is no folder, or there is none.
    pub fn folder_identity(&self) -> Option<(u64, u64)> {
        self.inner.backend.folder.as_ref()?.identity()
    }

    /// The urgent work of all who share this handle.
    pub fn rush(&self) -> &Rush {
        &self.inner.rush
    }

    /// What is counted.
    pub fn metrics(&self) -> &StoreMetrics {
        &self.inner.metrics
    }

    /// Creates an object that must not be there yet. Of several writers with different bytes exactly one succeeds. Calling it again with
    /// the same bytes, after a lost reply or a restart, succeeds again.
    pub async fn put_new(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), StoreError> {
        self.probe().await?;
        let (path, bytes) = (self.path(key)?, bytes.into());
        let size = bytes.len() as u64;
        self.attempts("put", key, size, || self.create(&path, &bytes)).await
    }

    /// One attempt of [`ObjectStore::put_new`].
    pub(crate) async fn create(&self, path: &Path, bytes: &Bytes) -> Result<(), Failure> {
        match self.inner.backend.create(path, PutPayload::from_bytes(bytes.clone())).await {
            Ok(()) => Ok(()),
            Err(Failure::Conflict) => match self.holds(path, bytes).await {
                Ok(true) => self.sync_names(path).await,
                Ok(false) => Err(Failure::Conflict),
                // 409 while another creation was under way that failed in the end.
                Err(Failure::NotFound) => Err(Failure::transient("a concurrent request was creating the same object")),
                Err(other) => Err(other),
            },
            Err(other) => Err(other),
        }
    }

    /// Of an object that was there already: whoever made it may have been killed before its name was durable.
    pub(crate) async fn sync_names(&self, path: &Path) -> Result<(), Failure> {
        let Some(folder) = self.inner.backend.folder.clone() else { return Ok(()) };
        let key = path.to_string();
        let synced = ogel_service::task::spawn_blocking(move || folder.sync_names(&key)).await;
        synced.map_err(Failure::transient)?.map_err(Failure::transient)
    }

    /// Whether the object holds exactly these bytes.
    async fn holds(&self, path: &Path, bytes: &Bytes) -> Result<bool, Failure> {
        let result = self.inner.backend.store.get_opts(path, GetOptions::default()).await?;
        if result.meta.size != bytes.len() as u64 {
            return Ok(false);
        }
        let mut rest = bytes.clone();
        let mut pieces = pieces_of(result);
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            if piece.len() > rest.len() || rest.split_to(piece.len()) != piece {
                return Ok(false);
            }
        }
        if rest.is_empty() { Ok(true) } else { Err(Failure::transient("the response was truncated")) }
    }

    /// The whole object, which may have at most `limit_bytes`.
    pub async fn get(&self, key: &str, limit_bytes: u64) -> Result<Bytes, StoreError> {
        let mut elsewhere: Option<ObjectStore> = None;
        loop {
            match elsewhere.as_ref().unwrap_or(self).get_own(key, limit_bytes).await {
                Err(StoreError::NotFound { .. }) if elsewhere.is_none() => {}
                found => return found,
            }
            elsewhere = Some(self.boxed_second_place(key).await?);
        }
    }

    /// Boxed, so that the futures of all reads do not grow by what few ever need.
    fn boxed_second_place<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<ObjectStore, StoreError>> {
        Box::pin(self.second_place(key))
    }

    pub(crate) async fn get_own(&self, key: &str, limit_bytes: u64) -> Result<Bytes, StoreError> {
        let path = self.path(key)?;
        // How large it is shows only when it begins: until then there is the time of a request without bytes.
        let longest = retry::time_limit(self.inner.timeout, limit_bytes);
        let attempt = || async {
            let begin = self.inner.backend.store.get_opts(&path, GetOptions::default());
            let result = in_time(self.inner.timeout, begin).await??;
            let size = result.meta.size;
            if size > limit_bytes {
                return Ok(Err(size));
            }
            in_time(retry::time_limit(self.inner.timeout, size), collect(result, size)).await?.map(Ok)
        };
        let content = self.attempts_within(longest, "get", key, 0, attempt).await?;
        content.map_err(|size_bytes| StoreError::TooLarge { key: key.to_owned(), size_bytes, limit_bytes })
    }

    /// Bytes of an object, exactly as many as asked for.
    pub async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let mut elsewhere: Option<ObjectStore> = None;
        loop {
            match elsewhere.as_ref().unwrap_or(self).get_own_range(key, range.clone()).await {
                Err(StoreError::NotFound { .. }) if elsewhere.is_none() => {}
                found => return found,
            }
            elsewhere = Some(self.boxed_second_place(key).await?);
        }
    }

    async fn get_own_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let path = self.path(key)?;
        let size = range.end - range.start;
        self.attempts("get", key, size, || async {
            if let Some(folder) = &self.inner.backend.folder
                && let Some(bytes) = folder.read(path.as_ref(), range.clone()).await
            {
                return Ok(bytes);
            }
            let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
            let result = self.inner.backend.store.get_opts(&path, options).await?;
            collect(result, size).await
        })
        .await
    }

    /// Size and age of an object.
    pub async fn head(&self, key: &str) -> Result<ObjectInfo, StoreError> {
        let mut elsewhere: Option<ObjectStore> = None;
        loop {
            match elsewhere.as_ref().unwrap_or(self).head_own(key).await {
                Err(StoreError::NotFound { .. }) if elsewhere.is_none() => {}
                found => return found,
            }
            elsewhere = Some(self.boxed_second_place(key).await?);
        }
    }

    pub(crate) async fn head_own(&self, key: &str) -> Result<ObjectInfo, StoreError> {
        let path = self.path(key)?;
        let meta = self
            .attempts("head", key, 0, || async {
                let options = GetOptions { head: true, ..GetOptions::default() };
                Ok(self.inner.backend.store.get_opts(&path, options).await?.meta)
            })
            .await?;
        Ok(ObjectInfo { key: key.to_owned(), size_bytes: meta.size, modified_unix_s: meta.last_modified.timestamp() })
    }

    /// Deletes an object; one that is not there counts as deleted.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.delete_all([key.to_owned()]).await
    }

    /// Deletes objects, in as few requests as the store allows. After an error some may be left.
    pub async fn delete_all(&self, keys: impl IntoIterator<Item = String>) -> Result<(), StoreError> {
        let keys: Vec<String> = keys.into_iter().collect();
        self.boxed_mark_gone(&keys).await?;
        self.delete_own(&keys).await
    }

    /// Boxed for the same reason.
    fn boxed_mark_gone<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(self.mark_gone(keys))
    }

    pub(crate) async fn delete_own(&self, keys: &[String]) -> Result<(), StoreError> {
        let paths = keys.iter().map(|key| self.path(key)).collect::<Result<Vec<_>, _>>()?;
        for batch in paths.chunks(Provider::delete_batch(self.inner.backend.provider)) {
            let first = batch[0].to_string();
            let _removals = match &self.inner.backend.folder {
                Some(folder) => folder.prepare_removals(batch.iter().map(Path::as_ref)).await,
                None => Vec::new(),
            };
            self.attempts("delete", &first, 0, || async {
                let locations = stream::iter(batch.to_vec()).map(Ok).boxed();
                let mut results = self.inner.backend.store.delete_stream(locations).map_err(Failure::from);
                let mut failed = Ok(());
                while let Some(result) = results.next().await {
                    match result {
                        Ok(_) | Err(Failure::NotFound) => {}
                        Err(error) => failed = Err(error),
                    }
                }
                failed
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) fn path(&self, key: &str) -> Result<Path, StoreError> {
        let key = Path::parse(key).map_err(|error| StoreError::Refused {
            store: self.inner.url.clone(),
            cause: format!("invalid object key {key:?}: {error}"),
            remedy: "report this as a bug".into(),
        })?;
        Ok(self.inner.prefix.parts().chain(key.parts()).collect())
    }

    /// Runs an operation until it succeeds, fails for good, or has failed too often.
    pub(crate) async fn attempts<T, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        operation: &'static str,
        key: &str,
        size_bytes: u64,
        run: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let limit = retry::time_limit(self.inner.timeout, size_bytes);
        self.attempts_within(limit, operation, key, size_bytes, run).await
    }

    pub(crate) async fn attempts_within<T, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        limit: Duration,
        operation: &'static str,
        key: &str,
        size_bytes: u64,
        run: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        for attempt in 1.. {
            let failure = match self.attempt(operation, key, size_bytes, limit, &run).await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let slow_down = match failure {
                Failure::Transient { slow_down, .. } if attempt < retry::MAX_ATTEMPTS => slow_down,
                last => return Err(self.error(operation, key, last)),
            };
            tracing::debug!(operation, key, attempt, "object store request failed; retrying");
            let pause = retry::pause(attempt, slow_down, getrandom::u32().unwrap_or_default());
            tokio::time::sleep(pause / self.inner.haste).await;
        }
        unreachable!("the loop ends by returning")
    }

    async fn attempt<T, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        operation: &'static str,
        key: &str,
        size_bytes: u64,
        limit: Duration,
        run: &impl Fn() -> F,
    ) -> Result<T, Failure> {
        let _permits = self.inner.requests.admit(operation, size_bytes).await;
        let started = Instant::now();
        let result = in_time(limit, self.with_faults(operation, key, run)).await.and_then(|result| result);
        let kind = result.as_ref().err().map(Failure::kind);
        self.inner.metrics.attempt(operation, started.elapsed(), size_bytes, kind);
        result
    }

    #[cfg(not(feature = "faults"))]
    async fn with_faults<T, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        _: &str,
        _: &str,
        run: &impl Fn() -> F,
    ) -> Result<T, Failure> {
        run().await
    }

    #[cfg(feature = "faults")]
    async fn with_faults<T, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        operation: &str,
        key: &str,
        run: &impl Fn() -> F,
    ) -> Result<T, Failure> {
        match &self.inner.faults {
            Some(faults) => faults.around(operation, key, run).await,
            None => run().await,
        }
    }

    pub(crate) fn error(&self, operation: &'static str, key: &str, failure: Failure) -> StoreError {
        let key = key.to_owned();
        match failure {
            Failure::NotFound => StoreError::NotFound { key },
            Failure::Conflict => StoreError::AlreadyExists { key },
            Failure::Transient { cause, .. } => StoreError::Unavailable { operation, key, cause, retryable: true },
            Failure::Permanent { cause, remedy } => {
                let remedy = self.inner.backend.provider.map_or(remedy, |provider| provider.remedy(remedy));
                let remedy = self.inner.backend.settings.named_in(remedy);
                StoreError::Refused { store: self.inner.url.clone(), cause, remedy }
            }
        }
    }
}

pub(crate) async fn in_time<T>(limit: Duration, answer: impl Future<Output = T>) -> Result<T, Failure> {
    let answer = tokio::time::timeout(limit, answer).await;
    answer.map_err(|_| Failure::transient(format!("no response within {} s", limit.as_secs())))
}

/// A local file comes in one piece. As a stream, each 8 KiB of it would go to another thread and back.
/// `GetResult::bytes` clears its buffer byte by byte where that library is not optimised.
fn pieces_of(answer: GetResult) -> stream::BoxStream<'static, Result<Bytes, Failure>> {
    match answer.payload {
        GetResultPayload::File(file, _) => {
            let Range { start, end } = answer.range;
            let read = async move { transfer::read(&Arc::new(file), start, end - start).await };
            stream::once(read).map_err(Failure::transient).boxed()
        }
        GetResultPayload::Stream(pieces) => pieces.map_err(Failure::from).boxed(),
    }
}

/// Takes an answer's body, which must have exactly this length.
async fn collect(answer: GetResult, size: u64) -> Result<Bytes, Failure> {
    let (mut pieces, mut content) = (pieces_of(answer), BytesMut::new());
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        if content.is_empty() && piece.len() as u64 == size {
            return Ok(piece);
        }
        content.reserve((size as usize).saturating_sub(content.len()));
        content.extend_from_slice(&piece);
        if content.len() as u64 > size {
            break;
        }
    }
    if content.len() as u64 != size {
        return Err(Failure::transient(format!("received {} of {size} bytes", content.len())));
    }
    Ok(content.freeze())
}

/// 128 random bits.
pub(crate) fn random_id() -> Result<[u8; 16], StoreError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| StoreError::Unavailable {
        operation: "name",
        key: "a new object".into(),
        cause: format!("could not generate random bytes: {error}"),
        retryable: true,
    })?;
    Ok(bytes)
}
