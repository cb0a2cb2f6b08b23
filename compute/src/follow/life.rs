//! One Postgres of a replica, from the basebackup to its end.

use std::{fs, io, path::Path, sync::OnceLock, time::Duration};

use anyhow::{Context, bail, ensure};
use futures::future::join;
use ogel_api::host::OLDER_PAGESERVER;
use ogel_ids::Term;
use ogel_pgwire::{WireError, sqlstate};
use tokio::time::timeout;

use super::{
    Lease, Position,
    feedback::Feedback,
    relay::{self, Relay},
    settings::{self as standby, Limits},
    source::Source,
    start::Start,
    upkeep::{STANDBY_SIGNAL, Upkeep},
};
use crate::{
    basebackup::Manifest,
    config::Auth,
    life::{
        board::State,
        data_dir::{Life, SOCKET_DIR},
        first_connection::first_connection,
        kept_cache::KeptCache,
        missing_extensions, redaction,
        start::{RETRY, explain, now_s, write_settings},
        stop::StopMode,
        supervisor::{LifeEnd, Supervisor},
    },
    postgres::{
        postmaster::{Postmaster, PostmasterSpec},
        processes,
        settings::{self, LifeSettings},
    },
};

/// Sessions get so long to hear why they end. Nothing is lost without it, and replay does not stop while it waits for a
/// page.
const STOP_WITHIN: Duration = Duration::from_millis(300);
/// For replaying the primary's last WAL before the cache is kept.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);

impl Supervisor {
    /// Runs one Postgres that follows the branch.
    pub(crate) async fn follow_once(
        &mut self,
        (position, lease): (&Position, &Lease),
        ever_ran: &mut bool,
    ) -> anyhow::Result<LifeEnd> {
        let life = self.data_dir.new_life()?;
        self.board.begin(None);
        position.reset();
        let source = Source::new(&self.config, position);
        let feedback = Feedback::new(&self.config, &source)?;
        let manifest = &OnceLock::new();
        let follower =
            Follower { supervisor: self, life: &life, source: &source, position, lease, feedback: &feedback, manifest };
        let (mut postmaster, mut cache_directory) = (None, None);
        let stopped = async {
            self.stop.wait(StopMode::Fast).await;
            let directory = self.config.kept_cache_dir.as_deref().filter(|_| self.stop.keeps_cache());
            if directory.is_some() && self.board.shown().state == State::Running {
                cache_directory = timeout(CATCH_UP_WITHIN, source.until_replayed()).await.ok().and(directory);
            }
        };
        let end = tokio::select! {
            biased;
            () = stopped => LifeEnd::Stopped,
            ((), ()) = join(source.watch(), feedback.keep()) => LifeEnd::Died("the branch has no safekeepers".into()),
            end = follower.run(&mut postmaster, ever_ran) => end.unwrap_or_else(LifeEnd::NotStarted),
        };
        if let (Some(directory), Some(postmaster), Some(manifest)) = (cache_directory, &mut postmaster, manifest.get())
        {
            let cache = KeptCache { directory, pgdata: &life.pgdata, run_user: self.run_user };
            let kept = async {
                cache.request()?;
                ensure!(self.stop_fast(postmaster).await, "PostgreSQL did not shut down cleanly");
                cache.keep(manifest, None, position.replayed())
            };
            if let Err(error) = kept.await {
                tracing::warn!(error = format!("{error:#}"), "could not keep the file cache");
            }
            postmaster.stop_immediately().await?;
        } else if let Some(postmaster) = &mut postmaster {
            let why = if let LifeEnd::Died(why) = &end { Some(why.clone()) } else { None };
            self.board.leave(State::Stopping, why);
            if let Some((_, gate)) = &self.clients {
                gate.close_for_stop().await;
            }
            postmaster.request_fast_shutdown();
            let _killed_next = timeout(STOP_WITHIN, postmaster.wait()).await;
            postmaster.stop_immediately().await?;
        }
        drop(postmaster);
        feedback.end().await;
        processes::reap_orphans(None);
        self.board.update(|shown| (shown.pid, shown.socket) = (None, None));
        self.conf_file.end();
        self.progress.hold_writers(false);
        life.end().await?;
        Ok(end)
    }
}

fn is_not_understood(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(WireError::Server(refusal)) if refusal.sqlstate == sqlstate::SYNTAX_ERROR)
}

/// A prepared transaction has a file, whose name is its id in hexadecimal digits, behind those of an epoch.
fn prepared_xids(pgdata: &Path) -> io::Result<Vec<u32>> {
    let files = fs::read_dir(pgdata.join("pg_twophase"))?.collect::<io::Result<Vec<_>>>()?;
    let xid = |file: &fs::DirEntry| Some(u64::from_str_radix(file.file_name().to_str()?, 16).ok()? as u32);
    Ok(files.iter().filter_map(xid).collect())
}

struct Follower<'a> {
    supervisor: &'a Supervisor,
    life: &'a Life,
    source: &'a Source<'a>,
    position: &'a Position,
    lease: &'a Lease,
    feedback: &'a Feedback<'a>,
    manifest: &'a OnceLock<Manifest>,
}

