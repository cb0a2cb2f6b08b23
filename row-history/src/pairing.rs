//! Decides which tables of two states to compare, by which columns, and in which blocks.

use std::collections::{BTreeSet, HashMap, HashSet};

use ogel_api::storage::history::{BlockChanges, FileChanges};

use crate::{
    catalog::{Catalog, Column, Selection, Table},
    compare::{Blocks, Comparison},
    quote::{nullable, text_of},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The states may be on different branches, which assign the same OIDs to different tables.
    Diff,
    /// The old state is the one after the transaction.
    Undo,
    /// The old state is an earlier one of the same branch.
    Merge,
}

/// A table in the old state, in the new state, or in both.
pub type TablePair<'a> = (Option<&'a Table>, Option<&'a Table>);

pub struct Pairing<'a> {
    purpose: Purpose,
    changes: Option<&'a BlockChanges>,
    files: HashMap<u32, &'a FileChanges>,
    pub pairs: Vec<TablePair<'a>>,
}

impl<'a> Pairing<'a> {
    /// Without `changes`, entire tables are compared.
    pub fn new(
        purpose: Purpose,
        [old, new]: [&'a Catalog; 2],
        changes: Option<&'a BlockChanges>,
        selection: &Selection,
    ) -> Self {
        let files = changes.iter().flat_map(|changes| &changes.files).map(|file| (file.file, file)).collect();
        let mut pairing = Self { purpose, changes, files, pairs: Vec::new() };
        let by_oid: HashMap<_, _> = old.tables.iter().map(|table| (table.oid, table)).collect();
        let same = |table: &Table| {
            by_oid.get(&table.oid).copied().filter(|old| purpose != Purpose::Diff || pairing.share_file(old, table))
        };
        let mut pairs: Vec<TablePair<'a>> = new.tables.iter().map(|table| (same(table), Some(table))).collect();
        let paired: HashSet<u32> = pairs.iter().filter_map(|(old, _)| old.map(|table| table.oid)).collect();
        let left = old.tables.iter().filter(|table| !paired.contains(&table.oid));
        let mut left: HashMap<_, _> = left.map(|table| (&table.name, table)).collect();
        for (old, new) in pairs.iter_mut().filter(|(old, _)| old.is_none() && purpose != Purpose::Undo) {
            *old = new.and_then(|table| left.remove(&table.name));
        }
        // A merge moves rows only, so a table that the branch has dropped keeps its rows on the parent.
        pairs.extend(left.into_values().filter(|_| purpose != Purpose::Merge).map(|table| (Some(table), None)));
        pairs.retain(|&(old, new)| {
            let versions: Vec<&Table> = old.into_iter().chain(new).collect();
            selection.contains(&versions) && !versions.iter().all(|table| table.is_ledger())
        });
        pairs.sort_by_key(|(old, new)| new.or(*old).map(|table| &table.name));
        pairing.pairs = pairs;
        pairing
    }

    /// R3: a rewrite logs no row operations, and sibling branches give new files the same numbers.
    fn share_file(&self, old: &Table, new: &Table) -> bool {
        let is_created = self.files.get(&new.file).is_some_and(|file| file.is_created);
        self.changes.is_some() && (old.file, old.tablespace) == (new.file, new.tablespace) && !is_created
    }

    /// The relations whose rows are not in the WAL, or are derived.
    pub fn not_compared(&self) -> Vec<String> {
        let tables = self.pairs.iter().flat_map(|(old, new)| old.iter().chain(new));
        let names = tables.filter(|table| !table.is_comparable() && table.kind != 'p').map(|table| table.name.clone());
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The tables whose rows may differ. Their temporary tables are numbered from `first_number`.
    pub fn comparisons(&self, first_number: usize) -> Vec<Comparison> {
        let comparable = self.pairs.iter().filter_map(|&(old, new)| {
            // A partitioned table has no rows of its own.
            let [old, new] = [old, new].map(|table| table.filter(|table| table.kind != 'p'));
            old.iter().chain(&new).all(|table| table.is_comparable()).then(|| self.comparison(old, new))?
        });
        comparable.zip(first_number..).map(|(comparison, number)| Comparison { number, ..comparison }).collect()
    }

    fn comparison(&self, old: Option<&Table>, new: Option<&Table>) -> Option<Comparison> {
        let table = new.or(old)?;
        let earlier = old.unwrap_or(table);
        let follows_numbers = self.purpose == Purpose::Merge && earlier.oid == table.oid;
        let counterpart = |column: &Column| {
            let is_same =
                |one: &&Column| if follows_numbers { one.number == column.number } else { one.name == column.name };
            earlier.writable_columns().find(is_same)
        };
        // For a merge, a column that the branch added had its default in the base.
        let columns = table.writable_columns().map(|column| (counterpart(column), column));
        let columns: Vec<_> = columns.filter(|(old, _)| old.is_some() || self.purpose == Purpose::Merge).collect();
        // R4: the catalog can change a value without changing its page.
        let reads_alike = columns.iter().all(|(old, new)| {
            old.is_none_or(|old| {
                (old.number, &old.type_name, &old.missing) == (new.number, &new.type_name, &new.missing)
            })
        });
        let blocks = match (old, new, self.changes) {
            (Some(old), Some(new), Some(changes)) if reads_alike && new.is_heap && self.share_file(old, new) => {
                let ranges = self.files.get(&new.file)?.blocks.clone();
                Some(Blocks { ranges, new_xids: changes.fork_xid..changes.next_xid })
            }
            _ => None,
        };
        let position = |name: &str| columns.iter().position(|(_, column)| column.name == name);
        let key: Option<Vec<usize>> = table.key_names().into_iter().map(position).collect();
        let was_key = |key: &Vec<usize>| {
            key.iter()
                .map(|at| columns[*at].0.map(|old| old.name.as_str()))
                .eq(earlier.key_names().into_iter().map(Some))
        };
        let old_value = |(old, new): &(Option<&Column>, &Column)| {
            old.map_or_else(|| nullable(new.missing.as_deref()), |old| text_of(&old.name))
        };
        Some(Comparison {
            number: 0,
            table: table.clone(),
            names: [old, new].map(|table| table.map(|table| table.name.clone())),
            old_file: earlier.file,
            old_values: columns.iter().map(old_value).collect(),
            key: key.filter(was_key).unwrap_or_default(),
            columns: columns.into_iter().map(|(_, column)| column.clone()).collect(),
            blocks,
        })
    }
}
