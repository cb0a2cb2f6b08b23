//! The postmaster process.

use std::{
    fs,
    io::{PipeReader, Write},
    os::{fd::AsRawFd, unix::process::ExitStatusExt},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use ogel_api::proxy::TicketSecret;
use ogel_extensions::server::Server;
use ogel_process::stat::Stat;
use tokio::process::{Child, Command};

use super::{processes, run_user::RunUser};
use crate::{life::gate::ClientSocket, limits::oom};

/// Between two looks at the postmaster's state while it starts.
const POLL: Duration = Duration::from_millis(1);
/// After a request to stop at once, what is left is killed.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// In the title of the process that saves statistics, free space and sequences when Postgres stops (`compute-ext/state/state_keeper.c`).
pub const STATE_KEEPER: &str = "ogel state keeper";

/// The postmaster exited before it accepted clients.
#[derive(Debug, thiserror::Error)]
#[error("PostgreSQL {} while starting", describe(*.0))]
pub struct ExitedAtStartup(pub ExitStatus);

/// What to start.
pub struct PostmasterSpec<'a> {
    pub pg_prefix: &'a Path,
    pub pgdata: &'a Path,
    /// `-c name=value` and so on.
    pub arguments: &'a [String],
    pub run_user: RunUser,
    /// Shown to the pageserver by the extension.
    pub token: Option<String>,
    /// By which the extension knows proxies.
    pub ticket_secret: Option<&'a TicketSecret>,
    /// Each of its processes may have so much memory of its own.
    pub memory_bytes: Option<u64>,
    /// Where clients wait; without one it listens by itself.
    pub clients: Option<&'a ClientSocket>,
    /// It waits for each step of its start there: see [`super::start_pipe`].
    pub start_pipe: Option<PipeReader>,
    /// Takes standard output and error.
    pub log: fs::File,
}

impl PostmasterSpec<'_> {
    /// What the extension is told where no superuser can read it: see `compute-ext/page_client/page_token.c`.
    fn secrets(&self) -> Option<String> {
        let token = self.token.as_deref();
        match self.ticket_secret {
            Some(secret) => Some(format!("{}\0{}", token.unwrap_or_default(), secret.0)),
            None => token.map(str::to_owned),
        }
    }
}

/// A running (or just ended) postmaster. It dies with the supervisor: the kernel sends it SIGQUIT (immediate shutdown).
#[derive(Debug)]
pub struct Postmaster {
    child: Child,
    pid: Pid,
    pgdata: PathBuf,
    run_user: RunUser,
    /// The offset in the log at which its messages begin.
    pub log_start: u64,
}

