//! Which objects of a store that is in use belong together now.

use std::collections::{BTreeMap, BTreeSet};

use ogel_ids::{Generation, Lsn, TenantId, TimelineId};
use ogel_object_store::{
    ObjectInfo, ObjectStore, StoreError,
    encryption::split_key_number,
    item::{self, EXTENSIONS, Item, wal},
};
use pageserver::{
    manifest::{Manifest, TimelineState},
    remote::{
        AttachError,
        layout::{self, LogPlace},
        manifest_log,
    },
};

use super::{
    inventory::{Entry, Objects},
    keys, needed_bundles, wal_names,
};

/// Folder of all catalogs.
const CATALOGS: &str = "control";

/// How much is taken on trust.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Every timeline is found by listings, and looked at.
    Everything,
    /// Only those are looked at whose log has grown since the copy before.
    Changes,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// It has changed while it was looked at: look again.
    #[error("{0} is missing")]
    Gone(String),
    /// Nobody can use it as it is.
    #[error("{0}")]
    Damaged(String),
    /// A store does not answer, or refuses.
    #[error(transparent)]
    Store(StoreError),
}

impl From<StoreError> for SurveyError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotFound { key } => Self::Gone(key),
            StoreError::AlreadyExists { key } => {
                Self::Damaged(format!("{key} differs between the source and the destination store"))
            }
            other => Self::Store(other),
        }
    }
}

impl From<AttachError> for SurveyError {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::Store(error) => error.into(),
            other => Self::Damaged(other.to_string()),
        }
    }
}

fn sizes(listed: Vec<ObjectInfo>) -> Objects {
    listed.into_iter().map(|object| (object.key, object.size_bytes)).collect()
}

/// The state of all catalogs in a store.
pub struct Catalogs {
    pub objects: Objects,
    pub problems: Vec<String>,
    /// The keys of the extension bundles that a catalog needs. Those that `objects` lacks are lost.
    pub needed_bundles: BTreeSet<String>,
}

/// Of each catalog the newest object that has all of it, and the changes behind that, up to the first one that is missing. Also returns the problem
/// of each catalog that has lost one. Includes the extension bundles.
pub async fn catalogs(store: &ObjectStore) -> Result<Catalogs, SurveyError> {
    let mut logs = BTreeMap::<String, Vec<(u32, String, u64)>>::new();
    let listed = sizes(store.list_all(CATALOGS).await?);
    let references: Vec<_> = listed.keys().filter(|key| item::referenced_bundle(key).is_some()).cloned().collect();
    for (key, size) in listed {
        let Some((folder, name)) = key.rsplit_once('/').filter(|_| Item::of(&key) == Some(Item::Catalog)) else {
            continue;
        };
        if let Some(number) = name.split('.').next().and_then(|number| number.parse().ok()) {
            logs.entry(folder.to_owned()).or_default().push((number, key.clone(), size));
        }
    }
    let (mut objects, mut problems) = (Objects::new(), Vec::new());
    for (folder, log) in logs {
        let base = log.iter().rposition(|(_, key, _)| !key.ends_with(".wal"));
        let Some(base) = base else {
            // A listing may be late.
            let missing = format!("{folder}/{:08}.base", log[0].0.saturating_sub(1));
            match store.head(&missing).await {
                Ok(_) => return Err(SurveyError::Gone(missing)),
                Err(StoreError::NotFound { .. }) => {
                    problems.push(format!("the primary object store has lost the base snapshot of {folder}"))
                }
                Err(error) => return Err(error.into()),
            }
            continue;
        };
        if log.get(base + 1).is_some_and(|(number, ..)| *number == log[base].0) {
            // Two control planes raced for this number. The one that restores the catalog determines the winner.
            objects.extend(log.into_iter().map(|(_, key, size)| (key, size)));
            continue;
        }
        let gapless = log[base..].iter().zip(log[base].0..).take_while(|((number, ..), expected)| number == expected);
        let whole = gapless.clone().count();
        objects.extend(gapless.map(|((_, key, size), _)| (key.clone(), *size)));
        if base + whole < log.len() {
            // A listing may be late.
            let missing = format!("{folder}/{:08}.wal", log[base + whole - 1].0 + 1);
            match store.head(&missing).await {
                Ok(_) => {}
                Err(StoreError::NotFound { .. }) => problems.push(format!(
                    "the primary object store has lost {missing}, so later catalog changes are missing; restart the \
                     control plane to upload the catalog again"
                )),
                Err(error) => return Err(error.into()),
            }
        }
    }
    // A bundle is stored before a catalog names it, so this listing comes last.
    objects.extend(
        sizes(store.list_all(EXTENSIONS).await?).into_iter().filter(|(key, _)| Item::of(key) == Some(Item::Extension)),
    );
    let needed_bundles = needed_bundles::find(store, &references, &mut objects).await?;
    Ok(Catalogs { objects, problems, needed_bundles })
}

