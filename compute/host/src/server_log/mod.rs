//! Serves the log of a compute's PostgreSQL.
//!
//! The log is in the compute's directory, which is deleted when the compute stops. The host therefore moves it to the
//! [`Archive`].

mod archive;
mod budget;
mod parse;
mod search;
mod time;

use std::{
    fs, io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use axum::{
    Json,
    body::Body,
    extract::{self, Query, State, rejection::QueryRejection},
    response::{IntoResponse, Response},
};
use futures::{StreamExt, stream};
use jiff::tz::TimeZone;
use ogel_api::server_log::{DEFAULT_LIMIT, RETAINED_PATH, RetainedLogs, ServerLog, ServerLogQuery};
use ogel_service::{
    health::Job,
    http::{
        ApiError, Raw, asked,
        described::{Answers, Operation, Routes, delete, get},
    },
};
use serde::Deserialize;
use tokio::sync::Semaphore;
use utoipa::ToSchema;

pub use self::archive::Archive;
use self::{
    parse::Selection,
    search::{Error, Search},
};
use crate::{computes::Host, entry::Entry};

const SUPERVISOR_LOGS_KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3600);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
/// Pruning takes at most this fraction of the time, however often computes stop.
const PRUNE_SHARE: u32 = 100;
/// A search can read hundreds of megabytes, so few run at once.
static SEARCHES: Semaphore = Semaphore::const_new(2);

const RETAIN: Job = Job::routine("log_retention", "could not retain the server log of a compute");
pub const PRUNE: Job = Job::routine("log_pruning", "could not delete an expired server log");

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default()
        .at("/v1/computes/{id}/server-log", get("Returns recent entries of PostgreSQL's log.", read))
        .at("/v1/computes/{id}/server-log/download", get("Returns PostgreSQL's log as text.", download))
        .at(RETAINED_PATH, get("Lists the computes of which an earlier run has left a log.", list))
        .at(&format!("{RETAINED_PATH}/{{id}}"), delete("Deletes the logs of a compute's earlier runs.", remove))
}

#[derive(Deserialize, ToSchema)]
struct Options {
    /// The compute's `log_timezone`. The default is UTC.
    zone: Option<String>,
    /// Only entries that contain this text after redaction, ignoring case.
    search: Option<String>,
}

