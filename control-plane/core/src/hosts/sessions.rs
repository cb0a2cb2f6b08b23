//! Requests to hosts about the sessions of a compute. None of them starts a compute.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use ogel_api::sessions::{Backend, BackendId, Backends, Signal};

use super::Hosts;

/// Shorter than the console's time limit.
const TIMEOUT: Duration = Duration::from_secs(20);

impl Hosts {
    pub async fn sessions(&self, id: &str) -> Result<Backends, Problem> {
        let ((host, path), http) = (self.place(id, "/sessions")?, self.http.within(TIMEOUT));
        self.answer(&host, http.get_if_found(&host, &path)).await?.ok_or_else(|| {
            Problem::not_now(format!("host {host} runs a release that cannot list sessions; hint: update the host"))
        })
    }

    pub async fn signal_session(&self, id: &str, backend: BackendId, signal: Signal) -> Result<Backend, Problem> {
        let (host, path) = self.place(id, &format!("/sessions/{backend}/{}", signal.verb()))?;
        self.answer(&host, self.http.within(TIMEOUT).post(&host, &path, &serde_json::json!({}))).await
    }
}
