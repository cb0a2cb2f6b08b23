//! The only thing that deletes in a second store. In a locked store it needs another key than the copier's (H53).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use futures::TryStreamExt;
use ogel_object_store::{ObjectInfo, ObjectStore, StoreError, item::Item};
use ogel_service::observed_time::ObservedTime;
use ogel_storage_api::restore::numbered_key;
use pageserver::{keyspace::Timestamp, stored_version::VersionError};
use serde::Serialize;

use super::{
    age::{self, is_older},
    inventory::{self, Inventory},
    numbers::{self, Numbered},
    readers, variants, verify,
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
    /// Those of `copies_kept` that are old enough by the system clock, but not by observed time.
    pub copies_deferred: usize,
    /// One entry for each corrupt inventory that was encountered, and one if no complete backup would remain.
    pub problems: Vec<String>,
}

/// What the inventories that were read say.
#[derive(Default)]
struct References {
    named: BTreeSet<String>,
    /// By key of an inventory: whether it is intact.
    read: BTreeMap<String, bool>,
    /// By key of an inventory: the key of the one that it extends.
    extends: BTreeMap<String, String>,
    /// The keys of the inventories that have no problem.
    complete: BTreeSet<String>,
    problems: Vec<String>,
}

impl References {
    /// Returns whether the inventory is intact. A corrupt one cannot be restored, so it protects no objects.
    async fn read(&mut self, second: &ObjectStore, key: &str) -> anyhow::Result<bool> {
        if let Some(is_intact) = self.read.get(key) {
            return Ok(*is_intact);
        }
        let read = Inventory::read(second, key).await;
        self.read.insert(key.to_owned(), read.is_ok());
        match read {
            Ok(copy) => {
                self.complete.extend(copy.problems.is_empty().then(|| key.to_owned()));
                self.named.extend(copy.objects().map(|(key, _)| copy.stored_name(key)));
                let earlier = copy.extends.iter().map(|began_at| inventory::key(began_at));
                self.extends.extend(std::iter::once(key.to_owned()).chain(earlier.clone()).zip(earlier));
            }
            Err(error)
                if error.is::<StoreError>() || matches!(error.downcast_ref(), Some(VersionError::Future { .. })) =>
            {
                return Err(error.context("nothing was removed"));
            }
            Err(error) => self.problems.push(format!("{error:#}; this backup cannot be restored: delete that object")),
        }
        Ok(self.read[key])
    }

    /// The position of the newest complete backup; 0 if there is none.
    async fn last_complete(&mut self, second: &ObjectStore, all: &[(Timestamp, ObjectInfo)]) -> anyhow::Result<usize> {
        for (position, (_, file)) in all.iter().enumerate().rev() {
            if self.read(second, &file.key).await? && self.complete.contains(&file.key) {
                return Ok(position);
            }
        }
        Ok(0)
    }

    /// Afterwards each object of the `kept` backups is either named, or newer than the oldest of them.
    async fn cover(&mut self, second: &ObjectStore, kept: &[(Timestamp, ObjectInfo)]) -> anyhow::Result<()> {
        for (_, file) in kept.iter().rev() {
            if !self.extends.contains_key(&file.key) {
                self.read(second, &file.key).await?;
            }
        }
        let mut covered = BTreeSet::new();
        for (_, file) in kept {
            let is_implied = self.extends.get(&file.key).is_some_and(|earlier| covered.contains(earlier));
            if is_implied || self.read(second, &file.key).await? {
                covered.insert(file.key.clone());
            }
        }
        Ok(())
    }
}

/// Removes copies that are older than `keep_days`, and the objects that only those name. The one that was the newest
/// `keep_days` ago stays, and so the newest of all does. So do those that another cluster reads (H99). Age is
/// observed time, so that a wrong `now` removes nothing early.
pub async fn prune(second: &ObjectStore, keep_days: u32, now: Timestamp, is_dry: bool) -> anyhow::Result<Pruned> {
    prune_at(second, keep_days, (now, age::observed), is_dry).await
}

