//! `pageserver check`: everything that pageservers keep in an object store. WAL there is the safekeepers': `safekeeper archive check`.

mod contents;
mod continuation;
mod deep;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use ogel_ids::{Generation, TenantId, TimelineId};
use ogel_object_store::{
    ObjectInfo, ObjectStore,
    item::{self, Item},
};
use ogel_storage_api::store::Contents;
use serde::Serialize;

use crate::{
    layer::desc::LayerDesc,
    manifest::Manifest,
    remote::{
        AttachError,
        claim::Claim,
        layout::{self, LogPlace},
        manifest_log,
        wal_floor::{Floor, MAX_FLOOR_BYTES},
    },
};

/// What nobody names is left alone this long: an upload may be under way.
const ORPHAN_AGE_S: i64 = 24 * 3600;
/// Longest claim that is read.
const MAX_CLAIM_BYTES: u64 = 64 << 10;

/// What was found.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub tenants: u64,
    pub timelines: u64,
    pub objects: u64,
    pub bytes: u64,
    pub layers_read: u64,
    /// When the newest object was written.
    #[serde(skip)]
    newest_s: i64,
    /// For [`Report::check_wal`], without their layers.
    #[serde(skip)]
    manifests: Vec<Manifest>,
    /// What is wrong, by object.
    pub problems: Vec<Problem>,
    /// What is there, and what for.
    pub contents: Contents,
}

/// One thing that is wrong.
#[derive(Debug, Serialize)]
pub struct Problem {
    /// Name of the object.
    pub object: String,
    /// `missing`, `size`, `damaged`, `orphan`, `foreign`.
    pub kind: &'static str,
    /// In words.
    pub what: String,
    /// Of what is wrong only for its age: when it was written, by the store's clock.
    #[serde(skip)]
    written_s: Option<i64>,
}

impl Problem {
    fn new(object: impl Into<String>, kind: &'static str, what: impl Into<String>) -> Self {
        Self { object: object.into(), kind, what: what.into(), written_s: None }
    }
}

impl Report {
    /// Takes back what seemed old only by this machine's clock (H47). The store is asked for its own only if something did.
    pub async fn spare_fresh(&mut self, store: &ObjectStore) {
        if self.problems.iter().any(|problem| problem.written_s.is_some()) {
            // Who may not write has the newest object to go by.
            let now_s = store_time_s(store).await.unwrap_or(self.newest_s);
            self.problems.retain(|problem| problem.written_s.is_none_or(|written_s| now_s - written_s > ORPHAN_AGE_S));
        }
    }
}

/// The time that the store gives to an object which is written now.
async fn store_time_s(store: &ObjectStore) -> anyhow::Result<i64> {
    let key = item::probe(&format!("{:016x}", getrandom::u64().map_err(|error| anyhow::anyhow!("{error}"))?));
    store.put_new(&key, "what time is it?").await?;
    let written = store.head(&key).await;
    store.delete(&key).await?;
    Ok(written?.modified_unix_s)
}

/// Checks a store, or one tenant of it. `Err`: it could not be asked.
pub async fn check(
    store: &ObjectStore,
    tenant: Option<TenantId>,
    deep: bool,
    now_s: i64,
    progress: bool,
) -> anyhow::Result<Report> {
    let mut checker = Checker { store, deep, now_s, progress, moved_s: 0, report: Report::default() };
    let names = match tenant {
        Some(tenant) => vec![tenant.to_string()],
        None => store.folders(layout::TENANTS).await?,
    };
    for name in &names {
        match name.parse() {
            Ok(tenant) => checker.tenant(tenant).await?,
            Err(_) => checker.problem(format!("{}/{name}", layout::TENANTS), "orphan", "not a tenant directory"),
        }
    }
    if checker.report.objects == 0 {
        let what = tenant.map_or("the store".to_owned(), |tenant| format!("tenant {tenant}"));
        anyhow::bail!("{what} has no objects: check --remote and --tenant");
    }
    if tenant.is_none() {
        checker.report.contents.other.metadata += size_bytes(&store.list_all(item::CONTROL).await?);
    }
    Ok(std::mem::take(&mut checker.report))
}

