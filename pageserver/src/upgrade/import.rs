//! An upgraded timeline comes into being.
//!
//! Order (H79): its files are written where nobody looks for a timeline; the ancestor's record of it is durable, so
//! that nothing gives up what it reads (H27); the files are uploaded; its first manifest is durable, and from then on
//! it exists. A crash before that leaves a record and objects without a timeline, which the next start takes out.

use std::{
    io::{self, Read},
    path::PathBuf,
    time::Instant,
};

use anyhow::{Context, anyhow};
use ogel_ids::TimelineId;
use ogel_service::durable_file;
use ogel_storage_api::upgrade::Import;

use super::{DataDirectory, Misfit, UpgradeError, files};
use crate::{
    branch::point,
    failpoints,
    manifest::{EditError, Manifest, TimelineState},
    pageserver::{Pageserver, TimelineUnavailable},
    timeline::{Ancestor, InUse, LAYERS_FOLDER},
};

/// The folder, in the data folder, of upgrades that are under way. A start empties it.
pub const STAGING_FOLDER: &str = "upgrades";
const SPOOL_FILE: &str = "archive";

/// An upgrade whose ancestor was found, and whose data directory is still to come.
pub struct Upgrade {
    id: TimelineId,
    ancestor: Ancestor,
}

/// A folder that goes with this value.
struct Staging(PathBuf);

impl Drop for Staging {
    fn drop(&mut self) {
        let _gone_at_the_next_start = std::fs::remove_dir_all(&self.0);
    }
}

impl Pageserver {
    /// Finds the timeline whose WAL holds the position, and waits until it has ingested that.
    pub async fn begin_upgrade(&self, asked: Import) -> Result<Upgrade, UpgradeError> {
        let named = self.attached(asked.tenant, asked.ancestor).await?;
        let lsn = asked.lsn.record_end(named.wal_segment_size.into());
        let timeline = point::reach(self, named, lsn).await?;
        Ok(Upgrade { id: asked.timeline, ancestor: Ancestor { timeline, lsn } })
    }

    /// The timeline, if an earlier request has made it. One that was made of another position is refused: it would
    /// lack what the ancestor has committed since.
    pub async fn finished_upgrade(&self, upgrade: &Upgrade) -> Result<Option<InUse>, UpgradeError> {
        let Upgrade { id, ancestor: asked } = upgrade;
        let found = match self.attached(asked.timeline.tenant, *id).await {
            Err(TimelineUnavailable::Unknown(..)) => return Ok(None),
            found => found?,
        };
        let is_as_asked = |made: &Ancestor| (made.timeline.id, made.lsn) == (asked.timeline.id, asked.lsn);
        let is_same = found.is_upgrade() && found.ancestor().as_deref().is_some_and(is_as_asked);
        if is_same && found.lifecycle() != TimelineState::Deleting {
            Ok(Some(found))
        } else {
            Err(UpgradeError::Taken(*id))
        }
    }

    /// Makes the timeline of a tar archive, which is read on a thread that may block; `false` when another request was
    /// faster. It is durable when this returns.
    pub async fn import_upgrade(
        &self,
        upgrade: &Upgrade,
        archive: impl Read + Send + 'static,
    ) -> Result<(InUse, bool), UpgradeError> {
        let began = Instant::now();
        let random = getrandom::u64().map_err(|error| anyhow!("could not generate random bytes: {error}"))?;
        let staging = Staging(self.staging_folder().join(format!("{}-{random:016x}", upgrade.id)));
        let (id, ancestor, packing) = (upgrade.id, upgrade.ancestor.clone(), self.packing_of_flushes());
        let write = move || {
            let (folder, spool) = (&staging.0, staging.0.join(SPOOL_FILE));
            let made = durable_file::create_folders(&folder.join(LAYERS_FOLDER));
            made.with_context(|| format!("could not create {}", folder.display()))?;
            let new = DataDirectory::receive(archive, &spool)?;
            failpoints::reach(failpoints::UPGRADE_RECEIVED);
            let written = files::write(folder, id, &ancestor, &new, packing)?;
            std::fs::remove_file(&spool).context("could not remove the archive")?;
            Ok::<_, UpgradeError>((staging, written))
        };
        let (staging, written) = ogel_service::task::spawn_blocking(write).await.map_err(anyhow::Error::from)??;

        self.flush_to(&upgrade.ancestor.timeline, upgrade.ancestor.lsn).await?;
        let entry = self.tenants.get(upgrade.ancestor.timeline.tenant);
        let _one_at_a_time = entry.branching.lock().await;
        if let Some(existing) = self.finished_upgrade(upgrade).await? {
            return Ok((existing, false));
        }
        let layer_bytes = written.manifest.stored_bytes();
        let timeline = self.store_upgrade(upgrade, &staging, written.manifest, written.layer_checksum).await?;
        let Ancestor { timeline: ancestor, lsn } = &upgrade.ancestor;
        tracing::info!(
            tenant = %timeline.tenant, timeline = %id, ancestor = %ancestor.id, %lsn, start_lsn = %timeline.start_lsn,
            pg_version_num = timeline.pg_version_num, ancestor_values_read = written.values_read,
            shared_relations = written.shared_relations, hidden_relations = written.hidden_relations, layer_bytes,
            ms = began.elapsed().as_millis() as u64, "upgrade imported"
        );
        Ok((timeline, true))
    }

    /// The caller holds `branching`.
    async fn store_upgrade(
        &self,
        Upgrade { id, ancestor }: &Upgrade,
        staging: &Staging,
        manifest: Manifest,
        layer_checksum: u32,
    ) -> Result<InUse, UpgradeError> {
        let parent = &ancestor.timeline;
        if parent.lifecycle() == TimelineState::Deleting {
            return Err(Misfit::Deleting(parent.id).into());
        }
        manifest.check().context("the new timeline's manifest is inconsistent (a bug: please report it)")?;
        parent.record_child(*id, ancestor.lsn).await.map_err(|error| match error.downcast_ref() {
            Some(EditError::BelowCutoff { .. }) => Misfit::NotKept(parent.id, ancestor.lsn).into(),
            _ => UpgradeError::Storage(error),
        })?;
        failpoints::reach(failpoints::UPGRADE_RECORDED);
        if let Err(error) = self.upload_creation(&manifest, &staging.0, layer_checksum).await {
            // The record would keep the ancestor from being deleted. If the store fails here too, a start takes it out.
            let _ = parent.forget_unmade_child(*id).await;
            return Err(error.into());
        }
        failpoints::reach(failpoints::UPGRADE_UPLOADED);
        if let Err(error) = self.keep_local_files(staging, &manifest).await {
            tracing::warn!(timeline = %id, %error, "could not keep the upgraded timeline's files locally; they will be read from the object store");
        }
        let timeline = self.register(parent.store().tenant(), manifest, Some(ancestor.clone())).await?;
        failpoints::reach(failpoints::UPGRADE_REGISTERED);
        Ok(timeline)
    }

    async fn keep_local_files(&self, staging: &Staging, manifest: &Manifest) -> io::Result<()> {
        let timelines = self.timelines_folder(manifest.tenant);
        let folder = timelines.join(manifest.timeline.to_string());
        match tokio::fs::remove_dir_all(&folder).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        tokio::fs::rename(&staging.0, folder).await
    }
}
