//! The copier as a service: a copy every so often, and a port that tells how old the newest one is.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use axum::Json;
use ogel_service::{
    Shutdown,
    health::{Job, JobBacklog},
    http::{
        Readiness, base_routes,
        described::{Routes, get},
        serve,
    },
    listen,
    metrics::{metrics::gauge::Gauge, registry::Registry},
};
use ogel_storage_api::restore::NO_WRITES;
use pageserver::keyspace::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};
use utoipa::ToSchema;

use super::{
    CopyArgs,
    copier::{Change, Copier},
    prune::prune,
    rollback::Rollback,
    safekeepers::OverHttp,
    sizes::{self, RepositorySizes},
    writers::{self, Writers},
};

/// The first pause after a copy that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Between two looks for the marker of a takeover, unless copies are made more often.
const MARKER_INTERVAL: Duration = Duration::from_secs(5);
/// Between two checks for a manual or a lost backup.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);
/// The copier is ready after its first look for the marker, or after this time.
const FIRST_LOOK_PATIENCE: Duration = Duration::from_secs(5);
/// Stopped safekeepers hear their proposers out, so the last copy comes a moment later, and may have to be repeated.
const LAST_COPY_PAUSES_S: [u64; 3] = [2, 3, 10];
/// A copy is stale when it is so many intervals old.
const STALE_INTERVALS: u64 = 3;
/// Problems of a copy that are told one by one.
const PROBLEMS_TOLD: usize = 3;

// These are not critical, because `Status::troubles` reports a backup that is too old or incomplete.
const BACKUP: Job = Job::routine("backup", "could not make a backup");
const BACKUP_WATCH: Job = Job::routine("backup_watch", "could not check the backup repository for changes");
const PRUNING: Job = Job::routine("pruning", "could not prune old backups");
const REPAIR: Job = Job::routine("store_repair", "could not repair the object store from the backups");
const SIZES: Job = Job::routine("backup_sizes", "could not measure the size of the backup repository");
const FAILOVER_WATCH: Job = Job::routine("failover_watch", "could not check for a failover to another cluster");

/// Settings of automatic pruning.
#[derive(Clone, Copy)]
pub struct Pruning {
    /// 0 disables it.
    pub every_s: u32,
    pub keep_days: u32,
}

/// `GET /v1/status`
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub struct Status {
    /// Address of the backup repository.
    pub store: String,
    /// Interval between backups, in seconds.
    pub every_s: u64,
    /// When the newest completed backup started (RFC 3339).
    pub newest_copy_at: Option<String>,
    /// Seconds since then.
    pub age_s: Option<u64>,
    /// Whether the store has refused a deletion; null while that is not known.
    pub is_locked: Option<bool>,
    /// Whether `OGEL_SECOND_ALLOW_UNLOCKED` is set.
    pub allows_unlocked: bool,
    /// Why the last backup or lock check failed.
    pub failure: Option<String>,
    /// What is missing from the newest backup.
    pub lacks: Vec<String>,
    /// `OGEL_STOP_WITHOUT_COPY_S`, if it is set.
    pub stop_without_copy_s: Option<u64>,
    /// After a failover, the new primary cluster and what to do.
    pub taken_over: Option<String>,
    /// Whether a majority of the safekeepers has been stopped because of that.
    pub has_stopped_writers: bool,
    /// Whether the newest backup has every commit of the stopped cluster.
    pub is_final: bool,
    /// When automatic pruning last succeeded (RFC 3339).
    pub pruned_at: Option<String>,
    /// Why the last automatic pruning failed.
    pub prune_failure: Option<String>,
    /// Problems that need attention; empty when healthy.
    pub troubles: Vec<String>,
    /// The detected rollbacks of the cluster's object store, oldest first.
    pub rollbacks: Vec<Rollback>,
    /// What needs attention although backups succeed, such as a recent rollback.
    pub warnings: Vec<String>,
}