impl Follower<'_> {
    /// Starts Postgres into `postmaster`, and returns when its life must end. An error: it could not be started.
    async fn run(&self, postmaster: &mut Option<Postmaster>, ever_ran: &mut bool) -> anyhow::Result<LifeEnd> {
        let Supervisor { config, board, data_dir, run_user, .. } = self.supervisor;
        let (pgdata, position) = (self.life.pgdata.as_path(), self.position);
        board.phase(State::Basebackup, "basebackup");
        let start = self.basebackup().await?;
        tracing::info!(start_lsn = %start.lsn, opens_at = %start.opens_at, "following");
        position.note_replayed(start.lsn);
        // Postgres speaks a second after it has opened, and the query that has woken it may be the long one.
        self.feedback.note(start.xmin);

        board.phase(State::Starting, "replay");
        for setting in super::settings::not_honored(&config.pg_settings) {
            tracing::warn!(setting, "a replica cannot honor this setting");
        }
        let limits = Limits::new(&config.pg_settings, &start.limits);
        let listener = relay::listen(&self.life.socket_path(self.relay_port()), *run_user)?;
        let postmaster = postmaster.insert(self.spawn(&start, limits)?);
        let log_start = postmaster.log_start;
        board.update(|shown| (shown.pid, shown.start_lsn) = (Some(postmaster.pid()), Some(start.lsn)));

        let relay = Relay { listener, start: &start, source: self.source, position, feedback: self.feedback };
        let upkeep = Upkeep { pgdata, start: &start, limits, max_lag_bytes: config.max_lag_bytes(), position, board };
        let served = async {
            if let Err(error) = self.let_clients_in(postmaster).await {
                let explained = || explain(data_dir, config, error, log_start);
                return upkeep.outgrown().ok_or_else(explained);
            }
            *ever_ran = true;
            Ok(self.supervisor.watch(postmaster, pgdata).await)
        };
        Ok(LifeEnd::Died(tokio::select! {
            why = relay.run() => why,
            why = served => why?,
            why = upkeep.run() => why,
            why = self.lease.keep(config, position, start.lsn) => why,
        }))
    }

    /// Tries until it succeeds: a pageserver that is away or behind is waited for, and the status says so.
    async fn basebackup(&self) -> anyhow::Result<Start> {
        let Supervisor { config, board, run_user, .. } = self.supervisor;
        let mut retry_after = RETRY.min;
        let manifest = loop {
            let attempt = config.pageserver.attempt();
            match self.lease.begin(config, &attempt, self.life, *run_user).await {
                Ok(manifest) => break manifest,
                Err(error) if is_not_understood(&error) => bail!(OLDER_PAGESERVER),
                Err(error) => {
                    board.waiting(format!("waiting for a base backup from pageserver {}: {error:#}", attempt.address));
                }
            }
            self.life.empty_pgdata(*run_user).context("could not empty the data directory before retrying")?;
            let has_switched = attempt.pause(retry_after).await;
            retry_after = if has_switched { RETRY.min } else { RETRY.after(retry_after).min(RETRY.max / 4) };
        };
        manifest.check_version(config)?;
        let path = self.life.pgdata.join("global/pg_control");
        let control_file = fs::read(&path).context("could not read pg_control of the base backup")?;
        let prepared = prepared_xids(&self.life.pgdata).context("could not read pg_twophase of the base backup")?;
        let start = Start::plan(&manifest, &control_file, &prepared, now_s())?;
        fs::write(&path, &start.control_file).context("could not update pg_control")?;
        self.manifest.get_or_init(|| manifest);
        Ok(start)
    }

    /// Only a part of a name, which must not be that of Postgres' own socket.
    fn relay_port(&self) -> u16 {
        if self.supervisor.sql_listen.port == 1 { 2 } else { 1 }
    }

    fn spawn(&self, start: &Start, limits: Limits) -> anyhow::Result<Postmaster> {
        let Supervisor { config, sql_listen, run_user, conf_file, clients, data_dir, .. } = self.supervisor;
        let pgdata = &self.life.pgdata;
        write_settings(pgdata, (config, conf_file, data_dir), *run_user, start.database_bytes)?;
        redaction::redact_files(pgdata, &config.pg_settings).context("could not remove saved statements")?;
        run_user.write_file(&pgdata.join(STANDBY_SIGNAL), b"").context("could not write standby.signal")?;
        // A writer's settings stay: were it promoted, no commit would be acknowledged.
        let mut arguments = settings::command_line(&LifeSettings {
            tenant: config.tenant,
            timeline: config.timeline,
            pg_version: config.pg_version,
            sql_listen,
            socket_dir: Path::new(SOCKET_DIR),
            ext_dir: config.ext_dir.as_deref(),
            user: &config.pg_settings,
        })?;
        arguments.extend(settings::of_term(Term(0), start.lsn).into_iter().flat_map(|setting| ["-c".into(), setting]));
        arguments.extend(standby::command_line(limits, self.relay_port(), config.feedback_hold.is_some()));
        Postmaster::spawn(PostmasterSpec {
            pg_prefix: &config.pg_prefix,
            pgdata,
            arguments: &arguments,
            run_user: *run_user,
            token: config.token.current().context("could not read the token")?,
            ticket_secret: config.ticket_secret.as_ref(),
            memory_bytes: config.limits.memory_bytes,
            clients: clients.as_ref().map(|(socket, _)| socket),
            start_pipe: None,
            log: data_dir.open_log()?,
        })
    }

    /// Waits as long as replay takes; the status says what for.
    async fn let_clients_in(&self, postmaster: &mut Postmaster) -> anyhow::Result<()> {
        let Supervisor { board, sql_listen, clients, .. } = self.supervisor;
        postmaster.wait_ready(Duration::MAX).await?;
        crate::basebackup::check_slru_support(&self.life.pgdata)?;
        board.phase(State::Starting, "first connection");
        let socket = self.life.socket_path(sql_listen.port);
        // Passwords are the writer's affair.
        first_connection(&socket, Auth::Trust, None).await?;
        if let Some((_, gate)) = clients {
            gate.open(postmaster.pid())?;
        }
        board.update(|shown| shown.socket = Some(socket.clone()));
        ogel_service::task::spawn(missing_extensions::look(socket, board.clone()));
        Ok(())
    }
}
