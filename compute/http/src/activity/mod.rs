//! Records the activity history of this compute. The rules are in [`ogel_activity`].
//!
//! - `sampler`: reads a snapshot of the sessions once a second.
//! - `statements`: reads `pg_stat_statements` whenever the metrics do.

mod sampler;
mod statements;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use axum::{Json, extract::State};
use compute::life::board::Board;
use jiff::Timestamp;
use ogel_activity::{
    batch::{Batch, Cursor},
    recorder::Recorder,
};
use ogel_ids::TimelineId;
use ogel_service::http::{
    ApiError, Sent,
    described::{Routes, post},
};
use parking_lot::Mutex;

pub(crate) use self::statements::StatementReader;

/// The extension of the complete files that [`Recording::save`] writes.
pub const FINAL_EXTENSION: &str = "json";

/// Clones share the recording.
#[derive(Clone)]
pub struct Recording {
    recorder: Arc<Mutex<Recorder>>,
    directory: PathBuf,
}

fn now_ms() -> i64 {
    Timestamp::now().as_millisecond()
}

impl Recording {
    /// Samples in a thread of its own until the process exits, so that sampling delays no commit.
    pub fn start(timeline: TimelineId, board: Board, directory: &Path) -> anyhow::Result<Self> {
        let recorder = Arc::new(Mutex::new(Recorder::new(timeline, now_ms())));
        let shared = recorder.clone();
        let thread = std::thread::Builder::new().name("activity".into());
        thread.spawn(move || sampler::run(&board, &shared)).context("could not start the activity sampler")?;
        Ok(Self { recorder, directory: directory.to_owned() })
    }

    /// Leaves the minutes that the control plane may not have stored with the host (G2). The file is not flushed: a
    /// suspension must not wait for the disk.
    pub fn save(&self) -> anyhow::Result<()> {
        let batch = self.recorder.lock().batch(Cursor::default());
        if batch.minutes.is_empty() {
            return Ok(());
        }
        let path = self.directory.join(format!("{}-{}.new", batch.timeline, batch.cursor.run));
        let written = fs::write(&path, serde_json::to_vec(&batch)?);
        let saved = written.and_then(|()| fs::rename(&path, path.with_extension(FINAL_EXTENSION)));
        saved
            .inspect_err(|_| drop(fs::remove_file(&path)))
            .with_context(|| format!("could not write {}", path.display()))
    }

    pub(crate) fn routes(self) -> Routes {
        let description = "Acknowledges the activity history up to a cursor, and returns the minutes after it.";
        Routes::default().at("/v1/activity", post(description, collect)).with_state(self)
    }
}

async fn collect(State(recording): State<Recording>, body: Sent<Cursor>) -> Result<Json<Batch>, ApiError> {
    let stored = body.read("send a cursor")?;
    let mut recorder = recording.recorder.lock();
    recorder.acknowledge(stored);
    Ok(Json(recorder.batch(stored)))
}
