//! Moments of a branch that are kept under a name.

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Operation, Record, Snapshot, Store, Unfinished, caller, find, new::new_id, operation_log, passwords,
    problem::Problem, roles, secrets::Vault,
};
use fleet::catalog::{deletions::Manner, ids::Kind, names::check_public_branch};
use jiff::Timestamp;
use ogel_api::{deleted::DeletedKind, postgres::PgMajor};
use rusqlite::{OptionalExtension, Transaction};

use super::{Made, check_name, lineage::state_at, moment, point_in_time::RecoveryTarget};
use crate::{
    deletion::Deletions,
    direct_ports::ports,
    projects::locks::ProjectLocks,
    roles::{
        known_roles::KnownRoles,
        own_passwords::{self, Replacement},
    },
    storage::{Source, Storage, pending::PendingTimelines},
};

pub struct Snapshots {
    pub store: Store,
    pub vault: Arc<Vault>,
    pub storage: Arc<Storage>,
    pub locks: Arc<ProjectLocks>,
    pub pending: Arc<PendingTimelines>,
    pub known_roles: Arc<KnownRoles>,
    pub deletions: Arc<Deletions>,
}

/// The default branch, and the result of [`own_passwords::choose`] for a branch that is restored from a snapshot.
/// `source` is the snapshot's branch, unless that is deleted. Its permanent deletion has also removed its stored
/// passwords, so the restored branch then gets new ones.
fn password_policy(
    tx: &Transaction<'_>,
    snapshot: &Snapshot,
    source: Option<&Branch>,
) -> Result<(Branch, (bool, bool)), Problem> {
    let default = find::default_branch(tx, &snapshot.project)?;
    let query = "SELECT has_own_passwords, keeps_credentials FROM deleted_branch WHERE id = ?";
    let of_deleted = tx.query_row(query, [&snapshot.branch], |row| Ok((row.get(0)?, row.get(1)?))).optional()?;
    let policy = match source.map(|source| (source.has_own_passwords, source.keeps_credentials)).or(of_deleted) {
        Some(policy) => policy,
        None => own_passwords::choose(tx, &default, None)?,
    };
    Ok((default, policy))
}

