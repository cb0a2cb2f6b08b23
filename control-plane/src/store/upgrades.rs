//! Major upgrades and their rehearsals, as far as each has come.

use jiff::Timestamp;
use ogel_api::{
    upgrades::Upgrade,
    v2::{EndpointSettings, PgSettings},
};
use ogel_ids::{TenantId, TimelineId};
use rusqlite::{OptionalExtension, Transaction, params};

use super::{
    records::Unfinished,
    table::{Record, table},
    values::{Json, Text, Time},
};
use crate::problem::Problem;

/// How many upgrades of a project are shown, and kept at least.
const SHOWN: u32 = 20;
/// The timelines that are a branch, also a deleted one that can be taken back.
const OF_BRANCHES: &str = "SELECT timeline FROM branch UNION ALL SELECT timeline FROM deleted_branch";

table! {
    struct StoredUpgrade in "upgrade" {
        id: String = Key,
        project: String = Once,
        tenant: TenantId = Once,
        /// The timeline that the upgrade makes. The upgrade counts as soon as a branch has it.
        timeline: TimelineId = Once,
        /// The upgrade runs, or its aftercare is due or has failed.
        is_open: bool,
        /// How many parts of the aftercare are done.
        cared_parts: u32,
        /// When the timeline of an upgrade that was given up is removed once more: a host may have finished it late.
        sweep_at: Option<Timestamp>,
        /// What computes on the timeline of a rehearsal start with.
        settings: Option<EndpointSettings> = Once,
        told: Upgrade,
    }
}

impl StoredUpgrade {
    pub fn find(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        let found = Self::one(tx, "SELECT * FROM upgrade WHERE project = ? AND id = ?", [project, id])?;
        found.ok_or_else(|| Problem::not_found("upgrade", id))
    }

    /// The newest first.
    pub fn of_project(tx: &Transaction<'_>, project: &str) -> Result<Vec<Self>, Problem> {
        Self::all(tx, "SELECT * FROM upgrade WHERE project = ? ORDER BY rowid DESC LIMIT ?", params![project, SHOWN])
    }

    pub fn open(tx: &Transaction<'_>) -> Result<Vec<Self>, Problem> {
        Self::all(tx, "SELECT * FROM upgrade WHERE is_open", [])
    }

    /// Whether a branch has got the timeline.
    pub fn has_branch(&self, tx: &Transaction<'_>) -> Result<bool, Problem> {
        Ok(tx.prepare_cached(&format!("SELECT 1 WHERE ? IN ({OF_BRANCHES})"))?.exists([Text(self.timeline)])?)
    }

    /// Hands the timelines whose time has come to the duty `leftovers`.
    pub fn sweep(tx: &Transaction<'_>, now: Timestamp) -> Result<(), Problem> {
        for due in Self::all(tx, "SELECT * FROM upgrade WHERE sweep_at <= ?", [Time(now)])? {
            if !due.has_branch(tx)? {
                Unfinished { timeline: due.timeline, tenant: due.tenant, endpoint: None }.save(tx)?;
            }
            Self { sweep_at: None, ..due }.save(tx)?;
        }
        Ok(())
    }

    /// Forgets the upgrades of a project that are neither shown nor needed.
    pub fn shorten(tx: &Transaction<'_>, project: &str) -> Result<(), Problem> {
        let delete = format!(
            "DELETE FROM upgrade WHERE project = ?1 AND NOT is_open AND sweep_at IS NULL
             AND id NOT IN (SELECT id FROM upgrade WHERE project = ?1 ORDER BY rowid DESC LIMIT ?2)
             AND (settings IS NULL OR timeline NOT IN ({OF_BRANCHES}))"
        );
        Ok(tx.execute(&delete, params![project, SHOWN]).map(drop)?)
    }
}

/// The settings of a timeline that a rehearsal has left; none for every other timeline.
pub fn rehearsal_settings(tx: &Transaction<'_>, timeline: TimelineId) -> Result<PgSettings, Problem> {
    let mut query = tx.prepare_cached("SELECT settings FROM upgrade WHERE timeline = ? AND settings IS NOT NULL")?;
    let found: Option<Json<EndpointSettings>> = query.query_row([Text(timeline)], |row| row.get(0)).optional()?;
    Ok(found.map(|settings| settings.0.pg_settings).unwrap_or_default())
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;

    use super::*;
    use crate::{secrets::random, store::Branch, testing::World};

    /// One that has failed, with a timeline that no branch has.
    pub fn example(project: &str) -> StoredUpgrade {
        // The fields of the first release that stores upgrades: those that come later need defaults.
        let told = json!({
            "id": "u", "project": project, "branch_id": "br", "branch": "main", "from": 17, "to": 18,
            "rehearsal": false, "no_reindex": false, "state": "failed", "steps": [], "report": "", "files": {},
            "findings": { "refusals": [], "warnings": [], "extensions": [], "indexes": [] }, "host_steps": [],
            "statements": [], "aftercare": [], "is_aftercare_due": false, "began_at": "2026-01-01T00:00:00Z",
        });
        let told: Upgrade = serde_json::from_value(told).expect("a stored upgrade");
        let (tenant, timeline) = (TenantId::from_bytes(random()), TimelineId::from_bytes(random()));
        let (id, project) = (timeline.to_string(), project.to_owned());
        StoredUpgrade {
            id,
            project,
            tenant,
            timeline,
            is_open: false,
            cared_parts: 0,
            sweep_at: None,
            settings: None,
            told,
        }
    }

    #[tokio::test]
    async fn a_sweep_takes_no_timeline_that_a_branch_has() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        let swept = world.parts.store.with(move |tx| {
            let served = Branch::one(tx, "SELECT * FROM branch", [])?.expect("the default branch").timeline;
            let (late, now) = (TimelineId::from_bytes(random()), Timestamp::now());
            for timeline in [served, late] {
                StoredUpgrade { timeline, sweep_at: Some(now), ..example(&project) }.save(tx)?;
            }
            StoredUpgrade::sweep(tx, Timestamp::UNIX_EPOCH)?;
            assert!(!Unfinished::is_there(tx, late)?, "a host may still work on it");
            StoredUpgrade::sweep(tx, now)?;
            assert!(Unfinished::is_there(tx, late)? && !Unfinished::is_there(tx, served)?);
            Ok(())
        });
        swept.await.expect("swept");
    }
}