/// A tenant's claims. They have no gaps and never go, so those behind the known ones are asked for by name.
pub async fn claims(store: &ObjectStore, tenant: TenantId, known: &mut Objects) -> Result<Generation, StoreError> {
    if known.is_empty() {
        *known = sizes(store.list_all(&layout::claims(tenant)).await?);
    }
    let mut newest = newest_generation(known);
    loop {
        match store.head(&layout::claim(tenant, Generation(newest.0 + 1))).await {
            Ok(claim) => known.insert(claim.key, claim.size_bytes),
            Err(StoreError::NotFound { .. }) => return Ok(newest),
            Err(error) => return Err(error),
        };
        newest.0 += 1;
    }
}

/// That of the last of these claims.
pub fn newest_generation(claims: &Objects) -> Generation {
    let numbers = claims.keys().filter_map(|key| u32::from_str_radix(key.rsplit('/').next()?, 16).ok());
    Generation(numbers.max().unwrap_or(0))
}

/// A timeline to look at.
pub struct Subject<'a> {
    pub store: &'a ObjectStore,
    pub tenant: TenantId,
    pub timeline: TimelineId,
    /// Where safekeepers say that its log ends.
    pub stored_lsn: Option<Lsn>,
    /// Whether a safekeeper has the timeline, and so can still close a gap in its WAL.
    pub is_archiving: bool,
}

