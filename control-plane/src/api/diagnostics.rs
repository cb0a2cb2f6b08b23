//! `/ogel/v1`: the health, the releases and the encryption state for `ogel status`, and the checks of `ogel doctor`.
//! All but the health need a key with full access.

mod checks;
mod encryption;

use std::time::{Duration, Instant};

use axum::{Json, extract::State};
use control_plane_catalog::problem::Problem;
use control_plane_core::config::Config;
use futures::future::join_all;
use ogel_api::{client::http::Http, v2::Right};
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, Diagnostics, ServiceList, ServiceRelease},
    health::ClusterHealth,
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
use crate::health::{
    self,
    services::{self, OWN_NAME, Service},
};

/// `ogel status` waits for the list, so an unresponsive service must not delay it much.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOCK_SAMPLES: usize = 5;

pub fn routes() -> Routes {
    Routes::default()
        .at("/services", get("Lists the version and commit of each service.", list))
        .at("/health", get("Reports what puts the cluster at risk, and all warnings.", assess).needs(Right::Read))
        .at("/encryption", get("Reports the progress of encryption at rest.", encryption::show))
        .at("/diagnostics", post("Checks the services, the object store and the backups.", diagnose))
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

async fn assess(State(parts): Server) -> Result<Json<ClusterHealth>, Problem> {
    health::assess(&parts).await.map(Json)
}

async fn list(State(parts): Server) -> Result<Json<ServiceList>, Problem> {
    let services = services::list(&parts, REQUEST_TIMEOUT)?;
    Ok(Json(ServiceList { services: releases(&services, LIST_TIMEOUT).await }))
}

async fn diagnose(State(parts): Server) -> Result<Json<Diagnostics>, Problem> {
    let anonymous = anonymous()?;
    let services = services::list(&parts, REQUEST_TIMEOUT)?;
    let releases = releases(&services, REQUEST_TIMEOUT).await;
    let mut found = checks::of_releases(&releases);
    let responding = services.iter().zip(&releases[1..]).filter(|(_, listed)| listed.release.is_some());
    let measured = join_all(responding.map(|(service, _)| examine(service)));
    let own = Targets { volume: Some(parts.config.data_dir.clone()), peers: Vec::new() }.measure();
    let (store, backups) = (check_store(&parts.config), check_backups(&parts.config, &anonymous));
    let (store, backups, encryption, own, measured, health) =
        tokio::join!(store, backups, encryption::check(&parts), own, measured, health::assess(&parts));
    // The checks of services and backups here are stricter, and include those of the health model.
    found.extend(health?.findings.into_iter().filter(|finding| !["service", "backup"].contains(&&*finding.check)));
    found.push(store);
    found.extend(encryption);
    found.extend(backups);
    found.extend(check_certificates(&parts.config, &anonymous).await);
    // A follower sends no notifications.
    if !parts.config.follows_copies {
        found.extend(checks::of_destinations(&parts.notifications.list().await?));
    }
    found.extend(checks::of_measurements(OWN_NAME, &own));
    found.extend(measured.into_iter().flatten());
    found.sort_by(|one, other| one.check.cmp(&other.check));
    Ok(Json(Diagnostics { checks: found }))
}

/// Compares the service's clock with this one, and lets the service measure its volume and peers.
async fn examine(service: &Service) -> Vec<DiagnosticCheck> {
    let Service { name, address, http, .. } = service;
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
        if service.measures() {
            let measurements: Measurements = http.within(MEASURE_TIMEOUT).post(address, measure::PATH, &()).await?;
            found.extend(checks::of_measurements(name, &measurements));
        }
        Ok::<_, ApiError>(found)
    };
    examined.await.unwrap_or_else(|error| vec![ogel_health::findings::unresponsive(name, &error.error)])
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

/// A proxy that does not respond is reported by another check.
async fn check_certificates(config: &Config, http: &Http) -> Vec<DiagnosticCheck> {
    let Some(name) = checks::public_name(config.domain.as_deref(), config.proxy.as_deref()) else { return Vec::new() };
    let found = config.proxy_http.iter().map(|address| async move {
        let certificate = http.get(address, "/v1/certificate").await.ok()?;
        Some(checks::of_certificate(address, name, certificate))
    });
    join_all(found).await.into_iter().flatten().collect()
}

async fn check_backups(config: &Config, http: &Http) -> Vec<DiagnosticCheck> {
    let Some(address) = &config.backup_http else {
        return vec![checks::without_backups("the control plane knows no backup service")];
    };
    match http.get(address, "/v1/status").await {
        Ok(status) => checks::of_backups(&status, config.remote.remote.as_deref()),
        Err(error) => vec![checks::without_backups(&error.error)],
    }
}
