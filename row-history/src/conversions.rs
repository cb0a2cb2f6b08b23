//! The columns whose values a later transaction has converted (R4).
//!
//! The present catalog does not show a conversion if the column was altered again, or the table was created again. The
//! catalogs before and after the transaction that rewrote the table do.

use std::collections::HashSet;

use crate::catalog::{Catalog, Column, Table};

/// The OID of a table and the number of its column, as in the undone transaction.
pub type Conversions = HashSet<(u32, i16)>;

/// The table to which an undo applies the changes of `table`: the same one, or else the one that now has its name.
pub fn successor<'a>(table: &Table, present: &'a Catalog) -> Option<&'a Table> {
    present.table(table.oid).or_else(|| present.tables.iter().find(|other| other.path == table.path))
}

fn numbered<'a>(table: &'a Table, column: &Column) -> Option<&'a Column> {
    table.columns.iter().find(|own| own.number == column.number)
}

fn is_key(table: &Table, column: &Column) -> bool {
    table.key.iter().any(|key| key.name == column.name)
}

/// Whether the history between two states of a table can contain a conversion.
pub fn are_possible(then: &Table, now: &Table) -> bool {
    let is_altered = |old: &Column| numbered(now, old).is_some_and(|new| new.was_altered_since(old));
    then.oid != now.oid || then.file != now.file && then.columns.iter().any(is_altered)
}

/// The columns that count as converted if the history does not show all rewrites between two states of a table.
pub fn suspected(then: &Table, now: &Table) -> Conversions {
    if then.oid != now.oid || then.file == now.file {
        return Conversions::new();
    }
    Rewrite { old: then, new: now }.doubtful([then, now])
}

/// A table before and after a transaction that rewrote it.
pub struct Rewrite<'a> {
    old: &'a Table,
    new: &'a Table,
}

impl<'a> Rewrite<'a> {
    /// What one transaction rewrote: `then`, its successor `now`, or a table that had their name in between.
    pub fn find([then, now]: [&Table; 2], [before, after]: [&'a Catalog; 2]) -> Vec<Self> {
        let related =
            before.tables.iter().filter(|old| [then.oid, now.oid].contains(&old.oid) || old.path == then.path);
        let pairs = related.filter_map(|old| Some(Self { old, new: after.table(old.oid)? }));
        pairs.filter(|Self { old, new }| old.file != new.file).collect()
    }

    fn columns(&self) -> impl Iterator<Item = [&'a Column; 2]> {
        self.old.writable_columns().filter_map(|old| Some([old, numbered(self.new, old)?]))
    }

    /// The column of `then` that a column of the rewritten table continues.
    fn original<'b>(&self, [then, now]: [&'b Table; 2], old: &Column) -> Option<&'b Column> {
        let name = match self.old.oid {
            oid if oid == then.oid => return numbered(then, old),
            oid if oid == now.oid => &numbered(now, old)?.name,
            _ => &old.name,
        };
        then.columns.iter().find(|own| own.name == *name)
    }

    fn select(&self, tables: [&Table; 2], is_wanted: impl Fn(&Column, [&Column; 2]) -> bool) -> Conversions {
        let wanted =
            |versions: [&Column; 2]| self.original(tables, versions[0]).filter(|column| is_wanted(column, versions));
        self.columns().filter_map(wanted).map(|column| (tables[0].oid, column.number)).collect()
    }

    /// The conversions that the catalogs show.
    pub fn conversions(&self, tables: [&Table; 2]) -> Conversions {
        let has_new_index = |old: &Column| is_key(self.old, old) && !self.new.has_key_index_of(self.old);
        self.select(tables, |_, [old, new]| {
            new.was_retyped_since(old) || new.was_altered_since(old) && has_new_index(old)
        })
    }

    /// The columns whose conversion the catalogs do not rule out, and that identify the rows of `then`, so that a
    /// warning would not be enough. The values cannot decide it, because a conversion can exchange them.
    pub fn doubtful(&self, [then, now]: [&Table; 2]) -> Conversions {
        self.select([then, now], |original, [old, new]| {
            (then.key.is_empty() || is_key(then, original)) && !is_key(self.old, old) && new.may_be_retyped_since(old)
        })
    }

    /// The history does not have the rows of an unlogged table.
    pub fn is_logged(&self) -> bool {
        self.old.is_logged && self.new.is_logged
    }

    /// Queries for the `xmin` of any row before and after the rewrite.
    pub fn any_xmin(&self) -> [String; 2] {
        [self.old, self.new].map(|table| format!("SELECT t.xmin FROM ONLY {} t LIMIT 1", table.name))
    }

    /// Returns a row if one had that `xmin` before the rewrite. That rules out a conversion: `VACUUM FULL` and
    /// `CLUSTER` keep the `xmin` of each row, whereas a rewrite by `ALTER TABLE` replaces all.
    pub fn had_xmin(&self, xmin: u32) -> String {
        format!("SELECT 1 FROM ONLY {} t WHERE t.xmin = '{xmin}' LIMIT 1", self.old.name)
    }
}
