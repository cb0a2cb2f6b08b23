//! Switches from the source to the target (H120).
//!
//! Until the stage [`Stage::CutOver`] is saved, any error makes the source writable again, and replication continues.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use ogel_import_api::ImportState;

use super::{
    Migration, copy, publication,
    source::Source,
    state::{Stage, State},
    subscription,
    tables::{self, Table},
    way_back,
};
use crate::{
    report::error_text,
    restore::Restore,
    sql::{array, literal},
    target::Target,
    wire::Connection,
};

/// The unusual spelling distinguishes the import's setting from one that the source's owner has made.
const READ_ONLY: &str = "default_transaction_read_only=yes";
const DATABASE_SETTINGS: &str = "pg_db_role_setting, unnest(setconfig) AS setting
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))";
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(10);
const SEQUENCES_PER_QUERY: usize = 200;

/// Undoes [`Migration::stop_writes`].
pub fn allow_writes(control: &mut Connection) -> anyhow::Result<()> {
    control.execute_generated(&format!(
        "SELECT format('ALTER DATABASE %I RESET default_transaction_read_only', current_database())
         FROM {DATABASE_SETTINGS} AND setrole = 0 AND setting = '{READ_ONLY}'"
    ))
}

/// Lets the target take over, after the stage [`Stage::CutOver`] was saved.
fn activate(target: &Target<'_>, state: &State) -> anyhow::Result<()> {
    subscription::remove(target, &state.database)?;
    let mut restore = Restore::new(target, &state.database, true)?;
    state.replica_triggers.iter().try_for_each(|statement| restore.run_saved(statement))?;
    target.transfer_objects()
}

/// The target is in use by now, so a source that is unavailable must not make the import fail.
fn clean_up_source(target: &Target<'_>, removed: anyhow::Result<()>) {
    if let Err(error) = removed {
        let reason =
            format!("could not drop this replication slot and publication on the source: {}", error_text(&error));
        target.report.leave_out(&reason, &target.name);
    }
}

/// Finishes a cutover that was interrupted after the target had received all data.
pub fn complete_interrupted(target: &Target<'_>, state: Option<State>, url: &str) -> anyhow::Result<ImportState> {
    if let Some(state) = state {
        target.prepare()?;
        activate(target, &state)?;
        target.report.set_state(ImportState::Verifying, "cleaning up the source");
        let control = Source::resolve(target.job, url).and_then(|source| source.connect());
        clean_up_source(target, control.and_then(|mut control| publication::remove(target.job, &mut control)));
        target.finish()?;
    }
    target.report.note("row counts were not compared", "the cutover was interrupted after the switch");
    Ok(ImportState::Completed)
}

