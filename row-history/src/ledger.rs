//! The table in which a database records its undos and merges.
//!
//! An entry commits with the rows, so an operation cannot be applied twice (R13). As an ordinary table, the ledger
//! follows branches and resets, and undoing an operation removes its entries.

use std::collections::BTreeMap;

use ogel_api::storage::history::LEDGER_SCHEMA;
use ogel_ids::{Lsn, TimelineId};
use serde::Deserialize;

use crate::{
    Refusal,
    quote::{join, literal},
};

/// Serializes the undos and merges of a database. The key spells "ogelundo".
pub const LOCK: &str = "SELECT pg_advisory_xact_lock(x'6f67656c756e646f'::int8)";

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Entry {
    /// The undone transaction's ID, or the merged timeline.
    source: String,
    lsn: Lsn,
    /// Empty if the operation covered all tables.
    pub relation: String,
    /// The transaction that applied the operation.
    pub xid: u64,
}

#[derive(Debug, Clone, Copy)]
pub enum Operation {
    Undo { xid: u64, lsn: Lsn },
    Merge { timeline: TimelineId, lsn: Lsn },
}

/// Returns a row if the ledger exists.
pub fn exists() -> String {
    format!(
        "SELECT 1 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = '{LEDGER_SCHEMA}' AND c.relname = 'applied'"
    )
}

pub fn create() -> String {
    format!(
        "CREATE SCHEMA IF NOT EXISTS {LEDGER_SCHEMA};
         CREATE TABLE {LEDGER_SCHEMA}.applied (
             operation text, source text, lsn pg_lsn, relation text, xid int8 NOT NULL DEFAULT pg_current_xact_id()::text::int8,
             applied_at timestamptz NOT NULL DEFAULT now(), applied_by text NOT NULL DEFAULT session_user,
             PRIMARY KEY (operation, source, lsn, relation));
         COMMENT ON TABLE {LEDGER_SCHEMA}.applied IS 'Undos and merges. Deleting an entry lets them be applied again.'"
    )
}

impl Operation {
    /// Returns one JSON array of the entries that concern this operation.
    pub fn entries(&self) -> String {
        let condition = match self {
            Self::Undo { xid, lsn } => format!("operation = 'undo' AND source = '{xid}' AND lsn = '{lsn}'"),
            Self::Merge { .. } => "operation = 'merge'".to_owned(),
        };
        format!(
            "SELECT coalesce(json_agg(a ORDER BY source, lsn, relation), '[]') FROM {LEDGER_SCHEMA}.applied a
             WHERE {condition}"
        )
    }

    /// `relations` is `None` if the operation covers all tables.
    pub fn record(&self, relations: Option<&[String]>) -> String {
        let (operation, source, lsn) = match self {
            Self::Undo { xid, lsn } => ("undo", xid.to_string(), lsn),
            Self::Merge { timeline, lsn } => ("merge", timeline.to_string(), lsn),
        };
        let relations =
            relations.map_or_else(|| literal(""), |names| join(names.iter().map(|name| literal(name)), ", "));
        format!(
            "INSERT INTO {LEDGER_SCHEMA}.applied (operation, source, lsn, relation)
             SELECT '{operation}', '{source}', '{lsn}', unnest(ARRAY[{relations}])"
        )
    }
}

/// The timelines of a branch's history, newest first, each with the LSN at which the history leaves it.
pub type Lineage = [(TimelineId, Lsn)];

/// The positions in the source's history up to which its changes are on the target already (R14).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergeBases {
    pub default: Lsn,
    /// The tables that were merged separately after that.
    pub tables: BTreeMap<String, Lsn>,
}

pub fn lost_base() -> Refusal {
    Refusal(
        "the base of this merge is no longer in the history of both branches; hint: `ogel diff PARENT BRANCH --sql` \
         prints the differences between their current states"
            .to_owned(),
    )
}

impl MergeBases {
    pub fn find(source: &Lineage, target: &Lineage, entries: &[Entry]) -> Result<Self, Refusal> {
        let shared = source.iter().enumerate().find_map(|(index, (timeline, end))| {
            target.iter().find(|(other, _)| other == timeline).map(|(_, target_end)| (index, *end, *target_end))
        });
        let (index, source_end, target_end) = shared.ok_or_else(lost_base)?;
        // The target was reset to a time before the branch was created, and a merge would bring back what it discarded.
        if index > 0 && target_end < source_end {
            return Err(lost_base());
        }
        let mut bases = Self { default: source_end.min(target_end), tables: BTreeMap::new() };
        for entry in entries {
            let piece = source[..index.max(1)].iter().find(|(timeline, _)| timeline.to_string() == entry.source);
            let Some((_, end)) = piece else { continue };
            // The source was reset to a time before this merge.
            if entry.lsn > *end {
                return Err(lost_base());
            }
            let base = match entry.relation.as_str() {
                "" => &mut bases.default,
                table => bases.tables.entry(table.to_owned()).or_insert(entry.lsn),
            };
            *base = entry.lsn.max(*base);
        }
        let default = bases.default;
        bases.tables.retain(|_, lsn| *lsn > default);
        Ok(bases)
    }

    pub fn of(&self, table: &str) -> Lsn {
        self.tables.get(table).copied().unwrap_or(self.default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAIN: TimelineId = TimelineId::from_bytes([1; 16]);
    const DEV: TimelineId = TimelineId::from_bytes([2; 16]);
    const RESET: TimelineId = TimelineId::from_bytes([3; 16]);

    fn merged(lsn: u64, relation: &str) -> Entry {
        Entry { source: DEV.to_string(), lsn: Lsn(lsn), relation: relation.to_owned(), xid: 1 }
    }

    #[test]
    fn the_base_is_the_last_merge_that_both_histories_contain() {
        let (main, dev) = ([(MAIN, Lsn::MAX)], [(DEV, Lsn::MAX), (MAIN, Lsn(100))]);
        let entries = [merged(150, "a"), merged(200, ""), merged(300, "b")];
        let bases = MergeBases::find(&dev, &main, &entries).unwrap();
        assert_eq!(["a", "b", "c"].map(|table| bases.of(table)), [Lsn(200), Lsn(300), Lsn(200)]);

        let from_parent = [(RESET, Lsn::MAX), (MAIN, Lsn(400))];
        assert_eq!(MergeBases::find(&from_parent, &main, &entries).unwrap().of("b"), Lsn(400));
        let before_last_merge = [(RESET, Lsn::MAX), (DEV, Lsn(250)), (MAIN, Lsn(100))];
        assert_eq!(MergeBases::find(&before_last_merge, &main, &entries), Err(lost_base()));
        assert_eq!(MergeBases::find(&dev, &[(RESET, Lsn::MAX), (MAIN, Lsn(90))], &[]), Err(lost_base()));
    }
}
