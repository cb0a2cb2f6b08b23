//! Timelines over HTTP.

use std::collections::BTreeMap;

use anyhow::Context;
use axum::{
    Json,
    extract::{Path, State},
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_service::http::{
    ApiError, Raw,
    described::{get, post},
};
use ogel_storage_api::pageserver as api;
use pageserver::{
    manifest::{Lease, TermStart, TimelineState},
    pageserver::TimelineUnavailable,
    timeline::{CheckpointError, LayerSummary, WalTrimReport},
};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    Routes, Server,
    branches::{create, remove, wal_prefix},
    find, ids, state_of,
};

pub(super) fn routes() -> Routes {
    let timeline = |rest: &str| format!("/v1/tenant/{{tenant}}/timeline/{{timeline}}{rest}");
    Routes::default()
        .at("/v1/tenant/{tenant}/timeline", get("List the timelines of a tenant.", list))
        .at(
            &timeline(""),
            get("Get a timeline.", show)
                .put("Create a timeline. Idempotent.", create)
                .delete("Permanently delete a timeline that has no branches.", remove),
        )
        .at(
            &timeline("/wal_prefix"),
            get("Get the WAL from the start of start_lsn's segment up to start_lsn.", wal_prefix),
        )
        .at(
            &timeline("/control_file"),
            get("Get the pg_control file with which the timeline was created.", control_file),
        )
        .at(
            &timeline("/checkpoint"),
            post("Flush all ingested WAL to layer files and wait for completion.", checkpoint),
        )
        .at(&timeline("/trim_wal"), post("Immediately delete archived WAL that is no longer needed.", trim_wal))
}

#[derive(Serialize, ToSchema)]
struct Timelines {
    timelines: Vec<TimelineEntry>,
}

#[derive(Serialize, ToSchema)]
struct TimelineEntry {
    timeline: TimelineId,
    /// `active`, `stopped`, `broken`, or `at_rest` when idle.
    state: &'static str,
}

async fn list(State(pageserver): Server, Path(tenant): Path<String>) -> Result<Json<Timelines>, ApiError> {
    let tenant: TenantId = super::tenant_id(&tenant)?;
    let timelines = pageserver.stored_timelines(tenant).await.map_err(super::not_listed)?;
    let timelines = timelines.iter().map(|(timeline, slot)| TimelineEntry {
        timeline: *timeline,
        state: slot.as_ref().map_or("at_rest", state_of),
    });
    Ok(Json(Timelines { timelines: timelines.collect() }))
}

#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum Shown {
    Open(Box<OpenTimeline>),
    Broken(BrokenTimeline),
}

#[derive(Serialize, ToSchema)]
struct BrokenTimeline {
    /// `broken`: it cannot be opened.
    state: &'static str,
    /// The reason.
    error: String,
}

#[derive(Serialize, ToSchema)]
struct OpenTimeline {
    #[serde(flatten)]
    timeline: api::Timeline,
    /// By name.
    leases: BTreeMap<String, Lease>,
    /// Start of the newest record.
    prev_record_lsn: Lsn,
    /// Whether that is the last one of a clean shutdown.
    clean_shutdown: bool,
    /// The quorum's position as last heard.
    commit_lsn: Lsn,
    /// Why nothing reaches the object store now.
    uploads_wait_for: Option<String>,
    /// The safekeeper that is followed now.
    safekeeper: Option<String>,
    term_history: Vec<TermStart>,
    /// PostgreSQL's number for the cluster, as text.
    system_identifier: String,
    wal_segment_size: u32,
    layers: LayerSummary,
    /// Number of pages that cannot be reconstructed.
    damaged_pages: u64,
    /// The first of those pages, with their errors.
    damaged: BTreeMap<String, String>,
}

async fn show(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Shown>, ApiError> {
    let (tenant_id, timeline_id) = ids(&tenant, &timeline)?;
    if let Err(TimelineUnavailable::Broken(_, error)) = pageserver.timeline(tenant_id, timeline_id) {
        return Ok(Json(Shown::Broken(BrokenTimeline { state: "broken", error: error.to_string() })));
    }
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    let (head, ingest, damaged) = (timeline.head(), timeline.ingest_status(), timeline.damaged_pages());
    let state = match timeline.lifecycle() {
        TimelineState::Deleting | TimelineState::Retired { .. } => "deleting",
        _ if ingest.stopped => "stopped",
        _ => "active",
    };
    Ok(Json(Shown::Open(Box::new(OpenTimeline {
        timeline: api::Timeline {
            state: state.to_owned(),
            pg_version_num: Some(timeline.pg_version_num),
            start_lsn: Some(timeline.start_lsn),
            ancestor: timeline.made().ancestor,
            start_commit: timeline.start_state().and_then(|state| state.newest_commit).map(|time| time.to_string()),
            branches: timeline.branches(),
            last_record_lsn: Some(head.lsn),
            disk_consistent_lsn: Some(timeline.disk_consistent_lsn()),
            remote_consistent_lsn: Some(timeline.remote_consistent_lsn()),
            logical_size_bytes: Some(timeline.logical_size_bytes()),
            has_lost_history: timeline.has_lost_history(),
            error: ingest.error,
        },
        leases: timeline.leases(),
        prev_record_lsn: head.state.prev_record_lsn,
        clean_shutdown: head.state.clean_shutdown,
        commit_lsn: ingest.commit_lsn,
        uploads_wait_for: timeline.store().status().error,
        safekeeper: ingest.safekeeper,
        term_history: timeline.term_history().to_vec(),
        system_identifier: timeline.system_identifier.to_string(),
        wal_segment_size: timeline.wal_segment_size,
        layers: timeline.layer_summary(),
        damaged_pages: damaged.named.len() as u64 + damaged.unnamed,
        damaged: damaged.named.into_iter().map(|(page, failed)| (page, failed.error)).collect(),
    }))))
}

/// `pg_control` as the timeline was created with it, its own system identifier included.
async fn control_file(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Raw, ApiError> {
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    let read = ogel_service::task::spawn_blocking(move || timeline.original_control_file());
    let read = read.await.map_err(std::io::Error::other).and_then(|result| result);
    read.map(Raw).map_err(|error| ApiError::internal(format!("could not read the file: {error}"), "check the disk"))
}

async fn trim_wal(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<WalTrimReport>, ApiError> {
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    let kept = || ApiError::conflict("this pageserver keeps all WAL", "start it without OGEL_KEEP_WAL (--keep-wal)");
    let trimmed = timeline.trim_wal(pageserver.wal_margin.ok_or_else(kept)?);
    let trimmed = tokio::time::timeout(pageserver.wait_lsn_timeout, trimmed)
        .await
        .context("timed out waiting for the object store");
    let failed = |error| ApiError::unavailable(format!("{error:#}"), "see the pageserver's log, then try again");
    trimmed.flatten().map(Json).map_err(failed)
}

#[derive(Serialize, ToSchema)]
struct Checkpointed {
    disk_consistent_lsn: Lsn,
}

/// Writes everything ingested so far to files and answers when it is there.
async fn checkpoint(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Checkpointed>, ApiError> {
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    let limit = pageserver.wait_lsn_timeout;
    match timeline.checkpoint(limit, &pageserver.shutdown).await {
        Ok(disk_consistent_lsn) => Ok(Json(Checkpointed { disk_consistent_lsn })),
        Err(error @ CheckpointError::Stopped(_)) => {
            Err(ApiError::conflict(error, "see the field \"error\" in the timeline's status"))
        }
        Err(error) => Err(ApiError::unavailable(error, "see the pageserver's log, then try again")),
    }
}