struct Checker<'a> {
    store: &'a ObjectStore,
    deep: bool,
    now_s: i64,
    progress: bool,
    /// When the tenant that is checked was last claimed, if it moves on order; else 0. Its owner keeps old layers for a
    /// while after that (H89), so their age counts from there.
    moved_s: i64,
    report: Report,
}

/// Objects that are there, by name.
type Objects = BTreeMap<String, ObjectInfo>;

impl Checker<'_> {
    fn problem(&mut self, object: impl Into<String>, kind: &'static str, what: impl Into<String>) {
        self.report.problems.push(Problem::new(object, kind, what));
    }

    async fn objects(&mut self, folder: &str) -> anyhow::Result<Objects> {
        let listed = self.store.list_all(folder).await?;
        self.report.objects += listed.len() as u64;
        self.report.bytes += size_bytes(&listed);
        self.report.newest_s = listed.iter().map(|object| object.modified_unix_s).fold(self.report.newest_s, i64::max);
        Ok(listed.into_iter().map(|object| (object.key.clone(), object)).collect())
    }

    async fn tenant(&mut self, tenant: TenantId) -> anyhow::Result<()> {
        self.report.tenants += 1;
        self.moved_s = 0;
        let newest = self.claims(tenant).await?;
        let mut timelines = Vec::new();
        for name in self.store.folders(&layout::timelines(tenant)).await? {
            match name.parse::<TimelineId>() {
                Ok(timeline) => timelines.push(timeline),
                Err(_) => {
                    let folder = format!("{}/{name}", layout::timelines(tenant));
                    self.problem(folder, "orphan", "not a timeline directory");
                }
            }
        }
        for timeline in &timelines {
            self.timeline(tenant, *timeline, newest, &timelines).await?;
        }
        Ok(())
    }

    /// The newest generation. Claims are counted without gaps.
    async fn claims(&mut self, tenant: TenantId) -> anyhow::Result<Generation> {
        let claims = self.objects(&layout::claims(tenant)).await?;
        self.report.contents.other.metadata += size_bytes(claims.values());
        let newest = claims.keys().filter_map(|key| claim_number(key)).max().unwrap_or(0);
        for generation in (1..=newest).map(Generation) {
            let key = layout::claim(tenant, generation);
            match self.store.get(&key, MAX_CLAIM_BYTES).await {
                Ok(bytes) => match Claim::decode(&bytes) {
                    Ok(claim) => {
                        self.moved_s = claim.folder_id.and(claims.get(&key)).map_or(0, |found| found.modified_unix_s)
                    }
                    Err(what) => self.problem(key, "damaged", what),
                },
                Err(error) if error.is_not_found() => {
                    self.problem(key, "missing", "an ownership record of a later generation exists");
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Generation(newest))
    }

    async fn timeline(
        &mut self,
        tenant: TenantId,
        timeline: TimelineId,
        newest: Generation,
        siblings: &[TimelineId],
    ) -> anyhow::Result<()> {
        let folder = layout::timeline(tenant, timeline);
        self.say(&folder);
        let objects = self.objects(&folder).await?;
        let loaded = match manifest_log::load_current(self.store, tenant, timeline, newest).await {
            Ok(Some(loaded)) => loaded,
            Ok(None) => {
                self.report.contents.other.unneeded += size_bytes(objects.values());
                self.orphans(&objects, &BTreeSet::new(), true);
                return Ok(());
            }
            Err(AttachError::Damaged { key, what }) => {
                self.report.contents.other.pages += size_bytes(objects.values());
                self.problem(key, "damaged", what);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        self.report.timelines += 1;
        let manifest = &loaded.manifest;
        if let Some(ancestor) = manifest.ancestor.filter(|ancestor| !siblings.contains(&ancestor.timeline)) {
            self.problem(&folder, "missing", format!("its ancestor {} is not in the store", ancestor.timeline));
        }
        let (mut named, sound) = (BTreeSet::new(), self.report.problems.len());
        let mut to_read = Vec::new();
        for item in [Item::ControlFile, Item::WalPrefix] {
            let key = item.of_timeline(tenant, timeline);
            let stored: Vec<&String> = objects.keys().filter(|name| Item::of(name) == Some(item)).collect();
            if manifest.has_creation_files() && stored.is_empty() {
                self.problem(&key, "missing", "a compute cannot start on the timeline without this object");
            }
            for name in stored {
                if self.deep && item == Item::WalPrefix {
                    to_read.push((name.clone(), objects[name].size_bytes, None));
                }
                named.insert(name.clone());
            }
        }
        for desc in manifest.layers.values() {
            let key = layout::layer(tenant, timeline, desc.name);
            if self.has_layer(desc, &key, &objects).await? && self.deep {
                to_read.push((key.clone(), desc.size_bytes, Some(desc.header(tenant, timeline))));
            }
            named.insert(key);
        }
        self.read_all(to_read).await?;
        if self.report.problems.len() > sound {
            self.forget_replaced(sound, tenant, timeline).await?;
        }
        self.orphans(&objects, &named, manifest.tree.has_levels());
        self.wal(manifest, &objects).await?;
        self.report.manifests.push(Manifest { layers: BTreeMap::new(), ..loaded.manifest });
        Ok(())
    }

    /// Notes what the timeline has, and what is wrong with its floor.
    async fn wal(&mut self, manifest: &Manifest, objects: &Objects) -> anyhow::Result<()> {
        self.report.problems.extend(contents::lost_wal(manifest, objects));
        let mut contents = contents::of_timeline(manifest, objects);
        let floors = objects
            .values()
            .filter_map(|found| Some((item::wal::floor_of(&found.key)?, found.modified_unix_s, &found.key)));
        if let Some((_, _, key)) = floors.max() {
            match self.store.get(key, MAX_FLOOR_BYTES).await.map(|bytes| Floor::decode(&bytes)) {
                Ok(Ok(floor)) => contents.wal_floor_holder = Some(floor.holder.to_string()),
                Ok(Err(what)) => self.problem(key, "damaged", what),
                Err(error) if error.is_not_found() => {} // it has risen meanwhile
                Err(error) => return Err(error.into()),
            }
        }
        self.report.contents.timelines.push(contents);
        Ok(())
    }

    /// A store that is in use changes while it is checked: a layer that the manifest does not name any more may be gone.
    async fn forget_replaced(&mut self, first: usize, tenant: TenantId, timeline: TimelineId) -> anyhow::Result<()> {
        let claims = self.store.list_all(&layout::claims(tenant)).await?;
        let newest = Generation(claims.iter().filter_map(|claim| claim_number(&claim.key)).max().unwrap_or(0));
        let manifest = match manifest_log::load_current(self.store, tenant, timeline, newest).await {
            Ok(loaded) => loaded.map(|loaded| loaded.manifest),
            Err(AttachError::Damaged { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let layers = manifest.iter().flat_map(|manifest| manifest.layers.keys());
        let named: BTreeSet<_> = layers.map(|name| layout::layer(tenant, timeline, *name)).collect();
        let found = self.report.problems.split_off(first);
        let is_layer = |problem: &Problem| Item::of(&problem.object) == Some(Item::Layer);
        self.report.problems.extend(
            found
                .into_iter()
                .filter(|problem| manifest.is_some() && !is_layer(problem) || named.contains(&problem.object)),
        );
        Ok(())
    }

    /// Records a problem unless the layer exists with the right size.
    async fn has_layer(&mut self, desc: &LayerDesc, key: &str, objects: &Objects) -> anyhow::Result<bool> {
        let found = match objects.get(key) {
            Some(object) => Some(object.size_bytes),
            // A listing may be late.
            None => match self.store.head(key).await {
                Ok(object) => Some(object.size_bytes),
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error.into()),
            },
        };
        match found {
            None => self.problem(key, "missing", "the manifest references this object"),
            Some(size) if size != desc.size_bytes => {
                self.problem(
                    key,
                    "size",
                    format!("the object has {size} bytes, but the manifest specifies {}", desc.size_bytes),
                );
            }
            Some(_) => return Ok(true),
        }
        Ok(false)
    }

    /// Old objects that nobody names. With `defers_deletion`, old layers routinely outlive the edit that removes them,
    /// so their age counts from the last edit.
    fn orphans(&mut self, objects: &Objects, named: &BTreeSet<String>, defers_deletion: bool) {
        let edits = objects.values().filter(|object| defers_deletion && Item::of(&object.key) == Some(Item::Manifest));
        let released_s = edits.map(|edit| edit.modified_unix_s).fold(self.moved_s, i64::max);
        for (key, object) in objects {
            let is_looked_after = match Item::of(key) {
                // By its writer.
                Some(Item::Manifest) => key.rsplit('/').next().and_then(LogPlace::parse).is_some(),
                // By safekeepers: no manifest names WAL.
                Some(Item::Segment | Item::Tail) => true,
                // By the next one.
                Some(Item::WalFloor) => item::wal::floor_of(key).is_some(),
                // By the control plane.
                Some(Item::Catalog | Item::Extension) => true,
                // By the scrub.
                Some(Item::DamageReport) => true,
                // By nobody: it stays as long as the store.
                Some(Item::Identity | Item::Key) => true,
                Some(Item::Probe | Item::Claim | Item::Layer | Item::ControlFile | Item::WalPrefix) | None => {
                    named.contains(key)
                }
            };
            let age_s = self.now_s.saturating_sub(object.modified_unix_s);
            let is_spared = Item::of(key) == Some(Item::Layer) && self.now_s.saturating_sub(released_s) <= ORPHAN_AGE_S;
            if !is_looked_after && !is_spared && age_s > ORPHAN_AGE_S {
                let what =
                    format!("no manifest references this object; it is {} hours old and can be deleted", age_s / 3600);
                let written_s = Some(object.modified_unix_s);
                self.report.problems.push(Problem { written_s, ..Problem::new(key, "orphan", what) });
            }
        }
    }

    fn say(&self, what: &str) {
        if self.progress {
            // Whoever watches is not needed.
            let _ = write!(io::stderr(), "\r\x1b[K{} objects, {what}", self.report.objects);
        }
    }
}

fn size_bytes<'a>(objects: impl IntoIterator<Item = &'a ObjectInfo>) -> u64 {
    objects.into_iter().map(|object| object.size_bytes).sum()
}

fn claim_number(key: &str) -> Option<u32> {
    u32::from_str_radix(key.rsplit('/').next()?, 16).ok()
}

impl Drop for Checker<'_> {
    fn drop(&mut self) {
        if self.progress {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use ogel_object_store::StoreMetrics;

    use super::*;

    #[test]
    fn an_old_layer_of_a_large_timeline_is_an_orphan_only_a_day_after_the_last_edit() {
        let (store, now_s) = (ObjectStore::memory(StoreMetrics::default()), 10 * ORPHAN_AGE_S);
        let orphans = |edit_age_s: i64, has_levels| {
            let objects = [("layers/old", 0), ("manifest/00000001-00000001.edit", now_s - edit_age_s)];
            let objects = objects.map(|(name, modified_unix_s)| {
                let key = format!("tenants/a/timelines/b/{name}");
                (key.clone(), ObjectInfo { key, size_bytes: 1, modified_unix_s })
            });
            let report = Report::default();
            let mut checker = Checker { store: &store, deep: false, now_s, progress: false, moved_s: 0, report };
            checker.orphans(&objects.into(), &BTreeSet::new(), has_levels);
            checker.report.problems.len()
        };
        assert_eq!([orphans(60, true), orphans(2 * ORPHAN_AGE_S, true), orphans(60, false)], [0, 1, 1]);
    }
}
