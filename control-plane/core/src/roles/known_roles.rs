//! Keeps the catalog and PostgreSQL agreed on roles, passwords and databases. The catalog learns what SQL has changed,
//! and a restored branch gets the passwords that the catalog knows.

mod failures;
mod revoker;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{
    Branch, Endpoint, Record, Role, Store, find, passwords, problem::Problem, revocations, roles,
};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::{
    catalog::{Authority, Catalog},
    doors::DoorAction,
    platform::Troubled,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use self::{failures::Failures, revoker::Revoker};
use super::own_passwords;
use crate::{computes::pauses::Pauses, direct_ports::DirectPorts, hosts::Hosts};

/// What SQL has changed in a compute that is awake is known after this time at the latest.
pub const FRESH: Duration = Duration::from_secs(1);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// A branch is made, or reset, although a door does not wake within this time.
const WAKE_PATIENCE: Duration = Duration::from_secs(10);
/// Computes that are asked at once.
const AT_ONCE: usize = 16;
/// On a branch with more roles, a login reads only its own role.
const MANY_ROLES: u32 = 1000;
/// Limits the size of a request that sets passwords.
const CHANGES_PER_REQUEST: usize = 2000;

pub struct KnownRoles {
    store: Store,
    hosts: Arc<Hosts>,
    direct_ports: Arc<DirectPorts>,
    pauses: Arc<Pauses>,
    /// When PostgreSQL was last asked, by branch, and by role if it was asked for only one.
    fresh: Mutex<HashMap<(String, Option<String>), Instant>>,
    failures: Failures,
    revoker: Revoker,
}

impl KnownRoles {
    pub fn new(store: &Store, hosts: &Arc<Hosts>, ports: &Arc<DirectPorts>, pauses: &Arc<Pauses>) -> Self {
        let (hosts, direct_ports, pauses) = (hosts.clone(), ports.clone(), pauses.clone());
        Self {
            revoker: Revoker::new(store, &hosts),
            store: store.clone(),
            hosts,
            direct_ports,
            pauses,
            fresh: Mutex::default(),
            failures: Failures::default(),
        }
    }

    /// Has PostgreSQL say which roles and databases a branch has, if it is awake. If the compute does not respond, the
    /// known ones remain in use, and [`Self::failures`] reports the error.
    pub async fn refresh(&self, project: &str, id: &str) -> Result<Branch, Problem> {
        self.refresh_only(project, id, None).await
    }

    /// As [`Self::refresh`], but if a role is named, the other roles are not read.
    async fn refresh_only(&self, project: &str, id: &str, role: Option<&str>) -> Result<Branch, Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = find::branch(tx, &project, &id)?;
            let query = "SELECT * FROM endpoint WHERE branch = ? AND is_awake AND NOT is_read_only";
            let is_due = passwords::is_due(tx, &branch.id)?;
            let revoked = (revocations::is_pending(tx, &branch.id)?, revocations::last_applied(tx, branch.timeline)?);
            Ok((
                Endpoint::one(tx, query, [&branch.id])?,
                is_due,
                revoked,
                passwords::knows_all(tx, &branch.id)?,
                branch,
            ))
        });
        let (awake, is_due, (has_revocations, applied), knows_all, branch) = found.await?;
        // A compute that has not been given the known passwords yet is not asked: its answer would have the catalog
        // forget them. Whoever starts a compute gives them; a door starts by itself, so it gets them here.
        let catalog = match awake {
            Some(endpoint) if !is_due && has_revocations => self.revoker.apply(&branch.id, &endpoint.id).await,
            Some(endpoint) if !is_due => self.hosts.catalog_with(&endpoint.id, role).await.map(Some),
            Some(door) if self.hosts.is_door(&door.id) => self.give_passwords(&branch.id, &door.id).await,
            _ => Ok(None),
        };
        match &catalog {
            Err(problem) => self.failures.record(&branch.id, &problem.message),
            Ok(_) if role.is_none() => self.failures.clear(&branch.id),
            Ok(_) => {}
        }
        // Around a reset the answer may be that of the other timeline, with the passwords of another time.
        if let Ok(Some(catalog)) = catalog {
            let (asked, role) = (branch.clone(), role.map(str::to_owned));
            let entered = self.store.with_copy_if(knows_all, move |tx| {
                // Likewise, it may predate a revocation that another request has applied.
                let is_current = has_revocations || revocations::last_applied(tx, asked.timeline)? == applied;
                match is_current && find::branch(tx, &asked.project, &asked.id)?.timeline == asked.timeline {
                    true => roles::enter_only(tx, &asked.id, &catalog, role.as_deref(), Timestamp::now()),
                    false => Ok(()),
                }
            });
            entered.await?;
        }
        Ok(branch)
    }

    /// As [`Self::refresh`], before a branch is copied or suspended. With a direct port, that proceeds even if
    /// the compute hangs.
    pub async fn refresh_unless_hung(&self, project: &str, id: &str) -> Result<(), Problem> {
        match find::has_direct_ports(&self.store, project).await? {
            true => self.refresh_if_stale(project, id, Duration::ZERO).await,
            false => self.refresh(project, id).await.map(drop),
        }
    }

    /// As [`Self::refresh`], unless that was done within the time `fresh`.
    pub async fn refresh_if_stale(&self, project: &str, branch: &str, fresh: Duration) -> Result<(), Problem> {
        self.refresh_in_time((project, branch), None, fresh).await
    }

    /// As [`Self::refresh_if_stale`], for the login of one role. It reads only that role if reading all of them is slow
    /// or has failed.
    pub async fn refresh_for_login(&self, ids: (&str, &str), role: &str, fresh: Duration) -> Result<(), Problem> {
        let branch = ids.1.to_owned();
        let has_many = self.store.with_late_copy(move |tx| {
            let mut beyond = tx.prepare_cached("SELECT 1 FROM role WHERE branch = ? LIMIT 1 OFFSET ?")?;
            Ok(beyond.exists((branch, MANY_ROLES))?)
        });
        if !has_many.await? && !self.failures.is_recent(ids.1) {
            self.refresh_in_time(ids, None, fresh).await?;
            if !self.failures.is_recent(ids.1) {
                return Ok(());
            }
        }
        self.refresh_in_time(ids, Some(role), fresh).await
    }

    async fn refresh_in_time(
        &self,
        (project, branch): (&str, &str),
        role: Option<&str>,
        fresh: Duration,
    ) -> Result<(), Problem> {
        if !self.claim_refresh((branch.to_owned(), role.map(str::to_owned)), fresh) {
            return Ok(());
        }
        // A compute that hangs must not keep its clients from being told so.
        let Ok(refreshed) = timeout(REFRESH_TIMEOUT, self.refresh_only(project, branch, role)).await else {
            self.failures.record(branch, &format!("no response within {} s", REFRESH_TIMEOUT.as_secs()));
            return Ok(());
        };
        refreshed.map(drop)
    }

    /// Has [`Self::failures`] report and retry a branch.
    pub fn record_failure(&self, branch: &str, reason: &str) {
        self.failures.record(branch, reason);
    }

    /// Why the last refresh of a branch failed, if it did.
    pub fn failure(&self, branch: &str) -> Option<String> {
        self.failures.get(branch).map(|trouble| trouble.reason)
    }

    /// The running computes whose roles cannot be read. Each is tried again first, so a past failure is not reported.
    pub async fn failures(&self) -> Result<Vec<Troubled>, Problem> {
        let failed = self.failures.branches();
        let found = self.store.with_late_copy(move |tx| {
            let find = |id: String| Ok((Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&id])?, id));
            failed.into_iter().map(find).collect::<Result<Vec<_>, Problem>>()
        });
        let retries = stream::iter(found.await?).map(|(branch, id)| async move {
            let Some(branch) = branch else {
                self.failures.clear(&id);
                return None;
            };
            self.refresh_if_stale(&branch.project, &id, FRESH).await.ok()?;
            let trouble = self.failures.get(&id)?;
            let described = self.store.with_late_copy(move |tx| {
                let name = format!("{}/{}", find::project(tx, &branch.project)?.name, branch.name);
                let writer = find::writer_of(tx, &branch.id)?;
                Ok(writer.map(|writer| Troubled { endpoint: writer.id, project: branch.project, name, trouble }))
            });
            described.await.ok()?
        });
        let all: Vec<Option<Troubled>> = retries.buffered(AT_ONCE).collect().await;
        Ok(all.into_iter().flatten().collect())
    }

    /// Takes on the refresh of a branch, unless somebody has begun one within this time.
    fn claim_refresh(&self, key: (String, Option<String>), within: Duration) -> bool {
        let (mut fresh, now) = (self.fresh.lock(), Instant::now());
        fresh.retain(|_, since| now.duration_since(*since) < FRESH);
        let is_stale = fresh.get(&key).is_none_or(|since| now.duration_since(*since) >= within);
        if is_stale {
            fresh.insert(key, now);
        }
        is_stale
    }

    /// Has the branches that are awake say which passwords SQL has set: the proxy asks for those when they come back,
    /// asleep.
    pub async fn refresh_before_hiding(&self, project: &str, only: Option<&str>) -> Result<(), Problem> {
        let asked = (project.to_owned(), only.map(str::to_owned));
        let query = "SELECT * FROM branch WHERE project = ?1 AND (?2 IS NULL OR id = ?2)
                     AND EXISTS (SELECT 1 FROM endpoint WHERE branch = branch.id AND is_awake)";
        let awake = self.store.with(move |tx| Branch::all(tx, query, asked)).await?;
        let asks = stream::iter(awake).for_each_concurrent(AT_ONCE, |branch| async move {
            let _one_that_hangs_can_be_deleted = self.refresh_if_stale(project, &branch.id, Duration::ZERO).await;
        });
        asks.await;
        Ok(())
    }

    /// Has catalog and PostgreSQL agree on a branch's passwords now: those that are due are given, those that SQL has
    /// set are learnt. A door falls asleep and wakes without telling anybody, so it is woken for that where a password
    /// of it is known. The caller has the project's lock.
    pub async fn settle_passwords(&self, project: &str, branch: &str) -> Result<(), Problem> {
        if find::has_direct_ports(&self.store, project).await? {
            self.direct_ports.publish().await?;
            let (id, of) = (branch.to_owned(), project.to_owned());
            let door = self.store.with(move |tx| {
                let query = "SELECT * FROM endpoint WHERE branch = ? AND NOT (is_read_only OR is_awake OR is_off)";
                let has_passwords = !passwords::surviving(tx, &id)?.is_empty() || revocations::exists(tx, &of, None)?;
                Ok(Endpoint::one(tx, query, [&id])?.filter(|_| has_passwords))
            });
            let door = door.await?;
            // A door that an upgrade has stopped has told its passwords. It starts only after the switch, which needs
            // the caller's lock.
            if let Some(door) = door.filter(|door| self.pauses.stopped_at(&door.id).is_none()) {
                let wake = self.direct_ports.order(
                    project,
                    &door,
                    DoorAction::Start,
                    "the control plane needed to read its role passwords",
                );
                if !matches!(timeout(WAKE_PATIENCE, wake).await, Ok(Ok(_))) {
                    // A reset starts a door again that is to run, and would fail with that start.
                    let sleep = self.direct_ports.order(project, &door, DoorAction::Sleep, "it failed to start");
                    let _its_host_may_be_away = timeout(WAKE_PATIENCE, sleep).await;
                }
            }
        }
        self.refresh_unless_hung(project, branch).await
    }

    /// The current roles of a branch that have a password. Wakes no compute, and so returns none if only a start could
    /// tell them.
    pub async fn with_password(&self, project: &str, branch: &str) -> Option<BTreeSet<String>> {
        if find::has_direct_ports(&self.store, project).await.ok()? {
            return None;
        }
        self.refresh_if_stale(project, branch, Duration::ZERO).await.ok()?;
        let (id, query) =
            (branch.to_owned(), "SELECT * FROM role WHERE branch = ? AND verifier IS NOT NULL ORDER BY name");
        let found = self.store.with(move |tx| Ok((passwords::is_due(tx, &id)?, Role::all(tx, query, [&id])?)));
        let (is_due, roles) = found.await.ok()?;
        (!is_due).then(|| roles.into_iter().map(|role| role.name).collect())
    }

    /// Gives a compute that has just started the passwords that are known, if its branch was restored since the last
    /// one, and applies pending revocations. Returns what it has then.
    pub async fn give_passwords(&self, branch: &str, endpoint: &str) -> Result<Option<Catalog>, Problem> {
        let restored = self.restore_passwords(branch, endpoint).await?;
        Ok(self.revoker.apply(branch, endpoint).await?.or(restored))
    }

    async fn restore_passwords(&self, branch: &str, endpoint: &str) -> Result<Option<Catalog>, Problem> {
        let Some(there) = self.set_due_passwords(branch, endpoint).await? else { return Ok(None) };
        let id = branch.to_owned();
        let done = self.store.with_late_copy(move |tx| {
            tx.execute("DELETE FROM password_due WHERE branch = ?", [id])?;
            Ok(())
        });
        done.await.map(|()| Some(there))
    }

    /// Sets the passwords that are due on a compute of the branch, or of a copy of it. They remain due.
    pub async fn set_due_passwords(&self, branch: &str, endpoint: &str) -> Result<Option<Catalog>, Problem> {
        let (id, is_door) = (branch.to_owned(), self.hosts.is_door(endpoint));
        let Some(mut known) = self.store.with(move |tx| passwords::due(tx, &id)).await? else {
            return Ok(None);
        };
        let mut there =
            own_passwords::remove_inherited((&self.store, &self.hosts), (branch, endpoint), &mut known).await?;
        let (id, restored) = (branch.to_owned(), there.clone());
        known.extend(self.store.with_late_copy(move |tx| passwords::withheld(tx, &id, &restored)).await?);
        for role in
            there.roles.iter().filter(|role| !is_door && role.verifier.is_some() && !known.contains_key(&role.name))
        {
            tracing::warn!(branch, role = role.name, "a dropped or renamed role was restored with its old password");
        }
        for changes in passwords::changes(&known, &there).chunks(CHANGES_PER_REQUEST) {
            // The verifiers come from the branch itself, and not from a request.
            there = self.hosts.change_as(Authority::Superuser, endpoint, changes.to_vec()).await?;
        }
        Ok(Some(there))
    }
}
