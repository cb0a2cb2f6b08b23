//! One start of Postgres, from the won election to the first connection.

use std::{
    cell::Cell,
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, anyhow, bail, ensure};
use futures::FutureExt;
use ogel_api::postgres::PgMajor;
use ogel_ids::Lsn;
use ogel_service::disk_space;
use ogel_util::Backoff;
use quorum::{Victory, proposer::NodeState};
use wal_decoder::control_file::ControlFile;

use crate::{
    basebackup::{self, BasebackupRequest, Manifest},
    config::{Config, SqlListen},
    life::{
        archive_wal::ArchiveWal,
        board::{Board, State},
        data_dir::{DataDir, Life, SOCKET_DIR},
        first_connection,
        fork::Fork,
        gate::{ClientSocket, Gate},
        kept_cache::{KeptCache, is_cache_directory},
        local_wal::{self, LocalWal},
        missing_extensions, redaction,
        slot_limit::SlotLimit,
        slots,
        start_checkpoint::{self, StartPlan},
        unlogged_archive,
    },
    postgres::{
        conf_file::ConfFile,
        not_started,
        postmaster::{ExitedAtStartup, Postmaster, PostmasterSpec},
        run_user::RunUser,
        settings::{self, LifeSettings},
        slot_file,
        start_failure::StartFailure,
        start_pipe::StartPipe,
        tenant_file,
    },
    propose::Reign,
};

/// Between attempts to fetch something.
pub(crate) const RETRY: Backoff = Backoff::from_millis(50, 2_000);
/// An election takes a few round trips: when it takes longer, the status says what is in the way.
const ELECTION_PATIENCE: Duration = Duration::from_secs(2);
/// When after this time no safekeeper can be used at all, the list of them is wrong, or all of them are away.
const REACHABLE_WITHIN: Duration = Duration::from_secs(8);
/// A start from a shutdown checkpoint replays nothing.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// For a quorum to get the WAL before the start of the term; an acceptor that is behind fetches it from the donor.
const COMMITTED_WITHIN: Duration = Duration::from_secs(45);
/// Safekeepers with full disks vote but take no WAL. Clients are let in after this time all the same.
const LIMITS_COMMITTED_WITHIN: Duration = Duration::from_secs(5);

/// A compute that another one has overtaken is refused as after a rollback. It must exit as fenced instead (H18).
const FENCED_WITHIN: Duration = Duration::from_secs(1);

/// A Postgres that has waited longer for its folder is loaded anew: its token may have been replaced meanwhile.
const LOADED_FOR: Duration = Duration::from_secs(1);

/// The election is won, but no quorum has all WAL up to the start of the term: the only node that had it may be lost
/// for good. Another election, without that node, can succeed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the election chose the WAL of safekeeper {} up to {}, but it did not reach a quorum within {} s; starting \
     another election, which ignores unacknowledged WAL of unreachable safekeepers",
    .0.donor, .0.start_lsn, COMMITTED_WITHIN.as_secs()
)]
pub struct StartOver(Victory);

/// The storage lacks WAL of the timeline. No start can succeed until that is repaired.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartRefused(pub String);

/// PostgreSQL was launched, but did not accept clients.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct NotStarted {
    message: String,
    /// Set if PostgreSQL exited, and a setting may be the cause.
    pub failure: Option<StartFailure>,
}

/// All that a start needs.
pub struct Starter<'a> {
    /// The settings.
    pub config: &'a Config,
    /// The addresses that are free.
    pub sql_listen: &'a SqlListen,
    /// Who owns Postgres' files.
    pub run_user: RunUser,
    /// Postgres' settings.
    pub conf_file: &'a ConfFile,
    /// Where clients wait until Postgres serves, and who lets them in then.
    pub clients: Option<&'a (ClientSocket, Gate)>,
    /// For the log.
    pub data_dir: &'a DataDir,
    /// Where progress shows.
    pub board: &'a Board,
    /// The proposer.
    pub reign: &'a Reign,
    /// The fresh folder.
    pub life: &'a Life,
    /// Whether PostgreSQL's WAL may have reached the safekeepers. Until then, killing it loses nothing.
    pub sends_wal: Cell<bool>,
}

/// A Postgres that was started, and waits for its folder.
struct Loaded {
    pipe: StartPipe,
    at: Instant,
    /// Where its part of the log begins.
    log_start: u64,
}

