//! The imports on this host. The control plane keeps their state, and repeats its order for as long as one is open.

mod process;

use std::{
    collections::HashMap,
    fs::{self, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path as FilePath, PathBuf},
    sync::Arc,
};

use axum::{
    Json,
    body::{Body, to_bytes},
    extract::{DefaultBodyLimit, Path, Query, State, rejection::QueryRejection},
};
use compute::postgres::{SUPERVISOR, run_user::RunUser, session};
use nix::{sys::statvfs::statvfs, unistd::geteuid};
use ogel_import_api::{
    MAX_PART_BYTES, UploadOffset, UploadSize,
    job::{ImportGoal, ImportOrder, Job, JobStatus, JobTarget, UPLOAD_FILE},
};
use ogel_service::{
    http::{
        ApiError, Sent, asked,
        described::{Routes, put},
    },
    privacy::{self, Others},
    task::spawn_blocking,
};
use tokio::sync::Mutex;

use super::{computes::Host, socket::Socket};
use process::Process;

type Server = State<Arc<Host>>;

const MAX_IMPORTS: usize = 64;
/// The order of a masking job lists the changed blocks.
const MAX_ORDER_BYTES: usize = 256 << 20;
/// Uploads leave this much disk space to the computes.
const RESERVED_BYTES: u64 = 1 << 30;

pub struct Imports {
    directory: PathBuf,
    processes: Mutex<HashMap<String, Process>>,
    /// The UID under which each import runs. Its compute can stop meanwhile.
    users: parking_lot::Mutex<HashMap<String, u32>>,
}

impl Imports {
    /// Deletes the uploads of the previous run.
    pub fn new(data_dir: &FilePath) -> io::Result<Self> {
        let directory = data_dir.join("imports");
        remove_directory(&directory)?;
        Ok(Self { directory, processes: Mutex::default(), users: parking_lot::Mutex::default() })
    }

    /// The UIDs that no other tenant may get.
    pub fn users(&self) -> Vec<u32> {
        self.users.lock().values().copied().collect()
    }

    fn directory_of(&self, id: &str) -> Result<PathBuf, ApiError> {
        if id.is_empty() || id.len() > 32 || !id.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        {
            return Err(ApiError::bad_request(format!("invalid import ID {id:?}"), "use lowercase letters and digits"));
        }
        Ok(self.directory.join(id))
    }
}

