//! Restore tests: restores a branch to a point in time on a temporary compute, and reads all its data.

pub mod schedule;

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Project, Store, caller::caller_name, find, problem::Problem, restore_tests, secrets,
};
use control_plane_core::{
    branches::{lineage::state_at, point_in_time::PointInTime},
    hosts::Hosts,
    storage::Storage,
};
use jiff::{SignedDuration, Timestamp};
use ogel_api::platform::{Drill, Drills, NewDrill};
use ogel_ids::Lsn;
use parking_lot::Mutex;

const AN_HOUR: SignedDuration = SignedDuration::from_hours(1);
/// The oldest moment is found to within this.
const A_SECOND: SignedDuration = SignedDuration::from_secs(1);
/// How often the oldest moment is looked for anew when it has gone meanwhile: it is the next to leave the history.
const OLDEST_TRIES: u32 = 3;
/// The length of the list of tests.
const SHOWN: u32 = 100;

pub struct RestoreTests {
    store: Store,
    storage: Arc<Storage>,
    hosts: Arc<Hosts>,
    point_in_time: Arc<PointInTime>,
    running: Mutex<Option<Drill>>,
}

impl RestoreTests {
    pub fn new(store: &Store, storage: &Arc<Storage>, hosts: &Arc<Hosts>, point_in_time: &Arc<PointInTime>) -> Self {
        Self {
            store: store.clone(),
            storage: storage.clone(),
            hosts: hosts.clone(),
            point_in_time: point_in_time.clone(),
            running: Mutex::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.running.lock().is_some()
    }

    /// Begins a test, and does not wait for its end. There is one at a time: it takes a compute, and reads all that
    /// there is.
    pub async fn begin(self: &Arc<Self>, wanted: NewDrill) -> Result<Drill, Problem> {
        let NewDrill { project: id, branch: named, at, oldest } = wanted;
        if oldest && at.is_some() {
            return Err(Problem::bad_request("cannot specify both `at` and `oldest`"));
        }
        let found = self.store.with(move |tx| {
            let project = match id {
                Some(id) => find::project(tx, &id)?,
                None => restore_tests::next_project(tx)?
                    .ok_or_else(|| Problem::rule("there is no project to run a restore test on"))?,
            };
            let branch = match named {
                Some(named) => find::branch(tx, &project.id, &named)?,
                None => find::default_branch(tx, &project.id)?,
            };
            Ok((project, branch))
        });
        let (project, branch) = found.await?;
        let (name, began_at) = (format!("{}/{}", project.name, branch.name), Timestamp::now());
        let oldest = if oldest { self.oldest_moment(&project, &branch).await? } else { None };
        let moment = match oldest {
            Some((time, _)) => Some(time),
            None => self.kept_moment(&project, &branch, at, began_at).await?,
        };
        let drill = Drill {
            id: secrets::uuid(),
            project: project.id.clone(),
            name,
            at: moment.unwrap_or(began_at),
            began_at,
            ended_at: None,
            dumped_bytes: 0,
            problem: None,
            by: caller_name(),
        };
        {
            let mut running = self.running.lock();
            if let Some(Drill { name, began_at, .. }) = &*running {
                let message = format!(
                    "a restore test of {name} has been running since {began_at:.0}, and only one can run at a time; \
                     hint: wait for it to finish"
                );
                return Err(Problem::rule(message));
            }
            *running = Some(drill.clone());
        }
        let (this, begun) = (self.clone(), drill.clone());
        ogel_service::task::spawn(async move {
            let (at, read) = match oldest {
                Some(oldest) => this.read_oldest(&project, &branch, oldest).await,
                None => (begun.at, this.read_past(&branch, moment.map(|at| format!("{at:.6}"))).await),
            };
            this.finish(Drill { at, ..begun }, read).await;
        });
        Ok(drill)
    }

    /// The moment that was asked for, else an hour ago; none for the present of a branch that is younger.
    async fn kept_moment(
        &self,
        project: &Project,
        branch: &Branch,
        at: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, Problem> {
        let moment = at.unwrap_or(now - AN_HOUR);
        // Before a reset or an upgrade, the test reads the preserved state, which has its own history.
        let asked = branch.clone();
        let state = self.store.with(move |tx| state_at(tx, &asked, Some(&moment.to_string()))).await?;
        // The storage's history of a project begins before the project: with the empty database that all are made from.
        let is_kept = (at.is_some() || moment >= project.created_at)
            && self.storage.moment(project.tenant, state.timeline, moment).await?.is_some();
        if moment > now || at.is_some() && !is_kept {
            let what = if is_kept { "is in the future" } else { "is before the start of the retained history" };
            let name = format!("{}/{}", project.name, branch.name);
            return Err(Problem::bad_request(format!("cannot run a restore test of {name}: {moment:.0} {what}")));
        }
        Ok(is_kept.then_some(moment))
    }

    /// Where a branch's history begins: what was deleted too early is missing there first. None while it reaches back
    /// to the project's empty beginning, which would prove nothing.
    async fn oldest_moment(&self, project: &Project, branch: &Branch) -> Result<Option<(Timestamp, Lsn)>, Problem> {
        // Times do not tell: the one before a project's first commit has no position either.
        if !self.storage.state(project.tenant, branch.timeline).await?.has_lost_history {
            return Ok(None);
        }
        let position = |at| self.storage.moment(project.tenant, branch.timeline, at);
        let (mut gone, now) = (project.created_at, Timestamp::now());
        let (None, Some(lsn)) = (position(gone).await?, position(now).await?) else { return Ok(None) };
        let mut kept = (now, lsn);
        while kept.0.duration_since(gone) > A_SECOND {
            let middle = gone + kept.0.duration_since(gone) / 2;
            match position(middle).await? {
                Some(lsn) => kept = (middle, lsn),
                None => gone = middle,
            }
        }
        Ok(Some(kept))
    }

    /// Reads the oldest moment by its position: a time before a reset would mean the state that was put aside.
    async fn read_oldest(
        &self,
        project: &Project,
        branch: &Branch,
        mut oldest: (Timestamp, Lsn),
    ) -> (Timestamp, Result<u64, Problem>) {
        let mut read = self.read_past(branch, Some(oldest.1.to_string())).await;
        for _ in 1..OLDEST_TRIES {
            if read.is_ok() {
                break;
            }
            match self.oldest_moment(project, branch).await {
                Ok(Some(later)) if later.1 > oldest.1 => oldest = later,
                _ => break,
            }
            read = self.read_past(branch, Some(oldest.1.to_string())).await;
        }
        (oldest.0, read)
    }

    async fn finish(&self, mut drill: Drill, read: Result<u64, Problem>) {
        match &read {
            Ok(bytes) => {
                tracing::info!(branch = drill.name, at = %drill.at, bytes, "restore test passed");
                drill.dumped_bytes = *bytes;
            }
            Err(problem) => {
                let reason = problem.message.clone();
                tracing::error!(branch = drill.name, at = %drill.at, reason, "restore test failed");
                drill.problem = Some(reason);
            }
        }
        let ended = self.store.with(move |tx| restore_tests::save(tx, &drill, Timestamp::now())).await;
        if let Err(problem) = ended {
            tracing::warn!(reason = problem.message, "could not record the result of a restore test");
        }
        *self.running.lock() = None;
    }

    /// The bytes of SQL that would make all databases of a branch again, as they were.
    async fn read_past(&self, branch: &Branch, at: Option<String>) -> Result<u64, Problem> {
        let look = self.point_in_time.look_at(branch, at).await?;
        let mut bytes = 0;
        for database in self.hosts.catalog(&look.compute).await?.databases {
            let mut size = self.hosts.dump_size(&look.compute, &database.name).await;
            // Templates often refuse connections. This changes only the temporary copy.
            if size.as_ref().is_err_and(|problem| problem.message.contains("not currently accepting connections")) {
                let allow = ogel_api::catalog::Change::AllowConnections { name: database.name.clone() };
                self.hosts.change_as(ogel_api::catalog::Authority::Superuser, &look.compute, vec![allow]).await?;
                size = self.hosts.dump_size(&look.compute, &database.name).await;
            }
            let named = |problem: Problem| Problem {
                message: format!("database {}: {}", database.name, problem.message),
                ..problem
            };
            bytes += size.map_err(named)?;
        }
        Ok(bytes)
    }

    /// The test that runs, and the last ones.
    pub async fn list(&self) -> Result<Drills, Problem> {
        // The running test is read first, so that one that ends meanwhile is in both lists, not in neither. A test
        // counts as ended only when another one may begin.
        let running = self.running.lock().clone();
        let mut ended = self.store.with(|tx| restore_tests::last(tx, SHOWN)).await?;
        ended.retain(|drill| running.as_ref().is_none_or(|running| running.id != drill.id));
        ended.splice(..0, running);
        Ok(Drills { drills: ended })
    }
}
