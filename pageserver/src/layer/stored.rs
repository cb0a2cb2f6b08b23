//! A layer file in use.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use parking_lot::Mutex;

use super::{desc::LayerDesc, file::LayerFile, obsolete::Obsolete};

/// A layer that the manifest names, or named when the oldest snapshot in use was made. Dropped with the last snapshot that names it;
/// then its file goes, if no manifest names it any more.
pub struct StoredLayer {
    /// As the manifest has it.
    pub desc: LayerDesc,
    /// Where its bytes are.
    pub file: Arc<LayerFile>,
    /// When it was written, if that was since the timeline was opened.
    pub written: OnceLock<Instant>,
    /// CRC-32C of the file, if it was written since the timeline was opened.
    pub checksum: OnceLock<u32>,
    /// Set if compaction has uploaded it: the identity of the store's directory at that time.
    pub uploaded_early: OnceLock<Option<(u64, u64)>>,
    /// The latest result of [`StoredLayer::obsolete`].
    pub(super) last_obsolete: Mutex<Option<Arc<Obsolete>>>,
    dead: AtomicBool,
}

impl StoredLayer {
    /// A layer whose file is open.
    pub fn new(desc: LayerDesc, file: Arc<LayerFile>) -> Arc<Self> {
        Arc::new(Self {
            desc,
            file,
            written: OnceLock::new(),
            checksum: OnceLock::new(),
            uploaded_early: OnceLock::new(),
            last_obsolete: Mutex::default(),
            dead: AtomicBool::new(false),
        })
    }

    /// No manifest will name it again: its file is removed when the last reader lets it go.
    pub fn condemn(&self) {
        self.dead.store(true, Ordering::Relaxed);
    }

    /// The edit that removed it has not become durable, so its file stays.
    pub fn reprieve(&self) {
        self.dead.store(false, Ordering::Relaxed);
    }
}

impl Drop for StoredLayer {
    fn drop(&mut self) {
        if *self.dead.get_mut()
            && let Err(error) = self.file.discard()
        {
            // Removed as a leftover when the timeline is opened again.
            tracing::warn!(file = %self.file.path().display(), %error, "could not remove an obsolete layer file");
        }
    }
}
