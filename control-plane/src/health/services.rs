//! The other services of the cluster.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use control_plane_operations::Parts;
use ogel_api::client::http::Http;
use ogel_health::findings::Kind;
use ogel_service::auth::TokenSource;

pub const OWN_NAME: &str = "control-plane";

/// A service other than this control plane.
pub struct Service {
    pub kind: Kind,
    pub name: String,
    pub address: String,
    /// A client with the token that the service requires.
    pub http: Http,
}

impl Service {
    /// Services that require no token offer no measurements, which would let any client cause disk and network load.
    pub fn measures(&self) -> bool {
        matches!(self.kind, Kind::Safekeeper | Kind::Pageserver | Kind::Host)
    }
}

/// All known services, with clients that wait for `timeout`.
pub fn list(parts: &Parts, timeout: Duration) -> Result<Vec<Service>, Problem> {
    let (config, anonymous) = (&parts.config, &Http::new(&TokenSource::None).map_err(Problem::internal)?);
    let hosts = parts.hosts.known().into_iter().map(|host| host.address).collect();
    let kinds = [
        (Kind::Safekeeper, config.safekeepers.clone(), &parts.storage.http),
        (Kind::Pageserver, parts.pageservers.addresses(), &parts.storage.http),
        (Kind::Host, hosts, parts.hosts.http()),
        (Kind::ControlPlane, Vec::from_iter(config.standby.clone()), anonymous),
        (Kind::Proxy, config.proxy_http.clone(), anonymous),
        (Kind::Backup, Vec::from_iter(config.backup_http.clone()), anonymous),
    ];
    let all = kinds.into_iter().flat_map(|(kind, addresses, http)| {
        addresses.into_iter().map(move |address| Service {
            kind,
            name: kind.at(&address),
            address,
            http: http.within(timeout),
        })
    });
    Ok(all.collect())
}
