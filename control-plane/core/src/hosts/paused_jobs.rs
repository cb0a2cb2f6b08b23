//! Requests to hosts about the jobs that do not run on a fork.

use control_plane_catalog::problem::Problem;
use ogel_api::copies::{PausedJobs, StartedWorkers};
use serde_json::json;

use super::Hosts;

impl Hosts {
    /// Fails unless the compute is running.
    pub async fn paused_jobs(&self, id: &str) -> Result<PausedJobs, Problem> {
        let (host, path) = self.place(id, "/paused-jobs")?;
        self.answer(&host, self.http.get(&host, &path)).await
    }

    /// Fails unless the compute is running.
    pub async fn start_workers(&self, id: &str) -> Result<StartedWorkers, Problem> {
        let (host, path) = self.place(id, "/start-workers")?;
        self.answer(&host, self.http.post(&host, &path, &json!({}))).await
    }
}
