//! Finds verified copies of the objects of the primary store.

use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use ogel_object_store::{ObjectStore, item::Item, transfer};
use serde::Serialize;

use crate::{
    inventory::{self, Inventory},
    numbers, rollback,
    verify::{Body, Content, Expected, Extras},
};

/// Where a copy came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Disk,
    Backup,
}

/// The places that may have copies. They are read only when an object is damaged.
pub struct Sources {
    /// A pageserver's data directory, in which a layer file has the name and the bytes of its object.
    data_dir: Option<PathBuf>,
    /// The error is why the configured repository could not be opened.
    repository: Option<anyhow::Result<ObjectStore>>,
    newest: Option<Inventory>,
}

impl Sources {
    pub fn new(data_dir: Option<PathBuf>, repository: Option<anyhow::Result<ObjectStore>>) -> Self {
        Self { data_dir, repository, newest: None }
    }

    /// The copies of the object `key` of `store`, with their names and digests. Without a size, `key` is the start of
    /// those names.
    pub(super) async fn copies(
        &mut self,
        store: &ObjectStore,
        key: &str,
        size_bytes: Option<u64>,
    ) -> anyhow::Result<Vec<(String, Body, Source)>> {
        // The manifest gives the size of a layer. A listing gives any other, which may be that of a truncated object.
        let layer_bytes = size_bytes.filter(|_| Item::of(key) == Some(Item::Layer));
        if let Some(size_bytes) = layer_bytes
            && let Some(body) = self.read_local(Expected { key, size_bytes, crc32c: None }).await
        {
            return Ok(vec![(key.to_owned(), body, Source::Disk)]);
        }
        let Some((repository, newest)) = self.backup(store).await? else { return Ok(Vec::new()) };
        let earlier = before_corruption(repository, newest, key).await?;
        let newest = earlier.as_ref().unwrap_or(newest);
        // An object that the inventory does not name may belong to another history (H56).
        let mut candidates = newest.sizes_of(|name| name == key || size_bytes.is_none() && name.starts_with(key));
        candidates.retain(|_, size| layer_bytes.is_none_or(|expected| expected == *size));
        let mut copies = Vec::new();
        for (name, size_bytes) in candidates {
            let expected = Expected { key: &name, size_bytes, crc32c: newest.checksums.get(&name).copied() };
            if let (Content::Intact(body), _) =
                expected.read_named(repository, &newest.stored_name(&name), Extras::DIGEST).await?
            {
                copies.push((name, body, Source::Backup));
            }
        }
        Ok(copies)
    }

    async fn read_local(&self, expected: Expected<'_>) -> Option<Body> {
        let path = self.data_dir.as_ref()?.join(expected.key);
        match expected.check(transfer::Source::open(&path).await.ok()?, Extras::DIGEST).await.ok()? {
            Content::Intact(body) => Some(body),
            _ => None,
        }
    }

    /// The repository with its newest backup, if it has one.
    async fn backup(&mut self, store: &ObjectStore) -> anyhow::Result<Option<(&ObjectStore, &Inventory)>> {
        let Some(repository) = &self.repository else { return Ok(None) };
        let repository = repository.as_ref().map_err(|error| anyhow!("{error:#}"))?;
        if self.newest.is_none() {
            // The backups of another cluster have other content under the same names (H56).
            let id = store.identity().await?.context("the object store has no identity")?;
            if inventory::is_bound(repository, id).await?
                && let Some(newest) = numbers::newest(repository, 0).await?
            {
                let newest = Inventory::read(repository, &newest.key).await?;
                ensure!(
                    !rollback::is_abandoned(store, &newest).await?,
                    "cannot use the backup of {}, because the object store was rolled back to an earlier state",
                    newest.began_at
                );
                self.newest = Some(newest);
            }
        }
        Ok(self.newest.as_ref().map(|newest| (repository, newest)))
    }
}

/// A backup stores a truncated object as a variant, because its size has changed. If `newest` has a corrupt variant of
/// `key`, returns the last backup of the same history from before that.
async fn before_corruption(
    repository: &ObjectStore,
    newest: &Inventory,
    key: &str,
) -> anyhow::Result<Option<Inventory>> {
    if !newest.corrupt.contains_key(key) || !newest.variants.contains_key(key) {
        return Ok(None);
    }
    let all = inventory::copies(repository).await?;
    let (mut low, mut high, mut found) = (0, all.len(), None);
    while low < high {
        let middle = low.midpoint(high);
        let backup = Inventory::read(repository, &all[middle].1.key).await?;
        if backup.corrupt.contains_key(key) {
            high = middle;
        } else {
            (low, found) = (middle + 1, Some(backup));
        }
    }
    Ok(found.filter(|backup| backup.rollbacks == newest.rollbacks))
}
