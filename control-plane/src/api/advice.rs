//! `/ogel/v1`: advice on tables and indexes. Findings contain only names and counts. A measurement runs the branch's
//! statements as their roles and reports their texts, so it needs the level `write`.

use axum::{
    Json,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use control_plane_catalog::problem::Problem;
use control_plane_operations::history::Output;
use ogel_api::{
    advice::{Advice, AdviceQuery, MeasureLine, MeasureRequest},
    v2::Right,
};
use ogel_service::http::described::{Answers, Operation, get, post};

use super::{Ids, QueryParams, Routes, Server, sql::Lines};
use crate::{audit, request::JsonBody};

pub fn routes() -> Routes {
    let list = "Lists problems of tables, indexes and sequences, without resuming the compute.";
    let build = "Measures indexes for the most expensive statements on a temporary copy. Disconnecting cancels it.";
    Routes::default()
        .at("/projects/{project}/branches/{branch}/advice", get(list, advise).needs(Right::Read))
        .at("/projects/{project}/branches/{branch}/advice/measure", post(build, measure).needs(Right::Write))
}

struct MeasureLines(Lines);

impl IntoResponse for MeasureLines {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl Answers for MeasureLines {
    fn describe(operation: &mut Operation) {
        operation
            .answer_json::<MeasureLine>("200", "One JSON object per line, with empty keepalive lines between them.");
    }
}

async fn advise(
    State(parts): Server,
    Path((project, branch)): Ids,
    QueryParams(query): QueryParams<AdviceQuery>,
) -> Result<Json<Advice>, Problem> {
    parts.advisor.advise(&project, &branch, query).await.map(Json)
}

async fn measure(
    State(parts): Server,
    Path((project, branch)): Ids,
    JsonBody(body): JsonBody<MeasureRequest>,
) -> Result<MeasureLines, Problem> {
    let admitted = parts.advisor.admit(&project, &branch, &body).await?;
    Ok(MeasureLines(Lines(Output::stream(|output| audit::streamed(admitted.measure(output), |_| StatusCode::OK)))))
}
