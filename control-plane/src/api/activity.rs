//! The activity history. It shows statements and the names of applications, so it needs the same permission as the
//! console's *Queries* screen.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{find, problem::Problem};
use jiff::{SignedDuration, Timestamp};
use ogel_activity::report::{ActivityQuery, MAX_MINUTES, Report};
use ogel_api::v2::Right;
use ogel_service::http::described::get;

use super::{Ids, QueryParams, Routes, Server};

const DEFAULT_RANGE: SignedDuration = SignedDuration::from_hours(1);
const RETENTION: SignedDuration = SignedDuration::from_mins(MAX_MINUTES);

pub fn routes() -> Routes {
    let description = "Returns what a branch's sessions waited for in a time range, without resuming the compute.";
    Routes::default().at("/projects/{project}/branches/{branch}/activity", get(description, show).needs(Right::Write))
}

async fn show(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(query): QueryParams<ActivityQuery>,
) -> Result<Json<Report>, Problem> {
    let (from, to) = range(&query, Timestamp::now())?;
    // The history must be readable while the object store is down.
    let found = parts.store.with_late_copy(move |tx| {
        find::project(tx, &project)?;
        find::branch(tx, &project, &id)
    });
    parts.series.activity(&found.await?.id, from, to).await.map(Json)
}

/// The part of the requested range that can have a history. The response states it.
fn range(query: &ActivityQuery, now: Timestamp) -> Result<(Timestamp, Timestamp), Problem> {
    let before = |time: Timestamp, span: SignedDuration| time.checked_sub(span).unwrap_or(Timestamp::MIN);
    let (to, oldest) = (query.to.map_or(now, |to| to.min(now)), before(now, RETENTION));
    let from = query.from.unwrap_or_else(|| before(to, DEFAULT_RANGE));
    if from >= to {
        return Err(Problem::bad_request(format!("the range must begin before {to:.0}, but begins at {from:.0}")));
    }
    if to <= oldest {
        return Err(Problem::bad_request(format!("the range ends at {to:.0}, but activity is kept for only 14 days")));
    }
    Ok((from.max(oldest), to))
}
