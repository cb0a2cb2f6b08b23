//! Requests to hosts for PostgreSQL's log. A compute can run on another host after each suspension, so every host may
//! have a part of it.

use std::time::Duration;

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use futures::future::join_all;
use ogel_api::{
    client::optional,
    host::HostState,
    server_log::{DEFAULT_LIMIT, ServerLog, ServerLogQuery},
};
use ogel_service::http::ApiError;
use reqwest::Response;

use super::Hosts;

const ENTRIES: &str = "log entries";
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);

fn older_host(host: &str) -> Problem {
    Problem::not_now(format!(
        "host {host} runs a release that cannot download the log or select it by time; hint: update the host"
    ))
}

impl Hosts {
    /// Asks each host that may have a part of the log, and returns the answer of the current one last. A host that has
    /// failed is omitted, unless no host responds.
    async fn ask_for_log<T, F>(
        &self,
        id: &str,
        own: &str,
        ask: impl Fn(String) -> F,
    ) -> Result<Vec<(String, T)>, Problem>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let mut others = if self.is_door(id) { Vec::new() } else { self.known() };
        others.retain(|other| other.address != own);
        if others.iter().any(|other| other.state != HostState::Answers) {
            optional::omit(ENTRIES, "host");
        }
        let others = others.into_iter().filter(|other| other.state == HostState::Answers).map(|other| other.address);
        let ask = &ask;
        let asked = others.chain([own.to_owned()]).map(|host| async move {
            let answer = optional::wait(ENTRIES, &[self.source_at(&host)], SEARCH_TIMEOUT, ask(host.clone())).await?;
            Some(match answer {
                Err(error) if error.status == StatusCode::NOT_FOUND => Err(older_host(&host)),
                answer => answer.map(|answer| (host, answer)).map_err(Problem::from),
            })
        });
        let answers = join_all(asked).await.into_iter().flatten().collect::<Result<Vec<_>, _>>()?;
        if answers.is_empty() {
            return Err(Problem::not_now(
                "could not read the log: its host is not responding; hint: see `ogel status`",
            ));
        }
        Ok(answers)
    }

    /// The last matching entries. `zone` is the compute's `log_timezone`.
    pub async fn server_log(
        &self,
        id: &str,
        query: ServerLogQuery,
        search: &str,
        zone: &str,
    ) -> Result<ServerLog, Problem> {
        let (own, path) = self.place(id, &format!("/server-log?{}", query.encode()))?;
        let (path, options) = (&path, &[("zone", zone), ("search", search)]);
        let ask = |host: String| async move { self.http.get_with_query::<ServerLog>(&host, path, options).await };
        let mut parts = self.ask_for_log(id, &own, ask).await?;
        parts.retain(|(_, part)| !part.entries.is_empty());
        // A host of an earlier release ignores the range, and reports no times.
        let lacks_times = |(_, part): &&(String, ServerLog)| part.entries.iter().all(|entry| entry.time.is_none());
        if let Some((host, _)) = parts.iter().find(lacks_times).filter(|_| query.from.or(query.to).is_some()) {
            return Err(older_host(host));
        }
        let is_split = parts.len() > 1;
        let mut entries: Vec<_> = parts.into_iter().flat_map(|(_, part)| part.entries).collect();
        if is_split && entries.iter().all(|entry| entry.time.is_some()) {
            entries.sort_by_key(|entry| entry.time);
        } else if is_split {
            // The default prefix begins with the time.
            entries.sort_by(|left, right| left.prefix.cmp(&right.prefix));
        }
        entries.drain(..entries.len().saturating_sub(query.limit.unwrap_or(DEFAULT_LIMIT) as usize));
        Ok(ServerLog { entries })
    }

    /// The responses whose bodies form the redacted log.
    pub async fn download_log(
        &self,
        id: &str,
        query: ServerLogQuery,
        search: &str,
        zone: &str,
    ) -> Result<Vec<Response>, Problem> {
        let (own, path) = self.place(id, &format!("/server-log/download?{}", query.encode()))?;
        let (http, path, options) = (&self.http.within(DOWNLOAD_TIMEOUT), &path, &[("zone", zone), ("search", search)]);
        let parts =
            self.ask_for_log(id, &own, |host| async move { http.get_stream(&host, path, options).await }).await?;
        Ok(parts.into_iter().map(|(_, response)| response).collect())
    }
}