impl Postmaster {
    /// Starts it. Must be called on the main thread: the parent-death signal comes when the *thread* that forked ends.
    pub fn spawn(spec: PostmasterSpec<'_>) -> anyhow::Result<Self> {
        let (binary, secrets) = (spec.pg_prefix.join("bin/postgres"), spec.secrets());
        let log_start = spec.log.metadata().map_or(0, |metadata| metadata.len());
        let mut command = Command::new(&binary);
        command
            .arg("-D")
            .arg(spec.pgdata)
            .args(spec.arguments)
            .env_clear() // no secret of the supervisor reaches what a superuser can read (H30)
            .env("PATH", format!("{}:/usr/bin:/bin", spec.pg_prefix.join("bin").display()))
            .env("LC_ALL", "C")
            .envs(Server::of_link(spec.pg_prefix).iter().flat_map(Server::environment))
            .envs(oom::for_sessions())
            .current_dir(spec.pgdata)
            .process_group(0)
            .stdin(if secrets.is_some() { Stdio::piped() } else { Stdio::null() })
            .stdout(spec.log.try_clone().context("could not duplicate the log file descriptor")?)
            .stderr(spec.log);
        if let RunUser::Other { uid, gid } = spec.run_user {
            command.uid(uid).gid(gid);
        }
        if secrets.is_some() {
            command.env("OGEL_TOKEN_ON_STDIN", "1");
        }
        let clients = spec.clients.map(ClientSocket::number);
        if let Some(number) = clients {
            command.env("OGEL_LISTEN_FD", number.to_string());
        }
        let start_pipe = spec.start_pipe.as_ref().map(AsRawFd::as_raw_fd);
        if let Some(number) = start_pipe {
            command.env("OGEL_SETTINGS_FD", number.to_string()).env("OGEL_WAL_ARRIVAL_FD", number.to_string());
        }
        let (supervisor, memory_bytes) = (std::process::id(), spec.memory_bytes);
        // SAFETY: only async-signal-safe system calls. They run after the change of user, which would clear the setting.
        unsafe {
            command.pre_exec(move || {
                if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGQUIT) != 0 {
                    return Err(std::io::Error::last_os_error());
                }
                // Other programs that this one starts do not get them.
                if [clients, start_pipe].into_iter().flatten().any(|number| libc::fcntl(number, libc::F_SETFD, 0) != 0)
                {
                    return Err(std::io::Error::last_os_error());
                }
                if let Some(bytes) = memory_bytes {
                    limit_memory(bytes)?;
                }
                // The supervisor may have died in between.
                if u32::try_from(libc::getppid()) != Ok(supervisor) {
                    libc::_exit(1);
                }
                Ok(())
            });
        }
        let mut child = command.spawn().with_context(|| format!("could not start {}", binary.display()))?;
        if let (Some(secrets), Some(stdin)) = (secrets, child.stdin.take()) {
            // Short enough for the pipe's buffer: this does not wait for the reader.
            let mut pipe = fs::File::from(
                stdin.into_owned_fd().context("could not open the pipe that passes secrets to PostgreSQL")?,
            );
            pipe.write_all(secrets.as_bytes()).context("could not pass secrets to PostgreSQL")?;
        }
        let pid =
            child.id().and_then(|id| i32::try_from(id).ok()).context("PostgreSQL exited immediately after starting")?;
        Ok(Self { child, pid: Pid::from_raw(pid), pgdata: spec.pgdata.to_owned(), run_user: spec.run_user, log_start })
    }

    /// Its process id.
    pub fn pid(&self) -> i32 {
        self.pid.as_raw()
    }

    /// Its data directory.
    pub fn pgdata(&self) -> &Path {
        &self.pgdata
    }

    /// Whether it has ended.
    pub fn has_ended(&self) -> bool {
        Stat::of(self.pid()).is_none_or(|stat| stat.has_ended)
    }

    /// Waits until it accepts connections; an error when it ends before, or takes longer than `limit`.
    pub async fn wait_ready(&mut self, limit: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            if is_ready(&self.pgdata) {
                return Ok(());
            }
            if let Some(status) = self.child.try_wait().context("could not wait for the PostgreSQL process")? {
                bail!(ExitedAtStartup(status));
            }
            if started.elapsed() > limit {
                bail!("PostgreSQL did not become ready within {} s", limit.as_secs());
            }
            tokio::time::sleep((started.elapsed() / 200).clamp(POLL, 50 * POLL)).await;
        }
    }

    /// Asks it to end sessions and write a shutdown checkpoint.
    pub fn request_fast_shutdown(&self) {
        self.signal(Signal::SIGINT);
    }

    /// Nothing once it was waited for: its id may be another's by then.
    fn signal(&self, signal: Signal) {
        if self.child.id().is_some() {
            let _gone_already = kill(self.pid, signal);
        }
    }

    /// Waits for its end. Safe to cancel.
    pub async fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        self.child.wait().await.context("could not wait for the PostgreSQL process")
    }

    /// Ends it and all its children now, without a checkpoint. Nothing of it runs afterwards.
    pub async fn stop_immediately(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::SIGQUIT);
        let ended = async {
            let _status = self.child.wait().await;
            while processes::is_any_left(&self.pgdata, self.run_user) {
                tokio::time::sleep(POLL).await;
            }
        };
        if tokio::time::timeout(KILL_AFTER, ended).await.is_err() {
            let reaping = async {
                let _status = self.child.wait().await;
            };
            let (all_gone, ()) = tokio::join!(processes::kill_all_in(&self.pgdata, self.run_user), reaping);
            if !all_gone {
                bail!("could not kill the PostgreSQL processes in {}", self.pgdata.display());
            }
        }
        Ok(())
    }
}

/// Bounds the memory that this process, and each that it starts, has of its own. Async-signal-safe.
pub fn limit_memory(bytes: u64) -> std::io::Result<()> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: it writes to the place that it is given.
    if unsafe { libc::getrlimit(libc::RLIMIT_DATA, &raw mut limit) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    // One that is set already may be lower, and nobody can raise it.
    limit.rlim_max = limit.rlim_max.min(bytes);
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: it reads the place that it is given.
    if unsafe { libc::setrlimit(libc::RLIMIT_DATA, &raw const limit) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(())
}

/// Whether the postmaster that works there accepts connections.
pub fn is_ready(pgdata: &Path) -> bool {
    let text = fs::read_to_string(pgdata.join("postmaster.pid"));
    text.is_ok_and(|text| text.lines().nth(7).is_some_and(|line| line.trim() == "ready"))
}

/// How a process ended, for people.
pub fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with exit code {code}"),
        (_, Some(signal)) => format!("was killed by {}", Signal::try_from(signal).map_or("a signal", Signal::as_str)),
        _ => "ended".into(),
    }
}
