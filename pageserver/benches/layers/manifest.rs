//! The cost of the manifest at 10 GB and at 10 TB, with layer descriptions only: `make bench-manifest`.
//!
//! The edits follow the life of a delta: flushes, a push on each level, a seal, and the drop of the oldest epoch.

use std::{collections::VecDeque, time::Instant};

use ogel_ids::{Generation, Lsn};
use ogel_object_store::{ObjectStore, StoreMetrics};

use super::*;
use crate::{
    keyspace::{Key, KeyRange},
    layer::{
        LsnRange,
        desc::{LayerDesc, LayerName},
        epochs::EpochId,
        file::LayerKind,
        tree::{Piece, Tree},
    },
    remote::{layout, manifest_log},
};

const FAN_OUT: u64 = 16;

struct Log {
    manifest: Manifest,
    place: LogPlace,
    recent: RecentEdits,
    objects: Vec<(LogPlace, Vec<u8>)>,
    layers: u32,
    epochs: VecDeque<EpochId>,
}

fn key(partition: u64) -> Key {
    if partition == 0 { Key::MIN } else { Key::two_phase(partition << 15) }
}

impl Log {
    fn new(partitions: u64) -> Self {
        let (layers, branches, leases, recent, objects, epochs) = Default::default();
        let manifest = Manifest { tree: Tree::single(Vec::new()), layers, branches, leases, ..codec::tests::sample() };
        let place = LogPlace { generation: Generation(1), sequence: 0 };
        let mut log = Self { manifest, place, recent, objects, layers: 0, epochs };
        let lsn = log.manifest.disk_consistent_lsn;
        let bases = (0..partitions).map(|number| {
            let end = if number + 1 == partitions { Key::MAX } else { key(number + 1) };
            log.base(KeyRange { start: key(number), end }, lsn)
        });
        let bases = bases.collect();
        let mut edits =
            vec![Edit::LevelAdded { level: 1 }, Edit::Sealed { keys: KeyRange::ALL, lsn, inputs: [].into(), bases }];
        for level in (1..).take_while(|level| 2 * FAN_OUT.pow(*level as u32) < partitions) {
            let at = (0..partitions).step_by(FAN_OUT.pow(level as u32) as usize).map(key).collect();
            edits.extend([Edit::NodeSplit { level, at }, Edit::LevelAdded { level: level + 1 }]);
        }
        edits.iter().for_each(|edit| _ = log.manifest.apply(edit).unwrap());
        log.objects.push((place, log.recent.encode_base(place, &log.manifest).unwrap()));
        log
    }

    fn layer(&mut self, kind: LayerKind, keys: KeyRange, lsns: LsnRange) -> LayerDesc {
        self.layers += 1;
        let name = LayerName { end_lsn: lsns.end, generation: Generation(1), sequence: self.layers };
        let size_bytes = u64::from(crc32c::crc32c(&self.layers.to_be_bytes()) >> 4);
        LayerDesc {
            name,
            kind,
            lsns,
            keys,
            size_bytes,
            index_offset: size_bytes / 1001 * 1000,
            history_bytes: size_bytes / 3,
            tombstones: 0,
            key_number: 0,
        }
    }

    fn base(&mut self, keys: KeyRange, lsn: Lsn) -> Piece<LayerDesc> {
        Piece { start: keys.start, layer: Some(self.layer(LayerKind::Image, keys, LsnRange { start: lsn, end: lsn })) }
    }

    fn commit(&mut self, edit: &Edit) {
        self.manifest.apply(edit).unwrap();
        self.place = self.place.next();
        self.objects.push((self.place, edit.encode()));
        self.recent.add(self.place, edit);
        if self.place.next().is_base() {
            self.place = self.place.next();
            self.objects.push((self.place, self.recent.encode_base(self.place, &self.manifest).unwrap()));
        }
    }

    /// Flushes until the root is full, and empties each node on the path to a partition.
    fn cycle(&mut self, target: Key, retained_epochs: usize) {
        for _ in 0..FAN_OUT {
            let start = self.manifest.disk_consistent_lsn;
            let end = Lsn(start.0 + 38_000_000);
            let layers = vec![self.layer(LayerKind::Delta, KeyRange::ALL, LsnRange { start, end })];
            self.commit(&Edit::Flushed { layers, disk_consistent_lsn: end, logical_size_bytes: 0 });
        }
        for level in (0..self.manifest.tree.levels.len()).rev() {
            let tree = self.manifest.tree.clone();
            let (keys, node) = tree.levels[level].get(&target);
            let lsns = LsnRange::spanning(node.stack.iter().map(|name| self.manifest.layers[name].lsns)).unwrap();
            let edit = if level == 0 {
                self.epochs.push_back(EpochId { start: keys.start, until: lsns.end });
                let bases = vec![self.base(keys, lsns.end)];
                Edit::Sealed { keys, lsn: lsns.end, inputs: node.stack.iter().copied().collect(), bases }
            } else {
                let added = tree.levels[level - 1]
                    .overlapping(keys)
                    .map(|(child, _)| self.layer(LayerKind::Delta, child, lsns));
                Edit::Pushed {
                    node: keys.start,
                    removed: node.stack.to_vec(),
                    moved: Vec::new(),
                    added: added.collect(),
                }
            };
            self.commit(&edit);
        }
        if self.epochs.len() > retained_epochs {
            let epochs: Vec<_> = self.epochs.drain(..retained_epochs.div_ceil(100)).collect();
            self.commit(&Edit::Cutoff { lsn: epochs[epochs.len() - 1].until });
            self.commit(&Edit::EpochsDropped { epochs });
        }
    }
}

#[tokio::test]
#[ignore = "make bench-manifest"]
async fn manifest_cost() {
    for gb in [10, 10_000] {
        let partitions = gb * 38 / 10;
        let (mut log, cpu) = (Log::new(partitions), Instant::now());
        (0..6000).for_each(|cycle| log.cycle(key(cycle * 7919 % partitions), 500));
        let (edits, seconds) = (log.objects.len(), cpu.elapsed().as_secs_f64());
        let bytes: usize = log.objects.iter().map(|(_, bytes)| bytes.len()).sum();
        let (store, tenant, timeline) =
            (ObjectStore::memory(StoreMetrics::default()), log.manifest.tenant, log.manifest.timeline);
        for (place, bytes) in
            log.objects.into_iter().filter(|(place, _)| place.is_base() || place.sequence + 64 > log.place.sequence)
        {
            store.put_new(&layout::manifest(tenant, timeline, place), bytes).await.unwrap();
        }
        let opening = Instant::now();
        let loaded = manifest_log::load(&store, tenant, timeline, Generation(1)).await.unwrap().unwrap();
        let (layers, opened, us) = (log.manifest.layers.len(), opening.elapsed(), 1e6 * seconds / edits as f64);
        println!("{gb} GB, {layers} layers: {} bytes and {us:.0} us per edit; loaded in {opened:.2?}", bytes / edits);
        assert!(loaded.manifest == log.manifest);
    }
}
