//! Determines which objects of a scope the cluster needs now.

use std::collections::BTreeSet;

use ogel_ids::{Generation, Lsn, TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{KeyName, Scope},
    item::{self, Item},
};
use pageserver::{
    keyspace::Timestamp,
    manifest::{Edit, Manifest, TimelineState},
    remote::{
        AttachError,
        encryption::{Survey, tenants},
        layout::{self, LogPlace},
        manifest_log,
    },
};

use crate::{
    inventory::{Defects, Objects},
    keys, readers,
    survey::{self, SurveyError},
    wal_names,
};

const MISSING: &str = "is missing";
/// For a backup, a safekeeper uploads the tail without waiting for the segments before it.
const TAIL_LEAD_S: i64 = 300;

#[derive(Default)]
pub struct Found {
    /// The objects to read.
    pub objects: Objects,
    /// What is known to be missing or unusable without that. A name may lack its end, such as the key number.
    pub absent: Defects,
}

pub async fn scopes(store: &ObjectStore) -> Result<BTreeSet<Scope>, StoreError> {
    Ok(tenants(store).await?.into_iter().map(Scope::Tenant).chain([Scope::Cluster]).collect())
}

pub async fn of(store: &ObjectStore, scope: Scope) -> anyhow::Result<Found> {
    let mut found = Found::default();
    match scope {
        Scope::Cluster => found.add_catalogs(store).await?,
        Scope::Tenant(tenant) => found.add_tenant(store, tenant).await?,
    }
    if !found.objects.is_empty() {
        let keys = store.list_all(&scope.directory()).await?;
        let keys = keys.into_iter().filter(|object| KeyName::parse(&object.key).is_some());
        found.objects.extend(keys.map(|object| (object.key, object.size_bytes)));
    }
    Ok(found)
}

impl Found {
    async fn add_catalogs(&mut self, store: &ObjectStore) -> anyhow::Result<()> {
        let survey::Catalogs { objects, problems, needed_bundles } = match survey::catalogs(store).await {
            // The listing was late.
            Err(SurveyError::Gone(_)) => survey::catalogs(store).await?,
            found => found?,
        };
        self.objects.extend(objects);
        let lost_bundles = needed_bundles.into_iter().filter(|key| !self.objects.contains_key(key));
        self.absent.extend(lost_bundles.map(|key| (key, MISSING.to_owned())));
        if !problems.is_empty() {
            self.absent.insert(format!("{}/catalog-log", item::CONTROL), format!("has a gap: {}", problems.join("; ")));
        }
        for number in keys::missing_cluster_keys(store).await? {
            self.absent.insert(format!("{}/{number:08x}", Scope::Cluster.directory()), MISSING.to_owned());
        }
        Ok(())
    }

    /// Adds nothing for a tenant whose project was deleted permanently.
    async fn add_tenant(&mut self, store: &ObjectStore, tenant: TenantId) -> anyhow::Result<()> {
        let mut claims = Objects::new();
        let (generation, mut is_encrypted) = (survey::claims(store, tenant, &mut claims).await?, false);
        for name in store.folders(&layout::timelines(tenant)).await? {
            let Ok(timeline) = name.parse() else { continue };
            if let Some(manifest) = self.load_manifest(store, (tenant, timeline), generation).await? {
                let objects = self.add_timeline(store, &manifest).await?;
                is_encrypted |= !keys::numbers_in_use(&manifest, &objects).is_empty();
                self.objects.extend(objects);
            }
        }
        if !self.objects.is_empty() {
            self.objects.extend(claims);
        }
        if is_encrypted {
            let missing = match Survey::of(store, tenant).await {
                // The corrupt ownership record is among the objects.
                Err(AttachError::Damaged { .. }) => BTreeSet::new(),
                survey => survey?.missing_keys,
            };
            let directory = Scope::Tenant(tenant).directory();
            for number in missing {
                self.absent.insert(format!("{directory}/{number:08x}"), "is missing or corrupt".to_owned());
            }
        }
        Ok(())
    }

