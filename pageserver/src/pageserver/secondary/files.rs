//! The local files of a secondary's timelines, and their removal (H152).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    time::Duration,
};

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::StoreError;
use ogel_service::large_file;
use tokio::task::block_in_place;

use super::layers;
use crate::{
    layer::desc::LayerName,
    manifest::Manifest,
    pageserver::{Pageserver, tenants::Tenant, warm::Wanted},
};

/// A file that is no layer and has not changed for this long is left over from a crash.
const LEFTOVER_AGE: Duration = Duration::from_secs(600);
/// Removals of one timeline in one round. A claim waits for them.
const MAX_REMOVALS: usize = 256;
const PARALLEL_REQUESTS: usize = 16;

/// The files of one timeline.
#[derive(Default)]
pub struct LocalFiles {
    pub layers: BTreeMap<LayerName, u64>,
    leftovers: Vec<PathBuf>,
}

impl Pageserver {
    /// Blocks.
    pub(super) fn local_files(&self, id: TenantId, timeline: TimelineId) -> io::Result<LocalFiles> {
        let mut files = LocalFiles::default();
        let entries = match fs::read_dir(self.layers_folder(id, timeline)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            // A download may have renamed it.
            let Ok(metadata) = entry.metadata() else { continue };
            if let Some(name) = entry.file_name().to_str().and_then(|name| name.parse().ok()) {
                files.layers.insert(name, metadata.len());
            } else if metadata.modified()?.elapsed().is_ok_and(|age| age > LEFTOVER_AGE) {
                files.leftovers.push(entry.path());
            }
        }
        Ok(files)
    }

    /// Removes some files that are not in `kept`, and returns their number. A layer that the manifest still names goes
    /// only if the object store has it.
    pub(super) async fn remove_unneeded(
        &self,
        tenant: &Tenant,
        manifest: &Manifest,
        files: &LocalFiles,
        kept: &BTreeSet<Wanted>,
    ) -> anyhow::Result<usize> {
        let (id, timeline) = (manifest.tenant, manifest.timeline);
        let local = files.layers.iter().map(|(&name, &size_bytes)| Wanted { timeline, name, size_bytes });
        let mut unneeded: Vec<Wanted> = local.filter(|layer| !kept.contains(layer)).collect();
        let newest = if unneeded.is_empty() { None } else { layers::newest(manifest) };
        // A move also downloads the history that its source has read.
        let is_moving_here = tenant.warming.move_bytes().is_some();
        let is_named =
            |layer: &Wanted| manifest.layers.get(&layer.name).is_some_and(|desc| desc.size_bytes == layer.size_bytes);
        unneeded.retain(|layer| Some(layers::creation(&layer.name)) <= newest && !(is_moving_here && is_named(layer)));
        unneeded.sort_by_key(is_named);
        let candidates: Vec<(Wanted, bool)> =
            unneeded.iter().take(MAX_REMOVALS).map(|layer| (*layer, is_named(layer))).collect();
        let if_removable = |(layer, is_named): (Wanted, bool)| async move {
            let is_removable = !is_named || self.is_stored(id, layer).await?;
            Ok::<_, StoreError>(is_removable.then(|| self.layers_folder(id, timeline).join(layer.name.to_string())))
        };
        let paths: Vec<Option<PathBuf>> =
            stream::iter(candidates).map(if_removable).buffer_unordered(PARALLEL_REQUESTS).try_collect().await?;
        let paths: Vec<PathBuf> = paths.into_iter().flatten().chain(files.leftovers.iter().cloned()).collect();
        if paths.is_empty() {
            return Ok(0);
        }
        let _nobody_claims = tenant.attaching.lock().await;
        if tenant.claim().is_some() {
            return Ok(0);
        }
        block_in_place(|| {
            paths.iter().try_for_each(|path| match large_file::remove(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.with_context(|| format!("could not remove {}", path.display())),
            })
        })?;
        Ok(paths.len())
    }
}
