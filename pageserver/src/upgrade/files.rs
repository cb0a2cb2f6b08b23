//! The files that an upgraded timeline begins with, and the manifest that names them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    path::Path,
};

use anyhow::Context;
use bytes::Bytes;
use ogel_ids::{Lsn, TimelineId};
use ogel_service::durable_file;
use wal_decoder::{
    checkpoint_state::CheckpointState,
    control_file::ControlFile,
    key::{PAGE_SIZE, Rel, SlruKind},
    writer::rewrite_system_identifier,
};

use super::{
    DataDirectory, Misfit, UpgradeError,
    data_directory::bad_file,
    fit::{self, Old},
    unlogged,
};
use crate::{
    keyspace::{AuxFile, Key, KeyRange, RunningState, Timestamp},
    layer::{
        Io, LsnRange, VersionKind,
        desc::LayerDesc,
        file::{LayerFileWriter, LayerHeader, LayerKind, LayerWriter, Packing},
        tombstone::Tombstone,
        tree::Tree,
    },
    manifest::{self, Manifest, TimelineState},
    template::{DEFAULT_TABLESPACE, cut_wal, fresh_system_identifier},
    timeline::{Ancestor, CONTROL_FILE, LAYERS_FOLDER, ReadError, WAL_PREFIX_FILE},
};

/// The auxiliary files that remain valid: the list of hot pages, because tables keep their file numbers, and the record
/// of a fork with its paused jobs (`compute/src/life/fork/`). The manifest of unlogged tables is rewritten.
const KEPT_FILES: [&str; 5] = [
    unlogged::MANIFEST_PATH,
    "pg_stat/ogel_hot_pages",
    "pg_logical/ogel_fork",
    "pg_logical/ogel_paused_subscriptions",
    "pg_logical/ogel_paused_workers",
];

/// What was written, and how little of the ancestor that took.
pub(super) struct Written {
    pub manifest: Manifest,
    pub layer_checksum: u32,
    /// Sizes of forks and single values. No page is among them.
    pub values_read: usize,
    pub shared_relations: usize,
    pub hidden_relations: usize,
}

