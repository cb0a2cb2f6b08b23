//! `/ogel/v1`: CSV import in an SQL session.

use axum::{
    Json,
    body::{Body, to_bytes},
    extract::{Path, State},
    response::{IntoResponse, Response},
};
use control_plane_catalog::problem::Problem;
use control_plane_operations::sql::CsvImport;
use ogel_api::v2::Right;
use ogel_csv::{CsvEvent, CsvSetting, Settings};
use ogel_service::http::described::{Answers, Operation, post, put};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    QueryParams, Routes, Server,
    sql::{Lines, session},
};
use crate::request::JsonBody;

const MAX_PART_BYTES: usize = 16 << 20;

pub fn routes() -> Routes {
    let upload = "Uploads a part of a CSV file, of at most 16 MB, to an SQL session. The file may be compressed with \
         gzip. A session with a file is closed when it has been idle for about 15 minutes.";
    let import = "Inspects the uploaded file, and optionally loads it. A successful load leaves a transaction open: \
         run COMMIT within 5 minutes. A failed load rolls back. If the client disconnects during a load, the session \
         is closed.";
    Routes::default()
        .at("/sql/{session}/csv", put(upload, upload_part).needs(Right::Write))
        .at("/sql/{session}/csv/import", post(import, import_file).needs(Right::Write))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CsvPart {
    /// The number of bytes uploaded so far. Offset 0 replaces the file.
    offset: u64,
    /// The size of the whole file, so that a file that is too large is refused immediately.
    size: Option<u64>,
}

/// The uploaded part of a file.
#[derive(Serialize, ToSchema)]
struct CsvUploaded {
    size_bytes: u64,
}

async fn upload_part(
    State(parts): Server,
    Path(id): Path<String>,
    QueryParams(part): QueryParams<CsvPart>,
    body: Body,
) -> Result<Json<CsvUploaded>, Problem> {
    let session = session(&parts, &id).await?;
    let bytes = to_bytes(body, MAX_PART_BYTES).await;
    let bytes = bytes.map_err(|error| Problem::bad_request(format!("could not read the request body: {error}")))?;
    Ok(Json(CsvUploaded { size_bytes: parts.sql.upload(&session, part.offset, part.size, bytes).await? }))
}

/// A request to inspect or load the uploaded file.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CsvRequest {
    /// The table, in SQL syntax. It is created if it does not exist. Required with `load`.
    table: Option<String>,
    /// Never add the rows to an existing table.
    #[serde(default)]
    create: bool,
    /// The answers to questions, and other options.
    #[serde(default)]
    settings: Vec<CsvSetting>,
    /// Load the rows, unless the report has an error or an open question.
    #[serde(default)]
    load: bool,
}

struct Events(Lines);

impl IntoResponse for Events {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl Answers for Events {
    fn describe(operation: &mut Operation) {
        // Declares the schema of a line, to which the actual response refers.
        operation.answer_json::<CsvEvent>("200", "");
        let schema = serde_json::json!({ "$ref": "#/components/schemas/CsvEvent" });
        operation.answer("200", "One JSON object per line.", super::sql::NDJSON, schema);
    }
}

async fn import_file(
    State(parts): Server,
    Path(id): Path<String>,
    JsonBody(request): JsonBody<CsvRequest>,
) -> Result<Events, Problem> {
    let CsvRequest { table, create, settings, load } = request;
    if load && table.is_none() || table.as_ref().is_some_and(|table| table.contains('\0')) {
        return Err(Problem::bad_request("the table name is missing, or contains a NUL character"));
    }
    let import = CsvImport { table, create, settings: Settings::new(settings).map_err(Problem::bad_request)?, load };
    parts.sql.import_csv(session(&parts, &id).await?, import).await.map(|lines| Events(Lines(lines)))
}