fn check_id(id: &str) -> Result<(), ApiError> {
    if id.contains('/') || id.starts_with('.') {
        return Err(ApiError::bad_request(format!("invalid compute ID {id:?}"), "use the ID of an endpoint"));
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, ApiError> {
    let permit = SEARCHES.acquire().await;
    let done = ogel_service::task::spawn_blocking(move || (work(), permit).0).await;
    done.unwrap_or_else(|error| Err(Error::Io(io::Error::other(error)))).map_err(|error| match error {
        Error::Io(error) => ApiError::internal(error, "try again, and check the host's disk"),
        Error::UnknownTime => ApiError::conflict(
            "cannot select by time: the log has entries without a time, or from another log_timezone",
            "omit the time range, or keep %m or %t in log_line_prefix",
        ),
    })
}

type Parsed<T> = Result<Query<T>, QueryRejection>;

async fn open(
    host: Arc<Host>,
    id: String,
    query: ServerLogQuery,
    options: Parsed<Options>,
) -> Result<Search, ApiError> {
    check_id(&id)?;
    query.check().map_err(|cause| ApiError::bad_request(cause, "correct that parameter"))?;
    let Options { zone, search } = asked(options, "use ?zone=NAME&search=TEXT")?;
    let (zone, search) = (zone.unwrap_or_default(), search.unwrap_or_default().to_lowercase());
    let zone = TimeZone::get(&zone).or_else(|_| TimeZone::posix(&zone)).unwrap_or(TimeZone::UTC);
    let selection =
        Selection { filter: query.filter.unwrap_or_default(), from: query.from, to: query.to, search, zone };
    let files = blocking(move || host.server_logs.open(&id, &host.folder(&id)).map_err(Error::Io)).await?;
    Ok(Search { files, selection })
}

async fn read(
    State(host): State<Arc<Host>>,
    extract::Path(id): extract::Path<String>,
    query: Parsed<ServerLogQuery>,
    options: Parsed<Options>,
) -> Result<Json<ServerLog>, ApiError> {
    let query = asked(query, "use ?filter=all|slow|errors&limit=NUMBER&from=TIME&to=TIME")?;
    let search = open(host, id, query, options).await?;
    let entries = blocking(move || search.last(query.limit.unwrap_or(DEFAULT_LIMIT) as usize)).await?;
    Ok(Json(ServerLog { entries }))
}

/// A failure ends the response without its last chunk, so that the client sees an error.
struct Download(Body);

impl IntoResponse for Download {
    fn into_response(self) -> Response {
        Raw(Vec::new()).into_response().map(|_| self.0)
    }
}

impl Answers for Download {
    fn describe(operation: &mut Operation) {
        Raw::describe(operation);
    }
}

async fn download(
    State(host): State<Arc<Host>>,
    extract::Path(id): extract::Path<String>,
    query: Parsed<ServerLogQuery>,
    options: Parsed<Options>,
) -> Result<Download, ApiError> {
    let query = asked(query, "use ?filter=all|slow|errors&from=TIME&to=TIME")?;
    let search = open(host, id, query, options).await?;
    let (chunks, search) = blocking(move || Ok((search.chunks()?, Arc::new(search)))).await?;
    let texts = stream::iter(chunks.into_iter().rev()).then(move |chunk| {
        let search = search.clone();
        async move { blocking(move || search.text(chunk)).await.map_err(|error| io::Error::other(error.error)) }
    });
    Ok(Download(Body::from_stream(texts)))
}

async fn list(State(host): State<Arc<Host>>) -> Result<Json<RetainedLogs>, ApiError> {
    let ids = host.server_logs.ids().map_err(|error| ApiError::internal(error, "check the host's disk"))?;
    Ok(Json(RetainedLogs { ids }))
}

async fn remove(
    State(host): State<Arc<Host>>,
    extract::Path(id): extract::Path<String>,
) -> Result<Json<RetainedLogs>, ApiError> {
    check_id(&id)?;
    blocking(move || host.server_logs.delete(&id).map(|()| Json(RetainedLogs { ids: vec![id] })).map_err(Error::Io))
        .await
}

/// Must be called after the compute has stopped, and before its directory is deleted.
pub fn retain(host: &Host, entry: &Entry) {
    RETAIN.report("", &host.server_logs.take(&entry.id, Some(entry.spec.tenant), &entry.node.spec.data));
}

/// Takes the logs that an earlier host has left: in the directories of its computes if it was killed, and in
/// `logs/ID.postgres` if it was of an earlier release.
pub fn inherit(host: &Host, computes: &Path) {
    let entries = |directory: &Path| {
        let all = fs::read_dir(directory).into_iter().flatten().flatten();
        all.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_symlink()))
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
    };
    let files = entries(&host.config.data_dir.join("logs"))
        .filter_map(|(name, path)| Some(host.server_logs.take_file(name.strip_suffix(".postgres")?, None, &path)));
    let directories = entries(computes).filter(|(_, path)| path.is_dir());
    let taken = files.chain(directories.map(|(id, path)| host.server_logs.take(&id, None, &path)));
    RETAIN.report("", &taken.fold(Ok(()), io::Result::and));
}

/// Applies the limits of the archive, and deletes the supervisor logs of computes that have not run recently.
pub async fn prune(host: Arc<Host>) {
    loop {
        let (began, shared) = (Instant::now(), host.clone());
        let pruned = ogel_service::task::spawn_blocking(move || {
            let mut failures = shared.server_logs.prune(SystemTime::now());
            failures.extend(delete_expired(&shared.config.data_dir.join("logs"), |id| shared.find(id).is_some()));
            PRUNE.report_all(failures);
        });
        let _retried_later = pruned.await;
        tokio::time::sleep((began.elapsed() * PRUNE_SHARE).clamp(Duration::from_secs(1), Duration::from_secs(60)))
            .await;
        let _or_the_interval_has_passed =
            tokio::time::timeout(PRUNE_INTERVAL, host.server_logs.has_grown.notified()).await;
    }
}

/// A running supervisor keeps its `ID.log` open, however long ago it last wrote to it. Returns the failures, by path.
fn delete_expired(directory: &Path, is_running: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let mut failures = Vec::new();
    let age = |path: &Path| fs::metadata(path).ok()?.modified().ok()?.elapsed().ok();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let id = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log"));
        if !id.is_some_and(&is_running)
            && age(&path) > Some(SUPERVISOR_LOGS_KEPT_FOR)
            && let Err(error) = fs::remove_file(&path)
        {
            failures.push((path.display().to_string(), error.to_string()));
        }
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expired_supervisor_logs_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let files = [("b.log", 0), ("a.log", 2), ("c.log", 2), ("c.log.1", 2)];
        let files = files.map(|(name, periods)| {
            let (path, age) = (directory.path().join(name), SUPERVISOR_LOGS_KEPT_FOR * periods);
            fs::File::create(&path).unwrap().set_modified(SystemTime::now() - age).unwrap();
            path
        });
        assert_eq!(delete_expired(directory.path(), |id| id == "a"), []);
        assert_eq!(files.map(|path| path.exists()), [true, true, false, false]);
    }
}
