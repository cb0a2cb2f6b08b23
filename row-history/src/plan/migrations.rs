//! What an operation refuses and reports if the target has altered or replaced the table.

use ogel_api::history::RowConflict;

use super::{Context, Plan, Summary};
use crate::{
    Refusal,
    catalog::Column,
    compare::NEW,
    layout::Layout,
    output::{short_name, show},
};

impl Plan<'_> {
    pub(super) fn converted(&self, at: usize) -> Refusal {
        Refusal(format!(
            "cannot undo the changes to {}, because its column {} may have been converted by ALTER TABLE; hint: omit \
             the table with --exclude-table; `ogel history XID --sql` prints the changes",
            short_name(&self.table().name),
            self.layout.columns[at].name
        ))
    }

    /// Returns a row if the decided plan needs the old value of a column.
    fn needs_value(&self, at: usize) -> String {
        format!(
            "SELECT 1 FROM {} c WHERE new_row IS NOT NULL AND old_row[{i}] IS DISTINCT FROM new_row[{i}]
             UNION ALL SELECT 1 FROM {} WHERE is_written AND tid IS NULL AND wanted[{i}] IS NOT NULL LIMIT 1",
            self.layout.pairs,
            self.name(),
            i = at + 1
        )
    }

    /// Queries that return a row if the decided plan needs the old value of a converted column.
    pub fn conversion_checks(&self) -> Vec<(String, Refusal)> {
        self.layout.converted.iter().map(|at| (self.needs_value(*at), self.converted(*at))).collect()
    }

    /// The same for the columns that may have been converted.
    pub fn possible_conversion_checks(&self) -> Vec<(String, RowConflict)> {
        let check = |at: &usize| {
            let message = format!(
                "the column {} may have been converted by a later ALTER TABLE; only --on-conflict overwrite resolves \
                 this, with the unconverted values",
                self.layout.columns[*at].name
            );
            let table = self.table().name.clone();
            (self.needs_value(*at), RowConflict { table, key: String::new(), message, can_override: true })
        };
        self.layout.possibly_converted.iter().map(check).collect()
    }

    /// A conflict if the target's table only has the name of the compared one. Copying the rows can have changed their
    /// keys and values. A table that the undo drops needs neither.
    pub fn recreation(&self, context: &Context<'_>) -> Option<RowConflict> {
        let is_recreated = context.conversions.recreated.contains(&self.comparison.table.oid);
        (is_recreated && self.comparison.names[NEW].is_some()).then(|| {
            let message = format!(
                "the table was dropped and created again on {}, which may have changed its keys and values; only \
                 --on-conflict overwrite resolves this, and assumes that they are unchanged",
                context.target
            );
            RowConflict { table: self.table().name.clone(), key: String::new(), message, can_override: true }
        })
    }

    /// The columns that were added after the undone transaction, each with the value that restored rows get. `None`
    /// stands for the current default.
    pub(super) fn later_columns(&self) -> impl Iterator<Item = (&Column, Option<Option<&str>>)> {
        let Layout { columns, extra, extra_values, .. } = &self.layout;
        columns[extra.clone()].iter().zip(extra_values).filter(|_| self.is_undo).map(|(column, value)| {
            (column, value.as_ref().map(Option::as_deref).filter(|value| value.is_some() || !column.is_not_null))
        })
    }

    /// A conflict if the undo cannot know what a later column would contain in the rows that it restores.
    pub fn unknown_value(&self, summary: &Summary) -> Option<RowConflict> {
        let (column, _) = self.later_columns().find(|(_, value)| value.is_none() && summary.written.inserted > 0)?;
        let message = format!(
            "the column {} was added later, and its value for the restored rows is unknown; only --on-conflict \
             overwrite resolves this, with the column's default",
            column.name
        );
        let can_override = column.has_default || !column.is_not_null;
        Some(RowConflict { table: self.table().name.clone(), key: String::new(), message, can_override })
    }

    /// Names the columns that were added or dropped after the undone transaction, because a backfill is not repeated.
    pub fn migration_warnings(&self, summary: &Summary) -> Vec<String> {
        let table = short_name(&self.table().name);
        let added = self.later_columns().map(|(column, value)| {
            let value = value.map_or_else(|| "its default".to_owned(), show);
            let effect = match summary.written.inserted {
                0 => "the undo does not change it".to_owned(),
                _ => format!("restored rows get {value}"),
            };
            format!("{table}.{} was added later, and {effect}; repeat any backfill of that column", column.name)
        });
        let dropped = self.layout.dropped.iter();
        let dropped = dropped.map(|name| format!("{table}.{name} was dropped later, so it is not restored"));
        added.chain(dropped).collect()
    }
}
