//! The host's HTTP interface, see `ogel_api::host`.

use std::sync::Arc;

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::HeaderMap,
};
use compute_http::{
    authority,
    catalog::{self, First},
};
use ogel_api::{
    catalog::{Authority, Catalog, CatalogQuery, Changes},
    host::{
        Compute, ComputeSpec, Computes, CpuShare, DumpSize, FileCacheQuery, FileCacheSize, OLDER_PAGESERVER, Settings,
        StopOptions, Stopped, Suspend, TICKET_SECRET, Used, UsedExtensions,
    },
    proxy::TicketSecret,
};
use ogel_process::priority::FULL_PERCENT;
use ogel_service::{
    handover::HandoverAdvice,
    http::{
        ApiError, ErrorCode, Raw, Sent, asked,
        described::{Routes, get, post, put},
        uninterrupted,
    },
    memory,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    computes::{Host, Life},
    dump, metrics, pageserver_http, start_point,
};

type Server = State<Arc<Host>>;

/// Longest log that is answered; the end of a longer one.
const MAX_LOG_BYTES: u64 = 1 << 20;
const CATALOG: &str = "/v1/catalog";

/// All paths but those of every service.
pub fn routes(host: Arc<Host>) -> Routes {
    Routes::default()
        .at("/v1/status", get("Returns the status of the host.", status))
        .at("/v1/computes", get("Lists the computes of the host.", list))
        .at(
            "/v1/computes/{id}",
            get("Returns a compute.", show)
                .put(
                    "Ensures that a compute runs with this specification, and responds when it accepts connections.",
                    want,
                )
                .delete("Stops and removes a compute.", stop),
        )
        .at(
            "/v1/settings",
            post("Checks whether a compute would start with these PostgreSQL settings.", check_settings),
        )
        .at(
            "/v1/computes/{id}/catalog",
            get("Lists the roles and databases of a compute.", read_catalog).post(
                "Applies changes to roles and databases in order, stopping at the first failure.",
                change_catalog,
            ),
        )
        .at(
            "/v1/computes/{id}/start_point",
            post("Runs a checkpoint if that would shorten the startup of a replica.", make_start_point),
        )
        .at("/v1/computes/{id}/suspend", post("Stops a compute unless it has a client or would lose data.", suspend))
        .at("/v1/computes/{id}/file_cache", put("Resizes the file cache of a compute.", resize_cache))
        .at("/v1/computes/{id}/cpu_share", put("Sets the CPU share that a compute gets under contention.", share_cpu))
        .at("/v1/computes/{id}/extensions", get("Lists the extensions of each database of a compute.", extensions))
        .at("/v1/computes/{id}/schema", get("Returns the schema of a database, as written by pg_dump.", dump_schema))
        .at("/v1/computes/{id}/dump_size", get("Dumps a database, and returns only the size of the dump.", dump_size))
        .at(
            "/v1/computes/{id}/metrics",
            get("Returns the metrics of a compute in OpenMetrics format.", metrics::of_compute),
        )
        .at(
            "/v1/computes/{id}/busy",
            get("Returns the activity that prevents a compute from being suspended.", metrics::busy),
        )
        .at("/v1/computes/{id}/used", get("Returns the cumulative resource usage of a compute.", used))
        .at("/v1/computes/{id}/log", get("Returns the last lines of a compute's log.", log))
        .merge(crate::activity::routes())
        .merge(pageserver_http::routes())
        .merge(super::advice::routes())
        .merge(super::cache_budget::kept::routes())
        .merge(super::cached_pages::routes())
        .merge(super::cron::routes())
        .merge(super::extensions::routes())
        .merge(super::imports::routes())
        .merge(super::comparison::routes())
        .merge(crate::masking_source::routes())
        .merge(super::paused_jobs::routes())
        .merge(super::server_log::routes())
        .merge(super::sessions::routes())
        .merge(super::slots::routes())
        .merge(super::suspension::routes())
        .merge(super::upgrade_http::routes())
        .with_state(host)
}

#[derive(Serialize, ToSchema)]
struct Status {
    /// Version of the host binary.
    version: &'static str,
    /// Number of computes.
    computes: usize,
}

async fn status(State(host): Server) -> Json<Status> {
    Json(Status { version: env!("CARGO_PKG_VERSION"), computes: host.list(false).await.len() })
}

#[derive(Deserialize, ToSchema)]
struct Listed {
    /// Include the running computes that have a direct port.
    #[serde(default)]
    direct_ports: bool,
    /// Whether SIGTERM should wait for a handover. The control plane sends it to the hosts that it uses.
    hand_over: Option<bool>,
}