impl Status {
    /// With age and troubles as of `now`.
    pub fn judged(mut self, now: Timestamp) -> Status {
        let newest = self.newest_copy_at.as_ref().and_then(|text| text.parse::<Timestamp>().ok());
        self.age_s = newest.map(|newest| u64::try_from((now.0 - newest.0) / 1_000_000).unwrap_or(0));
        self.troubles.extend(self.of_writers());
        let store = &self.store;
        let why = self
            .failure
            .as_ref()
            .map_or("a backup is in progress".into(), |failure| format!("the last attempt failed: {failure}"));
        match self.age_s {
            None => self.troubles.push(format!("no complete backup was found in the backup repository {store}; {why}")),
            Some(age_s) if age_s > STALE_INTERVALS * self.every_s => self.troubles.push(format!(
                "the newest complete backup in the backup repository {store} is {age_s} s old, but the backup \
                 interval is {} s; {why}",
                self.every_s
            )),
            Some(_) => {}
        }
        match self.is_locked {
            _ if self.allows_unlocked => {}
            Some(false) => self.troubles.push(super::unlocked(store)),
            None if self.troubles.is_empty() => {
                self.troubles
                    .push(format!("could not determine whether the backup repository {store} is locked; {why}"));
            }
            _ => {}
        }
        self.troubles.extend(self.prune_failure.iter().map(|failure| format!("could not prune {store}: {failure}")));
        let lacks = self.lacks.iter().take(PROBLEMS_TOLD);
        self.troubles.extend(lacks.map(|lack| format!("the newest backup is incomplete: {lack}")));
        self
    }

    fn of_writers(&self) -> Option<String> {
        match (&self.taken_over, self.stop_without_copy_s) {
            (Some(reason), _) if self.has_stopped_writers => Some(format!("{NO_WRITES}: {reason}")),
            (Some(reason), _) => Some(format!(
                "stop this cluster now, because writes could not be disabled on a majority of its safekeepers: \
                 {reason}"
            )),
            (None, Some(limit_s)) if limit_s <= self.every_s => Some(format!(
                "commits wait before each backup, because OGEL_STOP_WITHOUT_COPY_S ({limit_s}) is not greater than \
                 OGEL_SECOND_EVERY_S ({}): set it to three times the interval",
                self.every_s
            )),
            (None, _) => None,
        }
    }

    fn note(&mut self, copier: &Copier<OverHttp>) {
        self.newest_copy_at = copier.newest.as_ref().map(|copy| copy.began_at.clone());
        self.lacks = copier.newest.as_ref().map(|copy| copy.problems.clone()).unwrap_or_default();
        (self.rollbacks, self.warnings) = (copier.rollbacks.clone(), copier.warnings(Timestamp::now()));
        let is_locked = copier.lock.clone().and_then(Result::ok);
        if is_locked == Some(false) && self.is_locked != is_locked && !self.allows_unlocked {
            tracing::error!("{}", super::unlocked(&self.store));
        }
        self.is_locked = is_locked;
    }
}

