//! The columns whose values a later transaction has converted (R4).
//!
//! The present catalog does not show a conversion if the column was altered again, or the table was created again. The
//! catalogs before and after the transaction that rewrote the table do.

use std::collections::HashSet;

use crate::catalog::{Catalog, Column, Table};

/// The OID of a table and the number of its column, as in the undone transaction.
type Columns = HashSet<(u32, i16)>;

/// The columns and tables whose values the target may have converted.
#[derive(Debug, Default)]
pub struct Conversions {
    /// An undo that needs one of these is refused.
    pub(crate) converted: Columns,
    /// The history neither shows nor rules out a conversion. An undo that needs one of these has a conflict.
    pub(crate) doubtful: Columns,
    /// The OIDs of the compared tables that the target has dropped and created again. Any change of one is a conflict.
    pub recreated: HashSet<u32>,
}

impl Conversions {
    pub fn add(&mut self, other: Self) {
        self.converted.extend(other.converted);
        self.doubtful.extend(other.doubtful);
    }
}

/// What the `xmin` of the rows shows about a rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rows {
    /// It was `VACUUM FULL` or `CLUSTER`.
    Kept,
    /// It can have changed the values of existing rows.
    Replaced,
    /// The table was empty, so any command can have rewritten it.
    Absent,
}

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

/// What must be assumed if the history does not show all rewrites between two states of a table.
pub fn suspected(then: &Table, now: &Table) -> Conversions {
    if then.oid != now.oid || then.file == now.file {
        return Conversions::default();
    }
    Rewrite { old: then, new: now }.conversions([then, now], Rows::Replaced)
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

    /// The column of `then` that a column of the rewritten table continues. A later column stands for itself.
    fn original<'b>(&self, [then, now]: [&'b Table; 2], old: &'b Column) -> Option<&'b Column> {
        let name = match self.old.oid {
            oid if oid == then.oid => return numbered(then, old).or(Some(old)),
            oid if oid == now.oid => &numbered(now, old)?.name,
            _ => &old.name,
        };
        then.columns.iter().find(|own| own.name == *name)
    }

    fn shows_conversion(&self, [old, new]: [&Column; 2]) -> bool {
        let has_new_index = is_key(self.old, old) && !self.new.has_key_index_of(self.old);
        new.was_retyped_since(old) || new.was_altered_since(old) && has_new_index
    }

    fn may_hide_conversion(&self, [old, new]: [&Column; 2]) -> bool {
        !is_key(self.old, old) && new.may_be_retyped_since(old)
    }

    /// Whether the result of [`Self::conversions`] depends on the rows.
    pub fn is_ambiguous(&self) -> bool {
        self.columns().any(|versions| self.may_hide_conversion(versions))
    }

    /// A column that identifies the rows of `then` counts as converted in case of doubt, because the undo would
    /// change other rows. The values cannot decide it, because a conversion can exchange them.
    pub fn conversions(&self, [then, now]: [&Table; 2], rows: Rows) -> Conversions {
        let mut found = Conversions::default();
        for versions in self.columns() {
            let Some(original) = self.original([then, now], versions[0]) else { continue };
            let is_doubtful = rows != Rows::Kept && self.may_hide_conversion(versions);
            let identifies_rows = then.key.is_empty() || is_key(then, original);
            if self.shows_conversion(versions) || is_doubtful && identifies_rows && rows == Rows::Replaced {
                found.converted.insert((then.oid, original.number));
            } else if is_doubtful {
                found.doubtful.insert((then.oid, original.number));
            }
        }
        found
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
