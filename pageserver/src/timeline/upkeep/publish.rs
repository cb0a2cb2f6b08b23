//! How a timeline changes: one edit of its manifest at a time.
//!
//! Files are whole on the local disk before an edit names them; readers see the edit at once; the object store gets the files, then the edit
//! (see [`crate::remote`]). What survives a restart is what the object store has: local files that its manifest does not name are removed
//! when the timeline is opened, and the WAL behind them is ingested again. What an edit made superfluous goes when the last reader that
//! pinned an older snapshot has let it go, and in the object store when the edit is durable.

use std::sync::{Arc, atomic::Ordering};

use anyhow::Context;

use crate::{
    keyspace::RunningState,
    layer::{memory::MemoryLayer, stored::StoredLayer},
    manifest::{Edit, Manifest, tree_edit::Edited},
    remote::{self, Ticket},
    timeline::Timeline,
};

impl Timeline {
    /// Applies an edit: to the manifest, for readers, and in the object store, where it is durable when the ticket says so. `files` are the
    /// layers that it adds; `written` is the memory layer that they replace.
    pub(crate) fn publish(
        &self,
        edit: &Edit,
        files: &[Arc<StoredLayer>],
        written: Option<&Arc<MemoryLayer>>,
    ) -> anyhow::Result<Ticket> {
        if let Some(failure) = self.store.failure() {
            return Err(failure.into());
        }
        let _files_are_removed_after_the_locks = self.pin_layers();
        let mut manifest = self.manifest.lock();
        manifest.apply(edit).context("could not change the timeline's manifest")?; // an error has changed nothing
        let edited = {
            let mut layers = self.layers.write();
            let mut next = written.map_or_else(|| (**layers).clone(), |written| layers.without_frozen(written));
            let edited = next.apply(edit, files).expect("the manifest, which has the same tree, took the edit");
            *layers = Arc::new(next);
            edited
        };
        self.gc.update_bounds(&manifest);
        self.disk_consistent_lsn.store(manifest.disk_consistent_lsn.0, Ordering::Release);
        self.checkpoint_request.flushed();
        let gone = edited.map_or_else(Vec::new, |edited| self.follow_up(&edited));
        self.schedule_after(edit, &manifest);
        Ok(self.store.publish(edit, &manifest, files.iter().map(upload).collect(), gone))
    }

    /// Acts on a change of the tree. Returns the layers to delete from the object store.
    fn follow_up(&self, edited: &Edited<Arc<StoredLayer>>) -> Vec<remote::GoneLayer> {
        edited.grown.iter().for_each(|(level, keys)| self.note_grown(*level, *keys));
        edited.sealed.iter().for_each(|layer| layer.file.retire());
        let min_age = self.environment.compaction.levels.min_layer_age;
        let gone = |layer: &Arc<StoredLayer>| {
            layer.condemn();
            let not_before = layer.written.get().filter(|_| edited.tree.has_levels()).map(|written| *written + min_age);
            remote::GoneLayer { name: layer.desc.name, readers: Arc::downgrade(layer), not_before }
        };
        edited.released.iter().map(gone).collect()
    }

    fn schedule_after(&self, edit: &Edit, manifest: &Manifest) {
        let releases_history =
            matches!(edit, Edit::Cutoff { .. } | Edit::BranchRemoved { .. } | Edit::LeaseRemoved { .. });
        match edit {
            _ if releases_history => self.schedule.request_sweep(),
            Edit::LevelAdded { .. } => self.schedule.request_sweep(),
            Edit::Sealed { lsn, .. } if *lsn <= manifest.gc_cutoff => self.schedule.request_epoch_check(),
            _ => {}
        }
        if releases_history || matches!(edit, Edit::Flushed { .. } | Edit::Absorbed { .. }) {
            self.schedule.request_small_compaction();
        }
    }

    /// A ticket for all edits that readers see. An edit is queued under the manifest's lock, a moment after it shows.
    pub fn published(&self) -> Ticket {
        let _manifest = self.manifest.lock();
        self.store.drained()
    }

    /// Whether everything ingested is in the object store, the safekeepers know that, and there is nothing more.
    pub(crate) fn is_at_rest(&self) -> bool {
        let last = self.last_record_lsn();
        // Compaction queues edits that change no LSN. A reopened timeline would write to the same places in the log.
        self.ingest.lock().ends_at(last) && self.remote_consistent_lsn() >= last && self.store.status().queued == 0
    }

    /// Whether more waits for the object store than may.
    pub(crate) fn is_upload_queue_full(&self) -> bool {
        self.store.queued_bytes() > self.environment.upload_queue_bytes
    }

    /// Whether ingest waits for uploads. In a pause it does not: nothing would drain, and computes would wait with it.
    pub(in crate::timeline) fn uploads_are_behind(&self) -> bool {
        self.is_upload_queue_full() && !self.store.tenant().standing().is_paused()
    }

    /// The state at which a branch or an upgraded timeline begins.
    pub fn start_state(&self) -> Option<RunningState> {
        self.manifest.lock().start_state.clone()
    }

    /// The manifest as it is now.
    pub fn manifest(&self) -> Manifest {
        self.manifest.lock().clone()
    }
}

fn upload(layer: &Arc<StoredLayer>) -> remote::NewLayer {
    remote::NewLayer { name: layer.desc.name, size_bytes: layer.desc.size_bytes, layer: layer.clone() }
}