/// Runs until it is told to stop. Settings that are wrong end nothing: the status says so, where somebody looks.
pub async fn run(args: &CopyArgs, (listen_http, every_s): (&str, u64), pruning: Pruning) -> anyhow::Result<()> {
    let shutdown = Shutdown::on_signals().context("could not install signal handlers")?;
    let listener = listen::bind(listen_http).await?;
    let store = args.second.second_remote.clone().unwrap_or_default();
    let stop_without_copy_s = Some(args.stop_without_copy_s.into()).filter(|seconds| *seconds > 0);
    let status = Arc::new(Mutex::new(Status {
        store,
        every_s,
        stop_without_copy_s,
        allows_unlocked: args.allow_unlocked,
        ..Status::default()
    }));
    let (mut registry, age, troubles) = (Registry::default(), Gauge::<i64>::default(), Gauge::<i64>::default());
    registry.register(
        "copier_newest_copy_age_seconds",
        "Age of the newest complete backup; -1 if there is none",
        age.clone(),
    );
    registry.register(
        "copier_troubles",
        "Number of backup problems, such as a stale or incomplete backup or an unlocked repository",
        troubles.clone(),
    );
    let (readiness, told) = (Readiness::starting(), status.clone());
    let (has_looked, ready) = (Notify::new(), readiness.clone());
    let tell = move || {
        let status = told.lock().clone().judged(Timestamp::now());
        async move { Json(status) }
    };
    let own = Routes::default().at("/v1/status", get("Get the age of the newest backup and any problems.", tell));
    let sizes = Arc::new(Mutex::new(RepositorySizes::default()));
    let last_sizes = sizes.clone();
    let report_sizes = move || std::future::ready(Json(last_sizes.lock().clone()));
    let own = own.at("/v1/sizes", get("Get the size of the backup repository by tenant.", report_sizes));
    let own = own.merge(ogel_diagnostics::release::route());
    let router = base_routes(readiness, Arc::new(registry)).merge(own).into_router("OgelBase copier");
    let measure = async {
        // `ogel up` waits for this before it starts a compute (H98).
        let _or_the_store_is_away = timeout(FIRST_LOOK_PATIENCE, has_looked.notified()).await;
        ready.set_ready();
        loop {
            let now = status.lock().clone().judged(Timestamp::now());
            age.set(now.age_s.map_or(-1, u64::cast_signed));
            BACKUP.set_backlog(JobBacklog { age_s: now.age_s, ..JobBacklog::default() });
            troubles.set(now.troubles.len() as i64);
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        served = serve(listener, router, shutdown.clone()) => served?,
        () = work(args, Duration::from_secs(every_s), pruning, (&status, &sizes), &has_looked) => {}
        () = measure => {}
    }
    shutdown.result()
}

async fn work(
    args: &CopyArgs,
    every: Duration,
    pruning: Pruning,
    (status, sizes): (&Mutex<Status>, &Mutex<RepositorySizes>),
    has_looked: &Notify,
) {
    let (copier, writers) = loop {
        match args.open() {
            Ok(opened) => break opened,
            Err(error) => {
                tracing::error!("could not start backups: {error:#}");
                BACKUP.fail("", &error);
                status.lock().failure = Some(format!("{error:#}"));
                has_looked.notify_one();
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    let copy_now = Notify::new();
    tokio::join!(
        copy_for_ever(copier, &writers, every, (status, &copy_now)),
        watch_for_marker(&writers, every.min(MARKER_INTERVAL), (status, &copy_now), has_looked),
        prune_periodically(&writers, pruning, status),
        repair_periodically(&writers, every),
        measure_after_backups(&writers, status, sizes),
    );
}

async fn measure_after_backups(writers: &Writers, status: &Mutex<Status>, sizes: &Mutex<RepositorySizes>) {
    let mut measured_backup = None;
    loop {
        while status.lock().newest_copy_at == measured_backup {
            sleep(Duration::from_secs(1)).await;
        }
        measured_backup.clone_from(&status.lock().newest_copy_at);
        let result = sizes::measure(&writers.second).await;
        SIZES.report("", &result);
        match result {
            Ok((measured, pause)) => {
                *sizes.lock() = measured;
                sleep(pause).await;
            }
            Err(error) => sizes.lock().error = Some(format!("could not list the backup repository: {error}")),
        }
    }
}

async fn repair_periodically(writers: &Writers, every: Duration) {
    loop {
        sleep(every).await;
        let result = super::scrubber::repair_reported(&writers.first, &writers.second).await;
        REPAIR.report("", &result);
        if let Err(error) = result {
            tracing::error!("could not repair the object store from the backups: {error:#}");
        }
    }
}

async fn prune_periodically(writers: &Writers, Pruning { every_s, keep_days }: Pruning, status: &Mutex<Status>) {
    if every_s == 0 {
        return;
    }
    // While new backups fail or are incomplete, an old one may be the last that can be restored.
    let is_safe =
        |status: &Status| status.newest_copy_at.is_some() && status.lacks.is_empty() && status.failure.is_none();
    loop {
        while !is_safe(&status.lock()) {
            sleep(Duration::from_secs(1)).await;
        }
        let failure = match prune(&writers.second, keep_days, Timestamp::now(), false).await {
            Ok(pruned) => {
                tracing::info!(pruned.copies, pruned.objects, pruned.bytes, "pruned old backups");
                pruned.problems.into_iter().next()
            }
            Err(error) => Some(format!("{error:#}")),
        };
        match &failure {
            Some(failure) => tracing::error!("could not prune old backups: {failure}"),
            None => status.lock().pruned_at = Some(Timestamp::now().to_string()),
        }
        PRUNING.report("", &failure.as_ref().map_or(Ok(()), Err));
        status.lock().prune_failure = failure;
        sleep(Duration::from_secs(every_s.into())).await;
    }
}

/// It runs beside the copies, of which one may take hours or hang. Safekeepers are told again and again: one may have
/// been away, or have got a new disk.
async fn watch_for_marker(
    writers: &Writers,
    interval: Duration,
    (status, copy_now): (&Mutex<Status>, &Notify),
    has_looked: &Notify,
) {
    let mut last_copy_pauses_s = LAST_COPY_PAUSES_S.into_iter();
    loop {
        let marker = writers.marker().await;
        FAILOVER_WATCH.report("", &marker);
        match marker {
            Ok(Some(marker)) => {
                let (has_stopped, reason) =
                    (writers.stop(&marker).await, writers::reason(&marker, writers.second.url()));
                let mut status = status.lock();
                if status.taken_over.is_none() {
                    tracing::error!("{NO_WRITES}: {reason}");
                    // That of an earlier stop does not count: the cluster may have written since.
                    status.is_final = false;
                }
                (status.taken_over, status.has_stopped_writers) = (Some(reason), has_stopped);
            }
            Ok(None) => {
                let mut status = status.lock();
                (status.taken_over, status.has_stopped_writers) = (None, false);
                last_copy_pauses_s = LAST_COPY_PAUSES_S.into_iter();
            }
            // The copies fail for the same reason, and say it.
            Err(error) => tracing::debug!("could not check for a failover to another cluster: {error:#}"),
        }
        has_looked.notify_one();
        let Status { has_stopped_writers, is_final, .. } = *status.lock();
        match (has_stopped_writers && !is_final).then(|| last_copy_pauses_s.next()).flatten() {
            Some(pause_s) => {
                sleep(Duration::from_secs(pause_s)).await;
                if !status.lock().is_final {
                    copy_now.notify_one();
                }
            }
            None => sleep(interval).await,
        }
    }
}

async fn copy_for_ever(
    mut copier: Copier<OverHttp>,
    writers: &Writers,
    every: Duration,
    (status, copy_now): (&Mutex<Status>, &Notify),
) {
    let mut pause = RETRY_PAUSE;
    loop {
        let began = Instant::now();
        let made = async {
            match writers.stops_after_s {
                Some(_) => copier.stops_after_s = writers.bound().await,
                None => writers.unbind().await,
            }
            copier.prepare().await?;
            status.lock().note(&copier);
            let made = copier.finish(false).await?;
            if made.problems.is_empty() {
                writers.extend(&made.began_at).await?;
            }
            anyhow::Ok(made)
        };
        let made = made.await;
        BACKUP.report("", &made);
        // The checks may not run again before the next backup, which reports the same failures.
        BACKUP_WATCH.succeed("");
        match &made {
            Ok(made) => {
                made.problems.iter().for_each(|problem| tracing::warn!(problem, "the backup is incomplete"));
                made.repaired.iter().for_each(|key| tracing::warn!(key, "replaced a corrupt or missing object"));
                made.lost_in_earlier.iter().for_each(|key| tracing::warn!(key, "earlier backups have lost an object"));
                tracing::info!(made.timelines, made.new.objects, made.new.bytes, "backup completed");
            }
            Err(error) => tracing::error!("backup failed: {error:#}"),
        }
        // What is wrong may pass in a moment. If it does not, listings must not become a bill.
        let is_whole = made.as_ref().is_ok_and(|made| made.problems.is_empty());
        let next = began + if is_whole { every } else { every.min(pause) };
        pause = if is_whole { RETRY_PAUSE } else { every.min(2 * pause) };
        status.lock().note(&copier);
        status.lock().is_final = made.as_ref().is_ok_and(|made| made.is_final);
        let unknown_lock = copier.lock.clone().and_then(Result::err);
        status.lock().failure = made.err().map(|error| format!("{error:#}")).or(unknown_lock);
        tokio::select! {
            _ = timeout_at(next, copy_now.notified()) => {}
            () = watch_repository(&mut copier, status) => {}
        }
    }
}

/// Keeps the status current when `ogel backup create` runs between the scheduled backups. Returns if the repository
/// has lost its latest backup, so that the next one is due.
async fn watch_repository(copier: &mut Copier<OverHttp>, status: &Mutex<Status>) {
    loop {
        sleep(WATCH_INTERVAL).await;
        let found = copier.find_change().await;
        BACKUP_WATCH.report("", &found);
        match found {
            Ok(Some(Change::Added(backup))) => {
                let mut status = status.lock();
                (status.newest_copy_at, status.lacks) = (Some(backup.began_at), backup.problems);
            }
            Ok(Some(Change::Lost)) => {
                copier.newest = None;
                return status.lock().note(copier);
            }
            Ok(None) | Err(_) => {}
        }
    }
}
