//! What was whole at one time: the content of a file in `copies/`, with which a restore begins (H54).
//!
//! ```text
//! copy-of.json            {"version": 1, "id": identity of the first store}
//! copies/TIME.json.zst    an Inventory; TIME is its `began_at` with `-` for `:`
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufWriter, Write},
};

use anyhow::{Context, ensure};
use ogel_ids::{Lsn, ObjectStoreId, TenantId, TimelineId};
use ogel_object_store::{ObjectInfo, ObjectStore, StoreError, item};
use pageserver::{keyspace::Timestamp, stored_version};
use ring::digest;
use serde::{Deserialize, Serialize};

use crate::{
    rollback::{Marker, Rollback},
    variants::{self, Variants},
};

/// Version 2 can name increments of WAL, and has checksums.
const VERSION: u32 = 2;
/// Written only if there are variants, in whose place an earlier release would restore other content.
const VERSION_WITH_VARIANTS: u32 = 3;
/// Longest list in [`Inventory::extends`]: one day of backups by default.
const MAX_EXTENDS: usize = 96;
/// Folder of the inventories.
pub const COPIES: &str = "copies";
/// The object that makes a store a second one, and says of which.
const COPY_OF: &str = "copy-of.json";
const ENDING: &str = ".json.zst";
/// Of the compressed object. A bucket accepts no more in one request.
const MAX_BYTES: u64 = 5 << 30;
const LEVEL: i32 = 3;

/// Sizes by key.
pub type Objects = BTreeMap<String, u64>;

/// What is wrong with objects, by key.
pub type Defects = BTreeMap<String, String>;

/// The only timeline that a problem concerns, if there is one, and the message.
pub type Problem = (Option<TimelineId>, String);

/// All objects of one copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    version: u32,
    /// What was committed before is in it, unless `problems` say otherwise. RFC 3339.
    pub began_at: String,
    /// What it lacks, or has in an older state, in words.
    pub problems: Vec<String>,
    /// The `problems` that concern only one timeline. `None` in the backups of releases up to 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeline_problems: Option<BTreeMap<TimelineId, Vec<String>>>,
    /// No log of the cluster will ever go on. The copy's number says so in the store.
    #[serde(skip)]
    pub has_last_ends: bool,
    /// The catalogs.
    pub control: Objects,
    pub tenants: BTreeMap<TenantId, Tenant>,
    /// CRC-32C of the objects whose format has no complete checksum.
    #[serde(default)]
    pub checksums: BTreeMap<String, u32>,
    /// The objects that neither store had intact. Each has an entry in `problems`.
    #[serde(default)]
    pub corrupt: Defects,
    /// Timelines that may have been created after the catalogs were read.
    #[serde(default)]
    pub newer_than_catalog: Vec<TimelineId>,
    /// The `began_at` of earlier backups, newest first. Counting from this one, each backup names only objects that the
    /// next in the list names, or that were created after it. That saves `prune` from reading most inventories.
    #[serde(default)]
    pub extends: Vec<String>,
    /// The wrapped encryption keys of the cluster and of all tenants, including deleted ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: Objects,
    /// Whether all objects that contain user data are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_encrypted: bool,
    /// Its marker in the primary store. `None` in the backups of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marker: Option<Marker>,
    /// The rollbacks before this backup, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rollbacks: Vec<Rollback>,
    /// The objects that are not stored under their keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variants: Variants,
    /// The keys of the extension bundles that the catalogs need.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub needed_bundles: BTreeSet<String>,
}

/// A tenant's part of an [`Inventory`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant {
    pub claims: Objects,
    pub timelines: BTreeMap<TimelineId, Entry>,
}

/// A timeline's part of an [`Inventory`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The end of its log as safekeepers told it, if the objects reach there. While they tell the same, the entry holds
    /// for the next copy.
    pub stored_lsn: Option<Lsn>,
    pub ancestor: Option<TimelineId>,
    /// Those for which its manifest keeps history.
    pub branches: BTreeSet<TimelineId>,
    pub objects: Objects,
    /// Describes archived WAL that is left out because it follows a gap.
    #[serde(skip)]
    pub wal_gap: Option<String>,
    /// The first retained segment that is missing, although the pages are past it.
    #[serde(skip)]
    pub wal_hole: Option<Lsn>,
    /// The numbers of the keys that encrypt its objects. `None` in the backups of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_numbers: Option<BTreeSet<u32>>,
    /// Whether all its layers and WAL are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_encrypted: bool,
}

