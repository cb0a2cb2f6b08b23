//! PostgreSQL's log. Logged statements can contain credentials that redaction does not recognize, so reading the log
//! requires the same right as reading passwords (H42).

use axum::{
    Json,
    body::Body,
    extract::{Path, State},
    http::header,
    response::{IntoResponse, Response},
};
use control_plane_catalog::{find, problem::Problem};
use control_plane_core::{access, computes::settings, roles::own_passwords};
use control_plane_operations::Parts;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::{
    server_log::{ServerLog, ServerLogFilter, ServerLogQuery},
    v2::Right,
};
use ogel_service::http::described::{Answers, Operation, get};
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;

use super::{Ids, QueryParams, Routes, Server};

const TEXT: &str = "text/plain; charset=utf-8";
const MAX_SEARCH_BYTES: usize = 1000;

pub fn routes() -> Routes {
    let downloads =
        "Returns PostgreSQL's log in its stderr format, with passwords redacted, without resuming the compute.";
    Routes::default()
        .at(
            "/projects/{project}/endpoints/{endpoint}/server-log",
            get("Returns recent entries of PostgreSQL's log, without resuming the compute.", read).needs(Right::Write),
        )
        .at(
            "/projects/{project}/endpoints/{endpoint}/server-log/download",
            get(downloads, download).needs(Right::Write),
        )
}

/// Selects entries of the log.
#[derive(Deserialize, ToSchema)]
struct LogSearch {
    /// The default is `all`.
    filter: Option<ServerLogFilter>,
    /// The number of entries, from 1 to 1000. The default is 100. A download has no limit.
    limit: Option<u32>,
    /// Only entries from this time on.
    from: Option<Timestamp>,
    /// Only entries before this time.
    to: Option<Timestamp>,
    /// Only entries that contain this text after redaction, ignoring case.
    search: Option<String>,
}

impl LogSearch {
    fn into_parts(self) -> Result<(ServerLogQuery, String), Problem> {
        let Self { filter, limit, from, to, search } = self;
        let search = search.unwrap_or_default();
        if search.len() > MAX_SEARCH_BYTES {
            return Err(Problem::bad_request(format!(
                "the search text cannot be longer than {MAX_SEARCH_BYTES} bytes"
            )));
        }
        Ok((ServerLogQuery { filter, limit, from, to }, search))
    }
}

/// Checks the request, and returns the endpoint's ID and its `log_timezone`.
async fn admit(
    parts: &Parts,
    (project, id): (String, String),
    query: ServerLogQuery,
) -> Result<(String, String), Problem> {
    query.check().map_err(Problem::bad_request)?;
    let found = parts.store.with(move |tx| {
        let (endpoint, branch) = find::endpoint(tx, &project, &id)?;
        let zone = settings::derive(tx, &find::project(tx, &project)?, &endpoint, None)?.remove("log_timezone");
        Ok((endpoint, branch, zone))
    });
    let (endpoint, branch, zone) = found.await?;
    if access::has_only_own_branches() {
        own_passwords::check_access(&parts.roles.superusers, &branch.id).await?;
    }
    Ok((endpoint.id, zone.unwrap_or_else(|| "UTC".into())))
}

async fn read(
    State(parts): Server,
    Path(ids): Ids,
    QueryParams(query): QueryParams<LogSearch>,
) -> Result<Json<ServerLog>, Problem> {
    let (query, search) = query.into_parts()?;
    let (id, zone) = admit(&parts, ids, query).await?;
    parts.hosts.server_log(&id, query, &search, &zone).await.map(Json)
}

struct Download(Body);

impl IntoResponse for Download {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, TEXT)], self.0).into_response()
    }
}

impl Answers for Download {
    fn describe(operation: &mut Operation) {
        operation.answer("200", "The log.", TEXT, json!({ "type": "string" }));
    }
}

async fn download(
    State(parts): Server,
    Path(ids): Ids,
    QueryParams(query): QueryParams<LogSearch>,
) -> Result<Download, Problem> {
    let (query, search) = query.into_parts()?;
    if query.limit.is_some() {
        return Err(Problem::bad_request("a download cannot have a limit; hint: use `from` and `to`"));
    }
    let (id, zone) = admit(&parts, ids, query).await?;
    let parts = parts.hosts.download_log(&id, query, &search, &zone).await?;
    Ok(Download(Body::from_stream(stream::iter(parts).flat_map(|part| part.bytes_stream()))))
}
