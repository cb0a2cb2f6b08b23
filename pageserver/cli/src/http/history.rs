//! Changed blocks and committed transactions, for row history.

use axum::{
    Json,
    extract::{Path, State},
};
use ogel_ids::Lsn;
use ogel_service::http::{ApiError, Sent, described::post};
use ogel_storage_api::history::{ChangesRequest, ChangesResponse, TransactionPage, TransactionsRequest};
use pageserver::{
    branch::point::{self, Point, PointError},
    history::{self, Filter, HistoryError},
};

use super::{Routes, Server, branches::refused, find, position};

pub(super) fn routes() -> Routes {
    let timeline = |rest: &str| format!("/v1/tenant/{{tenant}}/timeline/{{timeline}}/{rest}");
    Routes::default()
        .at(&timeline("changes"), post("List the blocks in which two positions can show different rows.", changes))
        .at(&timeline("transactions"), post("List committed transactions with their row operations.", transactions))
}

fn failed(error: &HistoryError) -> ApiError {
    match error {
        HistoryError::MissingWal => ApiError::conflict(error, "choose a later point in time"),
        HistoryError::UnknownDatabase(_) => ApiError::not_found(error, "specify another database"),
        HistoryError::Safekeepers(_) => ApiError::unavailable(error, "check the safekeepers, then try again"),
        HistoryError::Storage(_) => ApiError::internal(error, "see the pageserver's log"),
    }
}

async fn changes(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
    body: Sent<ChangesRequest>,
) -> Result<Json<ChangesResponse>, ApiError> {
    let request = body.read(r#"send {"lsn": LSN, "other_timeline": ID, "other_lsn": LSN, "database": OID}"#)?;
    let one = find(&pageserver, &tenant, &timeline).await?;
    let other = find(&pageserver, &tenant, &request.other_timeline.to_string()).await?;
    let (lsn, other_lsn) = (position(&one, Some(request.lsn))?, position(&other, Some(request.other_lsn))?);
    match history::changes(pageserver.safekeepers(), [(one, lsn), (other, other_lsn)], request.database).await {
        Ok(changes) => Ok(Json(ChangesResponse { changes: Some(changes) })),
        Err(HistoryError::MissingWal) => Ok(Json(ChangesResponse { changes: None })),
        Err(error) => Err(failed(&error)),
    }
}

fn point_of(text: &str) -> Result<Point, ApiError> {
    let time =
        || text.parse().map(Point::Time).map_err(|error| ApiError::bad_request(error, "specify a time or an LSN"));
    text.parse::<Lsn>().map(Point::Lsn).or_else(|_| time())
}

async fn transactions(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
    body: Sent<TransactionsRequest>,
) -> Result<Json<TransactionPage>, ApiError> {
    let request = body.read(r#"send {"database": NAME, "limit": NUMBER}"#)?;
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    let resolve = async |point| point::resolve(&pageserver, timeline.clone(), point).await.map(|origin| origin.lsn);
    let head = resolve(Point::Head).await.map_err(|error| refused(&error))?;
    let (safekeepers, first) = (pageserver.safekeepers(), timeline.history_start());
    if let Some(xid) = request.xid {
        let found = history::find_transaction(safekeepers, &timeline, &request.database, (xid, head)).await;
        return found.map(Json).map_err(|error| failed(&error));
    }
    // A bound outside the history selects everything up to that end of the history.
    let bound = async |text: Option<&str>, default: Lsn| match text.map(point_of).transpose()? {
        None => Ok(default),
        Some(point) => match resolve(point).await {
            Ok(lsn) => Ok(lsn),
            Err(PointError::BeforeHistory { .. }) => Ok(first),
            Err(PointError::FutureLsn { .. } | PointError::FutureTime { .. }) => Ok(head),
            Err(error) => Err(refused(&error)),
        },
    };
    let range = bound(request.since.as_deref(), first).await?..bound(request.until.as_deref(), head).await?;
    if range.is_empty() {
        return Ok(Json(TransactionPage::default()));
    }
    let filter = Filter { range, table: request.table, min_rows: request.min_rows, limit: request.limit.max(1) };
    let listed = history::list_transactions(safekeepers, &timeline, &request.database, &filter).await;
    listed.map(Json).map_err(|error| failed(&error))
}
