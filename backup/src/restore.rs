//! The pageserver's part of `ogel restore`: a new first store gets the objects of a copy, or of a store whose cluster
//! is gone.
//!
//! Every timeline gets a manifest of a new generation, as after a restart. What safekeepers need to give it a log is
//! returned as a [`Plan`].

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context, anyhow, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use ogel_ids::{Generation, Lsn, NodeId, TenantId, TimelineId};
use ogel_object_store::{
    ObjectInfo, ObjectStore, StoreError,
    encryption::{KeyName, KeySettings, Scope},
    item::Item,
    transfer::{PARALLEL_OBJECTS, Reader, reserve_memory},
};
use ogel_storage_api::{
    pageserver::TermStart,
    restore::{Landmark, Orphan, Plan, PlannedTimeline},
};
use pageserver::{
    keyspace::{Key, RunningState, Timestamp},
    layer::file::examine_stream,
    manifest::Manifest,
    remote::{
        AttachError,
        claim::Claim,
        layout::{self, LogPlace},
        manifest_log,
    },
};

use super::{
    carrier::Carrier,
    increments,
    inventory::{self, Defects, Entry, Inventory, Objects, Tenant},
    keys, mirror, numbers,
    pass::Pass,
    readers,
    safekeepers::Gone,
    salvage::{Salvage, salvage},
    scrub, survey,
    survey::Depth,
    variants::Origin,
    verify::{self, Content, Expected, Extras, IfTaken},
    wal_names, with_progress,
};

/// What to restore.
pub struct Wanted<'a> {
    /// Only read (H56).
    pub from: &'a ObjectStore,
    /// Empty, or with what an earlier attempt has left.
    pub into: &'a ObjectStore,
    /// The newest copy up to then.
    pub at: Option<Timestamp>,
    /// The pageserver that gets the tenants.
    pub owner: NodeId,
    pub shows_progress: bool,
    /// A follower's folder with objects of this second store, which need not be fetched again.
    pub mirror: Option<&'a Path>,
    /// A directory that lasts from one attempt to the next.
    pub work_dir: Option<&'a Path>,
    /// Layers and whole segments of a copy stay there, and the new store reads them from it.
    pub borrows: bool,
    /// Timelines to leave out, because a later step of the restore has failed on them.
    pub without: &'a [TimelineId],
}

pub async fn restore(wanted: &Wanted<'_>) -> anyhow::Result<Plan> {
    let (from, into) = (wanted.from, wanted.into);
    let copy = choose_copy(from, wanted.at).await?;
    ensure!(
        copy.is_some() || !from.is_borrowing().await?,
        "{} is incomplete because its cluster was still copying objects after a failover: restore from that \
         cluster's backup repository, or from the repository that it failed over from",
        from.url()
    );
    forget_attempt(from, into).await?;
    if let Some((copy, directory)) = copy.as_ref().zip(wanted.work_dir) {
        // The earlier attempt may have chosen a backup of another history.
        Origin::of(copy).switch_to(into, directory).await?;
    }
    let copied_at = copy.as_ref().map(|copy| copy.began_at.clone());
    let Fetched { mut inventory, borrowed, corrupt, unavailable } = match copy {
        Some(copy) => fetch_backup(wanted, copy).await?,
        None => fetch_first_store(wanted).await?,
    };
    let mut salvage = salvage(&mut inventory, &corrupt, &unavailable);
    salvage.unusable.extend(wanted.without);
    let claim = Claim::new(wanted.owner, "restore".into(), 0);
    for key in &salvage.claims {
        into.delete(key).await?;
        into.put_new(key, claim.encode()).await?;
    }
    for entry in inventory.tenants.values_mut().flat_map(|tenant| tenant.timelines.values_mut()) {
        increments::join(into, &mut entry.objects).await?;
    }
    let named: BTreeSet<&String> = inventory.objects().map(|(key, _)| key).collect();
    let mut others = into.list_all("").await?;
    others.retain(|object| {
        !named.contains(&object.key) && Item::of(&object.key).is_some_and(|item| item != Item::Identity)
    });
    into.delete_all(others.into_iter().map(|object| object.key)).await?;
    let into = &if borrowed.is_empty() {
        into.clone()
    } else {
        into.borrow(&borrowed, readers::unix_s(Timestamp::now())).await?;
        into.with_behind(from.clone())
    };
    let mut plan = Plan {
        copied_at,
        objects: named.len() as u64,
        bytes: inventory.objects().map(|(_, size)| size).sum(),
        problems: inventory.problems.clone(),
        timelines: Vec::new(),
        orphans: Vec::new(),
        newer_than_catalog: inventory.newer_than_catalog.clone(),
    };
    for (id, tenant) in &inventory.tenants {
        take_over(into, (*id, tenant), &claim, &salvage, &mut plan).await.with_context(|| format!("tenant {id}"))?;
    }
    Ok(plan)
}

