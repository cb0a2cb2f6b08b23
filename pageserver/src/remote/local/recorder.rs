//! Keeps the local records of an open timeline current.

use std::{
    collections::BTreeSet,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use ogel_ids::{Lsn, ObjectStoreId, TimelineId};
use ogel_service::durable_file;
use parking_lot::Mutex;

use super::{
    journal::{self, Head, Recorded},
    remove_if_present, small_objects,
};
use crate::{
    layer::stored::StoredLayer,
    manifest::{Manifest, TimelineState},
    pageserver::health::{JOURNAL, Subject},
    remote::{GoneLayer, TenantStore, layout::LogPlace},
};

/// A journal is rewritten when it is longer than twice its base, plus this.
const SLACK_BYTES: u64 = 64 << 10;

/// What is recorded when an object of the log has become durable.
pub struct Entry {
    head: Head,
    body: Bytes,
    is_deleting: bool,
    has_creation_files: bool,
    key_numbers: BTreeSet<u32>,
    /// The layers that it removes. The recorded manifest needs their files until then.
    replaced: Mutex<Vec<Arc<StoredLayer>>>,
}

impl Entry {
    /// Whether the log is being deleted, so that its earlier objects may be gone.
    pub fn is_deleting(&self) -> bool {
        self.is_deleting
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.replaced.get_mut().iter().for_each(|layer| layer.reprieve());
    }
}

struct Written {
    bytes: u64,
    base_bytes: u64,
    /// That of the last record. Only records that advance it are synced.
    lsn: Lsn,
    is_directory_synced: bool,
}

pub struct Recorder {
    tenant: Arc<TenantStore>,
    timeline: TimelineId,
    store_id: ObjectStoreId,
    directory: PathBuf,
    /// `None` after a failure, until the next base.
    written: Mutex<Option<Written>>,
    wants_base: AtomicBool,
    copying: tokio::sync::Mutex<()>,
}

impl Recorder {
    /// `None` if the tenant has no local records.
    pub fn new(tenant: &Arc<TenantStore>, timeline: TimelineId) -> Option<Arc<Self>> {
        let (records, store_id) = tenant.local_records()?;
        Some(Arc::new(Self {
            tenant: tenant.clone(),
            timeline,
            store_id,
            directory: records.timeline_directory(tenant.tenant, timeline),
            written: Mutex::default(),
            wants_base: AtomicBool::new(true),
            copying: tokio::sync::Mutex::default(),
        }))
    }

    fn head(&self, LogPlace { generation, sequence }: LogPlace, manifest: &Manifest, is_base: bool) -> Head {
        let (store, writer, version) = (self.store_id, self.tenant.writer().to_owned(), journal::VERSION);
        let disk_consistent_lsn = manifest.disk_consistent_lsn;
        Head { version, store, writer, generation, sequence, disk_consistent_lsn, is_base }
    }

    /// Records the manifest with which the timeline is opened. Blocks, but usually waits for no fsync.
    pub fn begin(self: &Arc<Self>, place: LogPlace, manifest: &Manifest) {
        let head = self.head(place, manifest, true);
        let opened = |bytes, base_bytes| {
            Some(Written { bytes, base_bytes, lsn: manifest.disk_consistent_lsn, is_directory_synced: false })
        };
        let write = || {
            let before = Recorded::read(&self.directory);
            let (bytes, base_bytes) = before.as_ref().map_or((0, 0), Recorded::sizes);
            if before.is_some_and(|before| Head { is_base: true, ..before.head } == head) {
                return Ok(opened(bytes, base_bytes));
            }
            let mut record = Vec::new();
            head.encode(&manifest.encode(), &mut record)?;
            let base_bytes = record.len() as u64;
            let kept = if bytes > 2 * base_bytes + SLACK_BYTES {
                journal::replace(&self.directory, &record).map(|()| 0)?
            } else {
                journal::append(&self.directory, bytes, &record).map(|_| bytes)?
            };
            Ok(opened(kept + base_bytes, base_bytes))
        };
        if manifest.state == TimelineState::Deleting {
            return self.note(self.remove());
        }
        self.wants_base.store(false, Ordering::Relaxed);
        self.note(write());
        self.copy_objects(
            manifest.layers.values().map(|desc| desc.key_number).collect(),
            manifest.has_creation_files(),
        );
    }

    /// The entry for the object at `place`. `edit` is empty for a base, and `after` is the resulting manifest.
    pub fn entry(
        &self,
        (place, edit): (LogPlace, Bytes),
        after: &Manifest,
        key_numbers: BTreeSet<u32>,
        gone: &[GoneLayer],
    ) -> Arc<Entry> {
        let is_base = self.wants_base.swap(false, Ordering::Relaxed);
        Arc::new(Entry {
            head: self.head(place, after, is_base),
            body: if is_base { after.encode().into() } else { edit },
            is_deleting: after.state == TimelineState::Deleting,
            has_creation_files: after.has_creation_files(),
            key_numbers,
            replaced: Mutex::new(gone.iter().filter_map(|gone| gone.readers.upgrade()).collect()),
        })
    }

    /// Records objects that are durable. Safekeepers may be told to remove WAL only after this. A failure is reported,
    /// and stops nothing: a pageserver with a full disk must still be able to delete.
    pub async fn record(self: &Arc<Self>, entries: Vec<Arc<Entry>>) {
        let this = self.clone();
        let work = move || {
            let written = this.written.lock().take();
            let is_skipped = written.is_none() && !entries.iter().any(|one| one.head.is_base || one.is_deleting);
            if !is_skipped {
                this.note(this.write(written, &entries));
            }
            entries.iter().for_each(|entry| entry.replaced.lock().clear());
            if let Some(last) = entries.last().filter(|last| !last.is_deleting) {
                let key_numbers = entries.iter().flat_map(|entry| &entry.key_numbers).copied().collect();
                this.copy_objects(key_numbers, last.has_creation_files);
            }
        };
        let _only_at_shutdown = ogel_service::task::spawn_blocking(work).await;
    }

    fn write(&self, written: Option<Written>, entries: &[Arc<Entry>]) -> io::Result<Option<Written>> {
        // Under a later claim, another recorder has the file.
        let Some(last) = entries.last().filter(|_| !self.tenant.standing().is_closed()) else { return Ok(None) };
        if last.is_deleting {
            return self.remove();
        }
        let (base, mut records) = (entries.iter().rposition(|entry| entry.head.is_base), Vec::new());
        for entry in &entries[base.unwrap_or(0)..] {
            entry.head.encode(&entry.body, &mut records)?;
        }
        let (bytes, lsn) = (records.len() as u64, last.head.disk_consistent_lsn);
        if let Some(base) = base {
            journal::replace(&self.directory, &records)?;
            let base_bytes = entries[base].body.len() as u64;
            return Ok(Some(Written { bytes, base_bytes, lsn, is_directory_synced: true }));
        }
        let Some(mut written) = written else { return Ok(None) };
        let file = journal::append(&self.directory, written.bytes, &records)?;
        written.bytes += bytes;
        if std::mem::replace(&mut written.lsn, lsn) != lsn {
            file.sync_data()?;
            if !std::mem::replace(&mut written.is_directory_synced, true) {
                durable_file::sync_folder(&self.directory)?;
            }
        }
        Ok(Some(written))
    }

    /// A timeline that is being deleted must never be restored.
    fn remove(&self) -> io::Result<Option<Written>> {
        remove_if_present(&self.directory.join(journal::FILE_NAME)).map(|()| None)
    }

    fn note(&self, result: io::Result<Option<Written>>) {
        JOURNAL.report(Subject(self.tenant.tenant, self.timeline), &result);
        let written = result.ok().flatten();
        if written.as_ref().is_none_or(|written| written.bytes > 2 * written.base_bytes + SLACK_BYTES) {
            self.wants_base.store(true, Ordering::Relaxed);
        }
        *self.written.lock() = written;
    }

    /// Copies what the encrypted layers need, in the background.
    fn copy_objects(self: &Arc<Self>, mut key_numbers: BTreeSet<u32>, has_wal_prefix: bool) {
        key_numbers.remove(&0);
        if key_numbers.is_empty() || small_objects::are_copied(&self.directory, &key_numbers, has_wal_prefix) {
            return;
        }
        let this = self.clone();
        ogel_service::task::spawn(async move {
            let Ok(_alone) = this.copying.try_lock() else { return };
            let (store, ids) = (&this.tenant.store, (this.tenant.tenant, this.timeline));
            store.rush().give_way().await;
            // The next upload of a layer tries again.
            if let Err(error) = small_objects::copy(store, ids, &this.directory, has_wal_prefix).await {
                JOURNAL.fail(Subject(ids.0, ids.1), error);
            }
        });
    }
}