/// Like [`prune`], but trusts that `now` is right.
pub async fn prune_by_clock(
    second: &ObjectStore,
    keep_days: u32,
    now: Timestamp,
    is_dry: bool,
) -> anyhow::Result<Pruned> {
    prune_at(second, keep_days, (now, |_, now| ObservedTime::trusting(age::system_time(now))), is_dry).await
}

/// Derives the observed time from the times of the backups and the current time.
type Observe = fn(&[Timestamp], Timestamp) -> ObservedTime;

async fn prune_at(
    second: &ObjectStore,
    keep_days: u32,
    (now, observe): (Timestamp, Observe),
    is_dry: bool,
) -> anyhow::Result<Pruned> {
    ensure!(
        inventory::original_of(second).await?.is_some(),
        "{} is not a backup repository, and nothing was removed: check OGEL_SECOND_REMOTE",
        second.url()
    );
    let kept_s = i64::from(keep_days) * DAY_S;
    let copies = inventory::copies(second).await?;
    let observed = &observe(&Vec::from_iter(copies.iter().map(|(time, _)| *time)), now);
    let by_clock = copies.iter().rposition(|(time, _)| time.0 <= now.0 - kept_s * 1_000_000).unwrap_or(0);
    let is_old = |time: Timestamp| is_older(observed, age::system_time(time), kept_s);
    let first_young = copies.iter().take(by_clock + 1).rposition(|(time, _)| is_old(*time)).unwrap_or(0);
    let needs = readers::needs(second, observed).await?;
    let first_read = needs.oldest_copy.map(|oldest| copies.partition_point(|(time, _)| *time < oldest));
    let mut first_kept = first_read.map_or(first_young, |first_read| first_read.min(first_young));
    let (copies_spared, mut references) = (first_young - first_kept, References::default());
    // The oldest backup that stays must be restorable: it may be the only one.
    while first_kept > 0 && !references.read(second, &copies[first_kept].1.key).await? {
        first_kept -= 1;
    }
    let last_complete = if first_kept > 0 { references.last_complete(second, &copies).await? } else { 0 };
    if last_complete < first_kept {
        references.problems.push(format!(
            "{} expired backups are kept, because all later ones are incomplete; hint: `ogel backup create` reports \
             what they lack",
            first_kept - last_complete
        ));
        first_kept = last_complete;
    }
    let (old, kept) = copies.split_at(first_kept);
    let Some((oldest_kept, oldest_file)) = kept.first() else { return Ok(Pruned::default()) };
    references.cover(second, kept).await?;
    let References { named, problems, .. } = references;
    ensure!(!named.is_empty(), "no backup has an intact inventory, and nothing was removed: {}", problems.join("; "));
    // What came since that one was begun may belong to a copy that is not finished yet. The copier's clock may be ahead
    // of the store's.
    let settled_s = oldest_file.modified_unix_s.min(readers::unix_s(*oldest_kept));
    let is_unnamed = |object: &ObjectInfo| {
        let key = verify::replaced_key(&object.key).unwrap_or(&object.key);
        // Old probes show whether the lock holds for old objects (H55).
        Item::of(variants::key_of(key)).is_some_and(|item| item != Item::Probe)
            && !named.contains(key)
            && object.modified_unix_s < settled_s
    };
    let unnamed = second.list("").map_ok(|page| Vec::from_iter(page.into_iter().filter(is_unnamed)));
    let unnamed = unnamed.try_concat().await?;
    let pruned = Pruned {
        copies: old.len(),
        objects: unnamed.len(),
        bytes: unnamed.iter().chain(old.iter().map(|(_, file)| file)).map(|object| object.size_bytes).sum(),
        copies_kept: kept.len(),
        oldest_kept: Some(*oldest_kept),
        copies_spared,
        copies_deferred: by_clock - first_young,
        problems,
    };
    if !is_dry {
        let refused = "could not remove all expired objects; pruning requires a key with permission to delete, and any bucket \
             lock must be lifted while it runs";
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
