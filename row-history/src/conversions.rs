//! The columns whose values a later transaction has converted (R4).
//!
//! The present catalog does not show a conversion if the column was altered again, or the table was created again. The
//! catalogs before and after the transaction that rewrote the table do.

use std::collections::HashSet;

use serde::Deserialize;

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

fn is_key(table: &Table, column: &Column) -> bool {
    table.key.iter().any(|key| key.name == column.name)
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

    /// The column of `then` that a column of the rewritten table continues.
    fn original<'b>(&self, [then, now]: [&'b Table; 2], old: &Column) -> Option<&'b Column> {
        let name = match self.old.oid {
            oid if oid == then.oid => return numbered(then, old),
            oid if oid == now.oid => &numbered(now, old)?.name,
            _ => &old.name,
        };
        then.columns.iter().find(|own| own.name == *name)
    }

    /// Queries for the [`RowHashes`] before and after, if only the rows can show the conversion of a column that
    /// identifies the rows of `then`. A warning would not be enough for that.
    pub fn row_hashes(&self, [then, now]: [&Table; 2]) -> Option<[String; 2]> {
        let is_open = |[old, new]: &[&Column; 2]| {
            let identifies = |column| then.key.is_empty() || is_key(then, column);
            self.original([then, now], old).is_some_and(identifies)
                && !is_key(self.old, old)
                && new.was_altered_since(old)
                && !new.was_retyped_since(old)
        };
        let open: Vec<_> = self.columns().filter(is_open).collect();
        let query = |(side, table): (usize, &Table)| {
            let row = text_array(open.iter().map(|versions| text_of(&versions[side].name)));
            format!(
                "SELECT json_build_object('by_xmin', sum(hashint8extended(hash, xid))::text,
                                          'by_position', sum(hashint8extended(hash, place))::text)
                 FROM (SELECT hash, xid, row_number() OVER (ORDER BY tid) AS place
                       FROM (SELECT hashtextextended(({row})::text, 0) AS hash, t.xmin::text::int8 AS xid, t.ctid AS tid
                             FROM ONLY {} t OFFSET 0) hashed) placed",
                table.name
            )
        };
        (!open.is_empty()).then(|| [(0, self.old), (1, self.new)].map(query))
    }

    /// `rows_differ` is whether the results of [`Self::row_hashes`] do.
    pub fn conversions(&self, tables: [&Table; 2], rows_differ: bool) -> Conversions {
        let has_new_index = |old: &Column| is_key(self.old, old) && !self.new.has_key_index_of(self.old);
        let is_converted = |[old, new]: &[&Column; 2]| {
            new.was_retyped_since(old) || new.was_altered_since(old) && (rows_differ || has_new_index(old))
        };
        let originals = self.columns().filter(is_converted).filter_map(|[old, _]| self.original(tables, old));
        originals.map(|column| (tables[0].oid, column.number)).collect()
    }
}

/// Two hashes that tie each value to its row, because a conversion can exchange values, as `USING NOT active` does.
#[derive(Deserialize)]
pub struct RowHashes {
    /// `VACUUM FULL` and `CLUSTER` keep the `xmin` of each row.
    by_xmin: Option<String>,
    /// `ALTER TABLE` keeps the order of the rows, unless it joins a synchronized scan.
    by_position: Option<String>,
}

impl RowHashes {
    pub fn differ_from(&self, other: &Self) -> bool {
        self.by_xmin != other.by_xmin && self.by_position != other.by_position
    }
}
