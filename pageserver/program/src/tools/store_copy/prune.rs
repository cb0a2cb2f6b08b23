//! The only thing that deletes in a second store. It is run by hand, with another key than the copier's (H53).

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use ogel_object_store::{ObjectStore, item::Item};
use ogel_storage_api::restore::numbered_key;
use pageserver::keyspace::Timestamp;
use serde::Serialize;

use super::{
    inventory::{self, Inventory},
    numbers::{self, Numbered},
    readers,
};

const DAY_S: i64 = 86_400;

/// What goes, or would go.
#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    pub copies: usize,
    pub objects: usize,
    pub bytes: u64,
    pub copies_kept: usize,
    pub oldest_kept: Option<Timestamp>,
    /// Those of `copies_kept` that stay only for a follower or a takeover.
    pub copies_spared: usize,
}

/// Removes copies that are older than `keep_days`, and the objects that only those name. The one that was the newest
/// `keep_days` ago stays, and so the newest of all does. So do those that another cluster reads (H99).
pub async fn prune(second: &ObjectStore, keep_days: u32, now: Timestamp, is_dry: bool) -> anyhow::Result<Pruned> {
    ensure!(
        inventory::original_of(second).await?.is_some(),
        "{} is no second store, and nothing was removed: check OGEL_SECOND_REMOTE",
        second.url()
    );
    let kept_s = i64::from(keep_days) * DAY_S;
    let copies = inventory::copies(second).await?;
    let first_young = copies.iter().rposition(|(time, _)| time.0 <= now.0 - kept_s * 1_000_000).unwrap_or(0);
    let needs = readers::needs(second, now).await?;
    let first_read = needs.oldest_copy.map(|oldest| copies.partition_point(|(time, _)| *time < oldest));
    let first_kept = first_read.map_or(first_young, |first_read| first_read.min(first_young));
    let (old, kept) = copies.split_at(first_kept);
    let Some((oldest_kept, oldest_file)) = kept.first() else { return Ok(Pruned::default()) };
    let mut named = BTreeSet::new();
    for (_, file) in kept {
        let copy = Inventory::read(second, &file.key).await.context("nothing was removed")?;
        named.extend(copy.objects().map(|(key, _)| key.clone()));
    }
    // What came since that one was begun may belong to a copy that is not finished yet. The copier's clock may be ahead
    // of the store's.
    let settled_s = oldest_file.modified_unix_s.min(readers::unix_s(*oldest_kept));
    let mut unnamed = second.list_all("").await?;
    unnamed.retain(|object| {
        // Old probes show whether the lock holds for old objects (H55).
        Item::of(&object.key).is_some_and(|item| item != Item::Probe)
            && !named.contains(&object.key)
            && object.modified_unix_s < settled_s
    });
    let pruned = Pruned {
        copies: old.len(),
        objects: unnamed.len(),
        bytes: unnamed.iter().chain(old.iter().map(|(_, file)| file)).map(|object| object.size_bytes).sum(),
        copies_kept: kept.len(),
        oldest_kept: Some(*oldest_kept),
        copies_spared: first_young - first_kept,
    };
    if !is_dry {
        let refused =
            "not all is removed; pruning needs a key that may delete, and a lock rule of the bucket lifted meanwhile";
        // In this order no copy is ever there without its objects.
        second.delete_all(old.iter().map(|(_, file)| file.key.clone())).await.context(refused)?;
        second.delete_all(unnamed.into_iter().map(|object| object.key)).await.context(refused)?;
        second.delete_all(spent_numbers(second, *oldest_kept).await?).await.context(refused)?;
        second.delete_all(needs.spent_notes).await.context(refused)?;
    }
    Ok(pruned)
}

/// Keys of the lowest numbers, whose copies were begun before `oldest_kept`. The highest stays: the next copy counts on
/// from there (H100).
async fn spent_numbers(second: &ObjectStore, oldest_kept: Timestamp) -> anyhow::Result<Vec<String>> {
    let listed = numbers::listed(second).await?;
    let (mut low, mut high) = (0, listed.len().saturating_sub(1));
    while low < high {
        let middle = low.midpoint(high);
        let began_at: Timestamp = Numbered::read(second, listed[middle]).await?.began_at.parse()?;
        if began_at < oldest_kept { low = middle + 1 } else { high = middle }
    }
    Ok(listed[..low].iter().copied().map(numbered_key).collect())
}