impl Migration<'_> {
    pub(super) fn cut_over(&mut self) -> anyhow::Result<ImportState> {
        let (tables, paused_at) = match self.transfer_remainder() {
            Ok(done) => done,
            Err(error) => {
                self.control = self.source.connect()?;
                way_back::unsubscribe(self.target.job, &mut self.control)?;
                allow_writes(&mut self.control)?;
                self.report.change(|status| {
                    (status.is_cutover_refused, status.progress.error) = (true, Some(error_text(&error)));
                });
                return Ok(ImportState::Ready);
            }
        };
        self.save(Stage::CutOver)?;
        activate(self.target, &self.state)?;
        // Snapshots let the rows be counted after writes have resumed.
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT";
        let (mut from, mut to) = (self.source.connect()?, self.session()?);
        from.execute(begin)?;
        to.execute(begin)?;
        let pause_ms = u64::try_from(paused_at.elapsed().as_millis())?;
        self.report.change(|status| {
            (status.progress.pause_ms, status.progress.lag_bytes, status.progress.rows) = (Some(pause_ms), None, 0);
        });
        self.report.set_state(ImportState::Verifying, "comparing row counts");
        clean_up_source(self.target, publication::remove(self.target.job, &mut self.control));
        for table in &tables {
            // The savepoint releases the table's lock.
            let query =
                format!("SAVEPOINT counted; SELECT pg_catalog.count(*) FROM {}; ROLLBACK TO counted", table.rows());
            let (expected, found) = thread::scope(|scope| {
                let expected = scope.spawn(|| from.number(&query));
                let found = to.number(&query);
                (expected.join().expect("counting does not panic"), found)
            });
            let (expected, found) = (expected?, found?);
            self.report.compare_rows(&table.name, expected, found);
            self.report.advance(0, found);
        }
        drop((from, to));
        self.check_sequences()?;
        if !self.state.replicates {
            self.target.analyze(&self.state.database)?;
        }
        self.target.finish()?;
        Ok(ImportState::Completed)
    }

    /// Stops writes, and transfers all that the target lacks. Returns the tables, and when the pause began.
    fn transfer_remainder(&mut self) -> anyhow::Result<(Vec<Table>, Instant)> {
        self.report.step("waiting for replication", 0);
        ensure!(self.state.stage == Stage::Ready, "the initial copy is not complete");
        self.remove_way_back()?;
        self.check_schema()?;
        let mut session = self.session()?;
        let mut tables = Vec::new();
        for table in tables::list(self.source, &mut self.control)? {
            // An extension that was left out has no tables in the target.
            let query = format!("SELECT WHERE pg_catalog.to_regclass({}) IS NOT NULL", literal(&table.name));
            if table.extension_filter.is_none() || session.exists(&query)? {
                tables.push(table);
            }
        }
        self.catch_up()?;

        let paused_at = Instant::now();
        self.report.step("stopping writes on the source", 0);
        if !self.target.job.order.cutover.source_stopped {
            self.stop_writes().context(
                "could not make the source read-only (stop the application yourself, and use --source-stopped)",
            )?;
        }
        let prepared = self.control.column("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")?;
        ensure!(prepared.is_empty(), "the source has prepared transactions; hint: commit them or roll them back");
        self.catch_up()?;
        self.check_schema()?;

        let remaining: Vec<_> =
            tables.iter().filter(|table| !self.state.published.contains(&table.name)).cloned().collect();
        self.report.step("copying the remaining data", remaining.iter().map(|table| table.size_bytes).sum());
        session.execute("SET session_replication_role = replica")?;
        // An earlier attempt may have copied rows.
        remaining.iter().try_for_each(|table| session.execute(format!("DELETE FROM {}", table.rows())).map(drop))?;
        copy::tables(self, &remaining, None)?;
        if !self.state.replicates {
            self.create_indexes()?;
        }
        self.add_foreign_keys(true)?;
        if !self.state.replicates {
            self.grant_privileges()?;
        }
        self.copy_sequences(&mut session).context("could not copy the sequences")?;
        self.copy_large_objects(&mut session).context("could not copy the large objects")?;
        let mut restore = self.restore()?;
        self.state.refreshes.iter().try_for_each(|statement| restore.run_saved(statement))?;
        if let Some(url) = &self.target.job.order.cutover.way_back {
            self.subscribe_source(url, &tables).context("could not set up the way back")?;
        }
        Ok((tables, paused_at))
    }

    fn check_schema(&mut self) -> anyhow::Result<()> {
        self.schema_changes()?.map_or(Ok(()), |changes| bail!(changes))
    }

    /// Makes new sessions read-only, and terminates the existing ones.
    fn stop_writes(&mut self) -> anyhow::Result<()> {
        let overriding = self.control.column(&format!(
            "SELECT setrole::regrole FROM {DATABASE_SETTINGS} AND setrole <> 0
             AND setting ~* '^default_transaction_read_only=(of|f|n|0)'"
        ))?;
        ensure!(overriding.is_empty(), "role {} overrides default_transaction_read_only", overriding.join(", "));
        self.control.execute_generated(&format!(
            "SELECT format('ALTER DATABASE %I SET default_transaction_read_only = ''yes''', current_database())
             WHERE NOT EXISTS (SELECT FROM {DATABASE_SETTINGS} AND setrole = 0 AND setdatabase <> 0
                               AND setting ~* '^default_transaction_read_only=(on|t|y|1)')"
        ))?;
        // A session that is starting may have read the old setting, and not yet be listed.
        thread::sleep(Duration::from_millis(100));
        let pids = self.control.column(
            "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
             AND usename IS NOT NULL AND coalesce(backend_type, 'client backend') = 'client backend'",
        )?;
        let listed = format!("FROM pg_stat_activity WHERE pid = ANY ({}::int[])", array(&pids));
        self.control.execute(format!("SELECT pg_terminate_backend(pid) {listed}"))?;
        let began = Instant::now();
        while self.control.exists(&format!("SELECT {listed}"))? {
            ensure!(began.elapsed() < TERMINATION_TIMEOUT, "a session did not terminate");
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn copy_sequences(&mut self, session: &mut Connection) -> anyhow::Result<()> {
        let names = self.control.column(&format!(
            "SELECT format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
             WHERE relkind = 'S' AND {} AND (c.oid IN (SELECT unnest(extconfig) FROM pg_extension) OR NOT EXISTS (
                 SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'))",
            self.source.is_imported("nspname")
        ))?;
        for names in names.chunks(SEQUENCES_PER_QUERY) {
            let read = |name: &String| format!("SELECT {}, last_value, is_called FROM {name}", literal(name));
            let values = self.control.query(&names.iter().map(read).collect::<Vec<_>>().join(" UNION ALL "))?;
            let write = |row: &[String; 3]| {
                let [name, value, is_called] = row.each_ref().map(|text| literal(text));
                format!("SELECT pg_catalog.setval(pg_catalog.to_regclass({name}), {value}, {is_called});")
            };
            session.execute(values.iter().map(write).collect::<String>())?;
        }
        Ok(())
    }

    /// Reports each sequence that will return a value which its column already contains, or a lower one.
    fn check_sequences(&self) -> anyhow::Result<()> {
        let mut session = self.session()?;
        session.execute("SET search_path = pg_catalog")?;
        let checks = session.query(
            "SELECT objid::regclass,
                 format('SELECT FROM %s WHERE last_value::numeric + is_called::int <= (SELECT max(%I) FROM %s)',
                     objid::regclass, attname, refobjid::regclass)
             FROM pg_depend JOIN pg_sequence ON seqrelid = objid
                 JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid) JOIN pg_class c ON c.oid = attrelid
             WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i')
                 AND seqincrement > 0 AND relkind IN ('r', 'p') AND atttypid = ANY ('{int2,int4,int8}'::regtype[])",
        )?;
        for [sequence, check] in checks {
            if session.exists(&check)? {
                self.report
                    .note("this sequence is behind the highest value of its column, as on the source", &sequence);
            }
        }
        Ok(())
    }

    fn copy_large_objects(&mut self, session: &mut Connection) -> anyhow::Result<()> {
        session.execute_generated(
            "SELECT pg_catalog.format('SELECT pg_catalog.lo_unlink(%s)', oid) FROM pg_catalog.pg_largeobject_metadata",
        )?;
        if !self.control.exists("SELECT FROM pg_largeobject_metadata")? {
            return Ok(());
        }
        self.restore()?.run(self.source.dump(&["--data-only", "--blobs", "--exclude-table-data=*.*"])?)
    }
}
