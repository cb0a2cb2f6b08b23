//! Timelines made, branched, leased and deleted, and time, over HTTP.

use std::time::Duration;

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_service::http::{
    ApiError, ErrorCode, Made, Raw, Sent, asked,
    described::{delete, get, post},
    uninterrupted,
};
use ogel_storage_api::{
    continuity::RECOVERY_HINT,
    pageserver::{BranchSource, MadeTimeline, Moment, MomentKind, NewTimeline, Source},
};
use pageserver::{
    branch::{
        self, Timestamp,
        create::BranchError,
        delete::DeleteError,
        lease::LeaseError,
        point::{self, Point, PointError},
    },
    manifest::EditError,
    pageserver::Pageserver,
    remote::UploadError,
    timeline::{CheckpointError, InUse, commit_index::Position},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Routes, Server, ids, unavailable};

pub(super) fn routes() -> Routes {
    let timeline = |rest: &str| format!("/v1/tenant/{{tenant}}/timeline/{{timeline}}/{rest}");
    Routes::default()
        .at(&timeline("lsn_by_time"), get("Get the LSN of the timeline at a point in time.", lsn_by_time))
        .at(
            &timeline("retire"),
            post("Permanently delete the timeline's data that none of its branches needs.", retire),
        )
        .at(
            &timeline("lease"),
            post("Create or renew a lease, which protects a point in time from garbage collection.", lease),
        )
        .at(&timeline("lease/{lease}"), delete("Release a lease.", return_lease))
}

async fn attached(pageserver: &Pageserver, tenant: &str, timeline: &str) -> Result<InUse, ApiError> {
    let (tenant, id) = ids(tenant, timeline)?;
    pageserver.attached(tenant, id).await.map_err(|error| unavailable(&error))
}

/// The moment that a request names: an LSN, a time, or neither for the head.
fn moment(lsn: Option<Lsn>, time: Option<&str>) -> Result<Point, ApiError> {
    match (lsn, time) {
        (None, None) => Ok(Point::Head),
        (Some(lsn), None) => Ok(Point::Lsn(lsn)),
        (None, Some(time)) => {
            let time = time.parse().map_err(|error| ApiError::bad_request(error, "correct the time"))?;
            Ok(Point::Time(time))
        }
        (Some(_), Some(_)) => Err(ApiError::bad_request("both lsn and time are given", "specify at most one of them")),
    }
}

pub(super) async fn create(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
    body: Sent<NewTimeline>,
) -> Result<Made<MadeTimeline>, ApiError> {
    let (tenant, id) = ids(&tenant, &timeline)?;
    let next = r#"send {"source": "template"} or {"source": {"branch": {"ancestor": ID}}}, with "lsn" or "time" beside the ancestor"#;
    let NewTimeline { source, pg_version } = body.read(next)?;
    if pg_version.is_some() && !matches!(source, Source::Template) {
        return Err(ApiError::bad_request(
            "pg_version is allowed only for a timeline created from a template",
            "omit pg_version",
        ));
    }
    let lock = pageserver.lifecycle_requests.lock((tenant, id)).await;
    uninterrupted(async move {
        let _lock = lock;
        create_from(&pageserver, (tenant, id), source, pg_version).await
    })
    .await?
}

async fn create_from(
    pageserver: &Pageserver,
    (tenant, id): (TenantId, TimelineId),
    source: Source,
    pg_version: Option<u32>,
) -> Result<Made<MadeTimeline>, ApiError> {
    let (timeline, is_new) = match source {
        Source::Template => pageserver.create(tenant, id, pg_version).await.map_err(|error| {
            ApiError::conflict(format!("{error:#}"), "fix the reported cause, then repeat the request")
        })?,
        Source::Branch(BranchSource { ancestor, lsn, time, is_temporary }) => {
            let point = moment(lsn, time.as_deref())?;
            let created = match is_temporary {
                true => pageserver.create_temporary_branch(tenant, id, ancestor, point).await,
                false => pageserver.create_branch(tenant, id, ancestor, point).await,
            };
            created.map_err(|error| no_branch(&error))?
        }
        Source::Upgrade => match pageserver.attached(tenant, id).await.map_err(|error| unavailable(&error))? {
            timeline if timeline.is_upgrade() => (timeline, false),
            _ => {
                return Err(ApiError::conflict(
                    format!("timeline {id} was not created by an upgrade"),
                    "use another id",
                ));
            }
        },
    };
    Ok(Made { is_new, answer: timeline.made() })
}

