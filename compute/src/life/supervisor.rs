//! Lives, one after the other, until a stop or a fence.

use std::{
    cell::Cell,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::bail;
use futures::future::LocalBoxFuture;
use ogel_ids::Term;
use ogel_util::Backoff;

use crate::{
    config::{Config, SqlListen},
    follow::{Lease, Position},
    life::{
        board::{Board, State},
        data_dir::DataDir,
        gate::{ClientSocket, Gate},
        headway::{Headway, Seen, Stuck},
        savers::Savers,
        start::{StartOver, StartRefused, Starter},
        status_file::StatusFile,
        stop::{Stop, StopMode},
        unlogged_archive,
    },
    limits::{Watch, free_space},
    postgres::{
        conf_file::ConfFile,
        postmaster::{self, Postmaster},
        processes,
        run_user::RunUser,
        stored_settings::StoredSettings,
    },
    propose::{Progress, Reign, ReignEnd, ReignSpec},
};

/// Before PostgreSQL is restarted.
const RETRY: Backoff = Backoff::from_millis(100, 10_000);
/// A life this long was a good one: the next start is tried at once.
const GOOD_LIFE: Duration = Duration::from_secs(60);
/// Between two looks at the length of Postgres' log, which clients can fill.
const LOG_CHECK: Duration = Duration::from_secs(1);
/// Between two looks for processes that have ended and that nobody waits for.
const ORPHAN_CHECK: Duration = Duration::from_secs(30);
/// Between two looks at whether a stop gets on.
const STOP_CHECK: Duration = Duration::from_millis(50);
/// Between two reports to the host that a stop is making progress.
const PROGRESS_REPORT: Duration = Duration::from_secs(1);
/// At the end, for deleting the last life's folder: who connects meanwhile waits, for the next compute needs the same folder.
const TIDY_WITHIN: Duration = Duration::from_millis(500);
/// So many of those that keep a stop waiting are named.
const TOLD_PROCESSES: usize = 5;

/// Written by `compute-ext/state/state_keeper.c`.
const UNLOGGED_SAVED: &str = "ogel_unlogged_saved";

/// How the supervisor has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// As asked.
    Stopped,
    /// By a newer compute of the branch.
    Fenced {
        /// Its term.
        by_term: Term,
    },
}

pub(crate) enum LifeEnd {
    Stopped,
    Reign(ReignEnd),
    /// Postgres could not be started.
    NotStarted(anyhow::Error),
    /// Postgres ran and has ended by itself, or another election is needed before it can be started.
    Died(String),
}

/// Runs Postgres for one branch.
pub struct Supervisor {
    /// The settings.
    pub config: Config,
    /// The part of `config.pg_settings` that a start may omit.
    pub stored_settings: StoredSettings,
    /// The addresses that are free.
    pub sql_listen: SqlListen,
    /// Who owns Postgres' files.
    pub run_user: RunUser,
    /// Postgres' settings.
    pub conf_file: ConfFile,
    /// Where clients wait while Postgres is away, and who lets them in. Without it, Postgres listens by itself.
    pub clients: Option<(ClientSocket, Gate)>,
    /// The folder.
    pub data_dir: DataDir,
    /// Where progress shows.
    pub board: Board,
    /// How far the WAL is.
    pub progress: Progress,
    /// Of a replica: how far it has replayed.
    pub position: Option<Position>,
    /// The wish to stop.
    pub stop: Stop,
}

