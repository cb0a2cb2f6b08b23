//! Imports a running server.
//!
//! The job copies the tables under the snapshot of a new replication slot, and then lets PostgreSQL's apply worker
//! replicate from that slot. After an interruption the snapshot is lost, so PostgreSQL copies the unfinished tables.
//!
//! - `source`: connections to the source, and `pg_dump`.
//! - `preflight`: read-only checks.
//! - `tables`, `copy`: the tables, and the parallel copy.
//! - `publication`: all changes to the source, and their removal.
//! - `subscription`, `password_file`: replication into the target.
//! - `postponed`: the statements that must wait for the end of replication.
//! - `watch`: the WAL that the slot retains, and the lag.
//! - `definitions`, `changes`, `legacy`: schemas, roles and privileges, and their changes on the source.
//! - `cutover`, `fence`, `way_back`: the switch to the target.
//! - `verify`, `snapshots`, `checksum`: the comparison of the target with the source.
//! - `state`: what survives an interruption.

mod changes;
mod checksum;
mod copy;
mod cutover;
mod definitions;
mod fence;
mod legacy;
mod password_file;
mod postponed;
mod preflight;
mod publication;
mod snapshots;
pub mod source;
mod state;
mod subscription;
mod tables;
mod verify;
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
    sql::{identifier, statement::Statement},
    target::Target,
    wire::Connection,
};
use definitions::{Reader, compare::Digests};
use source::Source;
use state::{Stage, State};
use tables::Table;

struct Migration<'a> {
    source: &'a Source<'a>,
    target: &'a Target<'a>,
    report: &'a Report,
    state: State,
    /// A session on the source for everything except table data.
    control: Connection,
    reader: Reader,
    /// The source's catalog version, and its objects at that version.
    known_objects: (Vec<String>, Digests),
}

pub fn run(job: &Job, url: &str, report: &Report) -> anyhow::Result<ImportState> {
    if job.order.goal == ImportGoal::Abort {
        report.step("cleaning up the source", 0);
        let source = Source::resolve(job, url)?;
        let mut control = fence::connect(&source)?;
        fence::remove(&source, &mut control)?;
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
    let mut control = fence::connect(&source)?;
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
    if state.replicates {
        password_file::write(&source, &target)?;
    }
    target.prepare()?;
    // The source sends amounts of money in the format of this locale, which every host has.
    target.supervisor().execute(format!("ALTER ROLE {} SET lc_monetary = 'C'", target.name))?;
    let (reader, known_objects) = (Reader::new(&source, &mut control, &target)?, Default::default());
    let mut migration = Migration { source: &source, target: &target, report, state, control, reader, known_objects };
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
        snapshots::remove_gate(&target, &state.database)?;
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
            self.set_function_paths()?;
            self.subscribe()?;
            self.save(Stage::Subscribed)?;
        }
        if self.state.stage == Stage::Subscribed {
            self.synchronize_tables()?;
            self.add_published_foreign_keys()?;
            self.grant_privileges()?;
            self.report.step("collecting statistics", 0);
            self.target.analyze(&self.state.database)?;
            self.save(Stage::Ready)?;
        }
        self.remove_way_back()?;
        snapshots::remove_gate(self.target, &self.state.database)?;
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
        self.report.change(|status| status.progress.passed_preflight = true);
        self.report.step("creating the roles and the schema", 0);
        publication::remove(self.target.job, &mut self.control)?;
        self.record_definitions()?;
        let can_read_passwords = preflight::can_read_passwords(&mut self.control)?;
        if !self.target.database_exists(&self.target.job.order.default_database)? {
            self.target.open_database(&self.target.job.order.default_database)?;
        }
        let mut roles = Restore::new(self.target, &self.state.database, false)?;
        roles.run(self.source.roles(can_read_passwords)?).context("could not import the roles")?;
        // Preflight has found the database empty, so it contains only the objects of an interrupted attempt.
        self.target.drop_database(&self.state.database)?;
        let schema = self.source.dump(&["--create", "--section=pre-data", "--no-privileges", "--no-blobs"])?;
        // The source may still have the fence of an earlier cutover.
        let is_wanted = |statement: &Statement| {
            let sets_limit = statement.starts_with("ALTER DATABASE") && statement.has_at(3, "CONNECTION LIMIT");
            !sets_limit && !fence::is_own_statement(statement)
        };
        self.restore()?.run_filtered(schema, is_wanted).context("could not import the schema")?;
        let (database, limit) = (identifier(&self.state.database), fence::original_limit(&mut self.control)?);
        self.target.supervisor().execute(format!("ALTER DATABASE {database} CONNECTION LIMIT {limit}")).map(drop)
    }

    fn copy_snapshot(&mut self) -> anyhow::Result<()> {
        self.report.step("creating the replication slot", 0);
        let tables = tables::list(self.source, &mut self.control)?;
        self.state.published = publication::create(self.target.job, &mut self.control, &tables, self.report)?;
        self.record_storage()?;
        let mut exporter = self.source.connect_for_replication()?;
        let (_, snapshot) = publication::create_slot(&mut exporter, &self.target.name)?;
        self.save(Stage::Copy)?;
        let tables = self.replicated_tables()?;
        self.report.step("copying the data", tables.iter().map(|table| table.size_bytes).sum());
        copy::tables(self, &tables, Some(&snapshot))?;
        self.save(Stage::Copy)
    }

    /// This comes last, because an owner may have revoked privileges that the other steps need.
    fn grant_privileges(&self) -> anyhow::Result<()> {
        let mut restore = self.restore()?;
        restore.run_filtered(self.source.dump(&["--create", "--schema-only", "--no-blobs"])?, concerns_privileges)
    }
}
