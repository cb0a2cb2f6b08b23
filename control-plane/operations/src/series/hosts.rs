//! Where computes run, for whoever wants their metrics.

use std::time::Duration;

use control_plane_core::{config::Config, hosts::Hosts};
use futures::{Stream, StreamExt, future::join_all};
use jiff::Timestamp;
use ogel_api::{
    client::http::Http,
    host::{ComputeState, Computes, HostState, KnownHost},
};
use ogel_service::auth::{Claims, Scope, TokenSource};
use tokio::time::timeout;

const TOKEN_S: i64 = 10 * 365 * 24 * 3600;
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL_QUESTIONS: usize = 8;

/// Where a compute runs.
pub struct Place {
    pub host: String,
    /// The id of the compute's endpoint.
    pub compute: String,
    /// The compute's path at the host.
    pub root: String,
}

impl Place {
    /// The places of those endpoints that have a direct port. Their host names them after their branches, so
    /// [`Places::all`] does not list them.
    pub fn of_direct_ports<'a>(hosts: &Hosts, endpoints: impl Iterator<Item = &'a String>) -> Vec<Self> {
        let place = |id: &String| hosts.place(id, "").ok().map(|(host, root)| Self { host, compute: id.clone(), root });
        endpoints.filter(|id| hosts.is_door(id)).filter_map(place).collect()
    }

    /// Where the host tells what it counts.
    pub fn path(&self) -> String {
        format!("{}/metrics", self.root)
    }
}

/// Asks the hosts where computes run, and what they count.
pub struct Places(Http);

impl Places {
    /// Hosts are shown a token that opens nothing else, where one can be made.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let exp = u64::try_from(Timestamp::now().as_second() + TOKEN_S)?;
        let claims = Claims { scope: Scope::Host, tenant: None, timeline: None, exp };
        let http = match config.signing_key.clone() {
            Some(key) => Http::new(&TokenSource::Signed(key, claims))?,
            None => config.http()?,
        };
        Ok(Self(http))
    }

    /// All computes that run on these hosts. One that does not answer has none.
    pub async fn all(&self, hosts: &[KnownHost]) -> Vec<Place> {
        let hosts = hosts.iter().filter(|host| host.state == HostState::Answers);
        let asked = hosts.map(|host| async {
            let list = timeout(LIST_TIMEOUT, self.0.get::<Computes>(&host.address, "/v1/computes")).await;
            let computes = list.ok().and_then(Result::ok).map(|list| list.computes).unwrap_or_default();
            let running = computes.into_iter().filter(|compute| compute.state == ComputeState::Running);
            let place =
                |id: String| Place { host: host.address.clone(), root: format!("/v1/computes/{id}"), compute: id };
            running.map(|compute| place(compute.id)).collect::<Vec<_>>()
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// What computes count, with their names and the time of each answer. Places are taken as their turn comes.
    pub async fn metrics(&self, places: impl Stream<Item = Place>) -> Vec<(String, Timestamp, String)> {
        let asked = places.map(|place| async move {
            let text = timeout(READ_TIMEOUT, self.0.get_text(&place.host, &place.path(), &[])).await;
            Some((place.compute, Timestamp::now(), text.ok()?.ok()?))
        });
        asked.buffer_unordered(PARALLEL_QUESTIONS).filter_map(std::future::ready).collect().await
    }
}