fn remove_directory(path: &FilePath) -> io::Result<()> {
    fs::remove_dir_all(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default()
        .at(
            "/v1/imports/{import}",
            put("Ensures that an import runs as specified, and returns its status.", order)
                .get("Returns the status of an import.", show)
                .delete("Stops an import and deletes its files.", remove),
        )
        .at("/v1/imports/{import}/file", put("Stores a part of the file to import.", upload))
        .wrap(|router| router.layer(DefaultBodyLimit::max(MAX_ORDER_BYTES)))
}

/// How large an import's files may become, given the size that they have.
fn quota_bytes(host: &Host, used_bytes: u64) -> io::Result<u64> {
    let disk = statvfs(&host.config.data_dir)?;
    let free_bytes = (disk.blocks_available() * disk.fragment_size()).saturating_sub(RESERVED_BYTES);
    Ok((used_bytes + free_bytes).min(host.config.limits.disk_bytes.unwrap_or(u64::MAX)))
}

fn disk_error(error: impl std::fmt::Display) -> ApiError {
    ApiError::conflict(
        format!("could not store the file on the host: {error}"),
        "free disk space, or import from the server",
    )
}

async fn upload(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<UploadOffset>, QueryRejection>,
    body: Body,
) -> Result<Json<UploadSize>, ApiError> {
    let UploadOffset { offset } = asked(query, "specify ?offset=BYTES")?;
    let part =
        to_bytes(body, MAX_PART_BYTES).await.map_err(|error| ApiError::bad_request(error, "send a smaller part"))?;
    let directory = host.imports.directory_of(&id)?;
    let store = move || {
        for path in [&host.imports.directory, &directory] {
            privacy::create_folder(path, Others::MayPass).map_err(disk_error)?;
        }
        let file = OpenOptions::new().create(true).write(true).truncate(false).open(directory.join(UPLOAD_FILE));
        let file = file.map_err(disk_error)?;
        let size = file.metadata().map_err(disk_error)?.len();
        if offset > size {
            let error = format!("the host has only the first {size} bytes of the file");
            return Err(ApiError::bad_request(error, "upload the parts in order"));
        }
        let (size_bytes, quota) = (size.max(offset + part.len() as u64), quota_bytes(&host, size).map_err(disk_error)?);
        if size_bytes > quota {
            return Err(disk_error(format!("it exceeds the available {} MB", quota >> 20)));
        }
        file.write_all_at(&part, offset).map_err(disk_error)?;
        Ok(Json(UploadSize { size_bytes }))
    };
    spawn_blocking(store).await.map_err(disk_error)?
}

/// The socket must stay open while the job uses its path.
fn target(host: &Host, compute: &str) -> Option<(JobTarget, Socket)> {
    let socket = host.socket(compute).ok()?;
    let target = JobTarget {
        socket: socket.path(),
        supervisor: SUPERVISOR.to_owned(),
        supervisor_settings: session::SETTINGS.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        address: host.sql_address(&*host.find(compute)?),
        programs: host.installation_of(compute).ok()?.prefix.join("bin"),
        pg_restore: host.installations.iter().next_back()?.program("pg_restore"),
    };
    Some((target, socket))
}

async fn order(
    State(host): Server,
    Path(id): Path<String>,
    body: Sent<ImportOrder>,
) -> Result<Json<JobStatus>, ApiError> {
    let order = body.read("send an import order")?;
    let directory = host.imports.directory_of(&id)?;
    let mut processes = host.imports.processes.lock().await;
    let mut status = JobStatus::default();
    status.progress.state = order.goal.initial_state();
    if let Some(present) = processes.get_mut(&id) {
        if present.attempt == order.attempt {
            status = present.status();
            if !present.is_due_for_retry() {
                return Ok(Json(status));
            }
        }
        present.kill().await;
    } else if processes.len() >= MAX_IMPORTS && order.goal != ImportGoal::Abort {
        return Err(ApiError::conflict(format!("the host already runs {MAX_IMPORTS} imports"), "finish some of them"));
    }
    let (target, socket) = target(&host, &order.compute).unzip();
    let quota_bytes = quota_bytes(&host, order.file_bytes).map_err(disk_error)?;
    if let Some(RunUser::Other { uid, .. }) = socket.as_ref().map(|socket| socket.user) {
        host.imports.users.lock().insert(id.clone(), uid);
    }
    // Without a compute, the process runs as the user that is reserved for programs of no tenant.
    let uid = geteuid().is_root().then_some(*host.config.run_uids.end());
    let job = Job { id: id.clone(), order, target, directory, quota_bytes, uid };
    let process = Process::start(host.clone(), &job, socket, status.clone());
    processes.insert(id, process.map_err(|error| ApiError::internal(format!("{error:#}"), "see the host's log"))?);
    Ok(Json(status))
}

async fn show(State(host): Server, Path(id): Path<String>) -> Result<Json<JobStatus>, ApiError> {
    let status = host.imports.processes.lock().await.get(&id).map(Process::status);
    status
        .map(Json)
        .ok_or_else(|| ApiError::not_found(format!("import {id} does not run on this host"), "send its order"))
}

async fn remove(State(host): Server, Path(id): Path<String>) -> Result<Json<JobStatus>, ApiError> {
    let directory = host.imports.directory_of(&id)?;
    let process = host.imports.processes.lock().await.remove(&id);
    let mut status = JobStatus::default();
    if let Some(mut process) = process {
        process.kill().await;
        status = process.status();
    }
    host.imports.users.lock().remove(&id);
    spawn_blocking(move || remove_directory(&directory)).await.map_err(disk_error)?.map_err(disk_error)?;
    Ok(Json(status))
}
