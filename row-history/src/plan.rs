//! The SQL that applies the pairs of one table to the target, three-way and column by column.
//!
//! The array `present` holds the target's row: the compared columns, then its other writable columns, then its
//! generated columns. `wanted` holds the first two parts, or only the first for a new row.

mod migrations;

use std::ops::Range;

use ogel_api::history::{OnConflict, RowConflict, TableChanges};
use serde::Deserialize;

use crate::{
    PRINT_CHANGES, Refusal,
    catalog::{TABLES, Table},
    compare::{Comparison, NEW, by_key},
    conversions::Conversions,
    foreign_keys::{Check, FOREIGN_KEYS, ForeignKey},
    later_columns::LaterValues,
    layout::Layout,
    output::{short_name, show},
    quote::{identifier, join, literal, nullable, text_array, text_of},
};

/// Conflicts and already equal rows that are listed per table.
const MAX_LISTED: usize = 100;
/// Locking this many rows one by one takes long enough to deadlock with the application.
const MANY_ROWS: u64 = 1000;
/// Precedes [`Plan::writes`], so that they visit the rows in the plan's physical order. A hash join in batches would
/// read each page of a large table once per batch.
///
/// The functions of constraints, indexes and triggers may rely on the role's search path. The statements themselves use
/// only qualified functions and exactly matching operators, so nothing on that path can replace them.
pub const BEFORE_WRITES: &str = "SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;
    SELECT set_config('search_path', concat_ws(',', 'pg_catalog', nullif(trim(reset_val), ''), 'pg_temp'), true)
    FROM pg_settings WHERE name = 'search_path'";
pub const AFTER_WRITES: &str = "SET LOCAL search_path = pg_catalog, pg_temp;
    SET LOCAL enable_hashjoin TO DEFAULT; SET LOCAL enable_mergejoin TO DEFAULT";

/// The table on the target.
#[derive(Debug, Clone, Deserialize)]
pub struct Target {
    table: Table,
    foreign_keys: Vec<ForeignKey>,
    /// A constraint that replica mode does not enforce, or a trigger or rule that it would run (R10, R11).
    obstacle: Option<String>,
    has_always_trigger: bool,
}

impl Target {
    /// Returns the target's name for a compared table, or null. An undo follows a later rename by the OID.
    pub fn find(table: &Table, follows_oid: bool) -> String {
        let (oid, name) = (if follows_oid { table.oid } else { 0 }, literal(&table.name));
        format!(
            "SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND oid IN ({oid}, to_regclass({name}))
             ORDER BY oid <> {oid} LIMIT 1"
        )
    }

    /// Returns one JSON value.
    pub fn query(name: &str) -> String {
        format!(
            "SELECT json_build_object('table', t, 'foreign_keys', ARRAY({FOREIGN_KEYS}),
                 'has_always_trigger', EXISTS (SELECT FROM pg_trigger WHERE tgrelid = t.oid::oid AND tgenabled = 'A'),
                 'obstacle', (
                     SELECT 'the deferrable constraint ' || indexrelid::regclass FROM pg_index
                         WHERE indrelid = t.oid::oid AND NOT indimmediate
                     UNION ALL SELECT 'the ENABLE REPLICA trigger ' || tgname FROM pg_trigger
                         WHERE tgrelid = t.oid::oid AND tgenabled = 'R'
                     UNION ALL SELECT 'the rule ' || rulename FROM pg_rewrite
                         WHERE ev_class = t.oid::oid AND ev_enabled IN ('R', 'A')
                     LIMIT 1))
             FROM ({TABLES} AND c.oid = {}::regclass) t",
            literal(name)
        )
    }
}

/// What the plan of one table contains.
#[derive(Debug, Clone, Deserialize)]
pub struct Summary {
    pub written: TableChanges,
    pub conflict_count: u64,
    /// Conflicts that neither `keep` nor `overwrite` resolves.
    pub fatal_count: u64,
    pub equal_count: u64,
    conflicts: Vec<ListedRow>,
    equal: Vec<ListedRow>,
    /// The subscripts of the columns that an update changes.
    updated_columns: Vec<usize>,
}

type Row = Option<Vec<Option<String>>>;

#[derive(Debug, Clone, Deserialize)]
struct ListedRow {
    old_row: Row,
    new_row: Row,
    present: Row,
}