/// Whether a move or a shutdown has ended the request, so that the tenant's next owner can carry it out.
fn is_interrupted(cause: &anyhow::Error) -> bool {
    matches!(cause.downcast_ref(), Some(CheckpointError::Closed | CheckpointError::ShuttingDown))
        || matches!(cause.downcast_ref(), Some(UploadError::Closed | UploadError::Fenced(_) | UploadError::Stopped))
}

fn no_branch(error: &BranchError) -> ApiError {
    match error {
        BranchError::Source(source) => unavailable(source),
        BranchError::Taken(..) => ApiError::conflict(error, "use another id"),
        BranchError::Broken(_) => ApiError::conflict(error, "use another id, or repair the timeline"),
        BranchError::Point(point) => refused(point),
        BranchError::Deleting(_) => ApiError::conflict(error, "branch from another timeline"),
        BranchError::Storage(cause) if cause.is::<EditError>() => {
            ApiError::conflict(error, "choose a later point in time")
        }
        BranchError::Storage(cause) if is_interrupted(cause) => ApiError::unavailable(error, "repeat the request"),
        BranchError::Storage(_) => ApiError::internal(error, "fix the reported cause, then repeat the request"),
    }
}

#[derive(Serialize, ToSchema)]
pub(super) struct Deleted {
    deleted: TimelineId,
}