impl Inventory {
    pub fn empty(began_at: Timestamp) -> Self {
        let began_at = began_at.to_string();
        let (problems, control, tenants, checksums, corrupt, newer_than_catalog, extends) = Default::default();
        Self {
            version: VERSION,
            began_at,
            problems,
            timeline_problems: Some(BTreeMap::new()),
            has_last_ends: false,
            control,
            tenants,
            checksums,
            corrupt,
            newer_than_catalog,
            extends,
            keys: Objects::new(),
            is_encrypted: false,
            marker: None,
            rollbacks: Vec::new(),
            variants: Variants::new(),
            needed_bundles: BTreeSet::new(),
        }
    }

    pub fn add_problems(&mut self, problems: impl IntoIterator<Item = Problem>) {
        for (timeline, message) in problems {
            if let Some((all, timeline)) = self.timeline_problems.as_mut().zip(timeline) {
                all.entry(timeline).or_default().push(message.clone());
            }
            self.problems.push(message);
        }
    }

    /// Whether the backup may lack commits of a timeline. A problem that belongs to no timeline may concern all.
    pub fn is_incomplete(&self, timeline: TimelineId) -> bool {
        let Some(known) = &self.timeline_problems else {
            // Earlier releases name the timeline only in the message.
            return self.problems.iter().any(|text| text.contains(&timeline.to_string()) || !text.contains("timeline"));
        };
        let assigned: BTreeSet<&String> = known.values().flatten().collect();
        known.contains_key(&timeline) || self.problems.iter().any(|problem| !assigned.contains(problem))
    }

    /// Every object with its size.
    pub fn objects(&self) -> impl Iterator<Item = (&String, &u64)> {
        let of_tenants = self
            .tenants
            .values()
            .flat_map(|tenant| tenant.claims.iter().chain(tenant.timelines.values().flat_map(|entry| &entry.objects)));
        self.control.iter().chain(&self.keys).chain(of_tenants)
    }

    pub fn sizes(&self) -> Objects {
        self.sizes_of(|_| true)
    }

    pub fn sizes_of(&self, is_wanted: impl Fn(&String) -> bool) -> Objects {
        self.objects().filter(|(key, _)| is_wanted(key)).map(|(key, size)| (key.clone(), *size)).collect()
    }

    pub fn set_variants(&mut self, variants: Variants) {
        self.version = if variants.is_empty() { VERSION } else { VERSION_WITH_VARIANTS };
        self.variants = variants;
    }

    /// The name of one of its objects in the repository.
    pub fn stored_name(&self, key: &str) -> String {
        variants::stored_name(key, self.variants.get(key))
    }

    /// Equal for backups of one history that have the same objects.
    pub fn fingerprint(&self) -> String {
        let mut fingerprint = digest::Context::new(&digest::SHA256);
        let objects = self.objects().map(|(key, size)| format!("{} {size}\n", self.stored_name(key)));
        let history = self.rollbacks.last().map(|rollback| rollback.last_abandoned_backup.clone());
        objects.chain(history).for_each(|line| fingerprint.update(line.as_bytes()));
        hex::encode(&fingerprint.finish().as_ref()[..16])
    }

    pub fn mark_as_extension_of(&mut self, before: &Inventory) {
        self.extends = std::iter::once(&before.began_at).chain(&before.extends).take(MAX_EXTENDS).cloned().collect();
    }

    pub fn key(&self) -> String {
        key(&self.began_at)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut packer = zstd::Encoder::new(Vec::new(), LEVEL).expect("the level is one of zstd's");
        packer.include_checksum(true).expect("zstd has checksums");
        // The text is not held in memory, because it is many times as long as the object.
        let mut text = BufWriter::new(&mut packer);
        serde_json::to_writer(&mut text, self).expect("numbers and texts are always JSON");
        let flushed = text.flush();
        drop(text);
        flushed.and_then(|()| packer.finish()).expect("memory is written to")
    }

    pub fn from_json(text: &[u8]) -> anyhow::Result<Self> {
        stored_version::of_json(text, 1..=VERSION_WITH_VARIANTS)?;
        Ok(serde_json::from_slice(text)?)
    }

    pub async fn read(second: &ObjectStore, key: &str) -> anyhow::Result<Self> {
        let packed = second.get(key, MAX_BYTES).await?;
        let text = zstd::decode_all(&packed[..]).map_err(anyhow::Error::from);
        text.and_then(|text| Self::from_json(&text))
            .with_context(|| format!("could not read {key} of {}", second.url()))
    }
}

