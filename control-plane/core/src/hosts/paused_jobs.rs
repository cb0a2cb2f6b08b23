//! Requests to hosts about pg_cron's jobs, and about the jobs that do not run on a fork.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use ogel_api::{
    copies::{PausedJobs, StartedWorkers},
    extensions::NextJob,
};
use serde_json::json;

use super::Hosts;

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

impl Hosts {
    /// The next pg_cron job of a running compute, and its failed jobs. Hosts of earlier releases report neither.
    pub async fn next_job(&self, id: &str) -> Result<NextJob, Problem> {
        let (host, path) = self.place(id, "/next-job")?;
        Ok(self.http.within(QUERY_TIMEOUT).get_if_found(&host, &path).await?.unwrap_or_default())
    }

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