pub(super) async fn remove(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Deleted>, ApiError> {
    let (tenant, id) = ids(&tenant, &timeline)?;
    let _lock = pageserver.lifecycle_requests.lock((tenant, id)).await;
    match pageserver.delete(tenant, id).await {
        Ok(()) => Ok(Json(Deleted { deleted: id })),
        Err(DeleteError::Unavailable(error)) => Err(unavailable(&error)),
        Err(error @ DeleteError::HasBranches { .. }) => Err(ApiError::conflict(error, "delete its branches first")),
        Err(error @ DeleteError::Storage(_)) => {
            Err(ApiError::internal(error, "fix the reported cause, then repeat the request"))
        }
    }
}

async fn retire(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Deleted>, ApiError> {
    let timeline = attached(&pageserver, &tenant, &timeline).await?;
    let failed = |error| ApiError::unavailable(format!("{error:#}"), "fix the cause, then repeat the request");
    pageserver.retire(&timeline).await.map_err(failed)?;
    Ok(Json(Deleted { deleted: timeline.id }))
}

pub(super) async fn wal_prefix(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Raw, ApiError> {
    let timeline = attached(&pageserver, &tenant, &timeline).await?;
    let length = timeline.start_lsn.segment_offset(timeline.wal_segment_size.into());
    let _reserved = timeline.wal_budget().reserve(length as usize).await;
    let bytes = branch::wal_prefix(&timeline, pageserver.safekeepers()).await.map_err(|error| {
        ApiError::unavailable(format!("{error:#}"), "check the disk and the safekeepers, then try again")
    })?;
    Ok(Raw(bytes))
}

/// A point in time that shall stay readable; the newest when neither position nor time is given.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LeaseRequest {
    /// Its name.
    id: String,
    /// 7 days at most.
    ttl_s: u64,
    lsn: Option<Lsn>,
    /// RFC 3339.
    time: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Leased {
    id: String,
    /// The timeline whose WAL holds the point in time: this one or an ancestor.
    timeline: TimelineId,
    lsn: Lsn,
    /// Seconds since 1970.
    expires_s: u64,
    newest_commit: Option<String>,
}

async fn lease(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
    body: Sent<LeaseRequest>,
) -> Result<Json<Leased>, ApiError> {
    let next = r#"send {"id": NAME, "ttl_s": SECONDS, "lsn": LSN}, or "time" in place of "lsn", or neither"#;
    let request = body.read(next)?;
    let point = moment(request.lsn, request.time.as_deref())?;
    let timeline = attached(&pageserver, &tenant, &timeline).await?;
    let length = Duration::from_secs(request.ttl_s);
    let (origin, lease) =
        pageserver.lease(timeline, &request.id, point, length).await.map_err(|error| match error {
            LeaseError::Point(error) => refused(&error),
            LeaseError::Record(ref cause) if is_interrupted(cause) => {
                ApiError::unavailable(&error, "repeat the request")
            }
            LeaseError::Record(_) => ApiError::conflict(error, "choose another lease id or a later point in time"),
        })?;
    Ok(Json(Leased {
        id: request.id,
        timeline: origin.timeline.id,
        lsn: lease.lsn,
        expires_s: lease.expires_s,
        newest_commit: text(origin.state.newest_commit),
    }))
}

fn text(time: Option<Timestamp>) -> Option<String> {
    time.map(|time| time.to_string())
}

#[derive(Serialize, ToSchema)]
struct Returned {
    returned: String,
}

async fn return_lease(
    State(pageserver): Server,
    Path((tenant, timeline, lease)): Path<(String, String, String)>,
) -> Result<Json<Returned>, ApiError> {
    let timeline = attached(&pageserver, &tenant, &timeline).await?;
    match timeline.return_lease(&lease).await {
        Ok(true) => Ok(Json(Returned { returned: lease })),
        Ok(false) => {
            Err(ApiError::not_found(format!("there is no lease {lease:?}"), "GET the timeline to list its leases"))
        }
        Err(error) => Err(ApiError::internal(format!("{error:#}"), "check the disk, then try again")),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TimeQuery {
    /// RFC 3339.
    at: String,
}

/// Where a moment is, without making anything there.
async fn lsn_by_time(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
    query: Result<Query<TimeQuery>, QueryRejection>,
) -> Result<Json<Moment>, ApiError> {
    let next = "specify ?at=2026-11-21T10:59:00Z (encode the + of an offset as %2B)";
    let at: Timestamp = asked(query, next)?.at.parse().map_err(|error| ApiError::bad_request(error, next))?;
    let timeline = attached(&pageserver, &tenant, &timeline).await?;
    let in_future = at > Timestamp::now();
    let resolved = match in_future {
        true => match point::resolve(&pageserver, timeline.clone(), Point::Head).await {
            // The purge of a deleted branch needs its last commit, and such a branch is never recovered.
            Err(PointError::RolledBack { .. }) => {
                point::resolve(&pageserver, timeline.clone(), Point::Lsn(timeline.last_record_lsn())).await
            }
            head => head,
        },
        false => point::resolve(&pageserver, timeline.clone(), Point::Time(at)).await,
    };
    match resolved {
        Ok(origin) => Ok(Json(Moment {
            kind: if in_future { MomentKind::Future } else { MomentKind::Exact },
            timeline: Some(origin.timeline.id),
            lsn: Some(origin.lsn),
            newest_commit: text(origin.state.newest_commit),
        })),
        Err(PointError::BeforeHistory { .. }) => {
            let first = match point::position(&timeline, at).map(|found| found.position) {
                Ok(Position::BeforeHistory(first)) => first,
                _ => None,
            };
            Ok(Json(Moment {
                kind: MomentKind::BeforeHistory,
                timeline: None,
                lsn: first.map(|entry| entry.lsn),
                newest_commit: text(first.and_then(|entry| entry.newest_commit)),
            }))
        }
        Err(error) => Err(refused(&error)),
    }
}

/// A moment that cannot be had.
pub(super) fn refused(error: &PointError) -> ApiError {
    match error {
        PointError::FutureLsn { .. } | PointError::FutureTime { .. } => {
            ApiError::conflict(error, "omit the position to use the latest state")
        }
        PointError::BeforeHistory { .. } => {
            ApiError::conflict(error, "choose a later point in time").with_code(ErrorCode::BeforeHistory)
        }
        PointError::AmbiguousTime { .. } => ApiError::conflict(error, "specify an LSN instead of the time"),
        PointError::RolledBack { .. } => ApiError::conflict(error, RECOVERY_HINT),
        PointError::NoMajority(missing) if missing.is_lasting() => {
            ApiError::conflict(error, "create the timeline on the safekeepers, or replace those that have lost it")
        }
        PointError::NoMajority(_) | PointError::Wait(_) => {
            ApiError::unavailable(error, "check the safekeepers, then try again")
        }
        PointError::Storage(_) => ApiError::internal(error, "see the pageserver's log and its disk"),
    }
}
