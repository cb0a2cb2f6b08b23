//! What Prometheus can ask, as its `http_sd_configs` wants it. A database that sleeps is no target: nobody takes it for
//! one that is down.

use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    sync::Arc,
};

use axum::{
    Json,
    extract::{FromRequestParts, State},
    http::{header, request},
};
use control_plane_catalog::problem::Problem;
use control_plane_operations::{Parts, series::Place};
use ogel_service::http::described::{Routes, Takes, get};
use serde::Serialize;
use utoipa::ToSchema;

/// The list for whoever may read `/metrics`, which tells no less.
pub fn open_routes(parts: Arc<Parts>) -> Routes {
    let targets = get("Lists Prometheus scrape targets, like /ogel/v1/prometheus/targets.", list);
    Routes::default().at("/metrics/targets", targets).with_state(parts)
}

/// Targets that have the same labels.
#[derive(Serialize, ToSchema)]
pub struct Targets {
    /// Target addresses, as HOST:PORT.
    targets: Vec<String>,
    /// Labels of all these targets.
    labels: BTreeMap<String, String>,
}

impl Targets {
    fn new<const N: usize>(targets: Vec<String>, labels: [(&str, &str); N]) -> Self {
        let labels = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self { targets, labels: labels.collect() }
    }
}

/// Where the one who asks has reached this control plane.
pub struct Reached(Option<String>);

impl<S: Sync> FromRequestParts<S> for Reached {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut request::Parts, _: &S) -> Result<Self, Infallible> {
        let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        Ok(Self(host.map(str::to_owned)))
    }
}

impl Takes for Reached {}

pub async fn list(State(parts): State<Arc<Parts>>, Reached(own): Reached) -> Result<Json<Vec<Targets>>, Problem> {
    let hosts = parts.hosts.known();
    let mut all = vec![
        Targets::new(own.into_iter().collect(), [("job", "control-plane")]),
        Targets::new(parts.pageservers.addresses(), [("job", "pageserver")]),
        Targets::new(parts.config.safekeepers.clone(), [("job", "safekeeper")]),
        Targets::new(hosts.iter().map(|host| host.address.clone()).collect(), [("job", "host")]),
    ];
    let named = parts.store.with(|tx| {
        let mut awake = tx.prepare_cached(
            "SELECT endpoint.id, project.id, branch.id, project.name || '/' || branch.name FROM endpoint
             JOIN branch ON branch.id = endpoint.branch JOIN project ON project.id = branch.project WHERE endpoint.is_awake",
        )?;
        let awake = awake.query_map([], |row| Ok((row.get(0)?, [row.get(1)?, row.get(2)?, row.get(3)?])))?;
        Ok(awake.collect::<Result<HashMap<String, [String; 3]>, _>>()?)
    });
    let named = named.await?;
    let mut places = parts.series.places.all(&hosts).await;
    places.extend(Place::of_direct_ports(&parts.hosts, named.keys()));
    for place in places {
        // A compute that is being made has no name yet.
        let Some([project, branch, name]) = named.get(&place.compute) else { continue };
        let (path, Place { host, compute, .. }) = (place.path(), place);
        let labels = [
            ("job", "postgres"),
            ("__metrics_path__", path.as_str()),
            ("instance", &compute),
            ("project", project),
            ("branch", branch),
            ("name", name),
        ];
        all.push(Targets::new(vec![host], labels));
    }
    Ok(Json(all))
}