    /// Loading a manifest verifies its objects. Returns `None` if the timeline is deleted or cannot be loaded.
    async fn load_manifest(
        &mut self,
        store: &ObjectStore,
        (tenant, timeline): (TenantId, TimelineId),
        generation: Generation,
    ) -> Result<Option<Manifest>, AttachError> {
        let (key, defect) = match manifest_log::load_current(store, tenant, timeline, generation).await {
            Ok(Some(loaded)) => return Ok(Some(loaded.manifest).filter(|one| one.state != TimelineState::Deleting)),
            Ok(None) => match lost_base(store, tenant, timeline).await? {
                Some(key) => (key, MISSING.to_owned()),
                None => return Ok(None),
            },
            Err(AttachError::Damaged { key, what }) => (key, format!("is unusable ({what})")),
            Err(AttachError::Store(StoreError::NotFound { key })) => (key, MISSING.to_owned()),
            Err(error) => return Err(error),
        };
        self.absent.insert(key, defect);
        Ok(None)
    }

    /// Notes what the timeline lacks, and returns its objects.
    async fn add_timeline(&mut self, store: &ObjectStore, manifest: &Manifest) -> Result<Objects, StoreError> {
        let (tenant, timeline, size) = (manifest.tenant, manifest.timeline, u64::from(manifest.wal_segment_size));
        // Segments after `archived` may not be archived yet.
        let (mut objects, mut archived) = (Objects::new(), Lsn::INVALID);
        let settled_s = readers::unix_s(Timestamp::now()) - TAIL_LEAD_S;
        // The horizon last: it is raised before the WAL below it is deleted.
        for item in [Item::Tail, Item::Segment, Item::WalFloor] {
            let listed = store.list_all(&item.of_timeline(tenant, timeline)).await?;
            let settled = listed.iter().filter(|object| item != Item::Tail || object.modified_unix_s < settled_s);
            archived = settled.filter_map(|object| wal_names::end_of(&object.key, size)).fold(archived, Lsn::max);
            objects.extend(listed.into_iter().map(|object| (object.key, object.size_bytes)));
        }
        archived = archived.min(Lsn(ogel_object_store::item::wal::first_unconfirmed(objects.keys(), size) * size));
        let directory = Item::Segment.of_timeline(tenant, timeline);
        for hole in wal_names::holes(&objects, (manifest.start_lsn, archived.min(manifest.disk_consistent_lsn)), size) {
            self.absent.insert(format!("{directory}/{}", hole.segment_file_name(size)), MISSING.to_owned());
        }
        for desc in manifest.layers.values() {
            objects.insert(layout::layer(tenant, timeline, desc.name), desc.size_bytes);
        }
        if manifest.has_creation_files() {
            for item in [Item::ControlFile, Item::WalPrefix] {
                let name = item.of_timeline(tenant, timeline);
                match store.locate(&name).await {
                    Ok(object) => _ = objects.insert(object.key, object.size_bytes),
                    Err(StoreError::NotFound { .. }) => _ = self.absent.insert(name, MISSING.to_owned()),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(objects)
    }
}

/// The base that a timeline without any has lost. A deletion also removes the bases first, but marks the log before.
async fn lost_base(store: &ObjectStore, tenant: TenantId, timeline: TimelineId) -> Result<Option<String>, StoreError> {
    let listed = store.list_all(&layout::timeline(tenant, timeline)).await?;
    let (log, data): (Vec<_>, Vec<_>) = listed.iter().partition(|object| Item::of(&object.key) == Some(Item::Manifest));
    let last = log.iter().filter_map(|object| LogPlace::parse(object.key.rsplit('/').next()?)).max();
    let Some(last) = last.filter(|last| !last.is_base() && !data.is_empty()) else { return Ok(None) };
    for object in log {
        let edit = match store.get(&object.key, object.size_bytes).await {
            Err(StoreError::NotFound { .. }) => return Ok(None),
            edit => Edit::decode(&edit?),
        };
        if matches!(edit, Ok(Edit::State { state: TimelineState::Deleting })) {
            return Ok(None);
        }
    }
    Ok(Some(layout::manifest(tenant, timeline, last.base())))
}
