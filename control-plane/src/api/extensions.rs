//! The extensions of the cluster and of projects. All routes require an unrestricted key.

use axum::{
    Json,
    body::{Body, to_bytes},
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use ogel_api::extensions::{AddQuery, Bundles, EnableExtension, ExtensionUsers, MAX_BYTES, Needs, Setup, is_name};
use ogel_service::http::described::{get, put};

use super::{Ids, QueryParams, Routes, Server, run_to_completion};
use crate::request::JsonBody;

pub fn routes() -> Routes {
    let adds =
        "Adds or replaces an extension. The body is a Debian package; if it is empty, the hosts download the package.";
    let enables = "Preloads an extension on all branches, and creates it on one. An extension that is not reviewed marks the project.";
    Routes::default()
        .at("/extensions", get("Lists the added extensions.", list))
        .at("/extensions/{name}", put(adds, add).delete("Removes an extension, even if it is in use.", remove))
        .at("/extension-check", get("Lists the added extensions, and fails unless all hosts have them.", check))
        .at("/extension-users", get("Lists the databases that use each extension.", users))
        .at(
            "/projects/{project}/extensions/{name}",
            get("Returns what enabling an extension involves.", needs)
                .put(enables, enable)
                .delete("Stops preloading an extension.", disable),
        )
}

fn check_name(name: &str) -> Result<(), Problem> {
    is_name(name).then_some(()).ok_or_else(|| Problem::bad_request(format!("invalid extension name {name:?}")))
}

async fn list(State(parts): Server) -> Result<Json<Bundles>, Problem> {
    parts.extensions.list().await.map(Json)
}

async fn check(State(parts): Server) -> Result<Json<Bundles>, Problem> {
    parts.extensions.check().await?;
    parts.extensions.list().await.map(Json)
}

async fn users(State(parts): Server) -> Result<Json<ExtensionUsers>, Problem> {
    parts.extensions.users(&parts.storage).await.map(Json)
}

async fn add(
    State(parts): Server,
    Path(name): Path<String>,
    QueryParams(query): QueryParams<AddQuery>,
    body: Body,
) -> Result<Json<Bundles>, Problem> {
    check_name(&name)?;
    let file = to_bytes(body, MAX_BYTES)
        .await
        .map_err(|error| Problem::bad_request(format!("could not read the package: {error}")))?;
    run_to_completion(async move { parts.extensions.add(&name, query.pg_version, file).await }).await.map(Json)
}

async fn remove(State(parts): Server, Path(name): Path<String>) -> Result<Json<Bundles>, Problem> {
    run_to_completion(async move { parts.extensions.remove(name).await }).await.map(Json)
}

async fn needs(
    State(parts): Server,
    Path((project, name)): Ids,
    QueryParams(wanted): QueryParams<EnableExtension>,
) -> Result<Json<Needs>, Problem> {
    check_name(&name)?;
    parts.project_extensions.needs(&project, &name, &wanted).await.map(Json)
}

async fn enable(
    State(parts): Server,
    Path((project, name)): Ids,
    JsonBody(wanted): JsonBody<EnableExtension>,
) -> Result<Json<Needs>, Problem> {
    check_name(&name)?;
    run_to_completion(async move { parts.project_extensions.enable(&project, &name, wanted).await }).await.map(Json)
}

async fn disable(State(parts): Server, Path((project, name)): Ids) -> Result<Json<Setup>, Problem> {
    run_to_completion(async move { parts.project_extensions.disable(&project, &name).await }).await.map(Json)
}
