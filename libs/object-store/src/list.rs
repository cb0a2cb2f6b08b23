//! Listing.

use std::collections::BTreeMap;

use futures::{Stream, StreamExt, TryStreamExt, stream, stream::BoxStream};
use object_store::{
    ObjectMeta,
    list::{PaginatedListOptions, PaginatedListStore},
};

use crate::{ObjectInfo, ObjectStore, StoreError, behind, error::Failure, store::in_time};

/// Names that one step of a listing hands over at most.
const PAGE: usize = 1000;
/// A directory is listed in one step, which can take minutes. So the timeout applies to each name in it. The step as a
/// whole may take this many timeouts.
const DIRECTORY_TIMEOUTS: u32 = 1000;
/// A directory yields nothing while it skips the names before the starting one. That may take this many timeouts.
const SKIPPING_TIMEOUTS: u32 = 15;

/// Where the next page of a listing begins.
struct Position {
    after: Option<object_store::path::Path>,
    token: Option<String>,
}

impl ObjectStore {
    /// Everything below a folder, in pages. Objects written or deleted while it runs may or may not be in it, and a store may show
    /// changes late: never decide from a listing that something does not exist.
    pub fn list(&self, folder: &str) -> impl Stream<Item = Result<Vec<ObjectInfo>, StoreError>> + Send + use<> {
        self.pages(folder, None)
    }

    /// What lies below a folder and has a name behind `key`: the requests do not grow with what lies in front of it.
    pub async fn list_after(&self, folder: &str, key: &str) -> Result<Vec<ObjectInfo>, StoreError> {
        self.pages(folder, Some((key.to_owned(), self.path(key)?))).try_concat().await
    }

