//! Uploads the output of a compaction job before its edit is queued.
//!
//! The upload queue is ordered, so hundreds of megabytes in it would delay every later flush, branch and lease. An
//! early upload is only an optimization: the queue uploads whatever it has left out.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};

use super::{CorruptLayer, LayerUploadError, TimelineStore, layer_upload::upload_layer};
use crate::layer::stored::StoredLayer;

const PARALLEL_UPLOADS: usize = 4;
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// Deletes the objects when dropped, unless their edit was queued. After that a successor may have adopted them.
pub struct EarlyUpload<'a> {
    store: &'a TimelineStore,
    keys: Vec<String>,
    corrupt: Option<CorruptLayer>,
}

impl EarlyUpload<'_> {
    /// Fails if a file was found corrupt. The job can then be repeated, whereas the queue would have to stop.
    pub fn unless_corrupt(mut self) -> Result<Self, CorruptLayer> {
        self.corrupt.take().map_or(Ok(self), Err)
    }

    /// The edit has been queued.
    pub fn keep(mut self) {
        self.keys.clear();
    }
}

impl Drop for EarlyUpload<'_> {
    fn drop(&mut self) {
        let keys = std::mem::take(&mut self.keys);
        if !keys.is_empty() {
            self.store.discard(keys);
        }
    }
}

impl TimelineStore {
    /// Gives up when the tenant is paused or fenced, when a request fails, or when `stop` says so. Blocks.
    pub fn upload_early(&self, layers: &[Arc<StoredLayer>], stop: &dyn Fn() -> bool) -> EarlyUpload<'_> {
        let mut uploads = pin!(async {
            self.tenant().confirm().await.map_err(|_| None::<LayerUploadError>)?;
            let each = stream::iter(layers).map(async |layer| {
                let identity = self.store().folder_identity();
                upload_layer(self.store(), &self.layer_key(layer.desc.name), layer).await.map_err(Some)?;
                if self.store().folder_identity() == identity {
                    _ = layer.uploaded_early.set(identity);
                }
                Ok::<(), Option<LayerUploadError>>(())
            });
            each.buffer_unordered(PARALLEL_UPLOADS).try_collect::<()>().await
        });
        let mut corrupt = None;
        while !layers.is_empty() && !stop() && self.failure().is_none() && !self.tenant().standing().is_paused() {
            let slice = async { tokio::time::timeout(STOP_INTERVAL, uploads.as_mut()).await };
            if let Ok(result) = tokio::task::block_in_place(|| self.runtime().block_on(slice)) {
                if let Err(Some(LayerUploadError::Corrupt(layer))) = result {
                    corrupt = Some(layer);
                }
                break;
            }
        }
        let keys = layers.iter().map(|layer| self.layer_key(layer.desc.name)).collect();
        EarlyUpload { store: self, keys, corrupt }
    }
}
