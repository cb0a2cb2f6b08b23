//! One run of `compute import`.

use std::{
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use compute::postgres::postmaster;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use ogel_import_api::{
    ImportState,
    job::{Job, JobStatus},
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, Command},
    sync::oneshot,
    task::JoinHandle,
};

use crate::{computes::Host, control_group, program::own_program, socket::Socket};

const RETRY_AFTER: Duration = Duration::from_secs(5);

struct Observed {
    status: JobStatus,
    exited_at: Option<Instant>,
}

pub struct Process {
    pub attempt: u32,
    observed: Arc<Mutex<Observed>>,
    /// Dropping the sender kills the process.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Process {
    /// `status` is shown until the process reports a step or an error.
    pub fn start(host: Arc<Host>, job: &Job, socket: Option<Socket>, status: JobStatus) -> anyhow::Result<Self> {
        let group = format!("import-{}", job.id);
        let mut command = Command::new(own_program()?);
        command.arg("import").env_clear().envs(host.bounds.group(&group).map(|path| (control_group::ENTERS, path)));
        command.current_dir("/").stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).kill_on_drop(true);
        let mut child = command.spawn().context("could not start the import process")?;
        let (line, can_resume) = (serde_json::to_string(job)? + "\n", job.order.source.is_some());
        let observed = Arc::new(Mutex::new(Observed { status, exited_at: None }));
        let ((stop, stopped), shared) = (oneshot::channel(), observed.clone());
        let task = ogel_service::task::spawn(async move {
            let mut last = None;
            tokio::select! {
                _ = follow(&mut child, &line, &shared, &mut last) => {}
                _ = stopped => {}
            }
            // The process has not been reaped, so its ID still identifies its group.
            if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
                let _all_may_have_exited = killpg(Pid::from_raw(pid), Signal::SIGKILL);
            }
            let exit = child.wait().await.map_or_else(|error| error.to_string(), postmaster::describe);
            host.bounds.ended(&group);
            drop(socket);
            let mut observed = shared.lock();
            let is_result = |state: ImportState| state.is_final() || state == ImportState::Interrupted;
            if !last.is_some_and(is_result) && !observed.status.is_cutover_refused {
                observed.status.is_source_unchanged = false;
                let progress = &mut observed.status.progress;
                progress.state = if can_resume { ImportState::Interrupted } else { ImportState::Failed };
                progress.error = Some(format!("the import process {exit}"));
            }
            observed.exited_at = Some(Instant::now());
        });
        Ok(Self { attempt: job.order.attempt, observed, running: Some((stop, task)) })
    }

    pub fn status(&self) -> JobStatus {
        self.observed.lock().status.clone()
    }

    pub fn is_due_for_retry(&self) -> bool {
        let observed = self.observed.lock();
        observed.status.progress.state == ImportState::Interrupted
            && observed.exited_at.is_some_and(|at| at.elapsed() >= RETRY_AFTER)
    }

    /// Returns when the process has exited.
    pub async fn kill(&mut self) {
        if let Some((stop, task)) = self.running.take() {
            drop(stop);
            let _a_panic_was_logged = task.await;
        }
    }
}

/// Returns when the process closes its output. Its input stays open until then, because it exits when that is closed.
async fn follow(
    child: &mut Child,
    job: &str,
    observed: &Mutex<Observed>,
    last: &mut Option<ImportState>,
) -> Option<()> {
    let (mut input, output) = child.stdin.take().zip(child.stdout.take())?;
    input.write_all(job.as_bytes()).await.ok()?;
    let mut lines = BufReader::new(output).lines();
    loop {
        let status: JobStatus = serde_json::from_str(&lines.next_line().await.ok()??).ok()?;
        *last = Some(status.progress.state);
        if !status.progress.step.is_empty() || status.progress.error.is_some() || status.progress.state.is_final() {
            observed.lock().status = status;
        }
    }
}
