//! `/ogel/v1`: the transactions of a branch, and diff, undo and merge.

use axum::{
    Json,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use control_plane_catalog::problem::Problem;
use control_plane_operations::history::Output;
use ogel_api::{
    history::{ApplyOutcome, ApplyRequest, DiffRequest, HistoryLine, TransactionsQuery},
    storage::history::TransactionPage,
    v2::Right,
};
use ogel_service::http::described::{Answers, Operation, get, post};

use super::{Ids, QueryParams, Routes, Server, own_branches, sql::Lines};
use crate::{audit, request::JsonBody};

pub fn routes() -> Routes {
    let branch = |rest: &str| format!("/projects/{{project}}/branches/{{branch}}/{rest}");
    let list = "Lists the committed transactions that changed tables, newest first. No compute is started.";
    let compare = "Compares the rows and the schema of a branch with another branch or point in time.";
    let reverse = "Reverses a committed transaction, and keeps later changes. Disconnecting cancels the request.";
    let combine = "Applies the row changes of a branch to its parent. Disconnecting cancels the request.";
    Routes::default()
        .at(&branch("transactions"), get(list, transactions).needs(Right::Read))
        .at(&branch("diff"), post(compare, diff).needs(Right::Read))
        .at(&branch("undo"), post(reverse, undo).needs(Right::Write))
        .at(&branch("merge"), post(combine, merge).needs(Right::Write))
}

struct HistoryLines(Lines);

impl IntoResponse for HistoryLines {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl Answers for HistoryLines {
    fn describe(operation: &mut Operation) {
        operation
            .answer_json::<HistoryLine>("200", "One JSON object per line, with empty keepalive lines between them.");
    }
}

async fn transactions(
    State(parts): Server,
    Path((project, branch)): Ids,
    QueryParams(query): QueryParams<TransactionsQuery>,
) -> Result<Json<TransactionPage>, Problem> {
    parts.history.transactions(&project, &branch, query).await.map(Json)
}

async fn diff(
    State(parts): Server,
    Path((project, branch)): Ids,
    JsonBody(body): JsonBody<DiffRequest>,
) -> Result<HistoryLines, Problem> {
    own_branches::check(&parts.store, &project, body.from.as_deref().or(Some(&branch))).await?;
    let request = parts.history.request(&project, &branch, body.scope.clone()).await?;
    Ok(HistoryLines(Lines(Output::stream(|output| audit::streamed(request.diff(body, output), status_of)))))
}

/// The status under which the audit log records a result.
fn status_of(result: &HistoryLine) -> StatusCode {
    match result {
        HistoryLine::Apply(report) if report.outcome == ApplyOutcome::Conflicts => StatusCode::CONFLICT,
        _ => StatusCode::OK,
    }
}

async fn undo(
    State(parts): Server,
    Path((project, branch)): Ids,
    JsonBody(body): JsonBody<ApplyRequest>,
) -> Result<HistoryLines, Problem> {
    let request = parts.history.request(&project, &branch, body.scope.clone()).await?;
    Ok(HistoryLines(Lines(Output::stream(|output| audit::streamed(request.undo(body, output), status_of)))))
}

async fn merge(
    State(parts): Server,
    Path((project, branch)): Ids,
    JsonBody(body): JsonBody<ApplyRequest>,
) -> Result<HistoryLines, Problem> {
    let request = parts.history.request(&project, &branch, body.scope.clone()).await?;
    Ok(HistoryLines(Lines(Output::stream(|output| audit::streamed(request.merge(body, output), status_of)))))
}