impl Subject<'_> {
    /// What it consists of; none if it does not exist, or is being deleted. `before` is what the second store has of it.
    pub async fn entry(
        &self,
        claims: &mut Objects,
        before: Option<&Entry>,
        depth: Depth,
    ) -> Result<Option<Entry>, SurveyError> {
        let (store, tenant, timeline) = (self.store, self.tenant, self.timeline);
        let generation = self::claims(store, tenant, claims).await?;
        let notes = self.notes().await?;
        let Some(loaded) = manifest_log::load_current(store, tenant, timeline, generation).await? else {
            return Ok(None);
        };
        if loaded.last.generation > generation {
            self::claims(store, tenant, claims).await?;
        }
        let manifest = &loaded.manifest;
        if manifest.state == TimelineState::Deleting {
            return Ok(None);
        }
        let mut objects = self.wal(before.filter(|_| depth == Depth::Changes), manifest).await?;
        if self.notes().await? != notes {
            return Err(SurveyError::Gone(format!("some WAL of timeline {timeline}")));
        }
        let size = u64::from(manifest.wal_segment_size);
        if let Some(before) = before {
            let floor = notes.keys().filter_map(|key| wal::floor_of(key)).max().unwrap_or(Lsn::INVALID);
            objects.extend(lost_wal(&before.objects, &objects, manifest, floor));
        }
        // WAL after a temporary gap is left for the next backup, even if the pages are after the gap (H145).
        if let Some(gap) = wal::temporary_gap(objects.keys().chain(notes.keys()), size).filter(|_| self.is_archiving) {
            objects.retain(|key, _| wal::segment_of(key, size) <= Some(gap));
        }
        let end = wal_names::archive_end(objects.keys(), manifest.disk_consistent_lsn, size);
        objects.retain(|key, _| wal_names::end_of(key, size).is_some());
        // No branch reads the last WAL of a retired timeline, which a recovery may have given up.
        let needs_wal = manifest.ceiling() > manifest.disk_consistent_lsn;
        let wal_gap = wal_names::cut_at_gap(&mut objects, manifest.disk_consistent_lsn, size).filter(|_| needs_wal);
        let stored_lsn = self.stored_lsn.filter(|told| !needs_wal || *told <= end.unwrap_or(manifest.start_lsn));
        objects.extend(notes);
        let wal_hole = end.and_then(|end| wal_names::holes(&objects, (manifest.start_lsn, end), size).first().copied());
        objects.extend(self.log(loaded.places()).await?);
        let layer = |name| layout::layer(tenant, timeline, name);
        objects.extend(manifest.layers.values().map(|desc| (layer(desc.name), desc.size_bytes)));
        for item in [Item::ControlFile, Item::WalPrefix].into_iter().filter(|_| manifest.has_creation_files()) {
            let object = store.locate(&item.of_timeline(tenant, timeline)).await?;
            objects.insert(object.key, object.size_bytes);
        }
        let ancestor = manifest.ancestor.map(|ancestor| ancestor.timeline);
        let is_wal = |key: &&String| matches!(Item::of(key), Some(Item::Segment | Item::Tail | Item::WalPrefix));
        let is_encrypted = manifest.layers.values().all(|desc| desc.key_number > 0)
            && objects.keys().filter(is_wal).all(|key| split_key_number(key).1 > 0);
        Ok(Some(Entry {
            stored_lsn,
            ancestor,
            branches: manifest.branches.keys().copied().collect(),
            key_numbers: Some(keys::numbers_in_use(manifest, &objects)),
            objects,
            wal_gap,
            wal_hole,
            is_encrypted,
        }))
    }

    /// Objects of the kinds that only say something about the others, such as from where on WAL is kept. They hold for the manifest and the WAL that
    /// were seen while they stayed the same.
    async fn notes(&self) -> Result<Objects, StoreError> {
        let data = [Item::Manifest, Item::Layer, Item::ControlFile, Item::WalPrefix, Item::Segment, Item::Tail];
        let mut notes = Objects::new();
        for item in Item::OF_TIMELINES.into_iter().filter(|item| !data.contains(item)) {
            notes.extend(sizes(self.store.list_all(&item.of_timeline(self.tenant, self.timeline)).await?));
        }
        Ok(notes)
    }

    /// Tails are listed first: one goes when its segment has come, which the other listing shows then. That begins
    /// after the contiguous segments of `before`.
    async fn wal(&self, before: Option<&Entry>, manifest: &Manifest) -> Result<Objects, StoreError> {
        let folder = |item: Item| item.of_timeline(self.tenant, self.timeline);
        let tails = sizes(self.store.list_all(&folder(Item::Tail)).await?);
        let (size, range) = (u64::from(manifest.wal_segment_size), (manifest.start_lsn, manifest.disk_consistent_lsn));
        let hole = before.and_then(|before| wal_names::holes(&before.objects, range, size).first().copied());
        let known = before.iter().flat_map(|before| &before.objects);
        let mut wal: Objects = known
            .filter(|(key, _)| {
                Item::of(key) == Some(Item::Segment) && wal_names::end_of(key, size) <= hole.or(Some(Lsn::MAX))
            })
            .map(|(key, size)| (key.clone(), *size))
            .collect();
        wal.extend(sizes(match wal.keys().next_back() {
            Some(last) => self.store.list_after(&folder(Item::Segment), last).await?,
            None => self.store.list_all(&folder(Item::Segment)).await?,
        }));
        wal.extend(tails);
        Ok(wal)
    }

    /// These objects of the manifest's log.
    async fn log(&self, places: Vec<LogPlace>) -> Result<Objects, StoreError> {
        let listed = sizes(self.store.list_all(&layout::manifests(self.tenant, self.timeline)).await?);
        let mut log = Objects::new();
        for place in places {
            let key = layout::manifest(self.tenant, self.timeline, place);
            let size = match listed.get(&key) {
                Some(size) => *size,
                None => self.store.head(&key).await?.size_bytes,
            };
            log.insert(key, size);
        }
        Ok(log)
    }
}

/// The WAL of `before` that is still needed, and that nothing in `listed` has any more. A restore fails without the segment in which a branch
/// begins, and so does a new branch (H53).
fn lost_wal(before: &Objects, listed: &Objects, manifest: &Manifest, floor: Lsn) -> Objects {
    let size = u64::from(manifest.wal_segment_size);
    let place = |key: &str| wal_names::end_of(key, size).map(|end| (end.0.saturating_sub(1) / size, end));
    let there: BTreeSet<(u64, Lsn)> = listed.keys().filter_map(|key| place(key)).collect();
    let beginnings: BTreeSet<u64> = manifest.branches.values().map(|lsn| lsn.segment_number(size)).collect();
    let is_lost = |(number, end): (u64, Lsn)| {
        let is_needed = number >= floor.segment_number(size) || beginnings.contains(&number);
        is_needed && there.range((number, end)..(number + 1, Lsn::INVALID)).next().is_none()
    };
    let lost = before.iter().filter(|(key, _)| place(key).is_some_and(is_lost));
    lost.map(|(key, size)| (key.clone(), *size)).collect()
}

/// The timelines that have a folder.
pub async fn timelines(store: &ObjectStore) -> Result<Vec<(TenantId, TimelineId)>, StoreError> {
    let mut found = Vec::new();
    for tenant in store.folders(layout::TENANTS).await?.iter().filter_map(|name| name.parse().ok()) {
        let names = store.folders(&layout::timelines(tenant)).await?;
        found.extend(names.iter().filter_map(|name| Some((tenant, name.parse().ok()?))));
    }
    Ok(found)
}
