//! SQL sessions for those who have no driver, such as the console.
//!
//! - [`target`]: where a session leads.
//! - [`session`]: its connection, and what it runs.
//! - [`reserved`]: its connection when clients have all others.
//! - [`answer`]: what PostgreSQL says, as lines of JSON.
//! - [`statements`]: where the statements of a text begin and end.
//! - [`csv`]: CSV import, from the file in [`upload`].

mod answer;
mod csv;
pub(crate) mod key_expiry;
mod reserved;
mod session;
pub mod statements;
mod target;
mod upload;

use std::{collections::HashMap, sync::Arc};

use control_plane_catalog::{caller, problem::Problem, secrets};
use control_plane_core::{computes::suspend::activity::Activity, config::Config};
use parking_lot::Mutex;

pub use self::csv::CsvImport;
pub use self::session::{Run, Session};
pub use self::target::{SqlTargets, TargetRequest, database_and_role, login_failure, login_options};

/// The most sessions of one project. Beyond that, the one that was used longest ago makes room.
const MOST_SESSIONS: usize = 50;
/// Idle sessions are closed so that this many temporary computes remain available for other requests.
const SPARE_COMPUTES: usize = 2;

pub struct Sessions {
    config: Arc<Config>,
    activity: Arc<Activity>,
    targets: Arc<SqlTargets>,
    open: Mutex<HashMap<String, Arc<Session>>>,
}

impl Sessions {
    pub fn new(config: &Arc<Config>, activity: &Arc<Activity>, targets: &Arc<SqlTargets>) -> Self {
        Self { config: config.clone(), activity: activity.clone(), targets: targets.clone(), open: Mutex::default() }
    }

    pub fn find(&self, id: &str) -> Result<Arc<Session>, Problem> {
        self.open.lock().get(id).cloned().ok_or_else(|| Problem::not_found("SQL session", id))
    }

    /// The idle session of a project that was used longest ago; none while there is room.
    fn superfluous(&self, project: &str) -> Result<Option<String>, Problem> {
        let all = self.open.lock();
        let of_project: Vec<_> = all.values().filter(|session| session.target.project == project).collect();
        if of_project.len() < MOST_SESSIONS {
            return Ok(None);
        }
        let idle = of_project.iter().filter(|session| session.is_idle());
        let oldest = idle.min_by_key(|session| session.used_at()).map(|session| session.id.clone());
        oldest.map(Some).ok_or_else(|| {
            Problem::rule(format!(
                "the project has reached its limit of {MOST_SESSIONS} active SQL sessions; hint: close a session, or \
                 end its transaction"
            ))
        })
    }

    /// Closes the current key's least recently used idle point-in-time session, if the project is short of looks.
    fn release_look(&self, project: &str) {
        let is_short = self.targets.point_in_time.temporary.available(project) <= SPARE_COMPUTES;
        let Some(key) = caller::key_id().filter(|_| is_short) else { return };
        let mut all = self.open.lock();
        let with_look =
            all.values().filter(|session| session.target.project == project && session.target.past.is_some());
        let idle = with_look.filter(|session| session.was_used_by(key) && session.is_idle());
        if let Some(oldest) = idle.min_by_key(|session| session.used_at()).cloned() {
            all.remove(&oldest.id);
            oldest.close();
        }
    }

    /// Closes the sessions that a revoked or expired key has opened or used, and stops its temporary computes.
    pub fn close_all_of(&self, key: i64) {
        self.targets.point_in_time.temporary.end_all_of(key);
        self.open.lock().extract_if(|_, session| session.was_used_by(key)).for_each(|(_, session)| session.close());
    }

    /// Opens a session, and its connection, so that who cannot log in learns it at once.
    ///
    /// `use_reserved` allows the connection for diagnosis. By default, only the first connection of a session that
    /// names no role may be that one, because the response then shows the role.
    pub async fn open(
        self: &Arc<Self>,
        project: &str,
        wanted: TargetRequest,
        use_reserved: Option<bool>,
    ) -> Result<Arc<Session>, Problem> {
        let use_reserved_at_first = use_reserved.unwrap_or(wanted.role.is_none());
        if let Some(id) = self.superfluous(project)? {
            self.close(&id).await?;
        }
        if wanted.at.is_some() {
            self.release_look(project);
        }
        let target = self.targets.find(project, wanted).await?;
        let session = Arc::new(Session::new(secrets::uuid(), target, use_reserved == Some(true)));
        session.open(self, use_reserved_at_first).await?;
        self.open.lock().insert(session.id.clone(), session.clone());
        session.rest(self);
        Ok(session)
    }

    /// Closes a session. What it has open is rolled back.
    pub async fn close(&self, id: &str) -> Result<(), Problem> {
        let session = self.open.lock().remove(id).ok_or_else(|| Problem::not_found("SQL session", id))?;
        session.close();
        Ok(())
    }
}
