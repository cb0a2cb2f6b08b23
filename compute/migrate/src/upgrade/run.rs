//! The process of an upgrade: its steps in order, and its end.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, BufRead},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail};
use compute::{
    config::endpoint,
    life::stop::{Stop, StopMode},
    postgres::{SUPERUSER, postmaster, processes},
};
use ogel_api::{
    copies::DISPOSABLE,
    storage::upgrade::{Description, Import},
    upgrade::{Timed, Upgraded},
};
use ogel_service::auth::TokenSource;

use super::{
    failpoints,
    folder::{self, Folder, NEW, OLD},
    hollow::Hollow,
    import,
    job::{Answer, Job, Postgres, Refusal},
    programs::{self, Alike},
    report, restore,
    server::{self, Server},
    shared, slots,
    survey::Survey,
};
use crate::export::{pageservers::Pageservers, source::Source};

/// Does the job that standard input has. Must be called on the main thread. Blocks.
pub fn run() -> Answer {
    let outcome = (|| {
        let mut line = String::new();
        io::stdin().lock().read_line(&mut line)?;
        let job: Job = serde_json::from_str(&line)
            .context("could not parse the upgrade job (this command is used internally by the compute host)")?;
        processes::adopt_orphans().context("could not become the subreaper of pg_upgrade's servers")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let outcome = runtime.block_on(until_cancelled(&job));
        // A thread that packs may wait for a file for ever.
        runtime.shutdown_background();
        outcome
    })();
    outcome.map_err(|error: anyhow::Error| format!("{error:#}"))
}

async fn until_cancelled(job: &Job) -> anyhow::Result<Upgraded> {
    let stop = Stop::on_signals()?;
    let asks = stop.clone();
    std::thread::spawn(move || {
        let _ends_either_way = io::copy(&mut io::stdin(), &mut io::sink());
        asks.ask(StopMode::Fast);
    });
    let token = job.spec.token.clone().map_or(TokenSource::None, TokenSource::Text);
    let pageservers = Pageservers::new(vec![job.pageserver.clone()], token.clone());
    let source = Arc::new(Source::new(pageservers, job.spec.tenant, job.spec.ancestor)?);
    let folder = Folder::create(&job.folder, job.user())
        .context("could not create the upgrade's working directory on the host")?;
    let mut upgrade = Upgrade { job, folder, token, answer: Upgraded::default(), step_began: Instant::now() };
    let outcome = tokio::select! {
        outcome = upgrade.run(&source) => outcome,
        never = source.renew_lease() => match never {},
        () = stop.wait(StopMode::Fast) => Err(anyhow!("the upgrade was cancelled")),
    };
    let (removed, ()) = tokio::join!(folder::remove(&job.folder), source.leave(Duration::ZERO));
    if let Err(error) = removed {
        eprintln!("upgrade: could not remove temporary files, which the host will remove later: {error:#}");
    }
    match outcome.map_err(anyhow::Error::downcast) {
        Ok(()) => Ok(upgrade.answer),
        Err(Ok(Refusal(reason))) => Ok(Upgraded { refusal: Some(reason), ..upgrade.answer }),
        Err(Err(error)) => Err(error),
    }
}

struct Upgrade<'a> {
    job: &'a Job,
    folder: Folder,
    token: TokenSource,
    /// What is known so far: a refusal comes with it, too.
    answer: Upgraded,
    step_began: Instant,
}