/// The outcome of copying into the new store.
struct Fetched {
    inventory: Inventory,
    /// Left in the backup repository for now.
    borrowed: Objects,
    corrupt: Defects,
    unavailable: Defects,
}

async fn fetch_first_store(wanted: &Wanted<'_>) -> anyhow::Result<Fetched> {
    wanted.from.with_keys(&KeySettings::from_environment())?.check_operator_key().await?;
    let (carrier, began_at) = (&Carrier::for_restore(wanted.from, wanted.into, None, Objects::new()), Timestamp::now());
    let pass = Pass { carrier, safekeepers: &Gone, before: None, depth: Depth::Everything, began_at };
    let inventory = with_progress(pass.run(), carrier, wanted.shows_progress).await?;
    Ok(Fetched { corrupt: inventory.corrupt.clone(), inventory, borrowed: Objects::new(), unavailable: Defects::new() })
}

/// Copies the keys first, so that a missing or wrong operator key is refused before any data is copied.
async fn fetch_keys(wanted: &Wanted<'_>, inventory: &mut Inventory) -> anyhow::Result<()> {
    if inventory.keys.is_empty() {
        return Ok(());
    }
    if let (Some(_), Ok(Some(newest))) = (wanted.at, choose_copy(wanted.from, None).await) {
        keys::add_rewrapped(inventory, newest.keys);
    }
    if wanted.into.is_wrapped_by_command() {
        let later = keys::newest_wrapped(wanted.from, wanted.into, inventory).await?;
        keys::add_rewrapped(inventory, later);
    }
    let carrier = Carrier::for_restore(wanted.from, wanted.into, Some(inventory), Objects::new());
    let unavailable = carrier.carry_available(&inventory.keys).await?;
    wanted.into.check_operator_key().await?;
    // Lost keys, and the keys of deleted projects, do not keep the others from being restored.
    let intact = inventory.keys.keys().filter(|name| !unavailable.contains_key(*name) && !carrier.is_corrupt(name));
    let mut names: Vec<KeyName> = intact.filter_map(|name| KeyName::parse(name)).collect();
    names.retain(|name| matches!(name.scope, Scope::Tenant(id) if inventory.tenants.contains_key(&id)));
    Ok(wanted.into.check_wrappers(&names).await?)
}

async fn fetch_backup(wanted: &Wanted<'_>, mut inventory: Inventory) -> anyhow::Result<Fetched> {
    fetch_keys(wanted, &mut inventory).await?;
    let (mut objects, mut linked, mut borrowed) = (inventory.sizes(), Objects::new(), Objects::new());
    if let Some(folder) = wanted.mirror {
        if !wanted.borrows {
            mirror::fill(folder, wanted.from, &inventory, wanted.shows_progress).await?;
        }
        linked = mirror::link(folder, wanted.into, &inventory)?;
    }
    if wanted.borrows {
        // Services read borrowed objects by their original keys, so replacements and variants cannot be borrowed.
        let listed = [wanted.from.list_all(verify::REPLACEMENTS).await?, wanted.into.list_all("").await?].concat();
        let own: BTreeSet<&str> = listed.iter().map(|one| verify::replaced_key(&one.key).unwrap_or(&one.key)).collect();
        (borrowed, objects) = objects.into_iter().partition(|(key, _)| {
            matches!(Item::of(key), Some(Item::Layer | Item::Segment))
                && !own.contains(key.as_str())
                && !inventory.variants.contains_key(key)
                && !inventory.corrupt.contains_key(key)
        });
        // A failover cannot wait until a large mirror has been read again.
        let sample = scrub::sample(&linked);
        linked.retain(|key, _| !sample.contains_key(key));
    }
    let carrier = Carrier::for_restore(wanted.from, wanted.into, Some(&inventory), linked);
    let unavailable = with_progress(carrier.carry_available(&objects), &carrier, wanted.shows_progress).await?;
    Ok(Fetched { inventory, borrowed, corrupt: carrier.corrupt(), unavailable })
}

