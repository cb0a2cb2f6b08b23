//! Requests to hosts for advice. None of them counts as use of a compute.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use ogel_api::advice::{Advice, AdviceSpec, IndexUse, MeasureSpec, Measurement, Workload};

use super::{ANSWER_TIMEOUT, Hosts};

/// The time that a host may need beyond a measurement's limit.
const MEASURE_MARGIN: Duration = Duration::from_secs(60);

impl Hosts {
    pub async fn advice(&self, id: &str, spec: &AdviceSpec) -> Result<Advice, Problem> {
        let (host, path) = self.place(id, "/advice")?;
        self.answer(&host, self.http.post(&host, &path, spec)).await
    }

    pub async fn index_use(&self, id: &str) -> Result<IndexUse, Problem> {
        let (host, path) = self.place(id, "/advice/index_use")?;
        self.answer(&host, self.http.get(&host, &path)).await
    }

    pub async fn workload(&self, id: &str) -> Result<Workload, Problem> {
        let (host, path) = self.place(id, "/advice/workload")?;
        self.answer(&host, self.http.get(&host, &path)).await
    }

    /// The host refuses a compute that is not temporary.
    pub async fn measure(&self, id: &str, spec: &MeasureSpec) -> Result<Measurement, Problem> {
        let (host, path) = self.place(id, "/advice/measure")?;
        let http = self.http.within(Duration::from_secs(spec.time_limit_s.into()) + MEASURE_MARGIN);
        self.answer(&host, http.post(&host, &path, spec)).await
    }

    /// The current step of a measurement, if the host reports one.
    pub async fn measure_step(&self, id: &str) -> Option<String> {
        let (host, path) = self.place(id, "/advice/measure").ok()?;
        self.http.within(ANSWER_TIMEOUT).get(&host, &path).await.ok()?
    }
}
