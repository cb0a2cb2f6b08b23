//! Imports a running server.
//!
//! The job copies the tables under the snapshot of a new replication slot, and then lets PostgreSQL's apply worker
//! replicate from that slot. After an interruption the snapshot is lost, so PostgreSQL copies the unfinished tables.
//!
//! - `source`: connections to the source, and `pg_dump`.
//! - `preflight`: read-only checks.
//! - `tables`, `copy`: the tables, and the parallel copy.
//! - `publication`: all changes to the source, and their removal.
//! - `subscription`: replication into the target.
//! - `watch`: the WAL that the slot retains, and schema changes.
//! - `cutover`, `way_back`: the switch to the target.
//! - `state`: what survives an interruption.

mod copy;
mod cutover;
mod preflight;
mod publication;
mod source;
mod state;
mod subscription;
mod tables;
mod watch;
mod way_back;

use std::{thread, time::Duration};

use anyhow::Context;
use ogel_import_api::{
    ImportState,
    job::{ImportGoal, Job},
};

use crate::{
    report::Report,
    restore::{Restore, concerns_privileges},
    sql::statement::Statement,
    target::Target,
    wire::{self, Connection},
};
use source::Source;
use state::{Stage, State};
use tables::Table;

const FOREIGN_KEY_VIOLATION: &str = "23503";

struct Migration<'a> {
    source: &'a Source<'a>,
    target: &'a Target<'a>,
    report: &'a Report,
    state: State,
    /// A session on the source for everything except table data.
    control: Connection,
}

pub fn run(job: &Job, url: &str, report: &Report) -> anyhow::Result<ImportState> {
    if job.order.goal == ImportGoal::Abort {
        report.step("cleaning up the source", 0);
        let source = Source::resolve(job, url)?;
        let mut control = source.connect()?;
        cutover::allow_writes(&mut control)?;
        way_back::unsubscribe(job, &mut control)?;
        publication::remove(job, &mut control)?;
        if job.order.is_new_project {
            let _usually_it_is_being_deleted = release_target(job, report);
        }
        return Ok(ImportState::Aborted);
    }
    // The slot must be watched even while the target is unavailable.
    let target = Target::open(job, report);
    let saved = target.as_ref().ok().map(State::load).transpose()?;
    if let Some(saved) = &saved {
        report.change(|status| status.is_source_unchanged = saved.is_none() && job.order.goal == ImportGoal::Run);
        saved.iter().for_each(|state| state.resume(report));
    }
    let stage = saved.as_ref().map(|saved| saved.as_ref().map(|state| state.stage));
    if job.order.goal == ImportGoal::Cutover && matches!(stage, Some(None | Some(Stage::CutOver))) {
        return cutover::complete_interrupted(&target?, saved.flatten(), url);
    }
    let source = Source::resolve(job, url)?;
    let mut control = source.connect()?;
    if job.order.goal == ImportGoal::Run {
        watch::check_slot(job, &mut control, report)?;
        watch::guard_slot(job.clone(), source.endpoint.clone(), source.url.database.clone(), report.clone());
    }
    let target = target?;
    let state = match saved.flatten() {
        Some(state) => state,
        None => preflight::run(&source, &mut control, &target)?,
    };
    if job.order.options.check_only {
        return Ok(ImportState::Checked);
    }
    report.change(|status| status.is_source_unchanged = false);
    target.prepare()?;
    let mut migration = Migration { source: &source, target: &target, report, state, control };
    match job.order.goal {
        ImportGoal::Cutover => migration.cut_over(),
        _ => migration.replicate(),
    }
}

/// Drops the subscription and the import role of an aborted import. Its project is kept if it has other branches.
fn release_target(job: &Job, report: &Report) -> anyhow::Result<()> {
    let target = Target::open(job, report)?;
    let Some(state) = State::load(&target)? else { return Ok(()) };
    if target.database_exists(&state.database)? {
        subscription::remove(&target, &state.database)?;
    }
    target.finish()
}

impl<'a> Migration<'a> {
    fn save(&mut self, stage: Stage) -> anyhow::Result<()> {
        self.state.stage = stage;
        self.state.save(self.target)
    }