/// Copies a borrowed object, for [`ObjectStore::bring_over`]. A corrupt one stays borrowed, so that it stays reported.
pub async fn bring_verified(from: &ObjectStore, to: &ObjectStore, object: &ObjectInfo) -> Result<(), StoreError> {
    let expected = Expected { key: &object.key, size_bytes: object.size_bytes, crc32c: None };
    let _memory = reserve_memory(object.size_bytes).await;
    match expected.read(from, Extras { stage: Some((to, &object.key)), ..Extras::NONE }).await?.0 {
        Content::Intact(mut body) => expected.write(&mut body, (to, &object.key), IfTaken::Keep).await,
        other => {
            let cause = format!("the object in {} {}", from.url(), other.defect().unwrap_or_default());
            Err(StoreError::Unavailable { operation: "copy", key: object.key.clone(), cause, retryable: false })
        }
    }
}

/// None: it is a cluster's own store. Of a second store only a finished copy counts (H54).
async fn choose_copy(from: &ObjectStore, at: Option<Timestamp>) -> anyhow::Result<Option<Inventory>> {
    let url = from.url();
    if inventory::original_of(from).await?.is_none() {
        ensure!(
            at.is_none(),
            "{url} is a primary object store and has no backups to choose from: omit --at, then restore branches to \
             an earlier time with `ogel branch reset`"
        );
        return Ok(None);
    }
    // A listing may lack the newest ones (H100), so they are asked for by name.
    if let Some(at) = at {
        match Inventory::read(from, &inventory::key(&at.to_string())).await {
            Err(error) if error.downcast_ref().is_some_and(StoreError::is_not_found) => {}
            exact => return exact.context("choose an older backup with --at").map(Some),
        }
    }
    let mut copies: Vec<_> = inventory::copies(from).await?.into_iter().map(|(time, file)| (time, file.key)).collect();
    // A damaged number keeps nobody from a restore.
    let newest = numbers::newest(from, 0).await.ok().flatten();
    copies.extend(newest.and_then(|newest| Some((inventory::time_of(&newest.key)?, newest.key))));
    copies.sort();
    let (oldest, _) =
        copies.first().with_context(|| format!("{url} contains no completed backup: there is nothing to restore"))?;
    let chosen = copies.iter().rfind(|(time, _)| at.is_none_or(|at| *time <= at));
    let (_, key) =
        chosen.with_context(|| format!("the oldest backup in {url} is from {oldest}: choose a later point in time"))?;
    Inventory::read(from, key).await.context("choose an older backup with --at").map(Some)
}

/// An earlier attempt has written manifests and the ends of logs of its own, under names that `from` may have for
/// others. Layers stay, and segments that are as they were.
async fn forget_attempt(from: &ObjectStore, into: &ObjectStore) -> anyhow::Result<()> {
    into.stop_borrowing().await?;
    let judged = stream::iter(into.list_all("").await?).map(|object| async move {
        let stays = match Item::of(&object.key) {
            None | Some(Item::Identity | Item::Layer) => true,
            Some(Item::Segment) => from.head(&object.key).await.is_ok_and(|own| own.size_bytes == object.size_bytes),
            Some(_) => false,
        };
        (!stays).then_some(object.key)
    });
    let stale: Vec<String> = judged.buffer_unordered(PARALLEL_OBJECTS).filter_map(std::future::ready).collect().await;
    Ok(into.delete_all(stale).await?)
}

