//! The columns whose values a later transaction has converted (R4).
//!
//! The present catalog does not show a conversion if the column was altered again, or the table was created again. The
//! catalogs before and after the transaction that rewrote the table do.

use std::collections::HashSet;

use crate::{
    catalog::{Catalog, Column, Table},
    quote::{text_array, text_of},
};

/// The OID of a table and the number of its column, as in the undone transaction.
pub type Conversions = HashSet<(u32, i16)>;

/// The table to which an undo applies the changes of `table`: the same one, or else the one that now has its name.
pub fn successor<'a>(table: &Table, present: &'a Catalog) -> Option<&'a Table> {
    present.table(table.oid).or_else(|| present.tables.iter().find(|other| other.path == table.path))
}

fn numbered<'a>(table: &'a Table, column: &Column) -> Option<&'a Column> {
    table.columns.iter().find(|own| own.number == column.number)
}

/// Whether the history between two states of a table can contain a conversion.
pub fn are_possible(then: &Table, now: &Table) -> bool {
    let is_altered = |old: &Column| numbered(now, old).is_some_and(|new| new.was_altered_since(old));
    then.oid != now.oid || then.file != now.file && then.columns.iter().any(is_altered)
}

/// The columns that count as converted if part of the history is missing. Without a key, all columns identify the rows,
/// so every altered column counts.
pub fn suspected(then: &Table, now: &Table) -> Conversions {
    match then.oid == now.oid && then.file != now.file {
        true => Rewrite { old: then, new: now }.conversions([then, now], then.key.is_empty()),
        false => Conversions::new(),
    }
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

    /// Queries for a hash of the rows before and after, if only the rows can show a conversion. All columns identify
    /// the rows of a table without a key, so a warning would not be enough.
    pub fn row_hashes(&self) -> Option<[String; 2]> {
        let is_unexplained = |[old, new]: [&Column; 2]| new.was_altered_since(old) && !new.was_retyped_since(old);
        let query = |(side, table): (usize, &Table)| {
            let row = text_array(self.columns().map(|versions| text_of(&versions[side].name)));
            format!("SELECT sum(hashtextextended(({row})::text, 0)) FROM ONLY {} t", table.name)
        };
        (self.old.key.is_empty() && self.columns().any(is_unexplained))
            .then(|| [(0, self.old), (1, self.new)].map(query))
    }

    /// `rows_differ` is whether the results of [`Self::row_hashes`] do.
    pub fn conversions(&self, [then, now]: [&Table; 2], rows_differ: bool) -> Conversions {
        let has_new_index =
            |old: &Column| self.old.key_names().contains(&old.name.as_str()) && !self.new.has_key_index_of(self.old);
        let is_converted = |[old, new]: &[&Column; 2]| {
            new.was_retyped_since(old) || new.was_altered_since(old) && (rows_differ || has_new_index(old))
        };
        let original = |[old, _]: [&Column; 2]| {
            let name = match self.old.oid {
                oid if oid == then.oid => return numbered(then, old),
                oid if oid == now.oid => &numbered(now, old)?.name,
                _ => &old.name,
            };
            then.columns.iter().find(|own| own.name == *name)
        };
        self.columns().filter(is_converted).filter_map(original).map(|column| (then.oid, column.number)).collect()
    }
}
