//! Ends the superuser sessions of revoked and expired API keys.

use std::{collections::BTreeSet, sync::Arc};

use axum::http::StatusCode;
use control_plane_catalog::{
    problem::Problem,
    revocations,
    superuser_sessions::{Orphan, orphans},
};
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::catalog::Change;

use super::Roles;
use crate::jobs::runner::BackgroundJob;

impl Roles {
    /// Covers one revoked key, or all revoked and expired keys.
    pub async fn end_superuser_sessions(&self, key: Option<i64>) -> Result<(), Problem> {
        let mut all = self.store.with_late_copy(|tx| orphans(tx, Timestamp::now())).await?;
        all.retain(|orphan| key.is_none_or(|key| key == orphan.key_id));
        let closed = join_all(all.iter().filter(|orphan| orphan.is_in_use).map(|orphan| self.close(orphan))).await;
        let idle: BTreeSet<_> = all.iter().filter(|one| !one.is_in_use).map(|one| (&one.project, &one.role)).collect();
        let revoked = join_all(idle.into_iter().map(|(project, role)| self.revoke_idle(project, role))).await;
        closed.into_iter().chain(revoked).collect()
    }

    /// As at a normal end of the session, this marks the project if another superuser remains.
    async fn close(&self, Orphan { project, branch, role, .. }: &Orphan) -> Result<(), Problem> {
        match self.change(project, branch, vec![Change::CloseSuperuserSession { name: role.clone() }]).await {
            Ok(_) => Ok(()),
            // A concurrent request has dropped the role.
            Err(problem) if problem.status == StatusCode::NOT_FOUND => {
                self.known_roles.refresh(project, branch).await.map(drop)
            }
            Err(problem) => {
                Err(Problem { message: format!("role {role} of project {project}: {}", problem.message), ..problem })
            }
        }
    }

    /// Starts no compute: the proxy refuses the role at once, and each branch drops it at its next start.
    async fn revoke_idle(&self, project: &str, role: &str) -> Result<(), Problem> {
        let _guard = self.locks.take(project).await;
        let (project, role) = (project.to_owned(), role.to_owned());
        let revoked = self.store.with(move |tx| {
            let mut copies = orphans(tx, Timestamp::now())?;
            copies.retain(|copy| copy.project == project && copy.role == role);
            // A revocation would hide a copy in use from the next round, which must close it.
            if copies.is_empty() || copies.iter().any(|copy| copy.is_in_use) {
                return Ok(());
            }
            revocations::remove(tx, &project, &role)
        });
        revoked.await
    }
}

pub struct EndSuperuserSessions(pub Arc<Roles>);

impl BackgroundJob for EndSuperuserSessions {
    const NAME: &'static str = "superuser_sessions";
    const FAILURE: &'static str = "could not end the superuser sessions of a revoked or expired API key";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.0.end_superuser_sessions(None).await
    }
}
