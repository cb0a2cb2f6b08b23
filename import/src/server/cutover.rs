//! Switches from the source to the target (H120).
//!
//! Until the stage [`Stage::CutOver`] is saved, any error makes the source writable again, and replication continues.

use std::{collections::BTreeSet, time::Instant};

use anyhow::{Context, bail, ensure};
use ogel_import_api::ImportState;

use super::{
    Migration, copy, fence, preflight, publication, snapshots,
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

const SEQUENCES_PER_QUERY: usize = 200;
const FIRST_MAJOR_WITH_ORIGIN_FILTER: u32 = 16;

/// What the cutover knows when the target has received all data.
struct Transferred {
    tables: Vec<Table>,
    /// The replicated tables whose checksums were equal.
    equal: BTreeSet<String>,
    paused_at: Instant,
    /// The source is closed only after the switch, because a refusal could not undo that.
    closes_late: bool,
    /// A session on the source, which may refuse new ones by now.
    from: Connection,
    to: Connection,
}

/// The state of the source's fence during the pause.
#[derive(Default)]
struct Fence {
    /// The statements that undo it.
    undo: String,
    /// The database is closed to superusers too. The subscription of a way back could then not connect.
    closes: bool,
    /// An earlier import has made the source read-only. Its fence is not this import's to undo.
    is_inherited: bool,
    /// What would also keep the import's role from connecting waits until the remaining data is copied.
    needs_connections: bool,
    is_superuser: bool,
    /// The superusers whose sessions were terminated.
    superusers: Vec<String>,
}

impl Fence {
    /// Whether a client can have written to the source while the remaining data was copied.
    fn is_exposed(&self) -> bool {
        self.needs_connections && (!self.is_superuser || !self.superusers.is_empty())
    }
}

/// Lets the target take over, after the stage [`Stage::CutOver`] was saved.
fn activate(target: &Target<'_>, state: &State) -> anyhow::Result<()> {
    subscription::remove(target, &state.database)?;
    let mut restore = Restore::new(target, &state.database, true)?;
    restore.is_repeated = true;
    state.final_statements.iter().try_for_each(|statement| restore.run_saved(statement))?;
    target.transfer_objects()
}

/// Reports the changes that the source has committed since the switch, before their record is dropped with the slot.
fn report_late_changes(target: &Target<'_>, control: &mut Connection) -> anyhow::Result<()> {
    let has_way_back = target.job.order.cutover.way_back.is_some();
    ensure!(
        !has_way_back || control.major() >= FIRST_MAJOR_WITH_ORIGIN_FILTER,
        "this version cannot distinguish them from the changes of the way back"
    );
    let options = if has_way_back { ", 'origin', 'none'" } else { "" };
    for table in publication::undelivered_changes(target.job, control, options)? {
        target.report.mismatch(&table, "the source has committed changes after the switch, which the target lacks");
    }
    Ok(())
}

/// The target is in use by now, so a source that is unavailable must not make the import fail.
fn clean_up_source(target: &Target<'_>, state: &mut State, control: anyhow::Result<&mut Connection>) {
    let removed = control.and_then(|control| {
        if let Err(error) = report_late_changes(target, control) {
            target.report.not_verified("could not check the source for writes after the switch", &error_text(&error));
        }
        state.save(target)?;
        publication::remove(target.job, control)
    });
    if let Err(error) = removed {
        let reason =
            format!("could not drop this replication slot and publication on the source: {}", error_text(&error));
        target.report.leave_out(&reason, &target.name);
    }
}

/// Connects to the source after the switch, and closes it. An interruption can have left it open.
fn close_again(target: &Target<'_>, url: &str) -> anyhow::Result<Connection> {
    let (source, wanted) = (Source::resolve(target.job, url)?, &target.job.order.cutover);
    let mut control = fence::connect(&source)?;
    if !wanted.source_stopped
        && wanted.way_back.is_none()
        && let Err(error) = fence::close(&source).and_then(|()| fence::terminate_sessions(&source, &mut control))
    {
        let warning = format!("could not close the source, so clients may still write to it: {}", error_text(&error));
        target.report.change(|status| status.progress.warnings.push(warning));
    }
    Ok(control)
}

/// Finishes a cutover that was interrupted after the target had received all data.
pub fn complete_interrupted(target: &Target<'_>, state: Option<State>, url: &str) -> anyhow::Result<ImportState> {
    if let Some(mut state) = state {
        target.prepare()?;
        activate(target, &state)?;
        target.report.set_state(ImportState::Verifying, "cleaning up the source");
        match close_again(target, url) {
            Ok(mut control) => clean_up_source(target, &mut state, Ok(&mut control)),
            Err(error) => clean_up_source(target, &mut state, Err(error)),
        }
        target.finish()?;
    }
    let what = "row counts, the tables that the cutover copied, schemas, roles and privileges";
    target.report.not_verified("the cutover was interrupted after the switch", what);
    Ok(ImportState::Completed)
}

impl Migration<'_> {
    pub(super) fn cut_over(&mut self) -> anyhow::Result<ImportState> {
        let Transferred { tables, equal, paused_at, closes_late, mut from, mut to } = match self.transfer_remainder() {
            Ok(transferred) => transferred,
            Err(error) => {
                self.control = fence::connect(self.source)?;
                way_back::unsubscribe(self.target.job, &mut self.control)?;
                fence::remove(self.source, &mut self.control)?;
                let _the_target_may_be_unavailable = self.postpone_foreign_keys();
                self.report.change(|status| {
                    (status.is_cutover_refused, status.progress.error) = (true, Some(error_text(&error)));
                });
                return Ok(ImportState::Ready);
            }
        };
        self.save(Stage::CutOver)?;
        if closes_late {
            fence::close(self.source)?;
            fence::terminate_sessions(self.source, &mut self.control)?;
        }
        activate(self.target, &self.state)?;
        // Snapshots let the rows be compared after writes have resumed.
        for session in [&mut from, &mut to] {
            session.execute(format!("{}; SELECT", snapshots::BEGIN))?;
        }
        let pause_ms = u64::try_from(paused_at.elapsed().as_millis())?;
        self.report.change(|status| {
            (status.progress.pause_ms, status.progress.lag_bytes, status.progress.rows) = (Some(pause_ms), None, 0);
        });
        self.report.set_state(ImportState::Verifying, "comparing the target with the source");
        let compared = self.compare_at_switch(&tables, &equal, &mut from, &mut to);
        drop((from, to));
        let compared = compared.and_then(|()| self.check_sequences());
        self.save(Stage::CutOver)?;
        compared?;
        if !self.state.replicates {
            self.target.analyze(&self.state.database)?;
        }
        clean_up_source(self.target, &mut self.state, Ok(&mut self.control));
        let roles = self.imported_roles()?;
        self.target.finish()?;
        if let Err(error) = self.compare_definitions(&roles) {
            let warning = format!("could not compare schemas, roles and privileges: {}", error_text(&error));
            self.report.change(|status| status.progress.warnings.push(warning));
        }
        Ok(ImportState::Completed)
    }

    /// Checks all that can be checked while the source accepts writes. Returns the tables.
    fn prepare_cutover(&mut self) -> anyhow::Result<Vec<Table>> {
        self.report.step("waiting for replication", 0);
        ensure!(self.state.stage == Stage::Ready, "the initial copy is not complete");
        // An interrupted attempt may have left all of these.
        self.remove_way_back()?;
        if fence::is_present(self.source, &mut self.control)? {
            fence::remove(self.source, &mut self.control)?;
        }
        snapshots::remove_gate(self.target, &self.state.database)?;
        self.check_source()?;
        self.exclude_replaced_tables()?;
        let (mut tables, mut session) = (Vec::new(), self.session()?);
        for table in tables::list(self.source, &mut self.control)? {
            // An extension that was left out has no tables in the target.
            let query = format!("SELECT WHERE pg_catalog.to_regclass({}) IS NOT NULL", literal(&table.name));
            if table.extension_filter.is_none() || session.exists(&query)? {
                tables.push(table);
            }
        }
        self.catch_up()?;
        Ok(tables)
    }

    /// Stops writes, and transfers all that the target lacks.
    fn transfer_remainder(&mut self) -> anyhow::Result<Transferred> {
        let tables = self.prepare_cutover()?;
        let equal = self.compare_replicated(&tables)?;
        let (mut from, mut to, mut session) = (self.source.connect()?, self.session()?, self.session()?);
        self.report.step("waiting for replication", 0);
        self.check_source()?;
        self.exclude_replaced_tables()?;
        self.apply_role_changes()?;
        let mut fence = self.plan_fence(&tables)?;
        self.catch_up()?;

        let paused_at = Instant::now();
        self.report.step("stopping writes on the source", 0);
        let advice = "could not stop writes on the source (stop the application yourself, and use --source-stopped)";
        fence.iter_mut().try_for_each(|fence| self.stop_writes(fence)).context(advice)?;
        self.catch_up()?;
        let position = self.applied_position()?;
        self.check_source()?;
        self.exclude_replaced_tables()?;
        let remaining: Vec<_> =
            tables.iter().filter(|table| !self.state.published.contains(&table.name)).cloned().collect();
        self.copy_remainder(&remaining, &mut session)?;
        if let Some(fence) = fence.as_mut().filter(|fence| fence.needs_connections) {
            self.refuse_connections(fence, true).context(advice)?;
        }
        self.check_source()?;
        self.check_roles()?;
        let published = self.state.published.len();
        self.exclude_replaced_tables()?;
        ensure!(self.state.published.len() == published, "a table has just been rewritten; hint: repeat the cutover");
        let is_exposed = fence.as_ref().is_some_and(Fence::is_exposed);
        self.check_quiet(&position, &remaining, is_exposed, &mut from, &mut to)?;
        if let Some(url) = &self.target.job.order.cutover.way_back {
            self.subscribe_source(url, &tables).context("could not set up the way back")?;
        }
        let closes_late = fence.as_ref().is_some_and(|fence| fence.closes && fence.is_inherited);
        self.report_fence(fence);
        Ok(Transferred { tables, equal, paused_at, closes_late, from, to })
    }

    fn copy_remainder(&mut self, tables: &[Table], session: &mut Connection) -> anyhow::Result<()> {
        self.report.step("copying the remaining data", tables.iter().map(|table| table.size_bytes).sum());
        session.execute("SET session_replication_role = replica")?;
        // An earlier attempt, or replication, may have copied rows.
        tables.iter().try_for_each(|table| session.execute(format!("DELETE FROM {}", table.rows())).map(drop))?;
        copy::tables(self, tables, None)?;
        if !self.state.replicates {
            self.create_indexes()?;
        }
        self.add_remaining_foreign_keys()?;
        if !self.state.replicates {
            self.grant_privileges()?;
        }
        self.copy_sequences(session).context("could not copy the sequences")?;
        self.copy_large_objects(session).context("could not copy the large objects")?;
        let mut restore = self.restore()?;
        self.state.refreshes.iter().try_for_each(|statement| restore.run_saved(statement))
    }

    /// Refuses a source that has changes which the target cannot receive.
    fn check_source(&mut self) -> anyhow::Result<()> {
        let prepared = self.control.column("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")?;
        ensure!(prepared.is_empty(), "the source has prepared transactions; hint: commit them or roll them back");
        if let Some(changes) = self.schema_changes()? {
            bail!(changes);
        }
        Ok(())
    }

    /// Returns none if the user has stopped the writers.
    fn plan_fence(&mut self, tables: &[Table]) -> anyhow::Result<Option<Fence>> {
        let wanted = &self.target.job.order.cutover;
        ensure!(
            wanted.way_back.is_none() || !preflight::has_local_money(&mut self.control)?,
            "the way back cannot replicate the type money, because the source has another lc_monetary"
        );
        if wanted.source_stopped {
            return Ok(None);
        }
        let subscriptions = self.control.column(
            "SELECT subname FROM pg_subscription
             WHERE subenabled AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())",
        )?;
        ensure!(
            subscriptions.is_empty(),
            "subscription {} would continue to write to the source; hint: disable it",
            subscriptions.join(", ")
        );
        let needs_connections = tables.iter().any(|table| !self.state.published.contains(&table.name))
            || !self.state.replicates
            || self.control.exists("SELECT FROM pg_largeobject_metadata")?;
        let (is_superuser, has_other) = (fence::is_superuser(&self.control), fence::has_other_database(self.source));
        let closes = wanted.way_back.is_none();
        ensure!(has_other || is_superuser && !closes, "{}; hint: {}", fence::CANNOT_CLOSE, fence::CANNOT_CLOSE_HINT);
        Ok(Some(Fence { closes, needs_connections, is_superuser, ..Fence::default() }))
    }

    fn stop_writes(&mut self, fence: &mut Fence) -> anyhow::Result<()> {
        fence.undo = fence::make_read_only(self.source, &mut self.control)?;
        fence.is_inherited = !fence::is_present(self.source, &mut self.control)?;
        let is_final = !fence.needs_connections;
        self.refuse_connections(fence, is_final)
    }

    /// `is_final`: the import needs no further connection to the source.
    fn refuse_connections(&mut self, fence: &mut Fence, is_final: bool) -> anyhow::Result<()> {
        if is_final && fence.closes && !fence.is_inherited {
            fence::close(self.source)?;
        } else if is_final || fence.is_superuser {
            fence::refuse_connections(self.source, &mut self.control)?;
        }
        fence.superusers.extend(fence::terminate_sessions(self.source, &mut self.control)?);
        Ok(())
    }

    fn report_fence(&self, fence: Option<Fence>) {
        let Some(Fence { undo, closes, superusers, .. }) = fence else { return };
        self.report.note("the source is closed to writes; to reopen it, run this in another of its databases", &undo);
        let reason = "these clients can still write to the source if they request it, as Go's lib/pq does; stop them";
        for role in superusers.iter().filter(|_| !closes) {
            self.report.not_verified(reason, &format!("the superuser {role}"));
        }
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
            let query = |names: &[String]| names.iter().map(read).collect::<Vec<_>>().join(" UNION ALL ");
            let mut values = self.control.query::<3>(&query(names))?;
            let write = |row: &[String; 3]| {
                let [name, value, is_called] = row.each_ref().map(|text| literal(text));
                format!("SELECT pg_catalog.setval(pg_catalog.to_regclass({name}), {value}, {is_called});")
            };
            session.execute(values.iter().map(write).collect::<String>())?;
            // The sequences of an extension that was left out do not exist.
            let existing = session.column(&format!(
                "SELECT name FROM pg_catalog.unnest({}) AS name WHERE pg_catalog.to_regclass(name) IS NOT NULL",
                array(names)
            ))?;
            values.retain(|[name, ..]| existing.contains(name));
            let stored = session.query::<3>(&query(&existing))?;
            if let Some([name, ..]) = values.iter().find(|row| !stored.contains(row)) {
                bail!("sequence {name} has another value on the target");
            }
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