impl Snapshots {
    /// Keeps a moment of a branch under a name, however long the history is kept.
    pub async fn create(
        &self,
        project_id: &str,
        id: &str,
        name: Option<String>,
        (lsn, time): RecoveryTarget,
    ) -> Result<(Snapshot, Operation), Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project_id).await;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let at = moment(lsn, time.as_deref())?;
        let then = at.clone();
        let found = self.store.with(move |tx| {
            let branch = find::branch(tx, &asked, &id)?;
            Ok((find::project(tx, &asked)?, state_at(tx, &branch, then.as_deref())?.timeline, branch))
        });
        let (project, state, branch) = found.await?;
        let pending = self.pending.begin(project.tenant, None).await?;
        let made = self.storage.make(project.tenant, pending.timeline, &Source::Branch(state, at)).await?;
        let id = new_id(Kind::Snapshot);
        let snapshot = Snapshot {
            name: name.unwrap_or_else(|| id.clone()),
            id,
            project: project.id,
            branch: branch.id.clone(),
            timeline: pending.timeline,
            pg_version: PgMajor::of_num(made.pg_version_num),
            created_at: began_at,
        };
        let entered = snapshot.clone();
        let operation = self.store.with(move |tx| {
            entered.save(tx)?;
            Unfinished::forget(tx, entered.timeline)?;
            operation_log::note(tx, "create_snapshot", &branch, None, began_at)
        });
        Ok((snapshot, operation.await?))
    }

    /// Makes a branch with the state of a snapshot. It has no compute yet.
    pub async fn restore(&self, project_id: &str, id: &str, name: Option<String>) -> Result<Made, Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project_id).await;
        let branch_id = new_id(Kind::Branch);
        let (asked, id, new) = (project_id.to_owned(), id.to_owned(), branch_id.clone());
        let found = self.store.with(move |tx| {
            let found = Snapshot::one(tx, "SELECT * FROM snapshot WHERE project = ? AND id = ?", [&asked, &id])?;
            let snapshot = found.ok_or_else(|| Problem::not_found("snapshot", &id))?;
            let name =
                name.unwrap_or_else(|| format!("{}-{}", snapshot.name, new.rsplit('-').next().unwrap_or_default()));
            check_public_branch(&name).map_err(Problem::bad_request)?;
            check_name(tx, &asked, &name)?;
            Ok((find::project(tx, &asked)?, find::branch(tx, &asked, &snapshot.branch).ok(), snapshot, name))
        });
        let (project, source, snapshot, name) = found.await?;
        if let Some(source) = &source {
            // The branch inherits the known passwords, which must include the changes that SQL has made.
            self.known_roles.settle_passwords(project_id, &source.id).await?;
        }
        let (of, from) = (snapshot.clone(), source.clone());
        let (default, (has_own_passwords, keeps_credentials)) =
            self.store.with(move |tx| password_policy(tx, &of, from.as_ref())).await?;
        let pending = self.pending.begin(project.tenant, None).await?;
        let made =
            self.storage.make(project.tenant, pending.timeline, &Source::Branch(snapshot.timeline, None)).await?;
        let branch = Branch {
            id: branch_id,
            project: project.id,
            name,
            timeline: pending.timeline,
            pg_version: PgMajor::of_num(made.pg_version_num),
            parent: None,
            parent_lsn: Some(made.start_lsn.to_string()),
            parent_time: Some(snapshot.created_at),
            is_default: false,
            is_protected: false,
            has_own_passwords,
            keeps_credentials,
            created_by_key: caller::key_id(),
            expires_at: None,
            last_reset_at: None,
            created_at: began_at,
            updated_at: began_at,
        };
        let replacement = match &source {
            Some(source) => Replacement::for_copy(&self.store, &self.vault, source, &branch).await?,
            None => Replacement::for_child(&self.store, &self.vault, &default, &branch).await?,
        };
        let entered = branch.clone();
        let operation = self.store.with(move |tx| {
            entered.save(tx)?;
            // Roles and databases are entered as far as they are known: PostgreSQL says what there is when it runs.
            // If the snapshot's branch is deleted, the default branch's roles stay known where the data has the same.
            roles::inherit(tx, &source.as_ref().unwrap_or(&default).id, &entered.id)?;
            replacement.apply(tx, &entered.id)?;
            // The copy of a redacted branch always gets new passwords, as in `Replacement::for_copy`.
            if source.is_some() || !entered.is_redacted() && roles::inherit_deleted(tx, &snapshot.branch, &entered.id)?
            {
                passwords::keep(tx, &entered.id)?;
            }
            if let Some(source) = source {
                tx.execute("INSERT INTO restored_from VALUES (?, ?)", [&entered.id, &source.id])?;
            }
            ports::assign(tx, &entered.project)?;
            Unfinished::forget(tx, entered.timeline)?;
            operation_log::note(tx, "create_branch", &entered, None, began_at)
        });
        let operations = vec![operation.await?];
        self.known_roles.settle_passwords(project_id, &branch.id).await?;
        Ok(Made { branch, endpoints: Vec::new(), operations })
    }

    pub async fn delete(&self, project_id: &str, id: &str, manner: Manner) -> Result<Operation, Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project_id).await;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let found = Snapshot::one(tx, "SELECT * FROM snapshot WHERE project = ? AND id = ?", [&asked, &id])?;
            Ok((found.ok_or_else(|| Problem::not_found("snapshot", &id))?, find::project(tx, &asked)?))
        });
        let (snapshot, project) = found.await?;
        let deletion = self.deletions.deletion(&project, DeletedKind::Snapshot, (&snapshot.id, &snapshot.name), manner);
        let hidden = self.deletions.hide(deletion, move |tx, _| {
            operation_log::note_by_ids(tx, "delete_timeline", (&project.id, Some(&snapshot.branch)), None, began_at)
        });
        hidden.await
    }
}