/// A Postgres that has its folder, and waits for its WAL.
struct Waiting<'a> {
    started: &'a mut Postmaster,
    manifest: Manifest,
    plan: StartPlan,
    fork: Fork,
    limit: SlotLimit,
    loaded: Loaded,
}

impl Starter<'_> {
    /// Starts Postgres into `postmaster`; returns when clients can connect. The end of the reign shows elsewhere: then
    /// this waits for ever and is dropped.
    pub async fn start(&self, postmaster: &mut Option<Postmaster>) -> anyhow::Result<Manifest> {
        self.board.phase(State::Electing, "election");
        let loaded = self.load(postmaster)?;
        let victory = self.election().await?;
        tracing::info!(term = %victory.term, start_lsn = %victory.start_lsn, donor = %victory.donor, "elected");
        self.board.update(|shown| {
            shown.term = Some(victory.term);
            shown.start_lsn = Some(victory.start_lsn);
        });

        self.board.phase(State::Basebackup, "basebackup");
        let segment_size_bytes = u64::from(victory.wal_segment_size_bytes);
        let local = LocalWal::new(self.life.wal_dir.clone(), segment_size_bytes, self.run_user)
            .context("could not create a directory for WAL")?;
        // The segment in which the term starts is nearly always the one that is needed. It comes beside the basebackup,
        // and beside the part of Postgres' start that needs no WAL.
        let segment_start = victory.start_lsn.segment_start(segment_size_bytes);
        let copied = self.copy_wal(&victory, segment_start, victory.start_lsn, &local);
        let prepared = self.prepare_folder(&victory, &local, loaded, postmaster);
        let (waiting, ()) = tokio::select! {
            both = async { tokio::try_join!(prepared, copied.map(Ok)) } => both?,
            () = self.start_stays_uncommitted() => return Err(StartOver(victory).into()),
        };

        let Waiting { started, manifest, plan, fork, limit, loaded: Loaded { pipe, log_start, .. } } = waiting;
        let slots_from = self.copy_older_wal(&victory, plan.checkpoint_lsn, &limit, &local).await?;
        local.install(&self.life.pgdata.join("pg_wal")).context("could not move WAL into the data directory")?;
        if let Some(from) = slots_from {
            let (pgdata, owner) = (self.life.pgdata.clone(), self.run_user);
            let version = ControlFile::parse(&plan.control_file)?.version;
            let restore = move || slots::restore_mappings(&pgdata, version, from, &limit, owner);
            ogel_service::task::spawn_blocking(restore).await?.context("could not prepare the replication slots")?;
        }
        self.write_own_slot(&plan)?;

        self.board.phase(State::Starting, "postgres start");
        pipe.announce_wal();
        started
            .wait_ready(READY_WITHIN + unlogged_archive::extraction_limit(&self.life.pgdata))
            .await
            .map_err(|error| explain(self.data_dir, self.config, error, log_start))?;
        basebackup::check_slru_support(&self.life.pgdata)?;
        // The proposer would try for ever to connect to one that has died.
        let pid = started.pid();
        tokio::select! {
            opened = self.let_clients_in(pid, &plan, &fork, log_start) => opened.map(|()| manifest),
            status = started.wait() => {
                let error = anyhow!(ExitedAtStartup(status?));
                Err(explain(self.data_dir, self.config, error, log_start))
            }
        }
    }

    /// Fetches the basebackup, completes all of the folder but WAL and slots, and has Postgres go on.
    async fn prepare_folder<'p>(
        &self,
        victory: &Victory,
        local: &LocalWal,
        mut loaded: Loaded,
        postmaster: &'p mut Option<Postmaster>,
    ) -> anyhow::Result<Waiting<'p>> {
        let manifest = self.basebackup(victory).await?;
        manifest.check_version(self.config)?;
        let segment_size_bytes = u64::from(victory.wal_segment_size_bytes);
        ensure!(
            (manifest.system_identifier, manifest.wal_segment_size) == (victory.system_identifier, segment_size_bytes),
            "the pageserver has system identifier {} and WAL segments of {} bytes for this timeline, but the \
             safekeepers have {} and {segment_size_bytes}: they belong to different clusters; check --safekeepers \
             and --pageserver",
            manifest.system_identifier,
            manifest.wal_segment_size,
            victory.system_identifier
        );

        self.board.phase(State::Starting, "start checkpoint");
        let control_path = self.life.pgdata.join("global/pg_control");
        let control = fs::read(&control_path).context("could not read pg_control of the base backup")?;
        let plan = start_checkpoint::plan(&manifest, &control, now_s())?;
        let mut limit = self.slot_limit(manifest.lsn, segment_size_bytes)?;
        if slots::lack_room(&self.life.pgdata, &limit) {
            // An earlier life may still take it.
            self.data_dir.tidy().await;
            limit = self.slot_limit(manifest.lsn, segment_size_bytes)?;
            slots::check_room_for_archives(&self.life.pgdata, &limit)?;
        }
        self.adopt_cache(&manifest, victory, &control);
        if !plan.append.is_empty() {
            self.reign.append(manifest.lsn, plan.append.clone());
            local.write(manifest.lsn, &plan.append).context("could not write the startup checkpoint to pg_wal")?;
        }
        fs::write(&control_path, &plan.control_file).context("could not update pg_control")?;
        redaction::redact_files(&self.life.pgdata, &self.config.pg_settings)
            .context("could not remove saved statements from the copy")?;
        let fork = Fork::prepare(&self.life.pgdata, &manifest, &self.config.pg_settings, self.run_user)
            .context("could not pause inherited jobs")?;
        write_settings(
            &self.life.pgdata,
            (self.config, self.conf_file, self.data_dir),
            self.run_user,
            manifest.logical_size_bytes,
        )?;

        self.board.phase(State::Starting, "wal prefix");
        if let Some(stale) = postmaster.as_mut().filter(|early| loaded.at.elapsed() > LOADED_FOR || early.has_ended()) {
            drop(loaded);
            stale.stop_immediately().await?;
            loaded = self.load(postmaster)?;
        }
        let late_settings = settings::of_term(victory.term, victory.start_lsn).into_iter().chain(fork.setting());
        loaded.pipe.announce_folder(&late_settings.collect::<Vec<_>>());
        let started = postmaster.as_mut().context("PostgreSQL was not started")?;
        self.board.update(|shown| shown.pid = Some(started.pid()));
        Ok(Waiting { started, manifest, plan, fork, limit, loaded })
    }

    pub(super) fn kept_cache(&self) -> Option<KeptCache<'_>> {
        let directory = self.config.kept_cache_dir.as_ref()?;
        Some(KeptCache { directory, pgdata: &self.life.pgdata, run_user: self.run_user })
    }

    fn adopt_cache(&self, manifest: &Manifest, victory: &Victory, control: &[u8]) {
        let Some(cache) = self.kept_cache() else { return };
        if let Err(error) = cache.adopt(manifest, victory, control) {
            tracing::warn!(error = format!("{error:#}"), "could not adopt the kept file cache; starting without it");
        }
        if is_cache_directory(cache.directory)
            && let Err(error) = self.data_dir.discard(cache.directory)
        {
            tracing::warn!(%error, "could not delete the outdated file cache");
        }
    }

    /// Copies the WAL in front of the last segment that the checkpoint and the slots need. Returns from where on the
    /// slots do.
    async fn copy_older_wal(
        &self,
        victory: &Victory,
        checkpoint_lsn: Lsn,
        limit: &SlotLimit,
        local: &LocalWal,
    ) -> anyhow::Result<Option<Lsn>> {
        let start = |lsn: Lsn| lsn.segment_start(limit.segment_size_bytes);
        loop {
            let slots_from = slots::restore(&self.life.pgdata, limit)?.filter(|lsn| *lsn < limit.end);
            let Some(from) = slots_from.filter(|lsn| *lsn < start(checkpoint_lsn)) else {
                self.copy_wal(victory, start(checkpoint_lsn), start(limit.end), local).await;
                return Ok(slots_from);
            };
            if self.copy_wal_unless(local_wal::is_gone, victory, (start(from), start(limit.end)), local).await {
                return Ok(slots_from);
            }
            slots::lose(&self.life.pgdata, from)?;
        }
    }

    fn slot_limit(&self, end: Lsn, segment_size_bytes: u64) -> anyhow::Result<SlotLimit> {
        let free_bytes =
            disk_space::free_bytes(&self.life.pgdata).context("could not determine the free disk space")?;
        let archives = ArchiveWal::read(&self.life.pgdata).context("could not read the positions of archives")?;
        let keep_bytes = settings::slot_wal_keep_bytes(&self.config.pg_settings)?.map(|bytes| {
            bytes.saturating_add(archives.bytes_within(bytes, end).min(end.0).next_multiple_of(segment_size_bytes))
        });
        Ok(SlotLimit { end, segment_size_bytes, keep_bytes, free_bytes })
    }

    /// Connects the proposer to a Postgres that is ready, sets a first password, then opens the gate.
    async fn let_clients_in(
        &self,
        postmaster: i32,
        plan: &StartPlan,
        fork: &Fork,
        log_start: u64,
    ) -> anyhow::Result<()> {
        self.board.phase(State::Starting, "first connection");
        let socket = self.life.socket_path(self.sql_listen.port);
        self.sends_wal.set(true);
        self.reign.attach(socket.clone(), plan.end_lsn);
        let attached = self.reign.wait_for(|state| state.attached.then_some(()));
        let session =
            first_connection::if_needed(&socket, self.config.auth, self.config.password.as_ref(), self.board.clone());
        let (session, attached) = tokio::join!(session, attached);
        if attached.is_err() {
            return std::future::pending().await;
        }
        session.map_err(|error| explain(self.data_dir, self.config, error, log_start))?;
        if self.has_new_limits(plan) {
            // A replica that starts before they are committed has the old ones, and ends its sessions to start anew.
            let committed = self.reign.committed_beyond(plan.end_lsn);
            if tokio::time::timeout(LIMITS_COMMITTED_WITHIN, committed).await.is_err() {
                tracing::warn!(
                    "no safekeeper quorum has acknowledged the initial WAL: reads work, but commits wait; check the \
                     safekeepers"
                );
            }
        }
        if redaction::is_required(&self.config.pg_settings) {
            redaction::redact_catalogs(&socket).await.context("could not remove credentials from the copy")?;
        }
        fork.finish(&socket).await;
        crate::postgres::publishers::prepare(&socket, &self.config.pg_settings).await;
        if let Some((_, gate)) = self.clients {
            gate.open(postmaster)?;
        }
        self.board.update(|shown| shown.socket = Some(socket.clone()));
        ogel_service::task::spawn(missing_extensions::look(socket, self.board.clone()));
        Ok(())
    }

    /// Whether Postgres has begun its WAL with other values of the settings that replicas must follow (H69).
    fn has_new_limits(&self, plan: &StartPlan) -> bool {
        let limits = |file: &[u8]| ControlFile::parse(file).ok().map(|control| control.settings);
        tenant_file::read(&self.life.pgdata.join("global/pg_control"), plan.control_file.len() as u64)
            .is_ok_and(|now| limits(&now) != limits(&plan.control_file))
    }

    /// Waits for ever when there is no quorum, and says so; also when the reign ends, which the caller watches. Fails
    /// when no safekeeper is there, or a majority of them cannot be used as the settings have it.
    async fn election(&self) -> anyhow::Result<Victory> {
        let began = Instant::now();
        loop {
            let won = self.reign.wait_for(|state| state.victory.clone());
            match tokio::time::timeout(ELECTION_PATIENCE, won).await {
                Ok(Ok(victory)) => return Ok(victory),
                Ok(Err(_ended)) => return std::future::pending().await,
                Err(_elapsed) => {}
            }
            let nodes = self.reign.nodes_query().nodes().await;
            let mut told = nodes.iter().filter_map(|node| version_in_refusal(node.error.as_ref()?));
            told.try_for_each(|version| self.config.check_branch_version(version))?;
            let states = nodes.iter().map(|node| match &node.error {
                Some(error) => format!("{}: {error}", node.node),
                None => format!("{}: {}", node.node, node.state.as_str()),
            });
            let states = states.collect::<Vec<_>>().join("; ");
            let unusable = nodes.iter().filter(|node| node.state == NodeState::Unusable).count();
            // One that lacks disk space says so too, but it votes.
            let away = |state| matches!(state, NodeState::Disconnected | NodeState::Greeting | NodeState::Unusable);
            let lost = nodes.iter().all(|node| node.error.is_some() && away(node.state)) || unusable > nodes.len() / 2;
            ensure!(
                !lost || began.elapsed() < REACHABLE_WITHIN,
                "no usable safekeepers in OGEL_SAFEKEEPERS (--safekeepers) ({states}): correct the addresses, or \
                 start the safekeepers"
            );
            self.board.waiting(format!("no quorum of safekeepers has voted yet ({states})"));
        }
    }

    /// Ends when `COMMITTED_WITHIN` has passed without a commit at the start of the term, else never.
    async fn start_stays_uncommitted(&self) {
        let committed = self.reign.wait_for(|state| state.start_committed.then_some(()));
        if tokio::time::timeout(COMMITTED_WITHIN, committed).await.is_ok() {
            std::future::pending().await
        }
    }

    /// Tries until it succeeds: a pageserver that is away or behind is waited for, and the status says so. Fails if the
    /// elected WAL lacks committed WAL. Nothing has been appended by then, so the history has not forked (H140).
    async fn basebackup(&self, victory: &Victory) -> anyhow::Result<Manifest> {
        let mut retry_after = RETRY.min;
        loop {
            let attempt = self.config.pageserver.attempt();
            let request = BasebackupRequest {
                pageserver: self.config.endpoint(&attempt.address),
                tenant: self.config.tenant,
                timeline: self.config.timeline,
                lsn: victory.start_lsn,
                term: victory.term,
            };
            match basebackup::fetch(&request, &attempt, &self.life.pgdata, self.run_user).await {
                Ok(manifest) => {
                    tracing::debug!(lsn = %manifest.lsn, "base backup extracted");
                    return Ok(manifest);
                }
                Err(error) => {
                    if let Some(refusal) = basebackup::outdated_wal(&error) {
                        tokio::time::sleep(FENCED_WITHIN).await;
                        bail!(StartRefused(refusal));
                    }
                    self.board.waiting(format!(
                        "waiting for a base backup at {} from pageserver {}: {error:#}",
                        victory.start_lsn, attempt.address
                    ));
                }
            }
            self.life.empty_pgdata(self.run_user).context("could not empty the data directory before retrying")?;
            retry_after = if attempt.pause(retry_after).await { RETRY.min } else { RETRY.after(retry_after) };
        }
    }

    /// Copies committed WAL. Tries one safekeeper after the other, the donor first, until it succeeds.
    async fn copy_wal(&self, victory: &Victory, begin: Lsn, end: Lsn, local: &LocalWal) {
        self.copy_wal_unless(|_| false, victory, (begin, end), local).await;
    }

    /// The same, but `false` when none has given it and the answer of one `is_final`.
    async fn copy_wal_unless(
        &self,
        is_final: fn(&anyhow::Error) -> bool,
        victory: &Victory,
        (begin, end): (Lsn, Lsn),
        local: &LocalWal,
    ) -> bool {
        if begin >= end {
            return true;
        }
        let mut order: Vec<_> = self.config.safekeepers.iter().collect();
        order.sort_by_key(|safekeeper| safekeeper.node_id != victory.donor);
        let mut retry_after = RETRY.min;
        loop {
            let mut is_hopeless = false;
            for safekeeper in &order {
                let timeline = (self.config.tenant, self.config.timeline);
                match local_wal::copy_from_safekeeper(
                    self.config.endpoint(&safekeeper.address),
                    timeline,
                    (begin, end),
                    local,
                )
                .await
                {
                    Ok(()) => {
                        tracing::debug!(%begin, %end, "WAL copied");
                        return true;
                    }
                    Err(error) if is_final(&error) => is_hopeless = true,
                    Err(error) => self.board.waiting(format!(
                        "waiting for WAL from {begin} to {end} from safekeeper {}: {error:#}",
                        safekeeper.node_id
                    )),
                }
            }
            if is_hopeless {
                return false;
            }
            tokio::time::sleep(retry_after).await;
            retry_after = RETRY.after(retry_after);
        }
    }

    fn write_file(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        self.run_user
            .write_file(&self.life.pgdata.join(name), content)
            .with_context(|| format!("could not write {name}"))
    }

    /// After the users' slots were looked at, whose limits are not for this one.
    fn write_own_slot(&self, plan: &StartPlan) -> anyhow::Result<()> {
        let slots = self.life.pgdata.join("pg_replslot");
        for folder in [slots.clone(), slots.join(slot_file::SLOT_NAME)] {
            if !folder.is_dir() {
                self.run_user.create_dir(&folder).with_context(|| format!("could not create {}", folder.display()))?;
            }
        }
        // The first VACUUM may come before the walsender has heard of replicas (H68). Postgres does not check this one.
        let next_xid = ControlFile::parse(&plan.control_file)?.checkpoint_copy.next_xid;
        let xmin = self.reign.replica_xmin().filter(|xmin| xmin.is_recent_past(next_xid));
        let state =
            slot_file::with_xmin(slot_file::encode(plan.checkpoint_lsn), xmin.map_or(0, |xmin| xmin.full_xid() as u32));
        self.write_file(&format!("pg_replslot/{}/state", slot_file::SLOT_NAME), &state)
    }

    /// Starts Postgres into `postmaster`. It loads its libraries, and waits.
    fn load(&self, postmaster: &mut Option<Postmaster>) -> anyhow::Result<Loaded> {
        let log = self.data_dir.open_log()?;
        let (pipe, awaited) = StartPipe::new().context("could not create a pipe to PostgreSQL")?;
        let arguments = settings::command_line(&LifeSettings {
            tenant: self.config.tenant,
            timeline: self.config.timeline,
            pg_version: self.config.pg_version,
            sql_listen: self.sql_listen,
            socket_dir: Path::new(SOCKET_DIR),
            ext_dir: self.config.ext_dir.as_deref(),
            user: &self.config.pg_settings,
        })?;
        let postmaster = postmaster.insert(Postmaster::spawn(PostmasterSpec {
            pg_prefix: &self.config.pg_prefix,
            pgdata: &self.life.pgdata,
            arguments: &arguments,
            run_user: self.run_user,
            token: self.config.token.current().context("could not read the token")?,
            ticket_secret: self.config.ticket_secret.as_ref(),
            memory_bytes: self.config.limits.memory_bytes,
            clients: self.clients.map(|(socket, _)| socket),
            start_pipe: Some(awaited),
            log,
        })?);
        Ok(Loaded { pipe, at: Instant::now(), log_start: postmaster.log_start })
    }
}

