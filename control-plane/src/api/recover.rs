//! `/ogel/v1`: recovery after a rollback, or after safekeepers were lost. It requires an unrestricted key.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use control_plane_core::storage::later_timelines::Outcome;
use ogel_api::recover::{ProjectRecovery, RecoverProject};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::http::described::post;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Routes, Server, run_to_completion};
use crate::request::JsonBody;

/// The result of a recovery of the catalog.
#[derive(Serialize, ToSchema)]
struct CatalogRecovery {
    /// The timelines that the catalog lacked. Empty unless it was rolled back.
    timelines: Vec<LaterTimeline>,
}

/// A timeline that a later state of the catalog has created.
#[derive(Serialize, ToSchema)]
struct LaterTimeline {
    /// Its tenant.
    tenant: TenantId,
    /// Its ID.
    timeline: TimelineId,
    /// Whether the catalog now has it.
    is_recovered: bool,
    /// The name of its project; null if `branch` is.
    project: Option<String>,
    /// The name of its new branch; null if it is not recovered, or had been deleted.
    branch: Option<String>,
    /// Why it cannot be recovered.
    error: Option<String>,
}

pub fn routes() -> Routes {
    let summary = "Continues the branches and snapshots whose safekeepers were rolled back or have lost their quorum.";
    let catalog = "Enters the timelines that a rollback of the catalog has lost as branches named found-N.";
    Routes::default()
        .at("/projects/{project}/recover-storage", post(summary, recover))
        .at("/recover-catalog", post(catalog, recover_catalog))
}

async fn recover_catalog(
    State(parts): Server,
    JsonBody(options): JsonBody<RecoverProject>,
) -> Result<Json<CatalogRecovery>, Problem> {
    let recovery = run_to_completion(async move {
        let outcomes = parts.later_timelines.recover(options).await?;
        if !outcomes.is_empty() {
            let _repeated_by_the_job = parts.direct_ports.publish().await;
        }
        Ok(outcomes)
    });
    let outcomes = recovery.await?;
    let timelines = outcomes.into_iter().map(|Outcome { tenant, timeline, entered }| {
        let error = entered.as_ref().err().map(|problem| problem.message.clone());
        let (project, branch) = entered.ok().flatten().unzip();
        LaterTimeline { tenant, timeline, is_recovered: error.is_none() && !options.dry_run, project, branch, error }
    });
    Ok(Json(CatalogRecovery { timelines: timelines.collect() }))
}

async fn recover(
    State(parts): Server,
    Path(project): Path<String>,
    JsonBody(options): JsonBody<RecoverProject>,
) -> Result<Json<ProjectRecovery>, Problem> {
    run_to_completion(async move { parts.restorer.recover(&project, options).await }).await.map(Json)
}
