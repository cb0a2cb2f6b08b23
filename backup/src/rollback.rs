//! Detects that the primary store has returned to an earlier state, as after the restore of a machine's snapshot (H56).
//!
//! ```text
//! backup-markers/SERIES/NUMBER-RANDOM    in the primary store; its content is not read
//! ```
//!
//! A backup creates a marker after it has read its last object, and its inventory names that marker. A store that has
//! the marker, or a later one of its series, therefore descends from the state that the backup contains. Any other
//! store may reuse the backup's object names for other content, so the next backup must not build on it.
//!
//! Each repository has its own series, and each rollback begins a new one.

use anyhow::{anyhow, ensure};
use ogel_object_store::{ObjectStore, StoreError};
use pageserver::keyspace::Timestamp;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::inventory::Inventory;

const MARKERS: &str = "backup-markers";
/// A rollback or a loss of backups is reported for this time after its detection.
pub const REPORTED_FOR_US: i64 = 7 * 86_400 * 1_000_000;
/// An inventory lists at most this many rollbacks.
const MAX_RECORDED: usize = 100;

/// A rollback of the primary store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rollback {
    /// When a backup detected it (RFC 3339).
    pub detected_at: String,
    /// When the last backup of the abandoned history started (RFC 3339).
    pub last_abandoned_backup: String,
}

impl Rollback {
    pub fn describe(&self) -> String {
        let Self { detected_at, last_abandoned_backup: backup } = self;
        format!(
            "a rollback of the cluster's object store was detected at {detected_at}: the backup of {backup} may \
             contain changes that the cluster has lost, which later backups omit; hint: to recover them, restore that \
             backup into a new directory (--at {backup}) before that backup is pruned"
        )
    }
}

/// The warning about the last of these rollbacks, if it is recent.
pub fn warning(rollbacks: &[Rollback], now: Timestamp) -> Option<String> {
    let last = rollbacks.last()?;
    let detected_at: Timestamp = last.detected_at.parse().ok()?;
    (now.0 - detected_at.0 < REPORTED_FOR_US).then(|| last.describe())
}

/// The rollbacks up to and including the one that has abandoned this backup.
pub fn after(abandoned: Inventory, now: Timestamp) -> Vec<Rollback> {
    let mut all = abandoned.rollbacks;
    all.push(Rollback { detected_at: now.to_string(), last_abandoned_backup: abandoned.began_at });
    all.split_off(all.len().saturating_sub(MAX_RECORDED))
}

/// An inventory's reference to its marker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    series: String,
    number: u64,
    /// Distinguishes the markers that two histories create with the same number.
    random: String,
    /// That of the inventory for which it was created. A backup with the same objects needs no new marker.
    fingerprint: String,
}

fn random_text() -> anyhow::Result<String> {
    let bytes = ring::rand::generate::<[u8; 8]>(&SystemRandom::new());
    Ok(hex::encode(bytes.map_err(|_| anyhow!("could not generate random bytes"))?.expose()))
}

impl Marker {
    fn key(&self) -> String {
        format!("{MARKERS}/{}/{:010}-{}", self.series, self.number, self.random)
    }

    /// The numbers and keys of the markers of its series.
    async fn list_series(&self, store: &ObjectStore) -> Result<Vec<(u64, String)>, StoreError> {
        let number = |key: &str| key.rsplit('/').next()?.split_once('-')?.0.parse().ok();
        let listed = store.list_all(&format!("{MARKERS}/{}", self.series)).await?;
        Ok(listed.into_iter().filter_map(|object| Some((number(&object.key)?, object.key))).collect())
    }

    async fn is_lost(&self, store: &ObjectStore) -> Result<bool, StoreError> {
        match store.head(&self.key()).await {
            Err(StoreError::NotFound { .. }) => {
                Ok(self.list_series(store).await?.iter().all(|(number, _)| *number <= self.number))
            }
            found => found.map(|_| false),
        }
    }
}

/// Whether the store was rolled back to a state before this backup. False for a backup that has no marker.
pub async fn is_abandoned(store: &ObjectStore, backup: &Inventory) -> Result<bool, StoreError> {
    match &backup.marker {
        Some(marker) => marker.is_lost(store).await,
        None => Ok(false),
    }
}

/// Gives a marker to a backup that has read all its objects, and that builds on `before`.
///
/// A store that is full or read-only must still be backed up. In that case, the backup keeps the previous marker, and
/// the result is a warning.
pub async fn mark(
    store: &ObjectStore,
    before: Option<&Inventory>,
    backup: &mut Inventory,
) -> anyhow::Result<Option<String>> {
    let (previous, fingerprint) = (before.and_then(|before| before.marker.as_ref()), backup.fingerprint());
    backup.marker = previous.cloned();
    let mut next = Marker { series: random_text()?, number: 1, random: random_text()?, fingerprint };
    let mut obsolete = Vec::new();
    if let Some(previous) = previous {
        if previous.fingerprint == next.fingerprint {
            return Ok(None);
        }
        ensure!(
            !previous.is_lost(store).await?,
            "could not back up {}: it was rolled back during the backup; hint: repeat the backup",
            store.url()
        );
        let listed = previous.list_series(store).await?;
        next.number = listed.iter().map(|(number, _)| *number).fold(previous.number, u64::max) + 1;
        next.series.clone_from(&previous.series);
        // The previous marker stays, because a listing may not show the new one yet.
        obsolete.extend(listed.into_iter().filter(|(number, _)| *number < previous.number).map(|(_, key)| key));
    }
    let written = async {
        store.put_new(&next.key(), "\n").await?;
        backup.marker = Some(next);
        store.delete_all(obsolete).await
    };
    Ok(written.await.err().map(|error| {
        format!(
            "could not update {MARKERS}/ in the cluster's object store, so backups may not detect a rollback: \
             {error}; hint: let the backup service create and delete objects there"
        )
    }))
}