async fn list(State(host): Server, query: Result<Query<Listed>, QueryRejection>) -> Result<Json<Computes>, ApiError> {
    let Listed { direct_ports, hand_over } = asked(query, "use ?direct_ports=true, or omit the parameter")?;
    host.handover.advise(HandoverAdvice { hand_over });
    Ok(Json(Computes {
        is_leaving: host.handover.is_leaving(),
        losses: host.suspensions.recent_losses(),
        platform: Some(super::architecture::PLATFORM.clone()),
        outdated_extensions: host.bundles.outdated(),
        computes: host.list(direct_ports).await,
        available_bytes: memory::available_bytes(),
        available_processes: crate::process_limit::available(),
        postgres: host.installations.iter().next().map(|oldest| oldest.release.clone()),
        pg_versions: host.installations.iter().map(|one| (one.major, one.release.clone())).collect(),
    }))
}

async fn show(State(host): Server, Path(id): Path<String>) -> Result<Json<Compute>, ApiError> {
    let entry = host.running(&id)?;
    Ok(Json(host.describe_one(&entry).await))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Start {
    /// Run number to use if the compute is started; must exceed all earlier ones. Defaults to a value from the host's
    /// clock.
    life: Option<u64>,
}

fn check_name(id: &str) -> Result<(), ApiError> {
    let is_usable = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    if id.is_empty() || id.len() > 60 || !id.bytes().all(is_usable) {
        let next = "use up to 60 lowercase letters, digits and dashes";
        return Err(ApiError::bad_request(format!("invalid compute name {id:?}"), next));
    }
    Ok(())
}

async fn want(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<Start>, QueryRejection>,
    headers: HeaderMap,
    body: Sent<ComputeSpec>,
) -> Result<Json<Compute>, ApiError> {
    let Start { life: number } = asked(query, "use ?life=NUMBER, or omit the parameter")?;
    let secret = headers.get(TICKET_SECRET).and_then(|value| value.to_str().ok());
    let life = Life { number, ticket_secret: secret.map(|secret| TicketSecret(secret.to_owned())) };
    check_name(&id)?;
    let spec = body.read(r#"send {"tenant": ID, "timeline": ID}"#)?;
    if let Some(primary) = &spec.warms_for {
        check_name(primary)?;
        if !spec.follows {
            return Err(ApiError::bad_request("only a replica can prepare a move", "omit warms_for, or set follows"));
        }
        if host.config.keep_cache_for.is_zero() {
            return Err(ApiError::conflict(
                "the target host keeps no caches",
                "choose another host with --to, or remove OGEL_KEEP_CACHE_S=0 there",
            ));
        }
    }
    if host.handover.is_leaving() && host.find(&id).is_none() {
        return Err(ApiError::unavailable("the host is shutting down", "try again").with_code(ErrorCode::HostLeaving));
    }
    super::architecture::check_start(&headers)?;
    pageserver_http::check(&spec.pageserver)?;
    // It goes on when the one who asked goes away: the next one finds it whole.
    match uninterrupted(async move { host.want(&id, spec, &life).await }).await? {
        Ok(compute) => Ok(Json(compute)),
        Err(error) => {
            // The supervisor is the same binary as the host, and reports its failure in its last log line.
            let error = format!("{error:#}");
            let code = if error.contains(OLDER_PAGESERVER) { ErrorCode::OlderPageserver } else { ErrorCode::Other };
            Err(ApiError::unavailable(error, "fix the cause and try again").with_code(code))
        }
    }
}

async fn check_settings(State(host): Server, body: Sent<Settings>) -> Result<Json<Settings>, ApiError> {
    let wanted = body.read(r#"send {"settings": {"work_mem": "64MB"}}"#)?;
    let installation = host.installations.get(wanted.pg_version);
    let installation = installation.map_err(|error| ApiError::conflict(format!("{error:#}"), "use another host"))?;
    match host.check_settings(installation, &wanted.settings).await {
        Ok(()) => Ok(Json(wanted)),
        Err(error) => Err(ApiError::bad_request(format!("{error:#}"), "correct that setting")),
    }
}

async fn suspend(State(host): Server, Path(id): Path<String>, body: Sent<Suspend>) -> Result<Json<Stopped>, ApiError> {
    let request = body.read(r#"send {"idle_s": 300, "because": "it was idle"}"#)?;
    let done = uninterrupted(async move { host.suspend(&id, &request).await }).await?;
    done.map(Json).map_err(|error| ApiError::internal(format!("{error:#}"), "see the host's log, then try again"))
}

async fn stop(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<StopOptions>, QueryRejection>,
) -> Result<Json<Stopped>, ApiError> {
    let options = asked(query, "use ?keep_cache=true, or omit the parameter")?;
    match uninterrupted(async move { host.stop(&id, options).await }).await? {
        Ok(stopped) => Ok(Json(stopped)),
        Err(error) => Err(ApiError::internal(format!("{error:#}"), "see the host's log, then try again")),
    }
}

async fn read_catalog(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<CatalogQuery>, QueryRejection>,
) -> Result<Json<Catalog>, ApiError> {
    let query = asked(query, "use ?role=NAME, or omit the parameter")?;
    let entry = host.running(&id)?;
    // An unconfined supervisor has no key with which to verify the host's token.
    if entry.uid.is_none() {
        let socket = host.socket(&id)?;
        return catalog::read(Some(&socket.path()), First::Always, query.role.as_deref()).await.map(Json);
    }
    host.http.get(&entry.address(), &format!("{CATALOG}{query}")).await.map(Json)
}

async fn change_catalog(
    State(host): Server,
    Path(id): Path<String>,
    options: authority::Options,
    body: Sent<Changes>,
) -> Result<Json<Catalog>, ApiError> {
    let authority = authority::requested(options)?;
    let changes: Changes = body.read(r#"send {"changes": […]}"#)?;
    let entry = host.running(&id)?;
    // An unconfined supervisor has no key with which to verify the host's token.
    if entry.uid.is_none() {
        let socket = host.socket(&id)?;
        let authority = authority.unwrap_or(Authority::Superuser);
        return catalog::change(Some(&socket.path()), &changes.changes, First::Always, authority).await.map(Json);
    }
    let path = format!("{CATALOG}{}", authority.unwrap_or(Authority::Owner).query());
    host.http.post(&entry.address(), &path, &changes).await.map(Json)
}

#[derive(Serialize, ToSchema)]
struct StartPoint {
    /// Whether a checkpoint was run. It is skipped if little WAL was written since the last one.
    made: bool,
}

async fn make_start_point(State(host): Server, Path(id): Path<String>) -> Result<Json<StartPoint>, ApiError> {
    match start_point::make(&host.socket(&id)?, false).await {
        Ok(made) => Ok(Json(StartPoint { made })),
        Err(error) => Err(ApiError::conflict(
            format!("{error:#}"),
            "the replica can still be started, but its startup will take longer",
        )),
    }
}

async fn resize_cache(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<FileCacheQuery>, QueryRejection>,
    body: Sent<FileCacheSize>,
) -> Result<Json<FileCacheSize>, ApiError> {
    let entry = host.running(&id)?;
    let size = body.read(r#"send {"size_mb": 256}"#)?;
    let FileCacheQuery { tier } = asked(query, "set tier to true or false")?;
    host.http.put(&entry.address(), &format!("/v1/file_cache?tier={tier}"), &size).await.map(Json)
}

async fn extensions(State(host): Server, Path(id): Path<String>) -> Result<Json<UsedExtensions>, ApiError> {
    host.http.get(&host.running(&id)?.address(), "/v1/extensions").await.map(Json)
}

async fn share_cpu(
    State(host): Server,
    Path(id): Path<String>,
    body: Sent<CpuShare>,
) -> Result<Json<CpuShare>, ApiError> {
    let entry = host.running(&id)?;
    let next = r#"send {"percent": 50}"#;
    let CpuShare { percent } = body.read(next)?;
    if !(1..=FULL_PERCENT).contains(&percent) {
        return Err(ApiError::bad_request(format!("CPU share {percent} % is out of range (1 to 100)"), next));
    }
    Ok(Json(CpuShare { percent: host.share_cpu(&entry, percent).await }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SchemaQuery {
    database: String,
    owner: String,
}

async fn dump_schema(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<SchemaQuery>, QueryRejection>,
) -> Result<String, ApiError> {
    let asked = asked(query, "specify ?database=NAME&owner=ROLE")?;
    let dumped = dump::schema(host.installation_of(&id)?, &host.socket(&id)?, &asked.database, &asked.owner).await;
    dumped.map_err(|error| ApiError::conflict(format!("{error:#}"), "fix the cause and try again"))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DumpQuery {
    database: String,
}

async fn dump_size(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<DumpQuery>, QueryRejection>,
) -> Result<Json<DumpSize>, ApiError> {
    let asked = asked(query, "specify ?database=NAME")?;
    let dumped = dump::size(host.installation_of(&id)?, &host.socket(&id)?, &asked.database).await;
    let bytes = dumped.map_err(|error| ApiError::conflict(format!("{error:#}"), "fix the cause and try again"))?;
    Ok(Json(DumpSize { bytes }))
}

async fn used(State(host): Server, Path(id): Path<String>) -> Result<Json<Used>, ApiError> {
    let entry = host.running(&id)?;
    entry.measure().await;
    Ok(Json(entry.counter.read()))
}

async fn log(State(host): Server, Path(id): Path<String>) -> Result<Raw, ApiError> {
    let entry = host.running(&id)?;
    let end = ogel_process::log::end_of(entry.log(), MAX_LOG_BYTES);
    end.map(Raw).map_err(|error| ApiError::internal(error, "check the host's disk"))
}