impl Supervisor {
    /// Until a stop or a fence, or until it makes no sense to go on. Must run on the main thread, see [`Postmaster::spawn`].
    ///
    /// Boxed, so that it is compiled and optimised with this crate: an `async fn` is compiled with its caller.
    pub fn run(self) -> LocalBoxFuture<'static, anyhow::Result<Outcome>> {
        Box::pin(self.supervise())
    }

    async fn supervise(mut self) -> anyhow::Result<Outcome> {
        let replica = self.position.clone().map(|position| anyhow::Ok((position, Lease::new()?))).transpose()?;
        let outcome = self.lives(replica.as_ref()).await;
        if let Some((_, lease)) = replica {
            lease.end(&self.config).await;
        }
        if std::env::var_os(crate::config::HOST_DELETES_DIRECTORY).is_none() {
            let _the_next_start_goes_on = tokio::time::timeout(TIDY_WITHIN, self.data_dir.tidy()).await;
        }
        outcome
    }

    async fn lives(&mut self, replica: Option<&(Position, Lease)>) -> anyhow::Result<Outcome> {
        let (mut retry_after, mut own_highest_term, mut ever_ran) = (RETRY.min, None, false);
        loop {
            let (began, mut ran) = (Instant::now(), false);
            let end = match replica {
                Some((position, lease)) => self.follow_once((position, lease), &mut ran).await?,
                None => self.one_life(own_highest_term, &mut ran).await?,
            };
            if ran {
                ever_ran = true;
                self.stored_settings.confirm();
            }
            own_highest_term = Some(self.progress.term());
            let why = match end {
                LifeEnd::Stopped => return Ok(Outcome::Stopped),
                LifeEnd::Reign(ReignEnd::Fenced { by_term }) => {
                    let why = format!("fenced: another compute of this branch was elected with term {by_term}");
                    self.board.leave(State::Fenced, Some(why));
                    return Ok(Outcome::Fenced { by_term });
                }
                LifeEnd::Reign(ReignEnd::WritesDisabled(reason)) => bail!(crate::propose::WritesDisabled(reason)),
                LifeEnd::Reign(ReignEnd::Failed(reason)) => {
                    bail!("PostgreSQL was stopped because the WAL proposer failed: {reason}")
                }
                LifeEnd::Reign(ReignEnd::UnknownTimeline(reason)) if !ever_ran => bail!(StartRefused(reason)),
                LifeEnd::Reign(ReignEnd::UnknownTimeline(reason)) => reason,
                LifeEnd::NotStarted(error) if self.retry_with_other_settings(&error) => continue,
                LifeEnd::NotStarted(error) if !ever_ran => return Err(error),
                LifeEnd::NotStarted(error) => format!("{error:#}"),
                LifeEnd::Died(how) => how,
            };
            if began.elapsed() > GOOD_LIFE {
                retry_after = RETRY.min;
            }
            let next = if replica.is_some() {
                "restarting with a new data directory"
            } else {
                "restarting with a new election and a new data directory"
            };
            tracing::error!(reason = %why, retry_ms = retry_after.as_millis(), "{next}");
            self.board.leave(State::Failed, Some(why));
            tokio::select! {
                () = tokio::time::sleep(retry_after) => {}
                () = self.stop.wait(StopMode::Fast) => return Ok(Outcome::Stopped),
            }
            retry_after = RETRY.after(retry_after);
        }
    }

    async fn one_life(&mut self, own_highest_term: Option<Term>, ever_ran: &mut bool) -> anyhow::Result<LifeEnd> {
        let life = self.data_dir.new_life()?;
        let reign = Reign::start(ReignSpec {
            tenant: self.config.tenant,
            timeline: self.config.timeline,
            pg_major_version: self.config.pg_version.0,
            safekeepers: self.config.safekeepers.clone(),
            token: self.config.token.clone(),
            own_highest_term,
            progress: self.progress.clone(),
        })?;
        self.board.begin(Some(reign.nodes_query()));
        let starter = Starter {
            config: &self.config,
            sql_listen: &self.sql_listen,
            run_user: self.run_user,
            conf_file: &self.conf_file,
            clients: self.clients.as_ref(),
            data_dir: &self.data_dir,
            board: &self.board,
            reign: &reign,
            life: &life,
            sends_wal: Cell::new(false),
        };
        let mut postmaster = None;
        let end = tokio::select! {
            biased;
            end = reign.ended() => LifeEnd::Reign(end),
            () = self.stop.wait(StopMode::Immediate) => LifeEnd::Stopped,
            end = self.start_and_watch(&starter, &mut postmaster, ever_ran) => end,
        };
        // Whatever the reason: nothing of Postgres may run on without its reign.
        if let Some(postmaster) = &mut postmaster {
            postmaster.stop_immediately().await?;
        }
        drop(postmaster);
        processes::reap_orphans(None);
        self.board.update(|shown| {
            (shown.pid, shown.socket) = (None, None);
            shown.nodes = None;
        });
        reign.finish().await;
        self.conf_file.end();
        self.progress.hold_writers(false);
        life.end().await?;
        Ok(end)
    }

    async fn start_and_watch(
        &self,
        starter: &Starter<'_>,
        postmaster: &mut Option<Postmaster>,
        ever_ran: &mut bool,
    ) -> LifeEnd {
        let started = tokio::select! {
            started = starter.start(postmaster) => started.map_err(|error| match error.is::<StartOver>() {
                true => LifeEnd::Died(format!("{error:#}")),
                false => LifeEnd::NotStarted(error),
            }),
            never = unlogged_archive::report_progress(starter.life, &self.data_dir) => match never {},
            () = self.stop.wait(StopMode::Fast) => Err(LifeEnd::Stopped),
        };
        let (manifest, postmaster) = match (started, postmaster) {
            (Ok(manifest), Some(postmaster)) => (manifest, postmaster),
            (Ok(_), None) => return LifeEnd::NotStarted(anyhow::anyhow!("PostgreSQL was not started")),
            (Err(end), Some(postmaster)) if starter.sends_wal.get() && !postmaster.has_ended() => {
                // The archive of unlogged tables may no longer be valid (H19). A shutdown admits no WAL sender.
                let attached = starter.reign.wait_for(|state| state.attached.then_some(()));
                let _the_shutdown_reports_it = tokio::time::timeout(self.config.stop_timeout, attached).await;
                self.stop_primary(postmaster).await;
                return end;
            }
            (Err(end), _) => return end,
        };
        *ever_ran = true;
        let status_file = StatusFile {
            pgdata: starter.life.pgdata.clone(),
            run_user: self.run_user,
            progress: self.progress.clone(),
            nodes: starter.reign.nodes_query(),
        };
        tokio::select! {
            how = self.watch(postmaster, &starter.life.pgdata) => return LifeEnd::Died(how),
            () = status_file.keep() => {}
            () = self.stop.wait(StopMode::Fast) => {}
        }
        let cache = starter.kept_cache().filter(|_| self.stop.keeps_cache());
        let cache = cache.map(|cache| cache.request().map(|()| cache));
        if self.stop_primary(postmaster).await {
            let kept =
                cache.map(|cache| cache?.keep(&manifest, Some(self.progress.term()), self.progress.commit_lsn()));
            if let Some(Err(error)) = kept {
                tracing::warn!(error = format!("{error:#}"), "could not keep the file cache");
            }
        }
        LifeEnd::Stopped
    }

    /// As [`Self::stop_fast`], and tells the host if the quorum has all of the compute's state.
    async fn stop_primary(&self, postmaster: &mut Postmaster) -> bool {
        let is_clean = self.stop_fast(postmaster).await;
        if is_clean
            && self.progress.commit_lsn() >= self.progress.flush_lsn()
            && postmaster.pgdata().join(UNLOGGED_SAVED).exists()
        {
            self.data_dir.mark_clean_stop();
        }
        is_clean
    }

    /// Shows that Postgres runs, and keeps it within its limits until it ends. Says how it has.
    pub(crate) async fn watch(&self, postmaster: &mut Postmaster, pgdata: &Path) -> String {
        self.report_ignored_settings(postmaster.log_start);
        self.board.running();
        let startup = self.board.startup();
        tracing::info!(total_ms = startup.total_ms, pid = postmaster.pid(), "PostgreSQL accepts connections");
        let mut log_checks = tokio::time::interval(LOG_CHECK);
        let mut orphan_checks = tokio::time::interval(ORPHAN_CHECK);
        for checks in [&mut log_checks, &mut orphan_checks] {
            checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        }
        let mut room = std::pin::pin!(free_space::watch(pgdata, &self.conf_file, &self.progress, &self.board));
        let place = (postmaster.pid(), pgdata);
        let limits = Watch::new(self.config.limits, place, self.run_user, (&self.conf_file, &self.board));
        let mut limits = std::pin::pin!(limits.run());
        loop {
            tokio::select! {
                status = postmaster.wait() => {
                    return match status {
                        Ok(status) => format!("PostgreSQL {}; see {}", postmaster::describe(status), self.data_dir.log_path().display()),
                        Err(error) => format!("{error:#}"),
                    };
                }
                () = &mut room => {}
                () = &mut limits => {}
                _ = log_checks.tick() => {
                    if let Err(error) = self.data_dir.rotate_log() {
                        tracing::warn!(%error, "could not rotate the PostgreSQL log");
                    }
                }
                _ = orphan_checks.tick() => processes::reap_orphans(Some(postmaster.pid())),
            }
        }
    }

    /// Postgres sends its shutdown checkpoint through the walsender before it ends, and waits until the quorum has it. Without
    /// a quorum that would be for ever, as with a session that waits for a program or for the pageserver.
    ///
    /// Returns whether PostgreSQL has shut down cleanly.
    pub(crate) async fn stop_fast(&self, postmaster: &mut Postmaster) -> bool {
        self.board.leave(State::Stopping, None);
        if let Some((_, gate)) = &self.clients {
            gate.close_for_stop().await;
        }
        postmaster.request_fast_shutdown();
        let pgdata = &postmaster.pgdata().to_owned();
        let mut savers = Savers::of(postmaster.pid(), self.run_user);
        let look = |saver_bytes| Seen {
            commit_lsn: self.progress.commit_lsn(),
            flush_lsn: self.progress.flush_lsn(),
            saver_bytes,
        };
        let mut headway = Headway::new(self.config.stop_timeout, Instant::now(), look(savers.bytes()));
        let mut reported = headway.since();
        loop {
            tokio::select! {
                ended = postmaster.wait() => {
                    if let Some(status) = ended.as_ref().ok().copied().filter(|status| !status.success()) {
                        tracing::warn!(
                            log = %self.data_dir.log_path().display(),
                            "PostgreSQL {} during shutdown; no acknowledged commit is lost",
                            postmaster::describe(status)
                        );
                    }
                    tracing::info!(commit_lsn = %self.progress.commit_lsn(), flush_lsn = %self.progress.flush_lsn(), "PostgreSQL has stopped");
                    return ended.is_ok_and(|status| status.success());
                }
                () = tokio::time::sleep(STOP_CHECK) => {}
            }
            if headway.since() > reported + PROGRESS_REPORT {
                reported = headway.since();
                self.data_dir.mark_progress();
            }
            let Some(stuck) = headway.look(Instant::now(), look(savers.bytes())) else { continue };
            let Seen { commit_lsn, flush_lsn, .. } = look(0);
            let waited_s = self.config.stop_timeout.as_secs();
            match stuck {
                Stuck::Quorum => tracing::warn!(
                    %commit_lsn,
                    %flush_lsn,
                    waited_s,
                    "no safekeeper quorum has acknowledged the final WAL: forcing PostgreSQL to stop; no \
                     acknowledged commit is lost"
                ),
                Stuck::Postgres => {
                    let left = processes::in_folder(pgdata, self.run_user).into_iter().map(processes::title);
                    tracing::warn!(
                        %commit_lsn,
                        waited_s,
                        left = left.take(TOLD_PROCESSES).collect::<Vec<_>>().join("; "),
                        "killing PostgreSQL processes that did not exit; no acknowledged commit is lost"
                    );
                }
            }
            return false;
        }
    }
}