/// That of the copy that was begun then.
pub fn key(began_at: &str) -> String {
    format!("{COPIES}/{}{ENDING}", began_at.replace(':', "-"))
}

/// When the copy with this key was begun; none for other keys.
pub fn time_of(key: &str) -> Option<Timestamp> {
    let (day, time) = key.strip_prefix(COPIES)?.strip_prefix('/')?.strip_suffix(ENDING)?.split_once('T')?;
    format!("{day}T{}", time.replace('-', ":")).parse().ok()
}

/// The finished copies, the oldest first.
pub async fn copies(second: &ObjectStore) -> Result<Vec<(Timestamp, ObjectInfo)>, StoreError> {
    let listed = second.list_all(COPIES).await?;
    let mut copies: Vec<_> = listed.into_iter().filter_map(|object| Some((time_of(&object.key)?, object))).collect();
    copies.sort_by_key(|(time, _)| *time);
    Ok(copies)
}

/// The inventory of the latest of these backups. If that is corrupt, it tries the two before it.
pub async fn latest_intact(
    repository: &ObjectStore,
    backups: &[(Timestamp, ObjectInfo)],
) -> anyhow::Result<Option<Inventory>> {
    for (_, file) in backups.iter().rev().take(3) {
        match Inventory::read(repository, &file.key).await {
            Err(error) if !error.is::<StoreError>() => {}
            read => return read.map(Some),
        }
    }
    Ok(None)
}

#[derive(Serialize, Deserialize)]
struct CopyOf {
    version: u32,
    id: ObjectStoreId,
}

/// Whose copies a store holds; none if it is no second store.
pub async fn original_of(second: &ObjectStore) -> anyhow::Result<Option<ObjectStoreId>> {
    let text = match second.get(COPY_OF, 4096).await {
        Err(StoreError::NotFound { .. }) => return Ok(None),
        text => text?,
    };
    let found: CopyOf = serde_json::from_slice(&text).with_context(|| format!("{COPY_OF} is corrupt"))?;
    Ok(Some(found.id))
}

/// Refuses a store that is somebody else's, and tells whether it is `first`'s second one already. Nothing is written. A
/// restored cluster has the names of its original for other objects, so two must never share one (H56).
pub async fn is_bound(second: &ObjectStore, first: ObjectStoreId) -> anyhow::Result<bool> {
    let (url, original) = (second.url(), original_of(second).await?);
    ensure!(
        original.is_none_or(|original| original == first),
        "{url} contains the backups of another cluster, possibly the one that this cluster was restored from; \
         nothing was copied: set OGEL_SECOND_REMOTE to an empty bucket or prefix"
    );
    ensure!(
        original.is_some() || second.identity().await?.is_none(),
        "{url} is the primary object store of a cluster; nothing was copied: set OGEL_SECOND_REMOTE to an empty \
         bucket or prefix"
    );
    // The stores of early releases have no identity.
    ensure!(
        original.is_some() || second.folders(item::TENANTS).await?.is_empty(),
        "{url} is not empty, and `ogel backup prune` would remove its contents; nothing was copied: set \
         OGEL_SECOND_REMOTE to an empty bucket or prefix"
    );
    Ok(original.is_some())
}

/// Makes a store `first`'s second one.
pub async fn bind(second: &ObjectStore, first: ObjectStoreId) -> anyhow::Result<()> {
    let text = serde_json::to_vec(&CopyOf { version: 1, id: first })?;
    Ok(second.put_new(COPY_OF, text).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wording_of_a_problem_matters_only_in_released_backups() {
        let [main, dev] = [1, 2].map(|number| TimelineId::from_bytes([number; 16]));
        let incomplete = |backup: &Inventory| {
            let stored: Inventory = serde_json::from_value(serde_json::json!(backup)).expect("parsed");
            [main, dev].map(|timeline| stored.is_incomplete(timeline))
        };
        let mut backup = Inventory::empty(Timestamp::now());
        backup.add_problems([(Some(dev), "some WAL is missing".to_owned())]);
        assert_eq!(incomplete(&backup), [false, true]);
        backup.problems.push("no majority responded (could not list the timelines)".into());
        assert_eq!(incomplete(&backup), [true, true]);

        (backup.timeline_problems, backup.problems) = (None, vec![format!("timeline {dev} is omitted")]);
        assert_eq!(incomplete(&backup), [false, true]);
        backup.problems.push("the primary object store has lost control/main".into());
        assert_eq!(incomplete(&backup), [true, true]);
    }
}
