//! The background job in which timelines absorb their retired ancestors. `timeline/absorption.rs` has the protocol.
//!
//! It handles one timeline at a time, so no chain changes in two places at once.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::durable_file;

use super::{Pageserver, TimelineUnavailable};
use crate::{
    branch::wal_prefix,
    manifest::Manifest,
    remote::AttachError,
    timeline::{CONTROL_FILE, InUse, WAL_PREFIX_FILE},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a failure. An attempt may copy a whole database, so a long retention period extends it.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(60);

impl Pageserver {
    /// Runs until shutdown begins.
    pub(super) async fn run_absorption(&self) {
        if self.follows_copies {
            return;
        }
        let work = async {
            // A backup service of an earlier release cannot read the result. This leaves time to upgrade it.
            tokio::time::sleep(self.retention.pause()).await;
            let mut retries = HashMap::new();
            loop {
                self.absorb_all(&mut retries).await;
                tokio::time::sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = work => {}
            () = self.shutdown.wait() => {}
        }
    }

    async fn absorb_all(&self, retries: &mut HashMap<(TenantId, TimelineId), Instant>) {
        retries.retain(|_, due| *due > Instant::now());
        for (tenant, id) in self.timeline_ids() {
            let Ok(timeline) = self.timeline(tenant, id) else { continue };
            if timeline.origin.is_none() || timeline.is_retired() || retries.contains_key(&(tenant, id)) {
                continue;
            }
            let result = self.absorb_ancestors(&timeline).await;
            timeline.report(super::health::ABSORPTION, &result);
            if let Err(error) = result
                && !timeline.is_ending()
            {
                retries.insert((tenant, id), Instant::now() + MIN_RETRY_DELAY.max(self.retention.pause()));
                let error = format!("{error:#}");
                tracing::warn!(%tenant, timeline = %id, error, "could not absorb a deleted ancestor; will retry");
            }
        }
    }

    /// Shortens the chain of a timeline's ancestors as far as possible now. Only one call may run at a time.
    pub async fn absorb_ancestors(&self, timeline: &InUse) -> anyhow::Result<()> {
        let may_continue = || {
            let standing = timeline.store().tenant().standing();
            !standing.is_paused() && !standing.is_moving() && !timeline.is_ending() && !self.shutdown.has_begun()
        };
        while may_continue() {
            let Some(heir) = timeline.next_to_absorb() else { break };
            match heir.unreleased_ancestor() {
                None => self.absorb(&heir).await?,
                Some(absorbed) if self.release(&heir, absorbed).await? => {}
                Some(_) => break,
            }
        }
        Ok(())
    }

    async fn absorb(&self, heir: &InUse) -> anyhow::Result<()> {
        let bytes = heir.ancestor().map_or(0, |ancestor| ancestor.timeline.manifest().stored_bytes());
        ensure!(self.has_room_for(bytes), "the pageserver's disk has no room for a copy of {bytes} bytes");
        let needs_files = heir.wal_ancestor().is_some();
        let prefix = if needs_files { Some(wal_prefix(heir, self.safekeepers()).await?) } else { None };
        {
            // A concurrent deletion would not remove what is written here.
            let tenant = self.tenants.get(heir.tenant);
            let _one_at_a_time = tenant.branching.lock().await;
            ensure!(!heir.is_ending(), "the timeline is being closed or deleted");
            if let Some(prefix) = prefix {
                self.upload_inherited_files(heir, prefix).await?;
            }
            heir.register_with_next_ancestor().await?;
        }
        let (heir, shutdown) = (heir.clone(), self.shutdown.clone());
        let work = move || {
            heir.absorb_ancestor(&|| shutdown.has_begun() || heir.closing.has_begun())?;
            ensure!(!heir.closing.has_begun(), "the timeline is being closed or deleted");
            Ok(())
        };
        ogel_service::task::spawn_blocking(work).await?
    }

    /// Gives a branch the `pg_control` and the WAL prefix that it has read from its ancestors so far.
    async fn upload_inherited_files(&self, heir: &InUse, prefix: Vec<u8>) -> anyhow::Result<()> {
        let folder = self.timelines_folder(heir.tenant).join(heir.id.to_string());
        let (timeline, target) = (heir.clone(), folder.clone());
        let write = move || {
            durable_file::replace(&target.join(CONTROL_FILE), &timeline.original_control_file()?)?;
            anyhow::Ok(durable_file::replace(&target.join(WAL_PREFIX_FILE), &prefix)?)
        };
        ogel_service::task::spawn_blocking(write)
            .await?
            .context("could not copy the ancestor's control file and WAL")?;
        // A successor may already rely on these objects, which the upload deletes first.
        heir.store().tenant().confirm().await.map_err(AttachError::from)?;
        let without_layers = Manifest { layers: BTreeMap::new(), ..heir.manifest() };
        self.upload_creation(&without_layers, &folder, 0).await
    }

    async fn release(&self, heir: &InUse, absorbed: TimelineId) -> anyhow::Result<bool> {
        match self.attached(heir.tenant, absorbed).await {
            Ok(absorbed) => heir.release_absorbed(Some(&absorbed)).await,
            Err(TimelineUnavailable::Unknown(..)) => heir.release_absorbed(None).await,
            Err(error) => Err(error.into()),
        }
    }
}
