//! Passes the activity history of computes to the control plane, including the last minutes of stopped computes.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json,
    extract::{self, State},
};
use compute_http::activity::FINAL_EXTENSION;
use ogel_activity::batch::{Batch, Cursor, FINAL_PATH, FinalActivity, FinalActivityRequest};
use ogel_service::http::{
    ApiError, Sent,
    described::{Routes, post},
};

use crate::computes::Host;

/// Below the host's data directory.
pub const DIRECTORY: &str = "activity";
const MAX_BATCHES: usize = 32;
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(5);

pub fn routes() -> Routes<Arc<Host>> {
    let running = "Acknowledges a compute's activity history up to a cursor, and returns the minutes after it.";
    let stopped = "Deletes the acknowledged activity history of stopped computes, and returns more of it.";
    Routes::default()
        .at("/v1/computes/{id}/activity", post(running, of_running))
        .at(FINAL_PATH, post(stopped, of_stopped))
}

/// Where supervisors save their last minutes.
pub fn directory(host: &Host) -> PathBuf {
    host.config.data_dir.join(DIRECTORY)
}

async fn of_running(
    State(host): State<Arc<Host>>,
    extract::Path(id): extract::Path<String>,
    body: Sent<Cursor>,
) -> Result<Json<Batch>, ApiError> {
    let stored = body.read("send a cursor")?;
    host.http.within(SUPERVISOR_TIMEOUT).post(&host.running(&id)?.address(), "/v1/activity", &stored).await.map(Json)
}

async fn of_stopped(
    State(host): State<Arc<Host>>,
    body: Sent<FinalActivityRequest>,
) -> Result<Json<FinalActivity>, ApiError> {
    let request = body.read("send the names of the stored batches")?;
    let directory = directory(&host);
    let read = ogel_service::task::spawn_blocking(move || exchange(&directory, &request.stored)).await;
    read.map_err(io::Error::other).and_then(|read| read).map(Json).map_err(|error| {
        ApiError::internal(format!("could not read the activity of stopped computes: {error}"), "check the host's disk")
    })
}

fn exchange(directory: &Path, stored: &[String]) -> io::Result<FinalActivity> {
    let mut found = FinalActivity::default();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        let done = if stored.contains(&name) {
            fs::remove_file(&path)
        } else if found.names.len() < MAX_BATCHES && path.extension().is_some_and(|one| one == FINAL_EXTENSION) {
            // A file that a crash of the machine has truncated is acknowledged without a batch.
            fs::read(&path).map(|bytes| {
                found.batches.extend(serde_json::from_slice(&bytes).ok());
                found.names.push(name);
            })
        } else {
            Ok(())
        };
        // A concurrent request may have deleted it.
        done.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(found)
}
