//! `/ogel/v1`: the releases and the encryption state for `ogel status`, and the checks of `ogel doctor`. All need a key
//! with full access.

mod checks;
mod encryption;

use std::time::{Duration, Instant};

use axum::{Json, extract::State};
use futures::future::join_all;
use ogel_api::client::http::Http;
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, Diagnostics, ServiceList, ServiceRelease},
    measure::{self, Latency, Measurements, Targets},
    release::{self, Identity, Release},
};
use ogel_object_store::{ObjectStore, StoreError, StoreMetrics, item};
use ogel_service::{
    auth::TokenSource,
    http::{
        ApiError,
        described::{get, post},
    },
};
use tokio::time::timeout;

use super::{Routes, Server};
use crate::{config::Config, parts::Parts, problem::Problem};

const OWN_NAME: &str = "control-plane";
/// `ogel status` waits for the list, so an unresponsive service must not delay it much.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOCK_SAMPLES: usize = 5;

pub fn routes() -> Routes {
    Routes::default()
        .at("/services", get("Lists the version and commit of each service.", list))
        .at("/encryption", get("Reports the progress of encryption at rest.", encryption::show))
        .at("/diagnostics", post("Checks the services, the object store and the backups.", diagnose))
}

/// A service other than this control plane.
struct Service {
    name: String,
    address: String,
    /// A client with the token that the service requires.
    http: Http,
    /// Services that require no token offer no measurements, which would let any client cause disk and network load.
    measures: bool,
}

fn services(parts: &Parts, anonymous: &Http) -> Vec<Service> {
    let config = &parts.config;
    let hosts = parts.hosts.known().into_iter().map(|host| host.address).collect();
    let kinds = [
        ("safekeeper", config.safekeepers.clone(), &parts.storage.http, true),
        ("pageserver", parts.pageservers.addresses(), &parts.storage.http, true),
        ("host", hosts, parts.hosts.http(), true),
        (OWN_NAME, Vec::from_iter(config.standby.clone()), anonymous, false),
        ("proxy", config.proxy_http.clone(), anonymous, false),
        ("copier", Vec::from_iter(config.backup_http.clone()), anonymous, false),
    ];
    let all = kinds.into_iter().flat_map(|(kind, addresses, http, measures)| {
        addresses.into_iter().map(move |address| Service {
            name: format!("{kind} {address}"),
            address,
            http: http.within(REQUEST_TIMEOUT),
            measures,
        })
    });
    all.collect()
}

fn anonymous() -> Result<Http, Problem> {
    Ok(Http::new(&TokenSource::None).map_err(Problem::internal)?.within(REQUEST_TIMEOUT))
}

/// Returns the release of this control plane, followed by that of each service.
async fn releases(services: &[Service], limit: Duration) -> Vec<ServiceRelease> {
    let others = services.iter().map(|service| async move {
        let identity = service.http.within(limit).get_if_found::<Identity>(&service.address, release::PATH).await;
        let (release, error) = match identity {
            Ok(identity) => (identity.map(|identity| identity.release), None),
            Err(error) => (None, Some(error.error)),
        };
        ServiceRelease { name: service.name.clone(), release, error }
    });
    let own = ServiceRelease { name: OWN_NAME.into(), release: Some(Release::current()), error: None };
    [own].into_iter().chain(join_all(others).await).collect()
}

async fn list(State(parts): Server) -> Result<Json<ServiceList>, Problem> {
    let services = services(&parts, &anonymous()?);
    Ok(Json(ServiceList { services: releases(&services, LIST_TIMEOUT).await }))
}

async fn diagnose(State(parts): Server) -> Result<Json<Diagnostics>, Problem> {
    let anonymous = anonymous()?;
    let services = services(&parts, &anonymous);
    let releases = releases(&services, REQUEST_TIMEOUT).await;
    let mut found = checks::of_releases(&releases);
    let responding = services.iter().zip(&releases[1..]).filter(|(_, listed)| listed.release.is_some());
    let measured = join_all(responding.map(|(service, _)| examine(service)));
    let own = Targets { volume: Some(parts.config.data_dir.clone()), peers: Vec::new() }.measure();
    let (store, backups) = (check_store(&parts.config), check_backups(&parts.config, &anonymous));
    let (store, backups, encryption, own, measured) =
        tokio::join!(store, backups, encryption::check(&parts), own, measured);
    found.push(store);
    found.extend(encryption);
    found.extend(backups);
    found.extend(checks::of_measurements(OWN_NAME, &own));
    found.extend(measured.into_iter().flatten());
    found.sort_by(|one, other| one.check.cmp(&other.check));
    Ok(Json(Diagnostics { checks: found }))
}

/// Compares the service's clock with this one, and lets the service measure its volume and peers.
async fn examine(service: &Service) -> Vec<DiagnosticCheck> {
    let Service { name, address, http, measures } = service;
    let examined = async {
        let mut samples = Vec::new();
        for _ in 0..CLOCK_SAMPLES {
            let (start, before_us) = (Instant::now(), release::clock_unix_us());
            let identity: Identity = http.get(address, release::PATH).await?;
            samples.push((start.elapsed(), identity.clock_unix_us.saturating_sub(before_us)));
        }
        let round_trips = samples.iter().map(|(round_trip, _)| *round_trip).collect();
        let mut found = vec![checks::of_round_trip(OWN_NAME, &Latency::new(address.clone(), Ok(round_trips)))];
        // The fastest exchange bounds the clock offset most tightly.
        found
            .extend(samples.into_iter().min().map(|(round_trip, lead_us)| checks::of_clock(name, round_trip, lead_us)));
        if *measures {
            let measurements: Measurements = http.within(MEASURE_TIMEOUT).post(address, measure::PATH, &()).await?;
            found.extend(checks::of_measurements(name, &measurements));
        }
        Ok::<_, ApiError>(found)
    };
    examined.await.unwrap_or_else(|error| vec![checks::unresponsive(name, &error.error)])
}

/// Opens the store again, because an open store tests conditional writes only once.
async fn check_store(config: &Config) -> DiagnosticCheck {
    let Some(url) = &config.remote.remote else { return checks::without_store() };
    let probe = async {
        let store = ObjectStore::open(&config.remote, &config.data_dir, StoreMetrics::default())?;
        let refuses_deletion = store.try_lock().await?;
        store.list_all(&item::probe("")).await?;
        Ok::<_, StoreError>(refuses_deletion)
    };
    checks::of_store(url, timeout(MEASURE_TIMEOUT, probe).await.ok())
}

async fn check_backups(config: &Config, http: &Http) -> Vec<DiagnosticCheck> {
    let Some(address) = &config.backup_http else {
        return vec![checks::without_backups("the control plane knows no backup service")];
    };
    match http.get(address, "/v1/status").await {
        Ok(status) => checks::of_backups(&status),
        Err(error) => vec![checks::without_backups(&error.error)],
    }
}