async fn take_over(
    store: &ObjectStore,
    (id, tenant): (TenantId, &Tenant),
    claim: &Claim,
    Salvage { unusable, lost_keys, .. }: &Salvage,
    plan: &mut Plan,
) -> anyhow::Result<()> {
    let last = survey::newest_generation(&tenant.claims);
    let generation = Generation(last.0 + 1);
    store.put_new(&layout::claim(id, generation), claim.encode()).await?;
    // How far each timeline can be read; orphans have no entry.
    let mut reach = BTreeMap::<TimelineId, Lsn>::new();
    let (mut manifests, mut left_out) = (Vec::new(), BTreeSet::new());
    for timeline in ancestors_first(tenant) {
        let entry = &tenant.timelines[&timeline];
        let opened = match entry.ancestor.filter(|ancestor| left_out.contains(ancestor)) {
            Some(ancestor) => Err(anyhow!("its ancestor {ancestor} is omitted")),
            None if unusable.contains(&timeline) => Err(anyhow!("an object that it needs is corrupt or missing")),
            None => open(store, (id, timeline, last), entry, lost_keys, &mut plan.problems).await,
        };
        let (manifest, planned) = match opened {
            Ok(opened) => opened,
            // An outage must not cause a timeline to be left out.
            Err(error) if error.downcast_ref::<StoreError>().is_some_and(|error| !error.is_object_lost()) => {
                return Err(error);
            }
            Err(error) => {
                plan.problems.push(format!("timeline {id}/{timeline} is omitted: {error:#}"));
                store.delete_all(entry.objects.keys().cloned()).await?;
                left_out.insert(timeline);
                continue;
            }
        };
        let size = u64::from(manifest.wal_segment_size);
        // The ancestor goes on with other WAL at that position, and the branch would read the pages of that.
        if let Some(ancestor) = manifest.ancestor
            && reach.get(&ancestor.timeline).is_none_or(|reach| *reach < ancestor.lsn.record_end(size))
        {
            plan.orphans.push(Orphan { tenant: id, timeline, ancestor: ancestor.timeline });
            store.delete_all(entry.objects.keys().cloned()).await?;
            continue;
        }
        reach.insert(timeline, planned.pages_lsn.max(planned.archive_end.unwrap_or(Lsn::INVALID)));
        mark_branch_point(&mut plan.timelines, &manifest);
        plan.timelines.push(planned);
        manifests.push((manifest, entry));
    }
    // An ancestor's entry can be older than its branch's, which has since absorbed it and will not release it again.
    let links = manifests.iter().flat_map(|(manifest, _)| {
        let ancestors = manifest.ancestor.map(|ancestor| ancestor.timeline).into_iter().chain(manifest.unreleased());
        ancestors.map(|ancestor| (ancestor, manifest.timeline))
    });
    let links: BTreeSet<_> = links.collect();
    for (mut manifest, entry) in manifests {
        manifest.branches.retain(|branch, _| links.contains(&(manifest.timeline, *branch)));
        let end = reach[&manifest.timeline];
        manifest.leases.retain(|_, lease| lease.lsn <= end);
        let key = layout::manifest(id, manifest.timeline, LogPlace { generation, sequence: 0 });
        store.put_new(&key, manifest.encode()).await?;
        store.delete_all(entry.objects.keys().filter(|key| Item::of(key) == Some(Item::Manifest)).cloned()).await?;
    }
    Ok(())
}

/// Reads the manifest of a timeline, and deletes and reports the WAL that follows a gap.
async fn open(
    store: &ObjectStore,
    (tenant, timeline, generation): (TenantId, TimelineId, Generation),
    entry: &Entry,
    lost_keys: &BTreeSet<(Scope, u32)>,
    problems: &mut Vec<String>,
) -> anyhow::Result<(Manifest, PlannedTimeline)> {
    let manifest = match manifest_log::load(store, tenant, timeline, generation).await {
        Err(AttachError::Store(error)) => return Err(error.into()),
        loaded => loaded?.context("the timeline has no manifest")?.manifest,
    };
    for number in keys::numbers_in_use(&manifest, &entry.objects) {
        ensure!(
            !lost_keys.contains(&(Scope::Tenant(tenant), number)),
            "its encryption key {number} was erased or lost"
        );
    }
    let (planned, size) = (planned(store, &manifest, entry).await?, u64::from(manifest.wal_segment_size));
    let mut usable = entry.objects.clone();
    let gap = wal_names::cut_at_gap(&mut usable, planned.pages_lsn, size);
    store.delete_all(entry.objects.keys().filter(|key| !usable.contains_key(*key)).cloned()).await?;
    let hole = planned
        .archive_end
        .and_then(|end| wal_names::holes(&usable, (manifest.start_lsn, end), size).into_iter().next());
    let hole = hole.map(|lsn| format!("lacks the WAL segment at {lsn}: no branch or replication slot can start there"));
    problems.extend(gap.iter().chain(&hole).map(|what| format!("timeline {tenant}/{timeline} {what}")));
    Ok((manifest, planned))
}

