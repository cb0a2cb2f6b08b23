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

/// Whether the history between two states of a table can contain a conversion.
pub fn are_possible(then: &Table, now: &Table) -> bool {
    let is_altered = |old: &Column| numbered(now, old).is_some_and(|new| new.was_altered_since(old));
    then.oid != now.oid || then.file != now.file && then.columns.iter().any(is_altered)
}

/// If the transaction also altered the column in another way, only a column that identifies rows counts as converted.
fn is_converted(old: &Column, [before, after]: [&Table; 2]) -> bool {
    let Some(new) = numbered(after, old) else { return false };
    let may_select_other_rows = match before.key.is_empty() {
        // Every rewrite alters a column that has a value for older rows.
        true => old.missing.is_none(),
        false => before.key_names().contains(&old.name.as_str()) && !after.has_key_index_of(before),
    };
    new.was_retyped_since(old) || new.was_altered_since(old) && may_select_other_rows
}

/// What one transaction converted in the table `then`, or in a table that replaced it.
pub fn find(then: &Table, [before, after]: [&Catalog; 2]) -> Conversions {
    let versions = successor(then, after).and_then(|new| Some([before.table(new.oid)?, new]));
    let Some([old, new]) = versions.filter(|[old, new]| old.file != new.file) else { return Conversions::new() };
    let original = |column: &Column| match old.oid == then.oid {
        true => numbered(then, column),
        false => then.columns.iter().find(|own| own.name == column.name),
    };
    let converted = old.columns.iter().filter(|column| is_converted(column, [old, new]));
    converted.filter_map(original).map(|column| (then.oid, column.number)).collect()
}
