//! Archived WAL goes when nobody needs it. [`crate::remote::wal_floor`] decides which.
//!
//! Order (H44): the manifest that the decision rests on is durable; the floor is stored; the tenant is still ours; then objects go. Each step
//! can be repeated, and what a crash leaves goes with the next pass.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::Context;
use ogel_ids::Lsn;
use wal_decoder::slot_file;

use crate::{
    manifest::Manifest,
    remote::{
        AttachError, layout,
        wal_floor::{Floor, Holder, Margin, Needs, Plan},
    },
    timeline::Timeline,
};

/// Prefix of the ids of export leases.
pub const EXPORT_LEASE: &str = "export-";

/// What a pass did.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, utoipa::ToSchema)]
pub struct WalTrimReport {
    /// From where on WAL is needed; none while the history begins in the first segment.
    pub floor: Option<Floor>,
    /// Number of complete and partial segments deleted.
    pub deleted_objects: usize,
    /// Their bytes.
    pub deleted_bytes: u64,
}

impl Timeline {
    /// Deletes the archived WAL that nobody needs, and that was archived more than `margin` before the newest. Waits during an outage of the store.
    pub async fn trim_wal(self: &Arc<Self>, margin: Duration) -> anyhow::Result<WalTrimReport> {
        let mut trimmed_for = self.gc.wal_trim.lock().await;
        *trimmed_for = None;
        self.trim_wal_once(margin, &mut trimmed_for).await
    }

    /// The same in the background: it asks the store nothing while the needs are those of the last pass, or a pass is under way.
    pub async fn trim_wal_if_due(self: &Arc<Self>, margin: Duration) -> anyhow::Result<()> {
        let Ok(mut trimmed_for) = self.gc.wal_trim.try_lock() else { return Ok(()) };
        self.trim_wal_once(margin, &mut trimmed_for).await.map(drop)
    }

    async fn trim_wal_once(
        self: &Arc<Self>,
        margin: Duration,
        trimmed_for: &mut Option<Needs>,
    ) -> anyhow::Result<WalTrimReport> {
        let size = u64::from(self.wal_segment_size);
        if self.closing.has_begun() || self.cutoff().segment_number(size) <= self.start_lsn.segment_number(size) {
            return Ok(WalTrimReport::default());
        }
        let (this, manifest) = (self.in_use(), self.manifest());
        let stored = self.store.drained();
        let needs = ogel_service::task::spawn_blocking(move || this.wal_needs(&manifest)).await??;
        if trimmed_for.as_ref() == Some(&needs) {
            return Ok(WalTrimReport::default());
        }
        tokio::select! {
            durable = stored.durable() => durable?,
            () = self.closing.wait() => return Ok(WalTrimReport::default()),
        }
        let listed = self.store.store().list_all(&layout::timeline(self.tenant, self.id)).await?;
        let margin = if self.is_retired() { Duration::ZERO } else { margin };
        let margin = Margin { length_s: margin.as_secs(), seen_s: self.leases_over_s(SystemTime::now()) };
        let plan = needs.clone().plan((self.tenant, self.id), &listed, margin);
        let new_floor = plan.is_news.then(|| plan.floor.encode(self.tenant, self.id).0);
        let changed: Vec<String> = plan.unneeded.iter().map(|object| object.key.clone()).chain(new_floor).collect();
        if self.store.tenant().is_held_by_backup(self.id, &changed).await? {
            return Ok(WalTrimReport::default());
        }
        let report = self.carry_out(plan).await?;
        *trimmed_for = Some(needs);
        Ok(report)
    }

    async fn carry_out(&self, plan: Plan) -> Result<WalTrimReport, AttachError> {
        let Plan { floor, is_news, unneeded, superseded } = plan;
        let store = self.store.store();
        if is_news {
            let (key, bytes) = floor.encode(self.tenant, self.id);
            store.put_new(&key, bytes).await?;
        }
        let (deleted_objects, deleted_bytes) = (unneeded.len(), unneeded.iter().map(|object| object.size_bytes).sum());
        let keys: Vec<String> = unneeded.into_iter().map(|object| object.key).chain(superseded).collect();
        if !keys.is_empty() {
            self.store.tenant().confirm().await?;
            store.delete_all(keys).await?;
        }
        if deleted_objects > 0 {
            tracing::info!(
                tenant = %self.tenant, timeline = %self.id, floor = %floor.lsn, holder = %floor.holder, deleted_objects, deleted_bytes,
                "deleted obsolete archived WAL"
            );
        }
        Ok(WalTrimReport { floor: Some(floor), deleted_objects, deleted_bytes })
    }

    /// What cannot be read is an error: then nothing goes. Blocks.
    fn wal_needs(&self, manifest: &Manifest) -> anyhow::Result<Needs> {
        // A start at a position reads the record that ends there.
        let record_start = |lsn: Lsn| {
            let (_, state) =
                self.newest_state(lsn)?.with_context(|| format!("the cluster state at {lsn} is not known"))?;
            anyhow::Ok(state.prev_record_lsn.min(lsn).max(self.start_lsn))
        };
        let branches = manifest.branches.values().copied();
        let mut needs = Needs::new(self.wal_segment_size.into(), record_start(manifest.gc_cutoff)?, branches);
        for (id, lease) in &manifest.leases {
            needs.hold(record_start(lease.lsn)?, Holder::Lease(id.clone()));
            // An exported standby replays from the redo position of the last checkpoint.
            if id.starts_with(EXPORT_LEASE)
                && let Some((_, state)) = self.newest_state(lease.lsn)?
            {
                needs.hold(state.checkpoint.checkpoint.redo.max(self.start_lsn), Holder::Lease(id.clone()));
            }
        }
        if self.is_retired() {
            return Ok(needs); // no compute will start with its slots
        }
        // A cluster that is made from the store alone has the slots as they are there.
        for at in [manifest.disk_consistent_lsn, self.last_record_lsn()] {
            for (name, restart_lsn) in self.slots(at)? {
                needs.hold(restart_lsn.max(self.start_lsn), Holder::Slot(name));
            }
        }
        Ok(needs)
    }

    /// The replication slots that a compute would start with at `at`, and from where on each needs WAL. Blocks.
    fn slots(&self, at: Lsn) -> anyhow::Result<Vec<(String, Lsn)>> {
        let mut slots = Vec::new();
        for (name, file) in self.slot_files(at)? {
            let restart_lsn = slot_file::restart_lsn(&file.content()?).with_context(|| file.path.clone())?;
            slots.extend(restart_lsn.map(|lsn| (name, lsn)));
        }
        Ok(slots)
    }
}