/// The timeline's version, which a safekeeper names when it refuses a proposer of another one.
fn version_in_refusal(refusal: &str) -> Option<PgMajor> {
    let (_, behind) = refusal.split_once("this timeline was made by ")?;
    behind.split_whitespace().next()?.parse().ok().map(PgMajor::of_num)
}

/// Writes the files with the settings of a life.
pub(crate) fn write_settings(
    pgdata: &Path,
    (config, conf_file, data_dir): (&Config, &ConfFile, &DataDir),
    owner: RunUser,
    database_bytes: Option<u64>,
) -> anyhow::Result<()> {
    conf_file.begin(pgdata.to_owned(), data_dir.soon_free_bytes(), database_bytes)?;
    let tls_rules = crate::postgres::tls::prepare(pgdata, owner, &config.sql_listen)?;
    let hba = tls_rules.to_owned() + &settings::pg_hba_conf(config.auth);
    // Without the last one, each process would say at each reload that it is missing.
    for (name, content) in [("pg_hba.conf", hba.as_str()), ("pg_ident.conf", ""), ("postgresql.auto.conf", "")] {
        owner.write_file(&pgdata.join(name), content.as_bytes()).with_context(|| format!("could not write {name}"))?;
    }
    Ok(())
}

/// What Postgres itself has said about it is worth more than that it failed.
pub(crate) fn explain(data_dir: &DataDir, config: &Config, error: anyhow::Error, log_start: u64) -> anyhow::Error {
    let (path, tail) = (data_dir.log_path(), data_dir.log_tail(log_start));
    let message = match not_started::cause(&tail, &config.pg_settings) {
        Some(cause) => {
            tracing::error!(error = format!("{error:#}"), log = %path.display(), tail, "could not start PostgreSQL");
            cause
        }
        None => format!("{error:#}; last lines of the log {}: {tail}", path.display()),
    };
    let exit = error.downcast_ref::<ExitedAtStartup>();
    let failure = exit.and_then(|exit| StartFailure::parse(&data_dir.log_since(log_start), exit.to_string()));
    NotStarted { message, failure }.into()
}

pub(crate) fn now_s() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_secs()).unwrap_or(i64::MAX)
}
