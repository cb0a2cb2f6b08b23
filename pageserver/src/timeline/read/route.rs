//! The files that serve a key at an LSN, from the top level down to its epoch or local image.

use std::sync::Arc;

use ogel_ids::Lsn;

use super::LocalImage;
use crate::{
    keyspace::{Key, KeyRange},
    layer::{
        Io,
        file::{LayerError, LayerFile, Prefetch, Probe},
        reconstruct::Reconstruction,
        stored::StoredLayer,
    },
    timeline::LayerMap,
};

pub(in crate::timeline) struct Route<'a> {
    /// The keys that have the same route.
    pub keys: KeyRange,
    /// Newest first.
    pub files: Vec<&'a Arc<LayerFile>>,
    /// Read after `files`, in place of all older versions.
    pub image: Option<&'a LocalImage>,
    /// From [`Route::predict`]: the position of a read, the position of a file that affects it, and how.
    probes: Vec<(usize, usize, Probe)>,
    /// For each read, the number of files that [`Route::predict`] has examined.
    examined: Vec<usize>,
}

impl<'a> Route<'a> {
    /// The route through the uploaded layers.
    pub fn new(map: &'a LayerMap, key: &Key, at: Lsn) -> Result<Self, LayerError> {
        let (keys, files) = Self::collect(map, key, at, |layer| &layer.file)?;
        Ok(Self { keys, files, image: None, probes: Vec::new(), examined: Vec::new() })
    }

    /// The keys that share the route of `key`, and what `select` returns for each of its layers, newest first.
    pub fn collect<T>(
        map: &'a LayerMap,
        key: &Key,
        at: Lsn,
        mut select: impl FnMut(&'a Arc<StoredLayer>) -> T,
    ) -> Result<(KeyRange, Vec<T>), LayerError> {
        if map.ancestor.as_ref().is_some_and(|ancestor| at <= ancestor.lsn) {
            return Ok((KeyRange::ALL, Vec::new()));
        }
        let (mut keys, partition) = map.tree.partitions().get(key);
        let mut lowest = &partition.stack[..];
        if at < partition.since {
            let epoch = map.tree.epochs.find(key, at).ok_or(LayerError::Expired(at))?;
            (keys, lowest) = (keys.intersection(&epoch.keys), &epoch.stack);
        }
        let upper = map.tree.levels[1..].iter().rev().map(|level| &level.get(key).1.stack[..]);
        let mut selected = Vec::new();
        for stack in upper.chain([lowest]) {
            selected.reserve(stack.len());
            for layer in stack {
                if (layer.desc.lsns.start < at || layer.desc.is_complete()) && layer.desc.keys.overlaps(&keys) {
                    selected.push(select(layer));
                }
            }
        }
        Ok((keys, selected))
    }

    /// The route that ends at the partition's local image, if that serves `at`.
    pub fn shortest(map: &'a LayerMap, key: &Key, at: Lsn) -> Result<Self, LayerError> {
        let mut route = Self::new(map, key, at)?;
        let (keys, image) = map.images.get(key);
        route.keys = route.keys.intersection(&keys);
        if let Some(image) = image.as_deref().filter(|image| image.serves(at)) {
            route.files.retain(|file| file.header().lsns.end > image.lsn());
            route.image = Some(image);
        }
        Ok(route)
    }

    /// The image comes after all other files.
    fn file(&self, position: usize) -> Option<&'a Arc<LayerFile>> {
        let image = self.image.filter(|_| position == self.files.len());
        self.files.get(position).copied().or(image.map(|image| &image.layer.file))
    }

    /// Requests the chunks that the reads will probably need, and remembers what the indexes have said.
    pub fn predict(&mut self, reads: &[Reconstruction], prefetch: &mut Prefetch<'a>, io: Io) -> Result<(), LayerError> {
        for (number, read) in reads.iter().enumerate() {
            let (mut position, mut goes_on) = (0, !read.is_done());
            while goes_on
                && let Some(file) = self.file(position)
                && let Some(prediction) = file.predict(read, prefetch, io)?
            {
                if let Some(probe) = prediction.probe {
                    self.probes.push((number, position, probe));
                }
                (position, goes_on) = (position + 1, prediction.may_need_older_layers);
            }
            self.examined.push(position);
        }
        Ok(())
    }

    /// If [`Route::predict`] was called, these must be the same reads.
    pub fn locate(&self, reads: &mut [Reconstruction], prefetch: &mut Prefetch<'a>, io: Io) -> Result<(), LayerError> {
        let image_lsn = self.image.map(LocalImage::lsn);
        let after = |position| image_lsn.filter(|_| position < self.files.len());
        for &(number, position, probe) in &self.probes {
            if let Some(file) = self.file(position).filter(|_| !reads[number].is_done()) {
                file.locate_probed(probe, &mut reads[number], after(position), prefetch, io)?;
            }
        }
        let examined = |number: usize| self.examined.get(number).copied().unwrap_or(0);
        let unfinished = reads.iter().enumerate().filter(|(_, read)| !read.is_done());
        let Some(mut position) = unfinished.map(|(number, _)| examined(number)).min() else { return Ok(()) };
        while let Some(file) = self.file(position) {
            let waiting = reads.iter_mut().enumerate().filter(|(number, _)| examined(*number) <= position);
            file.locate_after(waiting.map(|(_, read)| read), after(position), prefetch, io)?;
            position += 1;
        }
        Ok(())
    }
}
