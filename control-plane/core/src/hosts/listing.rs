//! Lists the computes of all hosts. Each response takes effect when it arrives, because the address of a lost host
//! stays registered for minutes, and every request to it times out.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use fleet::placement::LOST_AFTER;
use futures::future::join_all;
use ogel_api::{
    host::{Compute, Computes},
    postgres::PgMajor,
};
use ogel_service::http::ApiError;
use serde::de::IgnoredAny;
use tokio::{sync::watch, time::timeout};

use super::{ANSWER_TIMEOUT, Hosts, PROBE_INTERVAL, lag_of, path};

/// Whether each host has responded or timed out once. Until then, an unlisted compute may be running on any host.
#[derive(Default)]
pub(super) struct FirstPoll(watch::Sender<bool>);

impl FirstPoll {
    pub(super) fn has_ended(&self) -> bool {
        *self.0.borrow()
    }

    pub(super) async fn wait(&self) {
        let _no_poll_is_running =
            timeout(ANSWER_TIMEOUT, self.0.subscribe().wait_for(|has_ended| *has_ended)).await.is_ok();
    }
}

/// The computes of one host.
struct Listed {
    placed: Vec<Compute>,
    /// A direct port ties its compute to the host, so placement ignores it.
    direct: Vec<Compute>,
}

impl Hosts {
    /// Asks all hosts what they run, and has them stop what runs elsewhere by now.
    pub async fn look(&self) -> Result<Vec<Compute>, Problem> {
        let asked_at = self.now();
        let hosts = self.placement.lock().hosts(asked_at);
        let responses = join_all(hosts.iter().map(|(host, _)| self.list(host, asked_at))).await;
        self.first_poll.0.send_replace(true);
        let (mut running, mut direct, mut refusal, mut answered) = (Vec::new(), Vec::new(), None, false);
        for ((host, _), response) in hosts.iter().zip(responses) {
            match response {
                _ if !self.is_registered(host) => {}
                Ok(listed) => {
                    answered = true;
                    running.extend(listed.placed);
                    direct.extend(listed.direct);
                }
                Err(error) => {
                    self.placement.lock().note_silent(host, asked_at);
                    refusal = Some(error);
                }
            }
        }
        *self.lags.lock() = running.iter().filter_map(lag_of).collect();
        running.extend(direct.into_iter().filter_map(|compute| self.with_endpoint_id(compute)));
        *self.running_settings.lock() = running.iter().map(super::restarts::RunningSettings::of).collect();
        self.extension_reports.note_workers(&running);
        match refusal {
            Some(error) if !answered => Err(error.into()),
            _ => Ok(running),
        }
    }

    async fn list(&self, host: &str, asked_at: Duration) -> Result<Listed, ApiError> {
        let advice = self.placement.lock().has_successor(host).map(|waits| format!("&hand_over={waits}"));
        let query = format!("/v1/computes?direct_ports=true{}", advice.unwrap_or_default());
        // A failover must not wait for this request.
        let left = self.placement.lock().time_until_lost(host, asked_at).unwrap_or(ANSWER_TIMEOUT);
        let response = timeout(left.clamp(PROBE_INTERVAL, ANSWER_TIMEOUT), self.http.get(host, &query)).await;
        let silent = |_| ApiError::unavailable(format!("request to host {host} timed out"), "see the host's log");
        let Computes {
            computes,
            available_bytes,
            available_processes,
            postgres,
            pg_versions,
            is_leaving,
            losses,
            platform,
            outdated_extensions,
        } = response.map_err(silent)??;
        if !self.is_registered(host) {
            return Err(ApiError::unavailable(format!("host {host} has unregistered"), "try again"));
        }
        let (direct, mut placed): (Vec<_>, Vec<_>) = computes.into_iter().partition(|one| one.idle_ms.is_some());
        self.note_releases(host, postgres, pg_versions);
        for (name, loss) in losses {
            self.merge_loss(&self.endpoint_of_door(&name).unwrap_or(name), Some(loss));
        }
        self.extension_reports.note_outdated(host, outdated_extensions);
        let duplicates: Vec<String> = {
            let ids: Vec<&str> = placed.iter().map(|compute| compute.id.as_str()).collect();
            let mut placement = self.placement.lock();
            placement.note_platform(host, platform);
            let duplicates = placement.note_answer(host, available_bytes, &ids, asked_at);
            placement.note_available_processes(host, available_processes);
            if is_leaving {
                placement.note_leaving(host);
            }
            duplicates.into_iter().map(str::to_owned).collect()
        };
        placed.retain(|compute| !duplicates.contains(&compute.id));
        self.reported.lock().insert(host.to_owned(), placed.clone());
        self.first_poll.0.send_modify(|_| {});
        for compute in duplicates {
            tracing::info!(compute, host, "stopped a duplicate of a compute that runs on another host");
            if let Err(error) = self.http.delete::<IgnoredAny>(host, &path(&compute, "")).await {
                tracing::warn!(compute, host, error = error.error, "could not stop a duplicate compute; retrying");
            }
        }
        Ok(Listed { placed, direct })
    }

    /// Call this before the first poll.
    pub fn note_failover(&self) {
        self.placement.lock().note_failover();
    }

    fn is_registered(&self, host: &str) -> bool {
        self.placement.lock().health(host, self.now()).is_some()
    }

    /// Whether a host has listed this compute, or there is no choice of hosts.
    pub(super) fn is_located(&self, id: &str) -> bool {
        let placement = self.placement.lock();
        placement.place(id).is_some() || placement.hosts(self.now()).len() <= 1
    }

    /// Waits until a new control plane knows enough for a start. A suspended compute needs any suitable host. A second
    /// start of a running compute would fence it, so each host that may run it must have responded or be lost.
    pub async fn until_placeable(&self, id: &str, pg_version: PgMajor, may_be_running: bool) {
        let has_host = || self.placement.lock().choose_with(id, pg_version.0, self.now()).is_some();
        let can_choose =
            |has_ended: bool| if may_be_running { self.is_surely_down(id) } else { has_ended || has_host() };
        let mut polls = self.first_poll.0.subscribe();
        let ready = polls.wait_for(|has_ended| self.is_located(id) || can_choose(*has_ended));
        let _the_start_reports_a_missing_host = timeout(LOST_AFTER.saturating_sub(self.now()), ready).await;
    }
}
