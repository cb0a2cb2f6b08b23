//! Lists the cached pages of a primary, and loads such a list into a replica (`compute-ext/prefetch/cache_warming.c`).

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{Path, State},
};
use compute_http::sql::{connect, literal, refused};
use ogel_api::compute_moves::{CACHED_PAGES_PATH, LoadedPages, PageList};
use ogel_pgwire::Client;
use ogel_service::http::{
    ApiError, Sent,
    described::{Routes, get},
};
use tokio::time::timeout;

use super::computes::Host;

type Server = State<Arc<Host>>;

/// Enough for a cache of 8 TB. The list comes from a tenant's server.
const MAX_LIST_BYTES: usize = 300 << 20;
const QUERY_TIMEOUT: Duration = Duration::from_secs(300);

pub fn routes() -> Routes<Arc<Host>> {
    let methods = get("Lists the pages in the caches of a compute.", list)
        .post("Loads pages into the file cache of a replica that prepares a move.", load);
    Routes::default().at(&format!("/v1/computes/{{id}}{CACHED_PAGES_PATH}"), methods)
}

async fn list(State(host): Server, Path(id): Path<String>) -> Result<Json<PageList>, ApiError> {
    let socket = host.socket(&id)?;
    let (mut client, mut extents, mut bytes) = (connect(Some(&socket.path())).await?, Vec::new(), 0);
    loop {
        let part = set_and_show(&mut client, "ogel.cached_pages", &extents.len().to_string()).await?;
        if part.is_empty() {
            return Ok(Json(PageList { extents }));
        }
        let before = extents.len();
        extents.extend(part.split_whitespace().map(str::to_owned));
        bytes += part.len() + (extents.len() - before) * size_of::<String>();
        if bytes > MAX_LIST_BYTES {
            return Err(ApiError::conflict("the list of cached pages is too long", "reduce ogel.file_cache_size"));
        }
    }
}

async fn load(
    State(host): Server,
    Path(id): Path<String>,
    body: Sent<PageList>,
) -> Result<Json<LoadedPages>, ApiError> {
    let PageList { extents } = body.read(r#"send {"extents": […]}"#)?;
    if host.running(&id)?.spec.warms_for.is_none() {
        return Err(ApiError::conflict(format!("compute {id} does not prepare a move"), "start it with warms_for"));
    }
    let socket = host.socket(&id)?;
    let mut client = connect(Some(&socket.path())).await?;
    let counts = set_and_show(&mut client, "ogel.load_pages", &extents.join(" ")).await?;
    let parsed = counts.split_once(' ').and_then(|(loaded, without_room)| {
        Some(LoadedPages { loaded: loaded.parse().ok()?, without_room: without_room.parse().ok()? })
    });
    parsed.map(Json).ok_or_else(|| ApiError::internal("the replica did not count its pages", "see its server log"))
}

async fn set_and_show(client: &mut Client, name: &str, value: &str) -> Result<String, ApiError> {
    let statements = format!("SET {name} = {}; SHOW {name}", literal(value));
    let late = |_| ApiError::unavailable("PostgreSQL did not respond in time", "check the pageserver, then try again");
    let rows = timeout(QUERY_TIMEOUT, client.simple_query(&statements)).await.map_err(late)?.map_err(refused)?.rows;
    Ok(rows.into_iter().flatten().flatten().next().unwrap_or_default())
}