    /// A store that has borrowed objects gives all in one page, with those and without its notes of them.
    fn pages(
        &self,
        folder: &str,
        after: Option<(String, object_store::path::Path)>,
    ) -> BoxStream<'static, Result<Vec<ObjectInfo>, StoreError>> {
        let (after_key, after) = after.unzip();
        let own = self.own_pages(folder, after).boxed();
        if self.behind.is_none() {
            return own;
        }
        let (this, folder) = (self.clone(), folder.trim_end_matches('/').to_owned());
        stream::once(this.with_borrowed(folder, after_key.unwrap_or_default(), own)).boxed()
    }

    async fn with_borrowed(
        self,
        folder: String,
        after: String,
        own: BoxStream<'static, Result<Vec<ObjectInfo>, StoreError>>,
    ) -> Result<Vec<ObjectInfo>, StoreError> {
        // In this order an object that is brought over meanwhile is in one of the two.
        let borrowed = self.borrowed_below(&folder).await?;
        let own: Vec<ObjectInfo> = own.try_concat().await?;
        let mut all = BTreeMap::new();
        for object in borrowed.into_iter().chain(own) {
            if object.key > after && object.key.split('/').next() != Some(behind::FOLDER) {
                all.insert(object.key.clone(), object);
            }
        }
        Ok(all.into_values().collect())
    }

    pub(crate) fn own_pages(
        &self,
        folder: &str,
        after: Option<object_store::path::Path>,
    ) -> impl Stream<Item = Result<Vec<ObjectInfo>, StoreError>> + Send + use<> {
        let (this, folder) = (self.clone(), folder.trim_end_matches('/').to_owned());
        stream::try_unfold(Some(Position { after, token: None }), move |state| {
            let (this, folder) = (this.clone(), folder.clone());
            async move {
                let Some(position) = state else { return Ok(None) };
                let (page, next) = match &this.inner.backend.token_lists {
                    Some(store) => this.page_by_token(store.as_ref(), &folder, position).await?,
                    None => {
                        let page = this.list_page(&folder, position.after.as_ref()).await?;
                        let last = page.last().filter(|_| page.len() == PAGE && this.inner.backend.sorted_lists);
                        let next = last.map(|last| Position { after: Some(last.location.clone()), token: None });
                        (page, next)
                    }
                };
                let infos = page.into_iter().filter_map(|meta| this.info(meta)).collect();
                Ok(Some((infos, next)))
            }
        })
    }

    /// Everything below a folder at once; for folders known to be small.
    pub async fn list_all(&self, folder: &str) -> Result<Vec<ObjectInfo>, StoreError> {
        self.list(folder).try_concat().await
    }

    /// Names of the folders directly below a folder.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let prefix = self.path(folder)?;
        let result = self
            .attempts("list", folder, 0, || async {
                self.inner.backend.store.list_with_delimiter(Some(&prefix)).await.map_err(Failure::of_listing)
            })
            .await?;
        Ok(result.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// One page after a name. A store whose lists are not sorted gives everything at once: that is the local directory, which has no
    /// requests to lose half-way.
    async fn list_page(
        &self,
        folder: &str,
        after: Option<&object_store::path::Path>,
    ) -> Result<Vec<ObjectMeta>, StoreError> {
        let prefix = self.path(folder)?;
        let timeout = self.inner.timeout;
        let (limit, time_limit) =
            if self.inner.backend.sorted_lists { (PAGE, timeout) } else { (usize::MAX, DIRECTORY_TIMEOUTS * timeout) };
        let silence = if after.is_some() { SKIPPING_TIMEOUTS * timeout } else { timeout };
        self.attempts_within(time_limit, "list", folder, 0, || async {
            let store = &self.inner.backend.store;
            let list = match after {
                Some(after) => store.list_with_offset(Some(&prefix), after),
                None => store.list(Some(&prefix)),
            };
            let (mut list, mut page) = (list.take(limit), Vec::new());
            while let Some(meta) = in_time(silence, list.next()).await? {
                page.push(meta.map_err(Failure::of_listing)?);
            }
            Ok(page)
        })
        .await
        .map(|page: Vec<ObjectMeta>| self.without_late(page))
    }

    /// Azure's order of names depends on the kind of account, and a server that does not know the starting name
    /// ignores it. A listing that continued after the last name could therefore skip objects, or never end.
    async fn page_by_token(
        &self,
        store: &dyn PaginatedListStore,
        folder: &str,
        Position { after, token }: Position,
    ) -> Result<(Vec<ObjectMeta>, Option<Position>), StoreError> {
        let path = self.path(folder)?;
        let prefix = (!path.as_ref().is_empty()).then(|| format!("{path}/"));
        let options = PaginatedListOptions {
            offset: after.as_ref().map(ToString::to_string),
            max_keys: Some(PAGE),
            page_token: token,
            ..PaginatedListOptions::default()
        };
        let request =
            || async { store.list_paginated(prefix.as_deref(), options.clone()).await.map_err(Failure::of_listing) };
        let listed = self.attempts("list", folder, 0, request).await?;
        let mut page = self.without_late(listed.result.objects);
        page.retain(|meta| after.as_ref().is_none_or(|after| meta.location > *after));
        Ok((page, listed.page_token.map(|token| Position { after, token: Some(token) })))
    }

    pub(crate) fn info(&self, meta: ObjectMeta) -> Option<ObjectInfo> {
        let parts = meta.location.prefix_match(&self.inner.prefix)?;
        let key = parts.map(|part| part.as_ref().to_owned()).collect::<Vec<_>>().join("/");
        Some(ObjectInfo { key, size_bytes: meta.size, modified_unix_s: meta.last_modified.timestamp() })
    }

    #[cfg(feature = "faults")]
    fn without_late(&self, mut page: Vec<ObjectMeta>) -> Vec<ObjectMeta> {
        if let Some(faults) = &self.inner.faults {
            page.retain(|meta| !faults.is_late(meta.location.as_ref()));
        }
        page
    }

    #[cfg(not(feature = "faults"))]
    fn without_late(&self, page: Vec<ObjectMeta>) -> Vec<ObjectMeta> {
        page
    }
}
