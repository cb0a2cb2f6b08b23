//! Differential bases, which keep the manifest's cost per edit logarithmic in the number of layers. Pure.
//!
//! A differential base number *n* holds the edits since its *parent*: the base whose number is *n* with its lowest set
//! bit cleared. The log retains exactly those ancestors of its newest base (see [`super::manifest_log`]). A full base
//! is written when the edits would be larger, and always for a small manifest.

use super::{
    layout::LogPlace,
    manifest_log::{UnreadableBase, encode_full_base},
};
use crate::manifest::{Edit, Manifest, codec};

/// A manifest with fewer layers is always written in full.
const MIN_LAYERS: usize = 256;

/// The edits that future bases may consist of.
#[derive(Default)]
pub struct RecentEdits {
    /// The sequence number of the last full base that this process has written. `edits` has everything after it.
    full_base: Option<u32>,
    edits: Vec<(u32, Edit)>,
}

impl RecentEdits {
    pub fn add(&mut self, place: LogPlace, edit: &Edit) {
        if self.full_base.is_some() {
            self.edits.push((place.sequence, edit.clone()));
        }
    }

    /// Encodes the base at `place`, whose state is `manifest`.
    pub fn encode_base(&mut self, place: LogPlace, manifest: &Manifest) -> Result<Vec<u8>, UnreadableBase> {
        if let Some(parent) =
            place.parent_base().filter(|parent| self.full_base.is_some_and(|full| full <= parent.sequence))
        {
            let first = self.edits.partition_point(|(sequence, _)| *sequence < parent.sequence);
            let edits: Vec<&Edit> = self.edits[first..].iter().map(|(_, edit)| edit).collect();
            // Replaying an edit takes several times as long as decoding a layer description.
            if edits.iter().map(|edit| 8 + 2 * edit.added_layers().len()).sum::<usize>() < manifest.layers.len() {
                return Ok(codec::encode_differential(&edits));
            }
        }
        let is_large = manifest.tree.has_levels() && manifest.layers.len() >= MIN_LAYERS;
        *self = Self { full_base: is_large.then_some(place.sequence), edits: Vec::new() };
        encode_full_base(manifest)
    }
}

#[cfg(test)]
#[path = "../../benches/layers/manifest.rs"]
mod bench;