/// Checks that `new` goes on from `ancestor`, and writes the files of timeline `id` into `folder`. Blocks.
pub(super) fn write(
    folder: &Path,
    id: TimelineId,
    ancestor: &Ancestor,
    new: &DataDirectory,
    packing: Packing,
) -> Result<Written, UpgradeError> {
    let (old, old_state, mut kept_files) = read_ancestor(ancestor)?;
    fit::check_control(&old, &new.control, &new.description)?;
    let has_database = |db| new.relation_maps.contains_key(&(DEFAULT_TABLESPACE, db));
    let inherited = fit::inherit(&old, &new.description, has_database, new.relations.keys().map(|fork| fork.rel))?;
    let (system_identifier, start_lsn) = write_control_and_wal(folder, &old, new)?;
    let own_bytes: u64 = new.sizes().map(|(_, blocks)| u64::from(blocks) * PAGE_SIZE as u64).sum();
    let logical_size_bytes = inherited.shared_bytes + own_bytes;
    let state = RunningState {
        prev_record_lsn: new.control.checkpoint,
        clean_shutdown: true,
        is_undated: false,
        clock_stepped_at: old_state.clock_stepped_at,
        // The upgrade counts as a commit, so that every earlier time finds a position of the old version (H80).
        newest_commit: Some(Timestamp::now()).max(old_state.newest_commit),
        logical_size_bytes: Some(logical_size_bytes),
        checkpoint: CheckpointState::from_control_file(&new.control),
    };
    let mut values = small_values(new, &state);
    let shared_keys = unlogged::pass_on(&mut kept_files, (ancestor.timeline.id, &old_state), (id, &state), start_lsn)?;
    values.extend(kept_files);
    for (path, state) in new.slots()? {
        values.insert(Key::aux_file(path), AuxFile::encode_raw(path, start_lsn, &state).into());
    }

    let (parent, tombstones) = (&ancestor.timeline, hidden_keys(&inherited.hidden, shared_keys));
    let name = parent.store().tenant().name_layer(start_lsn);
    let (kind, lsns, keys) = (LayerKind::Delta, LsnRange { start: ancestor.lsn, end: start_lsn }, KeyRange::ALL);
    let header = LayerHeader { kind, tenant: parent.tenant, timeline: id, lsns, keys };
    let file = parent.store().tenant().encryptor(id, name).and_then(|encryptor| {
        let mut writer =
            LayerFileWriter::create(&folder.join(LAYERS_FOLDER).join(name.to_string()), packing, encryptor)?;
        tombstones.iter().for_each(|range| writer.content.tombstone(Tombstone { range: *range, lsn: start_lsn }));
        write_versions(&mut writer.content, start_lsn, new, values)?;
        writer.finish(&header)
    });
    let file = file.context("could not write the layer file")?;
    let (size_bytes, index_offset, tombstones) = (file.size_bytes, file.index_offset, tombstones.len() as u32);
    let desc = LayerDesc {
        name,
        kind,
        lsns,
        keys,
        size_bytes,
        index_offset,
        history_bytes: 0,
        tombstones,
        key_number: file.key_number,
    };
    let manifest = Manifest {
        tenant: parent.tenant,
        timeline: id,
        system_identifier,
        pg_version_num: new.description.pg_version_num,
        wal_segment_size: parent.wal_segment_size,
        start_lsn,
        prev_record_lsn: state.prev_record_lsn,
        ancestor: Some(manifest::Ancestor { timeline: parent.id, lsn: ancestor.lsn }),
        start_state: Some(state),
        disk_consistent_lsn: start_lsn,
        logical_size_bytes,
        absorbed: None,
        term_history: Vec::new(),
        gc_cutoff: start_lsn,
        branches: BTreeMap::new(),
        leases: BTreeMap::new(),
        state: TimelineState::Active,
        tree: Tree::single(vec![name]),
        layers: BTreeMap::from([(name, desc)]),
    };
    let (shared_relations, hidden_relations) = (inherited.shared_relations, inherited.hidden.len());
    let values_read = old.sizes.len() + 1 + KEPT_FILES.len();
    Ok(Written { manifest, layer_checksum: file.checksum, values_read, shared_relations, hidden_relations })
}

/// All that is read of the ancestor: the sizes of its forks, its running state, and the [`KEPT_FILES`].
fn read_ancestor(
    Ancestor { timeline, lsn }: &Ancestor,
) -> Result<(Old, RunningState, BTreeMap<Key, Bytes>), UpgradeError> {
    let not_kept = || UpgradeError::from(Misfit::NotKept(timeline.id, *lsn));
    let unreadable = |error| match error {
        ReadError::BelowCutoff { .. } | ReadError::Discarded { .. } => not_kept(),
        error => UpgradeError::Storage(error.into()),
    };
    let sizes = timeline.relation_sizes(KeyRange::all_rel_sizes(), *lsn, Io::MayBlock).map_err(unreadable)?;
    let mut kept_files = BTreeMap::new();
    for key in KEPT_FILES.map(Key::aux_file) {
        kept_files.extend(timeline.read_value(&key, *lsn, Io::MayBlock).map_err(unreadable)?.map(|file| (key, file)));
    }
    let (_, state) = timeline.newest_state(*lsn)?.ok_or_else(not_kept)?;
    let control = timeline.original_control_file().context("could not read the ancestor's pg_control")?;
    let control = ControlFile::parse(&control).context("the ancestor's pg_control is corrupt")?;
    Ok((Old { lsn: *lsn, control, counters: state.checkpoint.checkpoint, sizes }, state, kept_files))
}

