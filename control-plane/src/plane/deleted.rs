//! Deleting hides. The storage hears nothing of it until the time is over, or somebody deletes for good.

use std::time::Duration;

use axum::http::StatusCode;
use fleet::catalog::{
    deletions::{self, Manner},
    names::free_name,
};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::{
    deleted::{DeletedKind, Undeleted},
    local::Change,
    v2::Right,
};
use rusqlite::Transaction;
use tokio::time::timeout;

use super::{Plane, access, asker, limits::check_branches, note_by_ids, project};
use crate::{
    problem::Problem,
    store::{
        Branch, Operation, Project, Record,
        deleted::{self, Deletion},
    },
};

/// Computes that are asked or stopped at once, and deletions that one round of `tidy` deals with.
const AT_ONCE: u32 = 16;
/// `tidy` has computes to start, too.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);

/// Notes what was done to something that is deleted, or was.
pub(super) fn note(
    tx: &Transaction<'_>,
    action: &str,
    deletion: &Deletion,
    began_at: Timestamp,
) -> Result<Operation, Problem> {
    let branch = (deletion.kind == DeletedKind::Branch).then_some(deletion.id.as_str());
    note_by_ids(tx, action, (&deletion.project, branch), None, began_at)
}

fn find(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Deletion, Problem> {
    Deletion::find(tx, project, id)?.ok_or_else(|| {
        let message = format!("deleted {id} not found: it is not deleted, or it has gone for good");
        Problem { message, ..Problem::not_found("deleted", id) }
    })
}

/// Whether it may come back, and under which name: its own, or that with a number (H39).
fn name_to_return_under(tx: &Transaction<'_>, deletion: &Deletion, local: Option<&str>) -> Result<String, Problem> {
    let Deletion { id, kind, project: of, name, .. } = deletion;
    if *kind != DeletedKind::Project && Deletion::find(tx, of, of)?.is_some() {
        return Err(Problem::rule(format!(
            "the project of {kind} {name} is deleted, too: take that back first, with `ogel project undelete {of}`"
        )));
    }
    let (query, within) = match kind {
        DeletedKind::Project => {
            access::check(Right::All, "undelete a project")?;
            ("SELECT name FROM project WHERE id IS NOT ?", local)
        }
        DeletedKind::Branch => {
            let kept_from = "SELECT * FROM branch WHERE id = (SELECT kept_from FROM deleted_branch WHERE deletion = ?)";
            Branch::one(tx, kept_from, [id])?.map_or(Ok(()), |owner| access::check_branch(tx, &owner))?;
            check_branches(tx, &project(tx, of)?)?;
            ("SELECT name FROM branch WHERE project = ?", Some(of.as_str()))
        }
        DeletedKind::Snapshot => {
            access::check(Right::Write, "undelete a snapshot")?;
            ("SELECT name FROM snapshot WHERE project = ?", Some(of.as_str()))
        }
    };
    let mut query = tx.prepare_cached(query)?;
    let taken = query.query_map([within], |row| row.get(0))?.collect::<rusqlite::Result<Vec<String>>>()?;
    Ok(free_name(name, "undeleted", &taken))
}

impl Plane {
    /// What is noted of something that is deleted now. One that is not kept ends when it begins.
    pub(super) fn deletion(
        &self,
        of: &Project,
        kind: DeletedKind,
        (id, name): (&str, &str),
        manner: Manner,
    ) -> Deletion {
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
            by: asker(),
        }
    }

    /// Has the branches that are awake say which passwords SQL has set: the proxy asks for those when they come back, asleep.
    pub(super) async fn refresh_before_hiding(&self, project: &str, only: Option<&str>) -> Result<(), Problem> {
        let asked = (project.to_owned(), only.map(str::to_owned));
        let query = "SELECT * FROM branch WHERE project = ?1 AND (?2 IS NULL OR id = ?2)
                     AND EXISTS (SELECT 1 FROM endpoint WHERE branch = branch.id AND is_awake)";
        let awake = self.store.with(move |tx| Branch::all(tx, query, asked)).await?;
        let asks = stream::iter(awake).for_each_concurrent(AT_ONCE as usize, |branch| async move {
            let _one_that_hangs_can_be_deleted = self.refresh_if_stale(project, &branch.id, Duration::ZERO).await;
        });
        asks.await;
        Ok(())
    }

    /// Hides something, or removes it if it is not kept, together with what is `noted`. Its computes stop. The caller has the project's turn.
    pub(super) async fn hide<T: Send + 'static>(
        &self,
        deletion: Deletion,
        noted: impl FnOnce(&Transaction<'_>, &Deletion) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        // That of a local branch is in the daemon's files.
        let waits_for_copy = deletion.kind != DeletedKind::Branch || !self.is_local(&deletion.project);
        let hidden = self.store.with_copy_if(waits_for_copy, move |tx| {
            let (endpoints, noted) = (deletion.hide(tx)?, noted(tx, &deletion)?);
            if !deletion.is_kept() {
                deletion.purge(tx)?;
            }
            Ok((endpoints, noted))
        });
        let (endpoints, noted) = hidden.await?;
        for endpoint in endpoints {
            let _tidy_stops_what_cannot_be_stopped_now = self.end(&endpoint).await;
        }
        self.making.ended.notify_one();
        Ok(noted)
    }

    /// Takes a deletion back: ids, addresses, roles and passwords are as before.
    pub async fn undelete(&self, project: &str, id: &str) -> Result<Undeleted, Problem> {
        let began_at = Timestamp::now();
        let asked = (project.to_owned(), id.to_owned());
        let name = self.store.with(move |tx| Ok(find(tx, &asked.0, &asked.1)?.name)).await?;
        // A project of its name may be in the making, and not in the catalog yet.
        let _name = if project == id { Some(self.turn(&format!("name {name}")).await) } else { None };
        let _turn = self.turn(project).await;
        self.catch_up(project).await?;
        let (asked, local) = ((project.to_owned(), id.to_owned()), self.local_project().map(str::to_owned));
        let found = self.store.with(move |tx| {
            let deletion = find(tx, &asked.0, &asked.1)?;
            Ok((name_to_return_under(tx, &deletion, local.as_deref())?, deletion.branches(tx)?, deletion))
        });
        let (name, branches, deletion) = found.await?;
        let is_door = self.is_local(project) && deletion.kind == DeletedKind::Branch;
        if let Some(branch) = branches.first().filter(|_| is_door) {
            // The catalog follows the daemon's files.
            self.unhide_local(&deletion, branch, &name).await?;
        }
        // Without a proxy nobody would wake them.
        let (sleeps, back, new_name) = (self.config.proxy.is_some(), deletion.clone(), name.clone());
        let entered = self.store.with_copy_if(!is_door, move |tx| {
            if !is_door {
                let back = find(tx, &back.project, &back.id)?;
                if sleeps {
                    back.put_to_sleep(tx)?;
                }
                back.bring_back(tx, &new_name)?;
            }
            note(tx, &format!("undelete_{}", back.kind), &back, began_at)
        });
        entered.await?;
        if deletion.kind == DeletedKind::Project {
            self.budgets_have_changed().await?;
        }
        let was = Some(deletion.name).filter(|was| *was != name);
        Ok(Undeleted { id: deletion.id, kind: deletion.kind, name, was })
    }

    /// Lets something that is hidden go before its time.
    pub async fn purge(&self, project: &str, id: &str) -> Result<Deletion, Problem> {
        self.purge_if(project, id, Timestamp::MAX).await
    }

    /// Lets it go if it is kept no longer than `now`. Whoever has had the turn before may have taken it back, and deleted it anew (H40).
    async fn purge_if(&self, project: &str, id: &str, now: Timestamp) -> Result<Deletion, Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project).await;
        self.catch_up(project).await?;
        let asked = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let deletion = find(tx, &asked.0, &asked.1)?;
            Ok((deletion.branches(tx)?, deletion))
        });
        let (branches, deletion) = found.await?;
        if deletion.kept_until > now {
            return Ok(deletion);
        }
        for branch in branches {
            self.change_local(project, Change::Forget { timeline: branch.timeline }).await?;
        }
        let gone = deletion.clone();
        let purged = self.store.with(move |tx| {
            if asker().is_some() {
                note(tx, "delete_for_good", &gone, began_at)?;
            }
            find(tx, &gone.project, &gone.id)?.purge(tx)
        });
        purged.await?;
        if deletion.kind == DeletedKind::Project {
            self.turns.lock().remove(project);
        }
        self.making.ended.notify_one();
        Ok(deletion)
    }

    /// Lets go what was kept for long enough.
    pub(super) async fn purge_due(&self, now: Timestamp) -> Result<(), Problem> {
        let query = "SELECT * FROM deletion WHERE kept_until <= ? ORDER BY random() LIMIT ?";
        let due = self.store.with(move |tx| Deletion::all(tx, query, (now.as_microsecond(), AT_ONCE))).await?;
        let mut done = Ok(());
        for Deletion { id, project, .. } in due {
            match self.purge_if(&project, &id, now).await {
                Ok(gone) if gone.kept_until <= now => {
                    tracing::info!(id, kind = %gone.kind, name = gone.name, "what was deleted has gone for good");
                }
                Err(problem) if problem.status != StatusCode::NOT_FOUND => done = Err(problem),
                _taken_back_meanwhile => {}
            }
        }
        done
    }

    /// Finds out what hidden branches store. One that the storage does not tell now is asked for again.
    pub(super) async fn measure_deleted(&self) -> Result<(), Problem> {
        let unmeasured = self.store.with(|tx| deleted::unmeasured(tx, AT_ONCE)).await?;
        let sizes = stream::iter(unmeasured).map(|(tenant, branch)| async move {
            match timeout(MEASURE_TIMEOUT, self.stored_kib(tenant, &branch)).await.ok()? {
                Ok(kib) => Some((branch.id, kib.unwrap_or_default())),
                Err(problem) => (problem.status == StatusCode::NOT_FOUND).then_some((branch.id, 0)),
            }
        });
        let sizes: Vec<_> = sizes.buffer_unordered(AT_ONCE as usize).filter_map(std::future::ready).collect().await;
        if sizes.is_empty() {
            return Ok(());
        }
        self.store
            .with_late_copy(move |tx| sizes.iter().try_for_each(|(id, kib)| deleted::note_size(tx, id, *kib)))
            .await
    }
}

#[cfg(test)]
mod tests;
