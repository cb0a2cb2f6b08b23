//! The routes with which the control plane distributes and enables extensions.

mod create;
pub mod store;
pub mod workers;

use std::sync::Arc;

use axum::{
    Json,
    body::{Body, Bytes, to_bytes},
    extract::{Path, Query, State, rejection::QueryRejection},
};
use ogel_api::extensions::{AddQuery, HostBundles, MAX_BYTES, Needs, is_name};
use ogel_service::http::{
    ApiError, Raw, asked,
    described::{Routes, get, post, put},
};

use crate::computes::Host;

type Server = State<Arc<Host>>;
type Version = Result<Query<AddQuery>, QueryRejection>;

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default()
        .at("/v1/bundles", get("Lists the installed extension bundles.", list))
        .at(
            "/v1/bundles/{id}",
            put("Checks and installs an extension bundle.", install).delete("Removes an extension bundle.", remove),
        )
        .at(
            "/v1/packages/{name}",
            post("Returns a bundle of the package in the body, or else of the named one.", package),
        )
        .at("/v1/extensions/{name}", get("Returns what a project needs for an extension.", needs))
        .at("/v1/computes/{id}/create-extension", post("Creates an extension in a database.", create::create))
}

fn checked(name: String) -> Result<String, ApiError> {
    Some(name)
        .filter(|name| is_name(name))
        .ok_or_else(|| ApiError::bad_request("invalid name", "use letters, digits, _ and -"))
}

async fn read(body: Body) -> Result<Bytes, ApiError> {
    to_bytes(body, MAX_BYTES).await.map_err(|error| ApiError::bad_request(error, "send at most 1 GiB"))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> anyhow::Result<T> + Send + 'static) -> Result<T, ApiError> {
    let done = ogel_service::task::spawn_blocking(work)
        .await
        .map_err(|error| ApiError::internal(error, "see the host's log"))?;
    done.map_err(|error| ApiError::conflict(format!("{error:#}"), ""))
}

async fn list(State(host): Server) -> Result<Json<HostBundles>, ApiError> {
    blocking(move || Ok(Json(host.bundles.list()))).await
}

async fn install(State(host): Server, Path(id): Path<String>, body: Body) -> Result<Json<HostBundles>, ApiError> {
    let (id, content) = (checked(id)?, read(body).await?);
    blocking(move || host.bundles.install(&id, &content).map(|()| Json(host.bundles.list()))).await
}

async fn remove(State(host): Server, Path(id): Path<String>) -> Result<Json<HostBundles>, ApiError> {
    let id = checked(id)?;
    blocking(move || host.bundles.remove(&id).map(|()| Json(host.bundles.list()))).await
}

async fn package(State(host): Server, Path(name): Path<String>, query: Version, body: Body) -> Result<Raw, ApiError> {
    let (name, major, file) =
        (checked(name)?, asked(query, "specify ?pg_version=MAJOR")?.pg_version, read(body).await?);
    let bundle = blocking(move || host.bundles.package(major, &name, Some(&file[..]).filter(|file| !file.is_empty())));
    bundle.await?.map(Raw).map_err(|reason| ApiError::not_found(reason, ""))
}

async fn needs(State(host): Server, Path(name): Path<String>, query: Version) -> Result<Json<Needs>, ApiError> {
    let (name, major) = (checked(name)?, asked(query, "specify ?pg_version=MAJOR")?.pg_version);
    let missing = ApiError::not_found(
        format!("extension {name} is not installed for PostgreSQL {major}"),
        format!("run `ogel extension add {name}`, or see `ogel extension list`"),
    );
    let needs = blocking(move || Ok(ogel_extensions::needs::of(&host.installations.get(major)?.prefix, &name)));
    needs.await?.map(Json).ok_or(missing)
}
