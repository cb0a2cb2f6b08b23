//! Uploads the output of a compaction job before its edit is queued.
//!
//! The upload queue is ordered, so hundreds of megabytes in it would delay every later flush, branch and lease. An
//! early upload is only an optimization: the queue uploads whatever it has left out.

use std::{
    panic::resume_unwind,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use futures::{Stream, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::{CorruptLayer, LayerUploadError, TimelineStore, layer_upload::upload_layer};
use crate::layer::stored::StoredLayer;

const PARALLEL_UPLOADS: usize = 4;
/// The layers that share one check of the tenant's ownership, if they are ready together.
const LAYERS_PER_CHECK: usize = 64;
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
        let corrupt = if layers.is_empty() { None } else { self.upload_each(stream::iter(layers.to_vec()), stop) };
        let keys = layers.iter().map(|layer| self.layer_key(layer.desc.name)).collect();
        EarlyUpload { store: self, keys, corrupt }
    }

    /// Like [`TimelineStore::upload_early`], but starts each upload as soon as `write` passes it a complete layer.
    pub fn upload_during<T>(
        &self,
        stop: &dyn Fn() -> bool,
        write: impl FnOnce(&(dyn Fn(&Arc<StoredLayer>) + Sync)) -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, EarlyUpload<'_>)> {
        let (keys, is_abandoned) = (Mutex::new(Vec::new()), &AtomicBool::new(false));
        let (written, corrupt) = std::thread::scope(|scope| {
            let ((queue, mut queued), (running, ended)) =
                (tokio::sync::mpsc::unbounded_channel(), mpsc::channel::<()>());
            let uploader = std::thread::Builder::new().spawn_scoped(scope, move || {
                let (_running, layers) = (running, stream::poll_fn(|context| queued.poll_recv(context)));
                self.upload_each(layers, &|| is_abandoned.load(Ordering::Relaxed))
            });
            let written = write(&|layer| {
                keys.lock().push(self.layer_key(layer.desc.name));
                _ = queue.send(layer.clone()); // if the uploader has given up, the upload queue takes over
            });
            drop(queue);
            while written.is_ok()
                && !stop()
                && ended.recv_timeout(STOP_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout)
            {}
            is_abandoned.store(true, Ordering::Relaxed);
            (written, uploader.ok().and_then(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))))
        });
        let early = EarlyUpload { store: self, keys: keys.into_inner(), corrupt };
        Ok((written?, early))
    }

    /// Returns the layer that was found corrupt, if any.
    fn upload_each(
        &self,
        layers: impl Stream<Item = Arc<StoredLayer>>,
        stop: &dyn Fn() -> bool,
    ) -> Option<CorruptLayer> {
        let owned = layers.ready_chunks(LAYERS_PER_CHECK).then(async |layers| {
            self.tenant().confirm().await.map_err(|_| None)?;
            Ok::<_, Option<LayerUploadError>>(stream::iter(layers).map(Ok))
        });
        let mut uploads = pin!(owned.try_flatten().try_for_each_concurrent(PARALLEL_UPLOADS, async |layer| {
            let identity = self.store().folder_identity();
            upload_layer(self.store(), &self.layer_key(layer.desc.name), &layer).await.map_err(Some)?;
            if self.store().folder_identity() == identity {
                _ = layer.uploaded_early.set(identity);
            }
            Ok::<(), Option<LayerUploadError>>(())
        }));
        while !stop() && self.failure().is_none() && !self.tenant().standing().is_paused() {
            let slice = async { tokio::time::timeout(STOP_INTERVAL, uploads.as_mut()).await };
            match tokio::task::block_in_place(|| self.runtime().block_on(slice)) {
                Ok(Err(Some(LayerUploadError::Corrupt(layer)))) => return Some(layer),
                Ok(_) => break,
                Err(_still_running) => {}
            }
        }
        None
    }
}