impl Upgrade<'_> {
    async fn run(&mut self, source: &Arc<Source>) -> anyhow::Result<()> {
        let job = self.job;
        let mut hollow = Hollow::begin(source, job.spec.lsn, self.folder.hollow()).await?;
        self.answer.ancestor_lsn = hollow.manifest.lsn;
        self.answer.logical_slots = hollow.logical_slots().to_vec();
        // Consumers stay with the branch during a trial upgrade.
        let kept_slots = if job.spec.settings.contains_key(DISPOSABLE) { Vec::new() } else { hollow.usable_slots() };
        self.answer.logical_slots.retain(|name| !kept_slots.iter().any(|slot| slot.name == *name));
        let (from, to) = (hollow.manifest.pg_version_num / 10_000, job.spec.pg_version);
        if from >= to {
            bail!(Refusal(format!("cannot upgrade from PostgreSQL {from} to {to}: the target version must be newer")));
        }
        let (old, new) = (job.postgres(from)?, job.postgres(to)?);
        self.end_step("basebackup");
        self.reach(failpoints::HOLLOW_FOLDER).await;

        let survey = self.make_folders(source, &mut hollow, (old, new)).await?;
        self.answer.read_bytes = hollow.read_bytes;
        self.end_step("catalogs");
        self.reach(failpoints::NEW_FOLDER).await;

        self.run_pg_upgrade((old, new), &survey).await?;
        self.end_step("pg_upgrade");

        let wal_level = if kept_slots.is_empty() { "replica" } else { "logical" };
        let server = Server::start(job, &self.folder, NEW, new, wal_level).await?;
        let restored = restore::restore(&server, &survey).await?;
        for slot in &kept_slots {
            slots::check_caught_up(job, &self.token, &hollow.manifest, slot).await?;
            slots::create(&server, &survey.databases, slot).await?;
        }
        server.stop().await?;
        let shared = shared::to_share(&survey.relations, &restored.relations, &hollow.stored)?;
        self.answer.shared_relations = shared.values().map(BTreeSet::len).sum::<usize>() as u64;
        self.end_step("check");
        self.reach(failpoints::RESTORED).await;

        let (tenant, ancestor) = (job.spec.tenant, job.spec.ancestor);
        let import = Import { tenant, ancestor, lsn: hollow.manifest.lsn, timeline: job.timeline };
        let description = Description { pg_version_num: restored.pg_version_num, shared };
        import::send(endpoint(&job.pageserver, &self.token), import, &self.folder, &description).await?;
        self.end_step("import");
        self.reach(failpoints::IMPORTED).await;
        Ok(())
    }

    /// Both folders, ready for `pg_upgrade`.
    async fn make_folders(
        &self,
        source: &Arc<Source>,
        hollow: &mut Hollow,
        (old, new): (&Postgres, &Postgres),
    ) -> anyhow::Result<Survey> {
        let (job, folder, relations) = (self.job, &self.folder, hollow.stored.len());
        let usual = Alike { superuser: SUPERUSER, wal_segment_size: hollow.manifest.wal_segment_size };
        let surveyed = async {
            hollow.fill(source).await?;
            folder
                .hand_over()
                .context("could not change the owner of the temporary data directory to the tenant's user")?;
            server::configure(job, folder, OLD, old, relations)?;
            let server = Server::start(job, folder, OLD, old, "replica").await?;
            let survey = Survey::take(&server).await?;
            self.reach(failpoints::SURVEYED).await;
            server.stop().await.map(|()| survey)
        };
        let ((), survey) = tokio::try_join!(programs::initdb(job, folder, new, usual), surveyed)?;
        if survey.superuser != usual.superuser {
            folder.user.with_its_rights(|| fs::remove_dir_all(folder.work().join(NEW)))?;
            programs::initdb(job, folder, new, Alike { superuser: &survey.superuser, ..usual }).await?;
        }
        server::configure(job, folder, NEW, new, relations)?;
        self.remove_unlogged_files(&survey)?;
        Ok(survey)
    }

    /// The basebackup has brought the files of unlogged relations. They are shared like all others.
    fn remove_unlogged_files(&self, survey: &Survey) -> io::Result<()> {
        let base = self.folder.work().join(OLD).join("base");
        let files = survey.relations.iter().map(|relation| relation.file);
        let mut paths =
            files.flat_map(|file| ["", "_init"].map(|end| format!("{}/{}{end}", file.database, file.number)));
        self.folder.user.with_its_rights(|| {
            paths.try_for_each(|path| match fs::remove_file(base.join(path)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            })
        })
    }

    async fn run_pg_upgrade(&mut self, versions: (&Postgres, &Postgres), survey: &Survey) -> anyhow::Result<()> {
        let in_the_middle = async {
            if failpoints::is_set(&self.job.failpoint_file, failpoints::PG_UPGRADE) {
                while !postmaster::is_ready(&self.folder.work().join(NEW)) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                self.reach(failpoints::PG_UPGRADE).await;
            }
        };
        let (ended, ()) =
            tokio::join!(programs::pg_upgrade(self.job, &self.folder, versions, &survey.superuser), in_the_middle);
        let (status, printed) = ended?;
        self.answer.files = report::files(&self.folder, &printed);
        self.answer.report = printed;
        if status.success() {
            return Ok(());
        }
        let Upgraded { report: printed, files, .. } = &self.answer;
        let cause = report::cause(printed, files).unwrap_or_else(|| postmaster::describe(status));
        if status.code().is_none() || report::is_passing(printed, files) {
            bail!("pg_upgrade failed on this host: {cause}");
        }
        bail!(Refusal(format!("pg_upgrade rejected the database ({cause}); see its report for the required changes")))
    }

    fn end_step(&mut self, step: &str) {
        let ms = std::mem::replace(&mut self.step_began, Instant::now()).elapsed().as_millis() as u64;
        self.answer.steps.push(Timed { step: step.to_owned(), ms });
    }

    async fn reach(&self, failpoint: &str) {
        failpoints::reach(&self.job.failpoint_file, failpoint).await;
    }
}
