//! Which layers a secondary needs, and which local files it may remove. Pure.

use ogel_ids::{Generation, Lsn};

use crate::{
    layer::desc::{LayerDesc, LayerName},
    manifest::Manifest,
};

/// The layers that serve reads at an LSN. Upper levels come first, because every read visits them. A layer can appear
/// more than once.
pub fn serving(manifest: &Manifest, at: Lsn) -> impl Iterator<Item = &LayerDesc> {
    let nodes = manifest.tree.levels.iter().rev().flat_map(|level| level.iter());
    let current = nodes.filter(move |(_, node)| node.since <= at).flat_map(|(_, node)| node.stack.iter());
    let current = current.filter_map(|name| manifest.layers.get(name)).filter(move |desc| desc.lsns.start <= at);
    let epochs = manifest.tree.epochs.iter().filter(move |epoch| (epoch.since..epoch.until).contains(&at));
    current.chain(epochs.flat_map(|epoch| &epoch.stack).filter_map(|name| manifest.layers.get(name)))
}

/// Orders layers by their creation.
pub fn creation(name: &LayerName) -> (Generation, u32) {
    (name.generation, name.sequence)
}

/// A file that was created after this layer may belong to a later manifest, and must stay (H152).
pub fn newest(manifest: &Manifest) -> Option<(Generation, u32)> {
    manifest.layers.keys().map(creation).max()
}