/// What the plans of one operation have in common.
pub struct Context<'a> {
    /// The name of the source in messages, such as `dev` or `the undo`.
    pub source: &'a str,
    pub target: &'a str,
    pub is_undo: bool,
    pub keep_columns: &'a [String],
    pub later_values: &'a LaterValues,
    pub conversions: &'a Conversions,
    /// All tables that the operation changes.
    pub tables: &'a [(Comparison, TableChanges)],
}

/// A statement, and the number of rows that it must affect.
pub type Write = (String, u64);

pub struct Plan<'a> {
    comparison: &'a Comparison,
    source: &'a TableChanges,
    target: Target,
    layout: Layout,
    is_undo: bool,
    /// A deletion may be one half of an update that changed a row's key or partition.
    may_move_rows: bool,
    /// The condition that finds the row of the pair `c`. `None` for a multiset.
    lookup: Option<String>,
}

/// Creates the temporary tables of a comparison on the target. This precedes the transaction, which would otherwise
/// change system catalogs.
pub fn create_tables(comparison: &Comparison) -> String {
    let (number, row) = (comparison.number, r#"text[] COLLATE "C""#);
    format!(
        "{};
         CREATE TABLE pg_temp.plan_{number} (tid tid, is_insertion bool, is_conflict bool, is_equal bool,
             is_written bool, old_row {row}, new_row {row}, present {row}, wanted {row});
         CREATE TABLE pg_temp.written_{number} (previous {row}, present {row})",
        comparison.create_pairs()
    )
}

/// Returns the process that has held a lock on a table for the longest time.
pub fn lock_holder(table: &str) -> String {
    format!(
        "SELECT coalesce('process ' || l.pid, 'a prepared transaction')
         FROM pg_locks l LEFT JOIN pg_stat_activity a USING (pid)
         WHERE l.relation = to_regclass({}) AND l.granted AND l.mode <> 'AccessShareLock'
             AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
             AND l.pid IS DISTINCT FROM pg_backend_pid()
         ORDER BY a.xact_start LIMIT 1",
        literal(table)
    )
}

impl<'a> Plan<'a> {
    pub fn new(
        (comparison, source): (&'a Comparison, &'a TableChanges),
        target: Target,
        context: &Context<'_>,
    ) -> Result<Self, Refusal> {
        let (table, name) = (&target.table, short_name(&target.table.name));
        let temporal = target.foreign_keys.iter().find(|key| key.is_temporal);
        let temporal = temporal.map(|key| format!("the temporal foreign key {}", key.name));
        if let Some(obstacle) = target.obstacle.clone().or(temporal) {
            return Err(Refusal(format!(
                "cannot apply changes to {name}, because of {obstacle}; hint: {PRINT_CHANGES}"
            )));
        }
        let layout = Layout::new(comparison, table, context)?;
        let key = layout.key.iter().map(|at| layout.columns[*at].name.as_str());
        let conditions = layout.key.iter().zip(&table.key).map(|(at, key)| {
            let (column, type_name) = (identifier(&key.name), &layout.columns[*at].type_name);
            format!("t.{column} {} (coalesce(c.old_row, c.new_row))[{}]::{type_name}", key.operator, at + 1)
        });
        let lookup = (!table.key.is_empty() && key.eq(table.key_names())).then(|| join(conditions, " AND "));
        let mut receiving = context.tables.iter().filter(|(_, counts)| counts.inserted > 0);
        let may_move_rows = receiving.any(|(other, _)| other.table.shares_rows_with(&comparison.table));
        let plan = Self { comparison, source, target, layout, is_undo: context.is_undo, may_move_rows, lookup };
        let identifies_rows = |at: &&usize| plan.lookup.is_none() || plan.layout.key.contains(at);
        match plan.layout.converted.iter().find(identifies_rows) {
            Some(at) => Err(plan.converted(*at)),
            None => Ok(plan),
        }
    }

    pub fn table(&self) -> &Table {
        &self.target.table
    }

    pub fn has_always_trigger(&self) -> bool {
        self.target.has_always_trigger
    }

    /// R12: rows without a key cannot be locked one by one.
    pub fn needs_table_lock(&self) -> bool {
        self.lookup.is_none() && self.locks_rows()
    }

    pub fn may_move_rows(&self) -> bool {
        self.may_move_rows && self.source.deleted > 0
    }

    pub fn locks_rows(&self) -> bool {
        self.source.deleted + self.source.updated > 0
    }

    pub fn locks_many_rows(&self) -> bool {
        self.source.deleted + self.source.updated >= MANY_ROWS
    }

    fn name(&self) -> String {
        format!("pg_temp.plan_{}", self.comparison.number)
    }

    fn written(&self) -> String {
        format!("pg_temp.written_{}", self.comparison.number)
    }

    fn present_row(&self) -> String {
        text_array(self.layout.columns.iter().map(|column| text_of(&column.name)))
    }

    /// Selects each pair with the target's row, which it locks. In the arbitrary order of the pairs, nearly every
    /// lookup in a large table would miss the caches.
    fn matched_rows(&self) -> String {
        let (pairs, table, row) = (&self.layout.pairs, &self.table().name, self.present_row());
        match &self.lookup {
            Some(lookup) => format!(
                "SELECT c.*, r.* FROM (SELECT * FROM {pairs} c ORDER BY {by_key} old_row IS NULL OFFSET 0) c
                 LEFT JOIN LATERAL (
                     SELECT t.ctid, {row} FROM ONLY {table} t WHERE {lookup} FOR UPDATE) r(tid, present) ON true",
                by_key = by_key(&self.layout.key)
            ),
            None if !self.needs_table_lock() => {
                format!("SELECT *, NULL::tid AS tid, NULL::text[] AS present FROM {pairs} c")
            }
            // The n-th removal of a value takes its n-th copy.
            None => format!(
                "SELECT c.old_row, c.new_row, r.tid, r.present
                 FROM (SELECT *, row_number() OVER (PARTITION BY old_row) AS copy FROM {pairs} c) c
                 LEFT JOIN (
                     SELECT s.*, row_number() OVER (PARTITION BY s.present[1:{0}]) AS copy
                     FROM (SELECT t.ctid, {row} FROM ONLY {table} t OFFSET 0) s(tid, present)
                     WHERE s.present[1:{0}] IN (SELECT old_row FROM {pairs} c)
                 ) r ON r.present[1:{0}] = c.old_row AND r.copy = c.copy",
                self.layout.extra.start
            ),
        }
    }

    /// Makes a kept column look unchanged by the source, wherever the target has its own value.
    fn with_kept_columns(&self, matched: String) -> String {
        let (kept, compared) = (&self.layout.kept, self.layout.extra.start);
        if kept.is_empty() || self.lookup.is_none() {
            return matched;
        }
        let row = |side: &str| {
            let value = |at: usize| match (kept.contains(&at), at + 1) {
                (true, i) => format!(
                    "CASE WHEN old_row IS NULL OR present[{i}] IS DISTINCT FROM old_row[{i}] THEN present[{i}]
                         ELSE {side}[{i}] END"
                ),
                (false, i) => format!("{side}[{i}]"),
            };
            let values = text_array((0..compared).map(value));
            format!("CASE WHEN present IS NULL OR {side} IS NULL THEN {side} ELSE {values} END AS {side}")
        };
        format!("SELECT {}, {}, tid, present FROM ({matched} OFFSET 0) m", row("old_row"), row("new_row"))
    }

    /// The columns that were not compared, as they are in a row that the target has not changed.
    fn unchanged_extra(&self) -> String {
        let Layout { extra, extra_values, kept, .. } = &self.layout;
        text_array(extra.clone().zip(extra_values).map(|(at, value)| match kept.contains(&at) {
            true => format!("present[{}]", at + 1),
            false => nullable(value.as_ref().and_then(Option::as_deref)),
        }))
    }

    /// R17: whether the same new value on both sides can be the result of two increments, appends or negations, of
    /// which one would be lost.
    fn can_hide_increment(&self, at: usize) -> bool {
        let Layout { key, kept, .. } = &self.layout;
        !key.contains(&at) && !kept.contains(&at)
    }

    /// Locks the target's rows, and decides under these locks what becomes of each (R12). The plan is in the physical
    /// order of these rows, and new rows follow in key order.
    pub fn decide(&self, on_conflict: OnConflict) -> String {
        let (plan, Range { start: compared, end: writable }) = (self.name(), self.layout.extra.clone());
        let (own, extra) = (format!("present[1:{compared}]"), format!("present[{}:{writable}]", compared + 1));
        let cells = format!("FROM unnest(old_row, new_row, {own}) WITH ORDINALITY u(o, n, p, i)");
        let subscripts = join((0..compared).filter(|at| self.can_hide_increment(*at)).map(|at| at + 1), ",");
        let may_be_sum = format!("n IS NOT NULL AND i = ANY ('{{{subscripts}}}'::int8[])");
        let mut sql = format!(
            "INSERT INTO {plan}
             SELECT tid, old_row IS NULL, is_conflict, is_equal AND NOT is_conflict,
                 (NOT is_conflict OR {overwrites}) AND wanted IS DISTINCT FROM present[1:{writable}],
                 CASE WHEN is_conflict OR is_equal THEN old_row END, CASE WHEN is_conflict OR is_equal THEN new_row END,
                 present, wanted
             FROM (SELECT *,
                 CASE WHEN old_row IS NULL THEN present IS NOT NULL
                         AND ({own} <> new_row OR {is_merge} AND EXISTS (SELECT {cells} WHERE {may_be_sum}))
                     WHEN present IS NULL THEN new_row IS NOT NULL OR {needs_row}
                     WHEN new_row IS NULL THEN {own} <> old_row OR {extra} <> {defaults}
                     WHEN {own} = old_row THEN false
                     ELSE EXISTS (SELECT {cells}
                         WHERE o IS DISTINCT FROM n AND p IS DISTINCT FROM o AND (p IS DISTINCT FROM n OR {may_be_sum}))
                 END AS is_conflict,
                 CASE WHEN present IS NULL THEN new_row IS NULL
                     WHEN old_row IS NULL THEN {own} = new_row
                     WHEN new_row IS NULL OR {own} = old_row THEN false
                     ELSE EXISTS (SELECT {cells} WHERE o IS DISTINCT FROM n AND p IS NOT DISTINCT FROM n)
                 END AS is_equal,
                 CASE WHEN present IS NULL OR new_row IS NULL THEN new_row
                     WHEN old_row IS NULL OR {own} = old_row THEN new_row || {extra}
                     ELSE ARRAY(SELECT CASE WHEN o IS DISTINCT FROM n THEN n ELSE p END {cells} ORDER BY i) || {extra}
                 END AS wanted
                 FROM ({matched} OFFSET 0) m OFFSET 0) d
             ORDER BY d.tid, {by_key} is_conflict;",
            by_key = by_key(&self.layout.key),
            overwrites = on_conflict == OnConflict::Overwrite,
            is_merge = !self.is_undo,
            // A missing row may have another key by now. If the undo drops the table, any remaining row is a conflict.
            needs_row = self.lookup.is_none() || self.may_move_rows || self.comparison.names[NEW].is_some(),
            defaults = self.unchanged_extra(),
            matched = self.with_kept_columns(self.matched_rows()),
        );
        if self.lookup.is_some() && self.source.inserted > 0 && self.source.deleted > 0 {
            // A key can change its text and stay equal, as 1.0 and 1.00 do. Both pairs then find the same row.
            sql += &format!(
                "UPDATE {plan} SET tid = NULL, present = NULL, wanted = wanted[1:{compared}], is_conflict = false,
                     is_equal = false, is_written = true
                 WHERE is_insertion AND tid IN (SELECT tid FROM {plan} WHERE is_written AND wanted IS NULL);"
            );
        }
        sql + &format!("ANALYZE {plan} (tid, is_written)")
    }

    fn referencing_table(&self) -> Option<&str> {
        self.target.foreign_keys.iter().find(|key| key.is_parent).map(|key| short_name(&key.child))
    }

    /// Returns the JSON of a [`Summary`].
    pub fn summarize(&self) -> String {
        let (plan, compared) = (self.name(), self.layout.extra.start);
        // R16: keeping either of two rows with the same key would give it the children of the other.
        let is_fatal = match (&self.lookup, self.referencing_table()) {
            (None, _) => "is_conflict".to_owned(),
            (Some(_), Some(_)) => format!("is_conflict AND is_insertion AND present[1:{compared}] <> new_row"),
            (Some(_), None) => "false".to_owned(),
        };
        let row = "json_build_object('old_row', old_row, 'new_row', new_row, 'present', present)";
        let is_update = "is_written AND tid IS NOT NULL AND wanted IS NOT NULL";
        format!(
            "SELECT json_build_object(
                 'written', json_build_object('table', {}, 'inserted', count(*) FILTER (WHERE is_written AND tid IS NULL),
                     'updated', count(*) FILTER (WHERE {is_update}),
                     'deleted', count(*) FILTER (WHERE is_written AND wanted IS NULL)),
                 'conflict_count', count(*) FILTER (WHERE is_conflict), 'fatal_count', count(*) FILTER (WHERE {is_fatal}),
                 'equal_count', count(*) FILTER (WHERE is_equal),
                 'conflicts', ARRAY(SELECT {row} FROM {plan} WHERE is_conflict
                     ORDER BY ({is_fatal}) IS NOT TRUE, tid LIMIT {MAX_LISTED}),
                 'equal', ARRAY(SELECT {row} FROM {plan} WHERE is_equal LIMIT {MAX_LISTED}),
                 'updated_columns', ARRAY(SELECT DISTINCT i FROM {plan}, generate_series(1, {compared}) i
                     WHERE {is_update} AND present[i] IS DISTINCT FROM wanted[i]))
             FROM {plan}",
            literal(&self.table().name)
        )
    }

    fn key_text(&self, listed: &ListedRow) -> String {
        let row = listed.old_row.as_ref().or(listed.new_row.as_ref()).map_or(&[][..], Vec::as_slice);
        let is_shown = |at: &usize| self.layout.key.is_empty() || self.layout.key.contains(at);
        let shown = (0..row.len()).filter(is_shown);
        join(shown.map(|at| format!("{}={}", self.layout.columns[at].name, show(row[at].as_deref()))), ", ")
    }

    /// The rows in which the target has made the same change.
    pub fn equal_rows(&self, summary: &Summary) -> Vec<String> {
        summary.equal.iter().map(|row| format!("{} ({})", short_name(&self.table().name), self.key_text(row))).collect()
    }

    pub fn conflicts(&self, summary: &Summary, context: &Context<'_>) -> Vec<RowConflict> {
        let Context { source, target, .. } = context;
        let conflict = |listed: &ListedRow| {
            let is_equal = listed.new_row.iter().zip(&listed.present).any(|(new, present)| present.starts_with(new));
            let children = self.referencing_table().filter(|_| listed.old_row.is_none() && !is_equal);
            let message = match (&listed.old_row, &listed.new_row, &listed.present, children) {
                (None, ..) if is_equal => format!(
                    "{source} and {target} have both inserted this row; if they mean different data, it must be \
                     combined"
                ),
                (None, _, _, Some(children)) => format!(
                    "{source} and {target} have different rows with this key, which {children} references; change one \
                     of the keys"
                ),
                (None, ..) => format!("{source} and {target} have different rows with this key"),
                (Some(_), _, None, _) if self.lookup.is_none() => format!("{target} no longer has this row"),
                (Some(_), None, None, _) if !self.may_move_rows => {
                    format!("{source} deletes the row, but {target} has deleted it or changed its key")
                }
                (Some(_), None, None, _) => format!(
                    "{target} no longer has this row, which {source} may insert under another key or in another \
                     partition"
                ),
                (Some(_), _, None, _) => format!("{source} updates the row, but {target} has deleted it"),
                (Some(_), None, ..) => format!("{source} deletes the row, but {target} has changed it"),
                (Some(old), Some(new), Some(present), _) => {
                    let is_conflict = |at: &usize| {
                        let may_be_sum = new[*at].is_some() && self.can_hide_increment(*at);
                        old[*at] != new[*at] && present[*at] != old[*at] && (present[*at] != new[*at] || may_be_sum)
                    };
                    let cells = (0..old.len()).filter(is_conflict).map(|at| {
                        let doubt = if new[at] == present[at] { ", which may be a separate change" } else { "" };
                        let [old, new, present] = [old, new, present].map(|row| show(row[at].as_deref()));
                        format!(
                            "column {}: was {old}, {source} has {new}, {target} has {present}{doubt}",
                            self.layout.columns[at].name
                        )
                    });
                    join(cells, "; ")
                }
            };
            let can_override = self.lookup.is_some() && children.is_none();
            RowConflict { table: self.table().name.clone(), key: self.key_text(listed), message, can_override }
        };
        summary.conflicts.iter().map(conflict).collect()
    }

    fn value(&self, subscript: usize) -> String {
        format!("p.wanted[{subscript}]::{}", self.layout.columns[subscript - 1].type_name)
    }

    /// Records the written rows if a later check needs them.
    fn recorded(&self, statement: &str, previous: &str) -> String {
        if !self.target.has_always_trigger && !self.target.foreign_keys.iter().any(|key| key.is_child) {
            return statement.to_owned();
        }
        let (row, written) = (self.present_row(), self.written());
        format!("WITH w(previous, present) AS ({statement} RETURNING {previous}, {row}) INSERT INTO {written} TABLE w")
    }

    /// Inserts the new rows, or else the updated ones.
    fn insert(&self, is_new: bool) -> String {
        let Layout { columns, extra, .. } = &self.layout;
        let (count, condition) = if is_new { (extra.start, "p.tid IS NULL") } else { (extra.end, "p.tid IS NOT NULL") };
        let planned = columns[..count].iter().zip(1..).map(|(column, subscript)| (column, self.value(subscript)));
        let later = self.later_columns().filter(|_| is_new);
        let later =
            later.filter_map(|(column, value)| Some((column, format!("{}::{}", nullable(value?), column.type_name))));
        let (names, values): (Vec<_>, Vec<_>) =
            planned.chain(later).map(|(column, value)| (identifier(&column.name), value)).unzip();
        let statement = format!(
            "INSERT INTO {} AS t {} OVERRIDING SYSTEM VALUE SELECT {} FROM {} p
             WHERE p.is_written AND p.wanted IS NOT NULL AND {condition}",
            self.table().name,
            if names.is_empty() { String::new() } else { format!("({})", names.join(", ")) },
            values.join(", "),
            self.name()
        );
        self.recorded(&statement, "NULL::text[]")
    }

    /// The statements that carry out the plan. With `reinserts`, updated rows are deleted and inserted again, which
    /// lets them exchange unique values. That needs a table lock: an `UPDATE` that waits for a deleted row skips it
    /// (R12).
    pub fn writes(&self, summary: &Summary, reinserts: bool) -> Vec<Write> {
        let (table, plan) = (&self.table().name, self.name());
        let TableChanges { inserted, updated, deleted, .. } = summary.written;
        let delete = format!("DELETE FROM ONLY {table} t USING {plan} p WHERE t.ctid = p.tid AND p.is_written");
        let mut writes = if reinserts {
            vec![(delete, deleted + updated), (self.insert(false), updated)]
        } else {
            let set = |at: &usize| format!("{} = {}", identifier(&self.layout.columns[at - 1].name), self.value(*at));
            let update = format!(
                "UPDATE ONLY {table} t SET {} FROM {plan} p WHERE t.ctid = p.tid AND p.is_written AND p.wanted IS NOT NULL",
                join(summary.updated_columns.iter().map(set), ", ")
            );
            vec![(delete + " AND p.wanted IS NULL", deleted), (self.recorded(&update, "p.present"), updated)]
        };
        writes.push((self.insert(true), inserted));
        writes.retain(|(_, rows)| *rows > 0);
        writes
    }

    /// Returns a row if an `ENABLE ALWAYS` trigger has changed what was written (R10). The constant column lets the
    /// sorts spill to disk, as in [`Comparison::pair_rows`].
    pub fn verify(&self) -> Option<String> {
        let (plan, written, compared) = (self.name(), self.written(), self.layout.extra.start);
        self.target.has_always_trigger.then(|| {
            format!(
                "SELECT 1 FROM (SELECT wanted[1:{compared}], 0 FROM {plan} WHERE is_written AND wanted IS NOT NULL
                     EXCEPT ALL SELECT present[1:{compared}], 0 FROM {written}) changed LIMIT 1"
            )
        })
    }

    pub fn foreign_key_checks(&self) -> Vec<Check> {
        let keys = || self.target.foreign_keys.iter();
        let children =
            keys().filter(|key| key.is_child).map(|key| key.check_child(&self.written(), &self.layout.columns));
        children
            .chain(keys().filter(|key| key.is_parent).map(|key| key.check_parent(&self.name(), &self.layout.columns)))
            .collect()
    }

    /// R16: equal rows with the same generated key are different rows if their children differ. `plans` are those of
    /// all tables, and must have been written.
    pub fn shared_parent_checks(&self, plans: &[&Self]) -> Vec<Check> {
        let is_generated = |at: &usize| {
            let column = &self.layout.columns[*at];
            column.has_default || ["smallint", "integer", "bigint"].contains(&column.type_name.as_str())
        };
        if self.is_undo || !self.layout.key.iter().any(is_generated) {
            return Vec::new();
        }
        let check = |key: &ForeignKey| {
            let is_same = |other: &ForeignKey| other.is_child && (&other.name, &other.child) == (&key.name, &key.child);
            let children = plans.iter().filter(|plan| plan.target.foreign_keys.iter().any(is_same));
            let shared: Vec<_> = children.map(|plan| key.shared_children(&plan.name(), &plan.layout.columns)).collect();
            key.check_shared_parent(&self.name(), &self.layout.columns, &shared)
        };
        self.target.foreign_keys.iter().filter(|key| key.is_parent).map(check).collect()
    }
}