/// Returns the timeline's system identifier, and where its WAL begins.
fn write_control_and_wal(folder: &Path, old: &Old, new: &DataDirectory) -> Result<(u64, Lsn), UpgradeError> {
    let cut = cut_wal(&new.last_wal_segment()?, &new.control);
    let (mut prefix, start_lsn) = cut.map_err(|error| bad_file("pg_wal", format!("{error:#}")))?;
    // The data directory has the identifier and the secret of the template that it was unpacked from, as all others do.
    let system_identifier = fresh_system_identifier()?;
    let mock_authentication_nonce = old.control.mock_authentication_nonce;
    let control = ControlFile { system_identifier, mock_authentication_nonce, ..new.control };
    let (size, first) = (control.wal_segment_size, start_lsn.segment_start(control.wal_segment_size.into()));
    rewrite_system_identifier(control.version, &mut prefix, first, size, system_identifier)
        .map_err(|error| bad_file("pg_wal", error))?;
    for (name, content) in [(WAL_PREFIX_FILE, &prefix[..]), (CONTROL_FILE, &control.encode()[..])] {
        durable_file::replace(&folder.join(name), content).with_context(|| format!("could not write {name}"))?;
    }
    Ok((system_identifier, start_lsn))
}

/// The keys that the ancestor must not answer for (H78). Each relation has tombstones of its own, because readers find
/// those by key, but look through all wider ones. The one wide range covers every kind of key that is no relation's,
/// except for the `shared` ones.
fn hidden_keys(relations: &BTreeSet<Rel>, shared: Option<KeyRange>) -> Vec<KeyRange> {
    let relations = relations.iter().flat_map(|rel| [KeyRange::rel_pages(*rel), KeyRange::rel_sizes(*rel)]);
    let (start, end) = (KeyRange::all_rel_sizes().end, shared.map_or(Key::MAX, |shared| shared.start));
    let after_shared = shared.map(|shared| KeyRange { start: shared.end, end: Key::MAX });
    relations.chain([KeyRange { start, end }]).chain(after_shared).collect()
}

/// All values but pages.
fn small_values(new: &DataDirectory, state: &RunningState) -> BTreeMap<Key, Bytes> {
    let number = |count: u32| Bytes::copy_from_slice(&count.to_be_bytes());
    let mut values: BTreeMap<_, _> = new.sizes().map(|(fork, blocks)| (Key::rel_size(fork), number(blocks))).collect();
    for (&(spc, db), map) in &new.relation_maps {
        values.insert(Key::relmap(spc, db), map.clone());
        values.extend((db != 0).then(|| (Key::database(spc, db), Bytes::new())));
    }
    for (&(kind, segment), extent) in &new.slru_segments {
        values.insert(Key::slru_size(kind, segment), number(extent.pages()));
    }
    for (origin, remote_lsn) in &new.origins {
        values.insert(Key::origin(*origin), Bytes::copy_from_slice(&remote_lsn.0.to_be_bytes()));
    }
    values.insert(Key::checkpoint(), state.encode().into());
    values
}

/// Writes pages and `values` in the order of their keys.
fn write_versions<W: Write>(
    writer: &mut LayerWriter<W>,
    lsn: Lsn,
    new: &DataDirectory,
    mut values: BTreeMap<Key, Bytes>,
) -> io::Result<()> {
    let mut put = |key: Key, value: &[u8]| writer.version(key, lsn, VersionKind::Image, value);
    for (fork, segments) in &new.relations {
        for (segment, extent) in segments {
            let block = |number: u32| segment * new.control.relation_segment_blocks + number;
            new.each_page(*extent, |number, page| put(Key::rel_page(*fork, block(number)), page))?;
        }
    }
    let behind_pages = values.split_off(&KeyRange::relmaps().end);
    values.iter().try_for_each(|(key, value)| put(*key, value))?;
    for (&(kind, segment), extent) in &new.slru_segments {
        let first = segment * SlruKind::PAGES_PER_SEGMENT;
        new.each_page(*extent, |number, page| put(Key::slru_page(kind, first + number), page))?;
    }
    behind_pages.iter().try_for_each(|(key, value)| put(*key, value))
}
