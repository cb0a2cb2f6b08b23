//! The only thing that deletes in a second store. It is run by hand, with another key than the copier's (H53).

use std::{collections::BTreeSet, time::UNIX_EPOCH};

use anyhow::{Context, ensure};
use ogel_object_store::{ObjectStore, item::Item};
use serde::Serialize;

use super::inventory::{self, Inventory};
use crate::keyspace::Timestamp;

const DAY_S: i64 = 86_400;

/// What goes, or would go.
#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    pub copies: usize,
    pub objects: usize,
    pub bytes: u64,
    pub copies_kept: usize,
    pub oldest_kept: Option<Timestamp>,
}

/// Removes copies that are older than `keep_days`, and the objects that only those name. The one that was the newest `keep_days` ago stays, and
/// so the newest of all does.
pub async fn prune(second: &ObjectStore, keep_days: u32, now: Timestamp, is_dry: bool) -> anyhow::Result<Pruned> {
    ensure!(
        inventory::original_of(second).await?.is_some(),
        "{} is no second store, and nothing was removed: check OGEL_SECOND_REMOTE",
        second.url()
    );
    let kept_s = i64::from(keep_days) * DAY_S;
    let copies = inventory::copies(second).await?;
    let first_kept = copies.iter().rposition(|(time, _)| time.0 <= now.0 - kept_s * 1_000_000).unwrap_or(0);
    let (old, kept) = copies.split_at(first_kept);
    let Some((oldest_kept, oldest_file)) = kept.first() else { return Ok(Pruned::default()) };
    let mut named = BTreeSet::new();
    for (_, file) in kept {
        let copy = Inventory::read(second, &file.key).await.context("nothing was removed")?;
        named.extend(copy.objects().map(|(key, _)| key.clone()));
    }
    // What came since that one was begun may belong to a copy that is not finished yet. The copier's clock may be ahead of the store's.
    let began_unix_s = (oldest_kept.0 - Timestamp::from_unix(UNIX_EPOCH).0) / 1_000_000;
    let settled_s = oldest_file.modified_unix_s.min(began_unix_s);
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
    };
    if !is_dry {
        let refused =
            "not all is removed; pruning needs a key that may delete, and a lock rule of the bucket lifted meanwhile";
        // In this order no copy is ever there without its objects.
        second.delete_all(old.iter().map(|(_, file)| file.key.clone())).await.context(refused)?;
        second.delete_all(unnamed.into_iter().map(|object| object.key)).await.context(refused)?;
    }
    Ok(pruned)
}
