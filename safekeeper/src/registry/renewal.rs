//! A timeline gets another folder: see [`crate::repair`].

use std::{
    io,
    path::PathBuf,
    sync::{Arc, PoisonError},
};

use ogel_ids::Lsn;
use quorum::{RefusalCode, Refused};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::OnceCell;

use super::{Damage, InstallError, Registry};
use crate::{timeline::Timeline, timeline_key::TimelineKey};

impl Registry {
    /// Closes an open timeline and counts it as damaged behind `readable`: from now on it promises nothing, and nobody writes to its folder.
    pub async fn withdraw(&self, timeline: &Timeline, readable: Lsn, text: String) {
        let (key, refused) = (timeline.key(), Refused { code: RefusalCode::DamagedWal, text });
        let _not_deleted_meanwhile = self.deleting.lock().await;
        {
            let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(slot) = slots.get_mut(&key) else { return };
            *slot = Arc::new(OnceCell::new_with(Some(Err(refused.clone()))));
        }
        timeline.end(refused).await;
        if let Some(offload) = &self.node.offload {
            offload.stop(key).await;
        }
        self.shared.metrics.open_timelines.dec();
        self.shared.metrics.refused_timelines.inc();
        self.lock_damaged().insert(key, Damage { readable, said: None });
    }

    /// Puts a folder that was built beside its place in the place of a closed timeline's. In one step: a crash that left none there would
    /// take this node's promises.
    pub async fn exchange(&self, key: TimelineKey, built: PathBuf) -> Result<(), InstallError> {
        let _not_deleted_meanwhile = self.deleting.lock().await;
        if let Some(time) = self.folder.tombstones().find(key) {
            return Err(InstallError::Refused(self.deleted(key, time).text));
        }
        let path = self.path(key);
        let exchange = move || -> io::Result<()> {
            renameat_with(CWD, &built, CWD, &path, RenameFlags::EXCHANGE)?;
            ogel_service::durable_file::sync_parent(&path)?;
            std::fs::remove_dir_all(built)
        };
        Ok(ogel_service::task::spawn_blocking(exchange).await.map_err(io::Error::other)??)
    }
}
