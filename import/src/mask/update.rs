//! Applies the changes of one database since the previous refresh. Row history finds the row versions that only one of
//! the two states has. The old ones are deleted by their masked keys, and the new ones are masked and inserted.

use std::{collections::HashMap, thread};

use anyhow::Context;
use masking::{
    plan::{DatabasePlan, TablePlan},
    record::{Record, TableRecord, fingerprint},
    select::{Field, name_list, select_list},
};
use ogel_api::storage::history::BlockChanges;
use parking_lot::Mutex;
use row_history::{
    catalog::{Catalog, Selection},
    compare::{CLEAR_WORK_TABLES, CREATE_WORK_TABLES, Comparison, NEW, OLD, THEIR_VERSIONS},
    pairing::{Pairing, Purpose},
};

use super::{
    dependents::{self, Changed},
    derived,
    sessions::{Pipe, Rows, Sessions, USER_PATH, json, writer},
};
use crate::{
    parallel,
    relay::{self, Relay},
    sql::identifier,
    target::{Target, importable_name},
    wire::{self, Connection},
};

const OLD_KEYS: &str = "pg_temp.ogel_old_keys";
/// Above this size, reloading most of a database with its indexes in place is slower than a full copy.
const MAX_RELOADED_BYTES: u64 = 256 << 20;
/// The system catalogs are vacuumed after this many refreshes.
const CATALOG_VACUUM_INTERVAL: u64 = 24;

/// Why an update cannot give the result of a full copy (M9).
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NeedsFull(pub String);

impl NeedsFull {
    pub fn when(condition: bool, reason: impl Into<String>) -> Result<(), Self> {
        if condition { Err(Self(reason.into())) } else { Ok(()) }
    }
}

pub struct Update<'a> {
    pub sessions: &'a Sessions<'a>,
    pub target: &'a Target<'a>,
    pub plan: &'a DatabasePlan<'a>,
    /// Connection string of the source's previous state.
    pub previous: &'a str,
    pub changes: BlockChanges,
}

struct Task<'a> {
    table: &'a TablePlan<'a>,
    /// None if the table is copied again.
    comparison: Option<Comparison>,
    before: TableRecord,
}

impl<'a> Update<'a> {
    pub fn run(&self, record: &mut Record) -> anyhow::Result<()> {
        let (sessions, name) = (self.sessions, &self.plan.database.name);
        let tasks = self.tasks(record)?;
        sessions.report.step("masking the changed rows", 0);
        let pipe = || sessions.pipe(name, writer(self.target, name)?);
        let open = || Ok((self.reader(self.previous)?, pipe()?));
        let records = Mutex::new(&mut record.tables);
        parallel::for_each(&tasks, sessions.job.order.options.jobs, open, |(old, pipe), task| {
            let label = &task.table.label;
            let after = self.update(old, pipe, task).or_else(|error| {
                // A full copy adds such a constraint after the rows.
                let is_unvalidated = (task.table.table.has_unvalidated_domain
                    || !task.table.table.unvalidated.is_empty())
                    && wire::has_code(&error, &["23514", "23502"]);
                NeedsFull::when(is_unvalidated, format!("{label} has a constraint that is NOT VALID"))?;
                Err(error).with_context(|| format!("could not update table {label}"))
            })?;
            records.lock().insert(label.clone(), after);
            Ok(())
        })?;
        derived::compute(sessions, &mut pipe()?, self.plan)?;
        if record.increments.is_multiple_of(CATALOG_VACUUM_INTERVAL) {
            let catalogs = "SELECT 'VACUUM ' || oid::regclass FROM pg_class WHERE oid < 12000 AND relkind = 'r'";
            self.target.supervisor_in(&importable_name(name))?.execute_generated(catalogs)?;
        }
        Ok(())
    }

    fn reader(&self, url: &str) -> anyhow::Result<Connection> {
        let mut session = self.sessions.source_at(url, &self.plan.database.name)?;
        session.execute(USER_PATH).map(|_| session)
    }

