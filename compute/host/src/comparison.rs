//! What a host contributes to the comparison of two temporary computes.

use std::sync::Arc;

use axum::{
    Json,
    extract::{Path, State},
};
use compute::postgres::{log_parameters, session};
use compute_http::sql::refused;
use ogel_api::{
    copies::DISPOSABLE,
    history::{PrepareComparison, SchemaEntries, SchemaEntriesRequest},
};
use ogel_pgwire::Client;
use ogel_service::http::{
    ApiError, Sent,
    described::{Routes, post},
};

use super::{computes::Host, schema_entries};

type Server = State<Arc<Host>>;

const ROLLBACKS: &str = "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts
                         WHERE database = current_database()";
/// An event trigger could write to the compared tables when the comparison logs in or creates a temporary table.
const DISABLE_EVENT_TRIGGERS: &str = "SET lock_timeout = '5s'; ALTER ROLE ALL SET event_triggers = off";

pub fn routes() -> Routes<Arc<Host>> {
    let prepare_says = "Rolls back the prepared transactions of a temporary compute, and disables its event triggers.";
    Routes::default().at("/v1/computes/{id}/prepare_comparison", post(prepare_says, prepare)).at(
        "/v1/computes/{id}/schema_entries",
        post("Returns the schema of a database, divided by the entries of another dump.", entries),
    )
}

async fn prepare(
    State(host): Server,
    Path(id): Path<String>,
    body: Sent<PrepareComparison>,
) -> Result<Json<PrepareComparison>, ApiError> {
    let request = body.read(r#"send {"database": NAME}"#)?;
    let client = session::connect_to(&host.socket(&id)?.path(), &request.database).await.map_err(refused)?;
    let mut client = client.ok_or_else(|| {
        let error = format!("database {:?} does not exist or accepts no connections at that time", request.database);
        ApiError::not_found(error, "specify another database or point in time")
    })?;
    prepare_database(&mut client, &id).await.map(|()| Json(request))
}

/// Refuses a compute that is not temporary.
pub async fn prepare_database(client: &mut Client, id: &str) -> Result<(), ApiError> {
    let is_disposable = client.simple_query(&format!("SELECT 1 WHERE current_setting('{DISPOSABLE}')::bool")).await;
    if is_disposable.map_err(refused)?.rows.is_empty() {
        return Err(ApiError::conflict(format!("compute {id} is not temporary"), "use a point-in-time compute"));
    }
    client.simple_query("SET synchronous_commit = off").await.map_err(refused)?;
    // R6: they hold their locks on the copy too.
    for rollback in client.simple_query(ROLLBACKS).await.map_err(refused)?.rows.into_iter().flatten().flatten() {
        client.simple_query(&rollback).await.map_err(refused)?;
    }
    client.simple_query(DISABLE_EVENT_TRIGGERS).await.map_err(refused)?;
    log_parameters::grant_to_owners(client).await;
    Ok(())
}

async fn entries(
    State(host): Server,
    Path(id): Path<String>,
    body: Sent<SchemaEntriesRequest>,
) -> Result<Json<SchemaEntries>, ApiError> {
    let request = body.read(r#"send {"database": NAME, "role": NAME, "pg_version": MAJOR}"#)?;
    let failed =
        |error| ApiError::conflict(format!("could not dump the schema: {error:#}"), "fix the cause and try again");
    let installation = host.installations.get(request.pg_version).map_err(failed)?;
    schema_entries::dump(installation, &host.socket(&id)?, &request).await.map(Json).map_err(failed)
}
