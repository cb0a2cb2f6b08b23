//! The HTTP side (`docs/protocols.md` §6).
//!
//! - `timelines`: create, show, list, checkpoint.
//! - `layers`: what a timeline is stored in.
//! - `pages`: what it says, page by page.
//! - `tenants`: tenants and memory budgets.
//! - `ownership`: which pageserver serves a tenant.
//! - `branches`: branches and time.
//! - `continuity`: safekeepers that have lost committed WAL.
//! - `history`: changed blocks and committed transactions.

mod branches;
mod continuity;
mod history;
mod layers;
mod ownership;
mod pages;
mod tenants;
#[cfg(test)]
mod tests;
mod timelines;

use std::sync::Arc;

use axum::{Json, Router, extract::State};
use ogel_ids::{Lsn, NodeId, TenantId, TimelineId};
use ogel_object_store::StoreError;
use ogel_service::http::{
    ApiError,
    described::{self, get},
};
use ogel_storage_api::pageserver::EncryptionProgress;
use pageserver::{
    pageserver::{Pageserver, TimelineSlot, TimelineUnavailable},
    timeline::{InUse, ReadError, Timeline},
};
use serde::Serialize;
use utoipa::ToSchema;

type Server = State<Arc<Pageserver>>;
type Routes = described::Routes<Arc<Pageserver>>;

/// All routes: those that every service has, and the pageserver's own.
pub fn routes(base: described::Routes, pageserver: Arc<Pageserver>) -> Router {
    let own = Routes::default()
        .at("/v1/status", get("Get the status of the node and its timelines.", status))
        .at("/v1/encryption", get("Get the progress of encrypting older objects.", encryption))
        .merge(tenants::routes())
        .merge(ownership::routes())
        .merge(timelines::routes())
        .merge(layers::routes())
        .merge(pages::routes())
        .merge(continuity::routes())
        .merge(history::routes())
        .merge(branches::routes());
    base.merge(own.with_state(pageserver)).into_router("OgelBase pageserver")
}

#[derive(Serialize, ToSchema)]
struct Status {
    node_id: NodeId,
    /// The release version.
    version: &'static str,
    /// Those that are open.
    timelines: Vec<ServedTimeline>,
}

#[derive(Serialize, ToSchema)]
struct ServedTimeline {
    tenant: TenantId,
    timeline: TimelineId,
    /// `active`, `stopped` or `broken`.
    state: &'static str,
}

async fn status(State(pageserver): Server) -> Json<Status> {
    let open = pageserver.timelines();
    let open = open.iter().map(|((tenant, timeline), slot)| ServedTimeline {
        tenant: *tenant,
        timeline: *timeline,
        state: state_of(slot),
    });
    Json(Status { node_id: pageserver.node_id, version: env!("CARGO_PKG_VERSION"), timelines: open.collect() })
}

async fn encryption(State(pageserver): Server) -> Json<EncryptionProgress> {
    Json(pageserver.encryption_progress())
}

fn state_of(slot: &TimelineSlot) -> &'static str {
    match slot {
        TimelineSlot::Broken(_) => "broken",
        TimelineSlot::Active(timeline) if timeline.ingest_status().stopped => "stopped",
        TimelineSlot::Active(_) => "active",
    }
}

/// A listing that failed.
fn not_listed(error: StoreError) -> ApiError {
    ApiError::unavailable(error, "the object store does not respond; try again")
}

const IDS: &str = "ids are 32 hexadecimal digits";

fn tenant_id(text: &str) -> Result<TenantId, ApiError> {
    text.parse().map_err(|error| ApiError::bad_request(error, IDS))
}

fn ids(tenant: &str, timeline: &str) -> Result<(TenantId, TimelineId), ApiError> {
    Ok((tenant_id(tenant)?, timeline.parse().map_err(|error| ApiError::bad_request(error, IDS))?))
}

/// The timeline, attached if need be.
async fn find(pageserver: &Pageserver, tenant: &str, timeline: &str) -> Result<InUse, ApiError> {
    let (tenant, timeline) = ids(tenant, timeline)?;
    pageserver.attached(tenant, timeline).await.map_err(|error| unavailable(&error))
}

fn unavailable(error: &TimelineUnavailable) -> ApiError {
    match error {
        TimelineUnavailable::Unknown(..) => {
            ApiError::not_found(error, "create the timeline with PUT, or use another pageserver")
        }
        TimelineUnavailable::Broken(..) => {
            ApiError::conflict(error, "repair the reported problem and restart the pageserver")
        }
        TimelineUnavailable::Elsewhere(..) => {
            ApiError::conflict(error, "send the request to the pageserver that owns the tenant")
        }
        TimelineUnavailable::NotNow(..) => ApiError::unavailable(error, "fix the reported cause, then try again"),
    }
}

/// Where to read: the newest record, or what was asked for when that can be had.
fn position(timeline: &Timeline, asked: Option<Lsn>) -> Result<Lsn, ApiError> {
    let newest = timeline.last_record_lsn();
    match asked {
        None => Ok(newest),
        Some(lsn) if lsn > newest => {
            let error = format!("{lsn} has not been ingested, {newest} is the newest position");
            Err(ApiError::conflict(error, "omit lsn to read at the latest LSN"))
        }
        Some(lsn) if lsn < timeline.start_lsn => {
            let error =
                format!("the history of the timeline begins at {}, after the requested LSN {lsn}", timeline.start_lsn);
            Err(ApiError::conflict(error, "choose a later LSN"))
        }
        Some(lsn) => Ok(lsn),
    }
}

/// Reads where waiting for the disk hinders nobody.
async fn read<T: Send + 'static>(read: impl FnOnce() -> Result<T, ReadError> + Send + 'static) -> Result<T, ApiError> {
    let done = ogel_service::task::spawn_blocking(read).await;
    match done.map_err(|error| ApiError::internal(format!("the read failed: {error}"), "report this as a bug"))? {
        Ok(value) => Ok(value),
        Err(error @ ReadError::AncestorBehind { .. }) => Err(ApiError::unavailable(error, "try again in a moment")),
        Err(error @ ReadError::Discarded { .. }) => Err(ApiError::conflict(error, "read one of its branches")),
        Err(error @ ReadError::BelowCutoff { .. }) => Err(ApiError::conflict(error, "choose a later LSN")),
        Err(error) => Err(ApiError::internal(error, "see the field \"damaged\" in the timeline's status")),
    }
}