    fn restore(&self) -> anyhow::Result<Restore<'a>> {
        Restore::new(self.target, &self.state.database, true)
    }

    fn session(&self) -> anyhow::Result<Connection> {
        self.target.connect(&self.state.database)
    }

    fn replicated_tables(&mut self) -> anyhow::Result<Vec<Table>> {
        let all = tables::list(self.source, &mut self.control)?;
        Ok(all.into_iter().filter(|table| self.state.published.contains(&table.name)).collect())
    }

    /// Returns only with an error.
    fn replicate(&mut self) -> anyhow::Result<ImportState> {
        if self.state.stage == Stage::Schema {
            self.save(Stage::Schema)?;
            self.create_schema()?;
            match self.state.replicates {
                true => self.copy_snapshot()?,
                false => self.save(Stage::Ready)?,
            }
        }
        if self.state.stage == Stage::Copy {
            let tables = self.replicated_tables()?;
            let mut session = self.session()?;
            let unfinished = tables.iter().filter(|table| !self.state.copied.contains(&table.name));
            unfinished
                .into_iter()
                .try_for_each(|table| session.execute(format!("TRUNCATE ONLY {}", table.name)).map(drop))?;
            self.create_indexes()?;
            self.subscribe()?;
            self.save(Stage::Subscribed)?;
        }
        if self.state.stage == Stage::Subscribed {
            self.synchronize_tables()?;
            self.add_foreign_keys(false)?;
            self.grant_privileges()?;
            self.report.step("collecting statistics", 0);
            self.target.analyze(&self.state.database)?;
            self.save(Stage::Ready)?;
        }
        self.remove_way_back()?;
        // This session notices a restart of the target.
        let mut session = self.session()?;
        let mut monitor = watch::Monitor::default();
        loop {
            session.execute("SELECT")?;
            monitor.check(self)?;
            self.report.set_state(ImportState::Ready, "waiting for the cutover");
            thread::sleep(Duration::from_secs(1));
        }
    }

    fn create_schema(&mut self) -> anyhow::Result<()> {
        self.report.step("creating the roles and the schema", 0);
        publication::remove(self.target.job, &mut self.control)?;
        self.state.fingerprint = watch::fingerprint(self.source, &mut self.control)?;
        let can_read_passwords = preflight::can_read_passwords(&mut self.control)?;
        if !self.target.database_exists(&self.target.job.order.default_database)? {
            self.target.open_database(&self.target.job.order.default_database)?;
        }
        let mut roles = Restore::new(self.target, &self.state.database, false)?;
        roles.run(self.source.roles(can_read_passwords)?).context("could not import the roles")?;
        // Preflight has found the database empty, so it contains only the objects of an interrupted attempt.
        self.target.drop_database(&self.state.database)?;
        let schema = self.source.dump(&["--create", "--section=pre-data", "--no-privileges", "--no-blobs"])?;
        self.restore()?.run(schema).context("could not import the schema")
    }

    fn copy_snapshot(&mut self) -> anyhow::Result<()> {
        self.report.step("creating the replication slot", 0);
        let tables = tables::list(self.source, &mut self.control)?;
        self.state.published = publication::create(self.target.job, &mut self.control, &tables, self.report)?;
        let (_keeps_the_snapshot, snapshot) = publication::create_slot(self.source)?;
        self.save(Stage::Copy)?;
        let tables = self.replicated_tables()?;
        self.report.step("copying the data", tables.iter().map(|table| table.size_bytes).sum());
        copy::tables(self, &tables, Some(&snapshot))?;
        self.save(Stage::Copy)
    }

    /// Runs the post-data section. Postpones the statements that need complete data, and those that
    /// would make triggers fire a second time for replicated rows.
    fn create_indexes(&mut self) -> anyhow::Result<()> {
        self.report.step("creating indexes", 0);
        let mut restore = self.restore()?;
        restore.is_repeated = true;
        let (state, name) = (&mut self.state, &self.target.name);
        (state.foreign_keys, state.refreshes, state.replica_triggers) = Default::default();
        let is_ours =
            |statement: &Statement| statement.find("PUBLICATION").is_some_and(|at| statement.value(at + 1) == *name);
        let filter = |statement: &Statement| {
            let postponed = match statement {
                _ if statement.adds_foreign_key() || statement.starts_with("COMMENT ON CONSTRAINT") => {
                    &mut state.foreign_keys
                }
                _ if statement.starts_with("REFRESH") => &mut state.refreshes,
                _ if statement.enables_on_replica() => &mut state.replica_triggers,
                _ => return !is_ours(statement),
            };
            postponed.push(String::from_utf8_lossy(&statement.text).into_owned());
            false
        };
        restore.run_filtered(self.source.dump(&["--section=post-data", "--no-privileges", "--no-blobs"])?, filter)
    }

    /// This comes last, because an owner may have revoked privileges that the other steps need.
    fn grant_privileges(&self) -> anyhow::Result<()> {
        let mut restore = self.restore()?;
        restore.run_filtered(self.source.dump(&["--create", "--schema-only", "--no-blobs"])?, concerns_privileges)
    }

    /// A key that refers to a table which is still empty is retried at the cutover.
    fn add_foreign_keys(&mut self, is_last_attempt: bool) -> anyhow::Result<()> {
        self.report.step("creating foreign keys", 0);
        let mut restore = self.restore()?;
        restore.is_repeated = true;
        let mut remaining = Vec::new();
        for statement in &self.state.foreign_keys {
            if statement.starts_with("COMMENT") && !remaining.is_empty() {
                remaining.push(statement.clone());
                continue;
            }
            match restore.run_saved(statement) {
                Err(error) if !is_last_attempt && wire::has_code(&error, &[FOREIGN_KEY_VIOLATION]) => {
                    remaining.push(statement.clone());
                }
                done => done?,
            }
        }
        self.state.foreign_keys = remaining;
        Ok(())
    }
}
