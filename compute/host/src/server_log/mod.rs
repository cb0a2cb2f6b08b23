//! Serves the log of a compute's PostgreSQL.
//!
//! The log is in the compute's directory, which is deleted when the compute is suspended. The host therefore retains
//! the end of the log in `logs/ID.postgres` for a limited time.

mod parse;

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json,
    extract::{self, Query, State, rejection::QueryRejection},
};
use ogel_api::server_log::{DEFAULT_LIMIT, MAX_LIMIT, ServerLog, ServerLogQuery};
use ogel_service::http::{
    ApiError, asked,
    described::{Routes, get},
};

use crate::computes::Host;
use ogel_service::health::Job;

/// A request searches this much of the end of the log.
const SEARCHED_BYTES: u64 = 4 << 20;
const RETAINED_BYTES: u64 = 256 << 10;
const RETAINED_FOR: Duration = Duration::from_secs(7 * 24 * 3600);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
const EXTENSION: &str = "postgres";

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default().at("/v1/computes/{id}/server-log", get("Returns recent entries of PostgreSQL's log.", read))
}

async fn read(
    State(host): State<Arc<Host>>,
    extract::Path(id): extract::Path<String>,
    query: Result<Query<ServerLogQuery>, QueryRejection>,
) -> Result<Json<ServerLog>, ApiError> {
    let ServerLogQuery { filter, limit } = asked(query, "use ?filter=all|slow|errors&limit=NUMBER")?;
    let limit = limit.unwrap_or(DEFAULT_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        return Err(ApiError::bad_request(format!("invalid limit {limit}"), format!("use 1 to {MAX_LIMIT}")));
    }
    if id.contains('/') || id.starts_with('.') {
        return Err(ApiError::bad_request(format!("invalid compute ID {id:?}"), "use the ID of an endpoint"));
    }
    let files = files(&host, &id);
    let read = ogel_service::task::spawn_blocking(move || {
        let text = tail(&files, SEARCHED_BYTES)?;
        io::Result::Ok(parse::entries(&String::from_utf8_lossy(&text), filter.unwrap_or_default(), limit as usize))
    });
    let entries = read.await.map_err(io::Error::other).and_then(|entries| entries);
    Ok(Json(ServerLog { entries: entries.map_err(|error| ApiError::internal(error, "check the host's disk"))? }))
}

/// The parts of a compute's log, oldest first.
fn files(host: &Host, id: &str) -> [PathBuf; 3] {
    let retained = host.config.data_dir.join("logs").join(format!("{id}.{EXTENSION}"));
    let directory = host.folder(id);
    [retained, directory.join("postgres.log.1"), directory.join("postgres.log")]
}

/// The complete lines within the last `max_bytes` of the concatenated files.
fn tail(files: &[PathBuf], max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for file in files.iter().rev() {
        match ogel_process::log::end_of(file, max_bytes - text.len() as u64) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            part => text = [part?, text].concat(),
        }
    }
    if text.len() as u64 == max_bytes {
        let partial = text.iter().position(|byte| *byte == b'\n').map_or(text.len(), |end| end + 1);
        text.drain(..partial);
    }
    Ok(text)
}

/// Must be called after the compute has stopped, and before its directory is deleted.
pub fn retain(host: &Host, id: &str) {
    let files = files(host, id);
    if let Err(error) = tail(&files, RETAINED_BYTES).and_then(|text| write_private(&files[0], &text)) {
        tracing::warn!(compute = id, %error, "could not retain the server log");
    }
}

fn write_private(path: &Path, text: &[u8]) -> io::Result<()> {
    fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(text)
}

pub const PRUNE: Job = Job::routine("log_pruning", "could not delete an expired server log");

/// Periodically deletes the logs of computes that have not run recently. They may contain data of deleted projects.
pub async fn prune(host: Arc<Host>) {
    loop {
        let host = host.clone();
        let delete = move || delete_expired(&host.config.data_dir.join("logs"), |id| host.find(id).is_some());
        let _retried_later = ogel_service::task::spawn_blocking(delete).await;
        tokio::time::sleep(PRUNE_INTERVAL).await;
    }
}

/// A running supervisor keeps its `ID.log` open, however long ago it last wrote to it.
fn delete_expired(directory: &Path, is_running: impl Fn(&str) -> bool) {
    let mut failures = Vec::new();
    let age = |path: &Path| fs::metadata(path).ok()?.modified().ok()?.elapsed().ok();
    for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let id = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log"));
        if !id.is_some_and(&is_running)
            && age(&path) > Some(RETAINED_FOR)
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!(path = %path.display(), %error, "could not delete an expired server log");
            failures.push((path.display().to_string(), error.to_string()));
        }
    }
    PRUNE.report_all(failures);
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn the_tail_spans_files_and_has_only_complete_lines() {
        let directory = tempfile::tempdir().unwrap();
        let files = ["old", "missing", "new"].map(|name| directory.path().join(name));
        fs::write(&files[0], "one\ntwo\n").unwrap();
        fs::write(&files[2], "three\n").unwrap();
        for (max_bytes, expected) in [(100, "one\ntwo\nthree\n"), (12, "two\nthree\n"), (3, "")] {
            assert_eq!(tail(&files, max_bytes).unwrap(), expected.as_bytes());
        }
    }

    #[test]
    fn only_expired_server_logs_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let files = [("a.postgres", 2), ("b.postgres", 0), ("a.log", 2), ("c.log", 2), ("c.log.1", 2)];
        let files = files.map(|(name, periods)| {
            let path = directory.path().join(name);
            fs::File::create(&path).unwrap().set_modified(SystemTime::now() - RETAINED_FOR * periods).unwrap();
            path
        });
        delete_expired(directory.path(), |id| id == "a");
        assert_eq!(files.map(|path| path.exists()), [false, true, true, false, false]);
    }
}
