//! Detects a name that only one side of a merge has given to another table or column (R4).
//!
//! A merge matches names. At the fork, both branches have the same OIDs and column numbers, but each assigns later ones
//! independently. Each merge therefore records those of the parent that differ from the branch's.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Table};

/// No table has this OID, and no column this number.
const UNKNOWN: u32 = 0;

/// The parent's OID or column number for each name of the branch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counterparts {
    /// By the branch's OID, column number and name.
    ids: BTreeMap<String, u32>,
    /// An earlier release has merged the branch, so a name without an entry is unknown instead of equal.
    is_partial: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The name of a table, or of a column with its table.
    Reused(String),
    /// The parent has dropped the table, and has another of its name.
    Recreated,
}

/// A table or column of the branch.
struct Name {
    key: String,
    id: u32,
}

impl Name {
    fn column(table: &Table, name: &str) -> Option<Self> {
        let id = table.columns.iter().find(|column| column.name == name)?.number.unsigned_abs().into();
        Some(Self { key: format!("{}.{id} {name}", table.oid), id })
    }
}

impl Counterparts {
    pub(crate) fn unknown() -> Self {
        Self { ids: BTreeMap::new(), is_partial: true }
    }

    fn implied(&self, name: &Name) -> u32 {
        if self.is_partial { UNKNOWN } else { name.id }
    }

    /// `is_old`: the base of the merge has the name too.
    fn get(&self, name: &Name, is_old: bool) -> u32 {
        self.ids.get(&name.key).copied().unwrap_or(if is_old { self.implied(name) } else { UNKNOWN })
    }

    /// Records the `present` counterpart, if there is one, and returns the previous one.
    fn replace(&mut self, name: Name, is_old: bool, present: Option<u32>) -> u32 {
        let previous = self.get(&name, is_old);
        let id = present.unwrap_or(previous);
        if id == self.implied(&name) {
            self.ids.remove(&name.key);
        } else {
            self.ids.insert(name.key, id);
        }
        previous
    }

    /// Returns the first column whose name only one side has reused.
    fn update_columns(&mut self, base: Option<&Table>, tip: &Table, present: Option<&Table>) -> Option<String> {
        let mut reused = None;
        for column in &tip.columns {
            let [old, new, theirs] = [base, Some(tip), present].map(|table| Name::column(table?, &column.name));
            let (Some(new), theirs) = (new, theirs.map(|name| name.id)) else { continue };
            let is_old = old.as_ref().is_some_and(|old| old.id == new.id);
            let by_branch = old.is_some_and(|old| !is_old && theirs == Some(self.get(&old, true)));
            let previous = self.replace(new, is_old, theirs);
            if by_branch || previous != UNKNOWN && theirs.is_some_and(|id| id != previous) {
                reused.get_or_insert_with(|| format!("{}.{}", tip.name, column.name));
            }
        }
        reused
    }

    /// Must be called for each table that a merge considers. `parent` is `None` if the merge does not change the table,
    /// whose names are then left for a later merge to match.
    pub fn update(&mut self, base: Option<&Table>, tip: &Table, parent: Option<&Catalog>) -> Option<Mismatch> {
        let base = base.filter(|base| base.oid == tip.oid);
        let present = parent.and_then(|parent| parent.tables.iter().find(|table| table.name == tip.name));
        let name = Name { key: format!("{} {}", tip.oid, tip.name), id: tip.oid };
        let is_old = base.is_some_and(|base| base.name == tip.name);
        let previous = self.replace(name, is_old, present.map(|table| table.oid));
        let column = self.update_columns(base, tip, present);
        let (parent, present) = parent.zip(present)?;
        match previous {
            // The numbers of another table's columns say nothing.
            UNKNOWN => column.filter(|_| present.oid == tip.oid).map(Mismatch::Reused),
            oid if oid == present.oid => column.map(Mismatch::Reused),
            oid if parent.table(oid).is_some() => Some(Mismatch::Reused(tip.name.clone())),
            _ => Some(Mismatch::Recreated),
        }
    }
}
