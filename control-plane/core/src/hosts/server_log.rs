//! Requests to hosts for PostgreSQL's log.

use control_plane_catalog::problem::Problem;
use futures::future::join_all;
use ogel_api::{
    host::HostState,
    server_log::{DEFAULT_LIMIT, ServerLog, ServerLogQuery},
};

use super::{ANSWER_TIMEOUT, Hosts};

impl Hosts {
    /// A compute can run on another host after each suspension, so this merges the entries of all reachable hosts.
    pub async fn server_log(&self, id: &str, query: ServerLogQuery) -> Result<ServerLog, Problem> {
        let (host, path) = self.place(id, &format!("/server-log?{}", query.encode()))?;
        let mut log: ServerLog = self.answer(&host, self.http.get(&host, &path)).await?;
        let (mut others, http) = (self.known(), self.http.within(ANSWER_TIMEOUT));
        others.retain(|other| other.address != host && other.state == HostState::Answers);
        let earlier = join_all(others.iter().map(|other| http.get::<ServerLog>(&other.address, &path))).await;
        for other in earlier.into_iter().flatten().filter(|other| !other.entries.is_empty()) {
            log.entries.extend(other.entries);
            // The default prefix begins with the time.
            log.entries.sort_by(|left, right| left.prefix.cmp(&right.prefix));
        }
        let excess = log.entries.len().saturating_sub(query.limit.unwrap_or(DEFAULT_LIMIT) as usize);
        log.entries.drain(..excess);
        Ok(log)
    }
}