    fn tasks(&self, record: &Record) -> anyhow::Result<Vec<Task<'a>>> {
        let read =
            |url| json::<Catalog>(&mut self.sessions.source_at(url, &self.plan.database.name)?, &Catalog::query());
        let (old, new) = both(|| read(self.previous), || read(&self.sessions.order.source))?;
        let changes = Some(&self.changes);
        let has_new_objects = self.plan.copies_large_objects && new.differs_in_large_objects(&old, changes);
        NeedsFull::when(has_new_objects, "large objects changed")?;
        let comparisons = Pairing::new(Purpose::Diff, [&old, &new], changes, &Selection::default()).comparisons(0);
        let mut comparisons: HashMap<_, _> = comparisons.into_iter().map(|one| (one.table.oid, one)).collect();
        let mut changed = Changed::new();
        for (at, table) in self.plan.tables.iter().enumerate() {
            let (before, comparison) = (record.tables.get(&table.label), comparisons.remove(&table.table.oid));
            let is_same = before.map_or(!table.is_copied(), |before| before.fingerprint == fingerprint(table));
            if is_same && (comparison.is_none() || !table.is_copied()) {
                continue;
            }
            let comparison =
                comparison.filter(|one| is_same && one.blocks.is_some() && table.table.extension_filter.is_none());
            changed.insert(at, comparison);
        }
        if !changed.is_empty() && self.plan.tables.iter().any(|table| !table.dependencies.is_empty()) {
            let (mut old, mut new) = (self.reader(self.previous)?, self.reader(&self.sessions.order.source)?);
            let affected = dependents::affected(self.plan, &changed, [&mut old, &mut new])?;
            changed.extend(affected.into_iter().filter(|at| self.plan.tables[*at].is_copied()).map(|at| (at, None)));
        }
        let mut tasks = Vec::new();
        for (at, comparison) in changed {
            let table = &self.plan.tables[at];
            NeedsFull::when(table.table.fires_on_replica, format!("{} has a trigger that always fires", table.label))?;
            tasks.push(Task {
                table,
                comparison,
                before: record.tables.get(&table.label).cloned().unwrap_or_default(),
            });
        }
        if let Some(name) = &self.plan.unchecked_constraint {
            NeedsFull::when(!tasks.is_empty(), format!("only a full copy can validate the constraint {name}"))?;
        }
        let size = |table: &TablePlan<'_>| if table.is_copied() { table.table.size_bytes } else { 0 };
        let reloaded: u64 = tasks.iter().filter(|task| task.comparison.is_none()).map(|task| size(task.table)).sum();
        let limit = MAX_RELOADED_BYTES.max(self.plan.tables.iter().map(size).sum::<u64>() / 2);
        NeedsFull::when(reloaded > limit, "most of the data must be copied again")?;
        Ok(tasks)
    }

    fn update(&self, old: &mut Connection, pipe: &mut Pipe, task: &Task<'_>) -> anyhow::Result<TableRecord> {
        let Task { table, before, .. } = task;
        let applied = task.comparison.as_ref().map(|one| self.apply(old, pipe, table, one)).transpose()?.flatten();
        let (deleted, inserted) = match applied {
            Some(counts) => counts,
            None => (before.rows, pipe.replace(table, self.sessions.report)?),
        };
        let (rows, mut changes) =
            ((before.rows + inserted).saturating_sub(deleted), before.changes + deleted + inserted);
        // Autovacuum cannot do this, because the next refresh continues from the end of this one.
        if changes > 50 + rows / 5 {
            pipe.to.execute(format!("VACUUM (ANALYZE) {}", table.table.sql_name))?;
            changes = 0;
        }
        Ok(TableRecord { fingerprint: fingerprint(table), rows, changes })
    }

    /// Returns the numbers of deleted and inserted rows, or none if the target's rows cannot be identified.
    fn apply(
        &self,
        old: &mut Connection,
        pipe: &mut Pipe,
        plan: &TablePlan<'_>,
        comparison: &Comparison,
    ) -> anyhow::Result<Option<(u64, u64)>> {
        exchange_versions(old, &mut pipe.from, comparison)?;
        let changed = |side, fields: &[Field<'_>]| {
            let rows = |values: &str| comparison.changed_rows(side, values).context("both states must have the table");
            match plan.filtered(&rows("t.*")?) {
                Some(filtered) => Ok(format!("SELECT {} FROM {filtered}", select_list(fields))),
                None => rows(&select_list(fields)),
            }
        };
        let (name, key) = (&plan.table.sql_name, &comparison.table.key);
        let ruled = key.iter().map(|column| plan.ruled(plan.table.column_named(&column.name)?));
        let columns: Option<Vec<_>> = ruled.map(|ruled| ruled.filter(|ruled| plan.stays_distinct(*ruled))).collect();
        let mut deleted = 0;
        if old.exists(&changed(OLD, &[])?)? {
            let Some(columns) = columns.filter(|columns| !columns.is_empty()) else { return Ok(None) };
            let fields = &plan.fields(&columns);
            pipe.to
                .execute(format!("CREATE TABLE {OLD_KEYS} AS SELECT {} FROM ONLY {name} LIMIT 0", name_list(fields)))?;
            let keys = Rows { fields, query: &changed(OLD, fields)?, into: OLD_KEYS, freezes: false, progress: None };
            let expected = keys.relay(old, &mut pipe.to, &mut pipe.masker)?;
            let same = key.iter().map(|column| format!("t.{0} {1} k.{0}", identifier(&column.name), column.operator));
            let same = same.collect::<Vec<_>>().join(" AND ");
            let delete = format!("ANALYZE {OLD_KEYS}; DELETE FROM ONLY {name} t USING {OLD_KEYS} k WHERE {same}");
            deleted = pipe.to.execute(delete)?.rows();
            pipe.to.execute(format!("DROP TABLE {OLD_KEYS}"))?;
            NeedsFull::when(deleted != expected, format!("{} lacks rows of the previous refresh", plan.label))?;
        }
        let (fields, progress) = (&plan.fields(&plan.columns()), Some((self.sessions.report, 0)));
        let inserted =
            pipe.relay(&Rows { fields, query: &changed(NEW, fields)?, into: name, freezes: false, progress })?;
        Ok(Some((deleted, inserted)))
    }
}

/// Runs two functions concurrently.
fn both<T: Send>(
    one: impl FnOnce() -> anyhow::Result<T> + Send,
    other: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, T)> {
    thread::scope(|scope| {
        let (first, second) = (scope.spawn(one), other());
        Ok((first.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?, second?))
    })
}

/// Tells each state which row versions the other has in the changed blocks.
pub fn exchange_versions(old: &mut Connection, new: &mut Connection, comparison: &Comparison) -> anyhow::Result<()> {
    let list = |side| {
        format!("{CREATE_WORK_TABLES}; {CLEAR_WORK_TABLES}; {}", comparison.list_versions(side).unwrap_or_default())
    };
    both(|| old.execute(list(OLD)), || new.execute(list(NEW)))?;
    let query = &comparison.shareable_versions().context("the comparison has no blocks")?;
    let versions = Relay { query, table: THEIR_VERSIONS, columns: "", is_binary: true, freezes: false, progress: None };
    versions.run(old, new, relay::unchanged)?;
    versions.run(new, old, relay::unchanged).map(drop)
}
