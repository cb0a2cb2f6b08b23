//! Delays the deletion of the objects that a running backup still has to copy (H148).
//!
//! ```text
//! backup-markers/holds/TENANT/TIMELINE-ID-RENEWAL-LAYER-SEGMENT    its content is not read
//! ```
//!
//! A backup creates a hold before it reads a timeline's manifest, and renews it under a new name. A deletion waits only
//! for the holds that exist when it becomes due, because a later backup reads a manifest without those objects. So
//! continuous backups do not block deletions, and no clocks are compared.

use std::{collections::BTreeMap, time::Duration};

use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::{
    StoreError,
    item::{Item, wal::hex_number},
};
use tokio::time::{Instant, sleep};

use super::{AttachError, ConfirmError, TenantStore};
use crate::layer::desc::LayerName;

const HOLDS: &str = "backup-markers/holds";
/// How often a backup renews its hold.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// A pageserver removes a hold that it has seen unchanged for this long.
const LIFETIME: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The objects of a timeline that a hold protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    /// The layers up to this generation and sequence number. Later ones are not in the backup's manifest.
    last_layer: u64,
    /// The WAL segments from this one on, as the last 16 digits of its name.
    first_segment: u64,
}

impl Needs {
    /// For a backup that has yet to find out what it needs.
    pub const EVERYTHING: Self = Self { last_layer: u64::MAX, first_segment: 0 };

    /// Covers the layers and WAL segments among these objects.
    pub fn of<'a>(keys: impl Iterator<Item = &'a String>) -> Self {
        keys.fold(Self { last_layer: 0, first_segment: u64::MAX }, |needs, key| Self {
            last_layer: layer_number(key).map_or(needs.last_layer, |number| number.max(needs.last_layer)),
            first_segment: segment_number(key).map_or(needs.first_segment, |number| number.min(needs.first_segment)),
        })
    }

    fn covers(self, key: &str) -> bool {
        self == Self::EVERYTHING
            || layer_number(key).is_some_and(|number| number <= self.last_layer)
            || segment_number(key).is_some_and(|number| number >= self.first_segment)
    }
}

fn name_of(key: &str, item: Item) -> Option<&str> {
    key.rsplit('/').next().filter(|_| Item::of(key) == Some(item))
}

fn layer_number(key: &str) -> Option<u64> {
    let name: LayerName = name_of(key, Item::Layer)?.parse().ok()?;
    Some(u64::from(name.generation.0) << 32 | u64::from(name.sequence))
}

fn segment_number(key: &str) -> Option<u64> {
    hex_number(name_of(key, Item::Segment)?.get(8..24)?)
}

/// One object of a hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    pub timeline: TimelineId,
    /// Random, and the same in all renewals.
    pub id: u64,
    /// The highest one is current.
    pub renewal: u64,
    pub needs: Needs,
}

impl Hold {
    pub fn key(&self, tenant: TenantId) -> String {
        let Self { timeline, id, renewal, needs: Needs { last_layer, first_segment } } = self;
        format!("{HOLDS}/{tenant}/{timeline}-{id:016X}-{renewal:016X}-{last_layer:016X}-{first_segment:016X}")
    }

    fn parse(key: &str) -> Option<Self> {
        let (timeline, numbers) = key.rsplit('/').next()?.split_once('-')?;
        let numbers: Vec<u64> = numbers.split('-').map(hex_number).collect::<Option<_>>()?;
        let [id, renewal, last_layer, first_segment] = numbers[..] else { return None };
        Some(Self { timeline: timeline.parse().ok()?, id, renewal, needs: Needs { last_layer, first_segment } })
    }
}

/// The last listing of a tenant's holds, which all its deletions share. Pure.
#[derive(Debug, Default)]
pub(super) struct KnownHolds {
    listed_at: Option<Instant>,
    /// By id, with the time at which this renewal was first seen.
    current: BTreeMap<u64, (Hold, Instant)>,
}

impl KnownHolds {
    /// Takes a listing that began at `now`, and returns its expired objects.
    fn update(&mut self, mut listed: Vec<Hold>, now: Instant) -> Vec<Hold> {
        listed.sort_by_key(|hold| hold.renewal);
        let since =
            |hold: &Hold| self.current.get(&hold.id).filter(|(known, _)| known == hold).map_or(now, |one| one.1);
        self.current = listed.iter().map(|hold| (hold.id, (*hold, since(hold)))).collect();
        self.listed_at = Some(now);
        listed.retain(|hold| self.current.get(&hold.id).is_some_and(|(_, since)| now - *since >= LIFETIME));
        listed
    }

    /// The ids of the unexpired holds that cover any of these objects.
    fn covering(&self, timeline: TimelineId, keys: &[String]) -> Vec<u64> {
        let unexpired = self.current.values().filter(|(_, since)| self.listed_at < Some(*since + LIFETIME));
        let covers = |hold: &&Hold| hold.timeline == timeline && keys.iter().any(|key| hold.needs.covers(key));
        unexpired.map(|(hold, _)| hold).filter(covers).map(|hold| hold.id).collect()
    }
}

impl TenantStore {
    /// The holds on these objects, according to a listing that began after `since`.
    async fn holds_on(&self, timeline: TimelineId, keys: &[String], since: Instant) -> Result<Vec<u64>, StoreError> {
        let mut known = self.backup_holds.lock().await;
        if known.listed_at <= Some(since) {
            let (now, tenant) = (Instant::now(), self.tenant);
            let listed = self.store.list_all(&format!("{HOLDS}/{tenant}")).await?;
            let expired = known.update(listed.iter().filter_map(|object| Hold::parse(&object.key)).collect(), now);
            if !expired.is_empty() {
                tracing::warn!(%tenant, "a backup has stopped renewing its hold; resuming deletions");
                self.store.delete_all(expired.iter().map(|hold| hold.key(tenant)).collect::<Vec<_>>()).await?;
            }
        }
        Ok(known.covering(timeline, keys))
    }

    /// Whether a backup needs any of these objects now. For deletions that a later pass repeats.
    pub async fn is_held_by_backup(&self, timeline: TimelineId, keys: &[String]) -> Result<bool, StoreError> {
        Ok(!keys.is_empty() && !self.holds_on(timeline, keys, Instant::now()).await?.is_empty())
    }

    /// Deletes layers that no durable manifest names, once the running backups have copied them. If the tenant changes
    /// its owner meanwhile, they are left to the next one as orphans. Returns whether they were deleted.
    pub async fn delete_after_backups(&self, timeline: TimelineId, keys: &[String]) -> Result<bool, AttachError> {
        let mut awaited = self.holds_on(timeline, keys, Instant::now()).await?;
        let has_waited = !awaited.is_empty();
        while !awaited.is_empty() {
            let since = Instant::now();
            sleep(POLL_INTERVAL).await;
            if self.failure().is_some() {
                return Ok(false);
            }
            let current = self.holds_on(timeline, keys, since).await?;
            awaited.retain(|id| current.contains(id));
        }
        if has_waited {
            match self.confirm().await {
                Err(ConfirmError::Fenced(_)) => return Ok(false),
                confirmed => confirmed?,
            }
        }
        self.store.delete_all(keys.to_vec()).await?;
        Ok(true)
    }
}