/// A branch of the head may begin behind a record that has no running state in the layers. Where the ancestor's WAL is
/// filled in, a record must end there all the same: the branch's first segment is a copy of it.
fn mark_branch_point(planned: &mut [PlannedTimeline], branch: &Manifest) {
    let (Some(from), Some(state)) = (branch.ancestor.filter(|_| !branch.is_upgrade()), &branch.start_state) else {
        return;
    };
    let is_ancestor = |one: &&mut PlannedTimeline| (one.tenant, one.timeline) == (branch.tenant, from.timeline);
    let Some(ancestor) = planned.iter_mut().find(is_ancestor) else { return };
    let is_filled_in = ancestor.archive_end.unwrap_or(ancestor.start_lsn) < from.lsn && from.lsn <= ancestor.pages_lsn;
    if is_filled_in && let Err(place) = ancestor.landmarks.binary_search_by_key(&from.lsn, |landmark| landmark.end) {
        let shutdown = state.clean_shutdown.then(|| state.checkpoint.encode());
        ancestor.landmarks.insert(place, Landmark { start: state.prev_record_lsn, end: from.lsn, shutdown });
    }
}

fn ancestors_first(tenant: &Tenant) -> Vec<TimelineId> {
    let ancestor = |timeline: &TimelineId| tenant.timelines.get(timeline)?.ancestor;
    let mut all: Vec<TimelineId> = tenant.timelines.keys().copied().collect();
    all.sort_by_cached_key(|timeline| {
        std::iter::successors(Some(*timeline), ancestor).take(tenant.timelines.len()).count()
    });
    all
}

async fn planned(store: &ObjectStore, manifest: &Manifest, entry: &Entry) -> anyhow::Result<PlannedTimeline> {
    let (size, pages_lsn) = (u64::from(manifest.wal_segment_size), manifest.disk_consistent_lsn);
    let archive_end = wal_names::archive_end(entry.objects.keys(), pages_lsn, size);
    let wal_end = archive_end.unwrap_or(manifest.start_lsn);
    let terms = manifest.term_history.iter().map(|start| TermStart { term: start.term, lsn: start.lsn });
    Ok(PlannedTimeline {
        tenant: manifest.tenant,
        timeline: manifest.timeline,
        ancestor: manifest.ancestor.map(|ancestor| ancestor.timeline),
        is_upgrade: manifest.is_upgrade(),
        is_retired: manifest.ceiling() != Lsn::MAX,
        system_identifier: manifest.system_identifier,
        pg_version_num: manifest.pg_version_num,
        wal_segment_size: manifest.wal_segment_size,
        start_lsn: manifest.start_lsn,
        prev_record_lsn: manifest.prev_record_lsn,
        pages_lsn,
        archive_end,
        term_history: terms.collect(),
        landmarks: if wal_end < pages_lsn { landmarks(store, manifest, wal_end).await? } else { Vec::new() },
    })
}

/// The records that end behind `after` and have a running state.
async fn landmarks(store: &ObjectStore, manifest: &Manifest, after: Lsn) -> anyhow::Result<Vec<Landmark>> {
    let has_some = |keys: &pageserver::keyspace::KeyRange| (keys.start..keys.end).contains(&Key::checkpoint());
    let layers = manifest.layers.values().filter(|desc| desc.lsns.end > after && has_some(&desc.keys));
    let reads = stream::iter(layers).map(|desc| async move {
        let key = layout::layer(manifest.tenant, manifest.timeline, desc.name);
        let found = store.scan_decrypted(&key, desc.size_bytes, move |layer| landmarks_in(layer, after)).await?;
        found.map_err(|what| anyhow!("{key} is corrupt: {what}"))
    });
    store.check_operator_key().await?;
    let found: Vec<Landmark> = reads.buffered(PARALLEL_OBJECTS).try_concat().await?;
    let found: BTreeMap<Lsn, Landmark> = found.into_iter().map(|landmark| (landmark.end, landmark)).collect();
    let end = manifest.disk_consistent_lsn;
    ensure!(
        found.contains_key(&end),
        "the timeline's layers lack its checkpoint state at {end}: run `pageserver check --deep` for details"
    );
    Ok(found.into_values().collect())
}

fn landmarks_in(layer: &mut Reader<'_>, after: Lsn) -> Result<Vec<Landmark>, String> {
    let mut found = Vec::new();
    examine_stream(layer, Some(Key::checkpoint()), &mut |version| {
        if version.lsn > after
            && let Some(Ok(state)) = version.value.map(RunningState::decode)
        {
            let shutdown = state.clean_shutdown.then(|| state.checkpoint.encode());
            found.push(Landmark { start: state.prev_record_lsn, end: version.lsn, shutdown });
        }
    })?;
    Ok(found)
}
