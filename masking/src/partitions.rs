//! Lets a detached partition continue without new rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    record::{Record, hash},
    rules::{DatabaseRules, Rules},
    schema::{Database, Table},
};

/// The parent that a table had at the last refresh.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Parentage {
    parent: u32,
    columns: String,
}

fn identity(database: u32, table: &Table) -> String {
    format!("{database} {}", table.oid)
}

fn columns(table: &Table) -> String {
    hash(&Vec::from_iter(table.columns.iter().map(|column| (column.number, &column.name, &column.signature))))
}

pub(crate) fn parents<'a>(databases: impl Iterator<Item = &'a Database>) -> BTreeMap<String, Parentage> {
    let tables = databases.flat_map(|database| database.tables.iter().map(|table| (database.oid, table)));
    let entry = |(database, table): (u32, &Table)| match table.parents[..] {
        [parent] => Some((identity(database, table), Parentage { parent, columns: columns(table) })),
        _ => None,
    };
    tables.filter_map(entry).collect()
}

/// The identities of the ancestors from which a table was detached since the last refresh, the nearest first.
pub(crate) fn lost_ancestors(database: u32, table: &Table, record: &Record) -> Vec<String> {
    let parent = |oid: &u32| record.parents.get(&format!("{database} {oid}")).map(|former| former.parent);
    let first = parent(&table.oid).filter(|oid| !table.parents.contains(oid));
    std::iter::successors(first, parent).map(|oid| format!("{database} {oid}")).collect()
}

/// Gives a table without rules its former parent, unless its columns have changed (M1).
pub fn reattach(databases: &mut [Database], rules: &Rules, record: &Record) {
    for database in databases {
        let Some(rules) = rules.databases.get(&database.name) else { continue };
        for at in 0..database.tables.len() {
            let table = &database.tables[at];
            let Some(former) = record.parents.get(&identity(database.oid, table)) else { continue };
            let is_outside = |parent| database.lineage(parent).iter().all(|one| one.oid != table.oid);
            if table.parents.is_empty()
                && !rules.tables.contains_key(&table.name)
                && former.columns == columns(table)
                && database.table(former.parent).is_some_and(is_outside)
            {
                database.tables[at].parents.push(former.parent);
            }
        }
    }
}

/// Whether a table without rules looks like a partition that no refresh has seen attached. Its rows are not copied.
pub(crate) fn is_stray(database: &Database, table: &Table, rules: &DatabaseRules) -> bool {
    let resembles = |parent: &Table| {
        let suffix = table.name.strip_prefix(&parent.name).and_then(|rest| rest.strip_prefix('_'));
        parent.kind == 'p'
            && suffix.is_some_and(|suffix| suffix.contains(|one: char| one.is_ascii_digit()))
            && rules.tables.contains_key(&parent.name)
            && table.columns.iter().all(|column| parent.column_named(&column.name).is_some())
    };
    rules.entries(database, table).next().is_none() && database.tables.iter().any(resembles)
}
