//! Deleting hides. The storage hears nothing of it until the time is over, or somebody deletes for good.

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Project, Record, Store, caller::caller_name, deleted::Deletion, find, operation_log, problem::Problem,
    revocations,
};
use fleet::catalog::{
    deletions::{self, Manner},
    names::free_name,
};
use jiff::Timestamp;
use ogel_api::{
    deleted::{DeletedKind, Undeleted},
    v2::Right,
};
use rusqlite::Transaction;

use crate::{
    access,
    computes::runs::ComputeRuns,
    config::Config,
    direct_ports::ports,
    projects::{limits::check_branches, locks::ProjectLocks},
    roles::known_roles::KnownRoles,
    storage::pending::PendingTimelines,
    usage::budgets::Budgets,
};

pub struct Deletions {
    pub config: Arc<Config>,
    pub store: Store,
    pub locks: Arc<ProjectLocks>,
    pub pending: Arc<PendingTimelines>,
    pub runs: Arc<ComputeRuns>,
    pub budgets: Arc<Budgets>,
    pub known_roles: Arc<KnownRoles>,
}

fn find(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Deletion, Problem> {
    Deletion::find(tx, project, id)?.ok_or_else(|| {
        let message = format!("deleted object {id} not found: it was not deleted, or was deleted permanently");
        Problem { message, ..Problem::not_found("deleted", id) }
    })
}

/// Checks that something may come back, and returns its name then: its own, or that with a number (H39).
fn name_to_return_under(tx: &Transaction<'_>, deletion: &Deletion) -> Result<String, Problem> {
    let Deletion { id, kind, project: of, name, .. } = deletion;
    if *kind != DeletedKind::Project && Deletion::find(tx, of, of)?.is_some() {
        return Err(Problem::rule(format!(
            "the project of {kind} {name} is also deleted; hint: undelete it first with `ogel project undelete {of}`"
        )));
    }
    let (query, within) = match kind {
        DeletedKind::Project => {
            access::check(Right::All, "undelete a project")?;
            ("SELECT name FROM project WHERE NOT is_builtin AND id <> ?", id)
        }
        DeletedKind::Branch => {
            deletion.branches(tx)?.iter().try_for_each(access::check_creator)?;
            let kept_from = "SELECT * FROM branch WHERE id = (SELECT kept_from FROM deleted_branch WHERE deletion = ?)";
            Branch::one(tx, kept_from, [id])?.map_or(Ok(()), |owner| access::check_branch(tx, &owner))?;
            check_branches(tx, &find::project(tx, of)?)?;
            ("SELECT name FROM branch WHERE project = ?", of)
        }
        DeletedKind::Snapshot => {
            access::check(Right::Write, "undelete a snapshot")?;
            ("SELECT name FROM snapshot WHERE project = ?", of)
        }
    };
    let mut query = tx.prepare_cached(query)?;
    let taken = query.query_map([within], |row| row.get(0))?.collect::<rusqlite::Result<Vec<String>>>()?;
    Ok(free_name(name, "undeleted", &taken))
}

impl Deletions {
    /// The record of a deletion at this moment. One that is not kept ends when it begins.
    pub fn deletion(&self, of: &Project, kind: DeletedKind, (id, name): (&str, &str), manner: Manner) -> Deletion {
        let deleted_at = Timestamp::now();
        Deletion {
            id: id.to_owned(),
            kind,
            project: of.id.clone(),
            tenant: of.tenant,
            name: name.to_owned(),
            deleted_at,
            kept_until: deletions::kept_until(deleted_at, self.config.keep_deleted_s, manner),
            has_expired: manner == Manner::Expired,
            by: caller_name(),
        }
    }

    /// Hides something, or removes it if it is not kept, together with what is `noted`. Its computes stop. The caller
    /// has the project's lock.
    pub async fn hide<T: Send + 'static>(
        &self,
        deletion: Deletion,
        noted: impl FnOnce(&Transaction<'_>, &Deletion) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let hidden = self.store.with(move |tx| {
            let (endpoints, noted) = (deletion.hide(tx)?, noted(tx, &deletion)?);
            if !deletion.is_kept() {
                deletion.purge(tx)?;
            }
            Ok((endpoints, noted))
        });
        let (endpoints, noted) = hidden.await?;
        for endpoint in endpoints {
            let _the_duty_unwanted_stops_it_later = self.runs.end(&endpoint).await;
        }
        self.pending.request_cleanup();
        Ok(noted)
    }

    /// Takes a deletion back: ids, addresses, roles and passwords are as before.
    pub async fn undelete(&self, project: &str, id: &str) -> Result<Undeleted, Problem> {
        let began_at = Timestamp::now();
        let asked = (project.to_owned(), id.to_owned());
        let name = self.store.with(move |tx| Ok(find(tx, &asked.0, &asked.1)?.name)).await?;
        // A project of its name may be in the making, and not in the catalog yet.
        let _name = if project == id { Some(self.locks.take(&format!("name {name}")).await) } else { None };
        let _guard = self.locks.take(project).await;
        let asked = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let deletion = find(tx, &asked.0, &asked.1)?;
            Ok((name_to_return_under(tx, &deletion)?, deletion))
        });
        let (name, deletion) = found.await?;
        // Computes come back asleep only where there is a proxy: nobody else would wake them.
        let (sleeps, back, new_name) = (self.config.proxy.is_some(), deletion.clone(), name.clone());
        let entered = self.store.with(move |tx| {
            let back = find(tx, &back.project, &back.id)?;
            if sleeps {
                back.put_to_sleep(tx)?;
            }
            ports::release_taken_port(tx, &back.id)?;
            back.bring_back(tx, &new_name)?;
            ports::assign(tx, &back.project)?;
            operation_log::note_deletion(tx, &format!("undelete_{}", back.kind), &back, began_at)?;
            revocations::is_pending(tx, &back.id)
        });
        // A direct port admits clients without asking the control plane.
        if entered.await? {
            self.known_roles.settle_passwords(project, id).await?;
        }
        if deletion.kind == DeletedKind::Project {
            self.budgets.review().await?;
        }
        let was = Some(deletion.name).filter(|was| *was != name);
        Ok(Undeleted { id: deletion.id, kind: deletion.kind, name, was })
    }

    /// Lets something that is hidden go before its time.
    pub async fn purge(&self, project: &str, id: &str) -> Result<Deletion, Problem> {
        self.purge_if(project, id, Timestamp::MAX).await
    }

    /// Lets something go that is kept no longer than `now`. Whoever has had the lock before may have taken it back, and
    /// deleted it anew (H40).
    pub async fn purge_if(&self, project: &str, id: &str, now: Timestamp) -> Result<Deletion, Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project).await;
        let asked = (project.to_owned(), id.to_owned());
        let deletion = self.store.with(move |tx| find(tx, &asked.0, &asked.1)).await?;
        if deletion.kept_until > now {
            return Ok(deletion);
        }
        let gone = deletion.clone();
        let purged = self.store.with(move |tx| {
            if caller_name().is_some() {
                operation_log::note_deletion(tx, "delete_for_good", &gone, began_at)?;
            }
            find(tx, &gone.project, &gone.id)?.purge(tx)
        });
        purged.await?;
        if deletion.kind == DeletedKind::Project {
            self.locks.forget(project);
        }
        self.pending.request_cleanup();
        Ok(deletion)
    }
}

pub(crate) mod purge;
pub(crate) mod removals;
#[cfg(test)]
mod tests;
