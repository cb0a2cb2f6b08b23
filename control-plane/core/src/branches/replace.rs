//! Gives a branch a timeline that was filled elsewhere. Its addresses and passwords stay.

use control_plane_catalog::{
    Branch, Endpoint, Record, Unfinished, find, imports::StoredImport, operation_log, passwords, problem::Problem,
    roles,
};
use jiff::Timestamp;
use ogel_api::{catalog::Catalog, postgres::PgMajor};
use rusqlite::Transaction;

use super::{Made, restore::Restorer};
use crate::storage::pending::PendingTimeline;

/// A timeline on which no compute runs any more.
pub struct Filled {
    pub pending: PendingTimeline,
    pub pg_version: PgMajor,
    pub catalog: Catalog,
}

impl Restorer {
    /// `also` runs in the transaction that switches the branch. An error means that nothing was switched, unless
    /// that transaction has committed.
    pub async fn replace(
        &self,
        (project, branch): (String, String),
        Filled { pending, pg_version, mut catalog }: Filled,
        also: impl FnOnce(&Transaction<'_>) -> Result<(), Problem> + Send + 'static,
    ) -> Result<(), Problem> {
        let _guard = self.locks.take(&project).await;
        let found = self.store.with(move |tx| {
            let old = find::branch(tx, &project, &branch)?;
            StoredImport::check_not_target(tx, &old)?;
            let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only, id";
            Ok((find::project(tx, &project)?.tenant, Endpoint::all(tx, query, [&old.id])?, old))
        });
        let (tenant, endpoints, old) = found.await?;
        self.prepare_to_leave(&old, &endpoints).await?;
        self.end_all(&endpoints).await?;
        self.storage.depose(tenant, old.timeline).await?;
        let (timeline, now) = (pending.timeline, Timestamp::now());
        let switched = self.store.with(move |tx| {
            let current = find::branch(tx, &old.project, &old.id)?;
            let branch = Branch { timeline, pg_version, last_reset_at: Some(now), updated_at: now, ..current };
            branch.save(tx)?;
            Unfinished { timeline: old.timeline, tenant, endpoint: None }.save(tx)?;
            Unfinished::forget(tx, timeline)?;
            for role in &mut catalog.roles {
                role.verifier = find::role(tx, &branch.id, &role.name).ok().and_then(|known| known.verifier);
            }
            roles::enter(tx, &branch.id, &catalog, now)?;
            passwords::keep(tx, &branch.id)?;
            operation_log::note(tx, "create_branch", &branch, None, now)?;
            also(tx).map(|()| branch)
        });
        let mut made = Made { branch: switched.await?, endpoints: Vec::new(), operations: Vec::new() };
        drop(pending);
        self.start_restored(endpoints, &mut made).await
    }
}
