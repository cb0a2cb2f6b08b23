//! The record of a database's undos and merges.
//!
//! An entry commits with the rows, so an operation cannot be applied twice (R13). The entries are JSON in the comment
//! of a schema. A comment follows branches, resets and dumps, but no publication includes it: subscribers would stop at
//! a table that they lack.
//!
//! Earlier releases used the table `applied`. The next operation moves its rows to the comment, and replaces it with a
//! view. Those releases can read that view but not insert into it, so they cannot apply an operation twice either.

use std::collections::{BTreeMap, BTreeSet};

use ogel_api::storage::history::LEDGER_SCHEMA;
use ogel_ids::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};

use crate::{Refusal, catalog::Catalog, counterparts::Counterparts, output::short_name, quote::literal};

/// Serializes the undos and merges of a database. The key spells "ogelundo".
pub const LOCK: &str = "SELECT pg_advisory_xact_lock(x'6f67656c756e646f'::int8)";
/// Returns the JSON of a [`Stamp`] for the current transaction.
pub const STAMP: &str = "SELECT json_build_object(
    'xid', pg_current_xact_id()::text::int8, 'applied_at', now(), 'applied_by', session_user)";
const VERSION: u32 = 1;
const UNDO: &str = "undo";

/// The transaction that applied an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub xid: u64,
    applied_at: String,
    applied_by: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    operation: String,
    /// The undone transaction's ID, or the merged timeline.
    source: String,
    lsn: Lsn,
    /// The table's name in the source at `lsn`. Empty if the operation covered all tables.
    pub relation: String,
    /// For a merge, see [`MergeBases::root`]. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    root: Option<TimelineId>,
    /// For a merge, the timelines from which the merged one descends through resets, newest first. Earlier releases
    /// did not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ancestors: Vec<(TimelineId, Lsn)>,
    /// For a merge. Earlier releases did not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    counterparts: Option<Counterparts>,
    #[serde(flatten)]
    pub stamp: Stamp,
}

impl Entry {
    fn key(&self) -> (&str, &str, Lsn, &str) {
        (&self.operation, &self.source, self.lsn, &self.relation)
    }

    /// For a merge, the last position of `history` that it included. A reset can have discarded the rest.
    fn merged_until(&self, history: &Lineage) -> Option<Lsn> {
        let end_of = |timeline: &str| history.iter().find(|(own, _)| own.to_string() == timeline).map(|(_, end)| *end);
        let inherited = |(timeline, end): &(TimelineId, Lsn)| Some(end_of(&timeline.to_string())?.min(*end));
        Some(end_of(&self.source).or_else(|| self.ancestors.iter().find_map(inherited))?.min(self.lsn))
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Operation {
    Undo { xid: u64, lsn: Lsn },
    Merge { timeline: TimelineId, root: TimelineId, lsn: Lsn },
}

impl Operation {
    fn key(self) -> (&'static str, String, Lsn) {
        match self {
            Self::Undo { xid, lsn } => (UNDO, xid.to_string(), lsn),
            Self::Merge { timeline, lsn, .. } => ("merge", timeline.to_string(), lsn),
        }
    }
}

/// The objects of the ledger that a database has.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Storage {
    /// The JSON of a [`Ledger`].
    pub comment: Option<String>,
    /// `None` if the schema does not exist.
    owner: Option<String>,
    is_owner: bool,
    /// Whether the role has the privileges of `pg_write_all_data`, and can give it an object.
    can_share: bool,
    /// False in a shared schema, where another role could create a table whose casts would run as this role.
    pub has_table: bool,
    has_view: bool,
}

impl Storage {
    /// Returns one JSON value.
    pub fn query() -> String {
        format!(
            "SELECT json_build_object(
                 'comment', (SELECT d FROM obj_description(n.oid, 'pg_namespace') d WHERE starts_with(d, '{{')),
                 'owner', n.nspowner::regrole, 'is_owner', coalesce(pg_has_role(n.nspowner, 'USAGE'), true),
                 'can_share', pg_has_role('pg_write_all_data', 'USAGE') AND pg_has_role('pg_write_all_data', 'SET')
                     AND has_database_privilege(current_database(), 'CREATE'),
                 'has_table', c.relkind IS NOT DISTINCT FROM 'r' AND n.nspowner <> 'pg_write_all_data'::regrole,
                 'has_view', c.relkind IS NOT DISTINCT FROM 'v')
             FROM (SELECT) one LEFT JOIN pg_namespace n ON n.nspname = '{LEDGER_SCHEMA}'
             LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = 'applied'"
        )
    }

    /// Returns one JSON array of the entries in the table of an earlier release.
    pub fn table_entries() -> String {
        format!("SELECT coalesce(json_agg(a ORDER BY xid, relation), '[]') FROM {LEDGER_SCHEMA}.applied a")
    }

    /// The statements that store the JSON of a [`Ledger`]. Every role that may write all tables can do so afterward.
    pub fn write(&self, json: &str) -> Result<String, Refusal> {
        if let Some(owner) = self.owner.as_ref().filter(|_| !self.is_owner) {
            return Err(Refusal(format!(
                "cannot record the operation, because the schema {LEDGER_SCHEMA} belongs to {owner}; hint: specify \
                 that role with --role"
            )));
        }
        let view = format!(
            "CREATE VIEW {LEDGER_SCHEMA}.applied AS SELECT * FROM json_to_recordset(
                 obj_description('{LEDGER_SCHEMA}'::regnamespace, 'pg_namespace')::json -> 'entries'
             ) e(operation text, source text, lsn pg_lsn, relation text, xid int8, applied_at timestamptz,
                 applied_by text);"
        );
        let statements = [
            (self.owner.is_none(), format!("CREATE SCHEMA {LEDGER_SCHEMA};")),
            (self.has_table, format!("DROP TABLE {LEDGER_SCHEMA}.applied;")),
            (!self.has_view, view),
            (!self.has_view && self.can_share, format!("ALTER SCHEMA {LEDGER_SCHEMA} OWNER TO pg_write_all_data;")),
            (true, format!("COMMENT ON SCHEMA {LEDGER_SCHEMA} IS {}", literal(json))),
        ];
        Ok(statements.into_iter().filter_map(|(is_needed, sql)| is_needed.then_some(sql)).collect())
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ledger {
    version: u32,
    pub entries: Vec<Entry>,
}

impl Default for Ledger {
    fn default() -> Self {
        Self { version: VERSION, entries: Vec::new() }
    }
}

/// What an undo does to the entries that the undone transaction wrote or removed.
#[derive(Debug, Clone, Default)]
pub struct Reversal {
    removed: Vec<Entry>,
    restored: Vec<Entry>,
}

impl Reversal {
    pub fn new(before: &Ledger, after: &Ledger) -> Self {
        let only_in = |one: &Ledger, other: &Ledger| {
            let others: BTreeSet<_> = other.entries.iter().map(Entry::key).collect();
            one.entries.iter().filter(|entry| !others.contains(&entry.key())).cloned().collect()
        };
        Self { removed: only_in(after, before), restored: only_in(before, after) }
    }

    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.restored.is_empty()
    }
}

impl Ledger {
    pub fn check_version(&self) -> Result<(), Refusal> {
        match self.version {
            VERSION => Ok(()),
            other => Err(Refusal(format!(
                "the record in {LEDGER_SCHEMA} has format version {other}, but this release reads only {VERSION}"
            ))),
        }
    }

    /// The entries that concern an operation.
    pub fn of(&self, operation: Operation) -> Vec<Entry> {
        let (kind, source, lsn) = operation.key();
        // A merge also depends on the undos: see `merged_undos`.
        let is_merge = matches!(operation, Operation::Merge { .. });
        let concerns =
            |entry: &&Entry| is_merge || entry.operation == kind && entry.source == source && entry.lsn == lsn;
        self.entries.iter().filter(concerns).cloned().collect()
    }

    /// `ancestors` are [`MergeBases::ancestors`]. `relations` is `None` if the operation covers all tables.
    pub fn record(
        &mut self,
        operation: Operation,
        (ancestors, counterparts): (&Lineage, Option<&Counterparts>),
        relations: Option<&[String]>,
        stamp: &Stamp,
    ) {
        let (kind, source, lsn) = operation.key();
        let root = if let Operation::Merge { root, .. } = operation { Some(root) } else { None };
        for relation in relations.unwrap_or(&[String::new()]) {
            let (operation, source, relation) = (kind.to_owned(), source.clone(), relation.clone());
            let (ancestors, counterparts, stamp) = (ancestors.to_vec(), counterparts.cloned(), stamp.clone());
            self.entries.push(Entry { operation, source, lsn, relation, root, ancestors, counterparts, stamp });
        }
    }

    /// Records the result of [`merged_undos`] under the merge's transaction ID. The time still identifies each undo.
    pub fn record_merged(&mut self, undos: &[Entry], merge: &Stamp) {
        for mut undo in undos.iter().cloned() {
            undo.stamp.xid = merge.xid;
            self.entries.push(undo);
        }
    }

    pub fn reverse(&mut self, reversal: &Reversal) -> Result<(), Refusal> {
        let is_restored = |entry: &&Entry| reversal.restored.iter().any(|other| other.key() == entry.key());
        if let Some(Entry { operation, stamp, .. }) = self.entries.iter().find(is_restored) {
            return Err(Refusal(format!(
                "this undo would repeat the {operation} that transaction {} has applied",
                stamp.xid
            )));
        }
        self.entries.retain(|entry| !reversal.removed.contains(entry));
        self.entries.extend(reversal.restored.iter().cloned());
        Ok(())
    }
}

/// The undos whose rows a merge brings to the target, which must not repeat them (R13). `tables` has the name of each
/// merged table, and whether it has a key. Without one, the merge cannot recognize rows that the target has restored.
pub fn merged_undos(
    [base, tip]: [&Ledger; 2],
    target: &[Entry],
    tables: &[(&str, bool)],
) -> Result<Vec<Entry>, Refusal> {
    let covers = |entry: &Entry, table: &str| entry.relation.is_empty() || entry.relation == table;
    let mut merged = Vec::new();
    for undo in tip.entries.iter().filter(|entry| entry.operation == UNDO && !base.entries.contains(entry)) {
        for (table, has_key) in tables.iter().filter(|(table, _)| covers(undo, table)) {
            match target.iter().find(|own| (&own.source, own.lsn) == (&undo.source, undo.lsn) && covers(own, table)) {
                None => merged.push(Entry { relation: (*table).to_owned(), ..undo.clone() }),
                Some(own) if *has_key || own.stamp.applied_at == undo.stamp.applied_at => {}
                Some(_) => {
                    return Err(Refusal(format!(
                        "both branches have undone transaction {}, so a merge could duplicate rows of {}, which has no \
                         key; hint: omit the table with --exclude-table",
                        undo.source,
                        short_name(table)
                    )));
                }
            }
        }
    }
    Ok(merged)
}

/// The OIDs in `tip` of the tables that had these names in `base`. A table may since have been renamed, or replaced by
/// another of its name.
pub fn merged_tables(names: &BTreeSet<String>, base: &Catalog, tip: &Catalog) -> Vec<u32> {
    let merged = base.tables.iter().filter(|table| names.contains(&table.name));
    let successors = merged.filter_map(|old| {
        let same = tip.tables.iter().find(|table| table.oid == old.oid);
        same.or_else(|| tip.tables.iter().find(|table| table.name == old.name))
    });
    successors.map(|table| table.oid).collect()
}

/// The timelines of a branch's history, newest first, each with the LSN at which the history leaves it.
pub type Lineage = [(TimelineId, Lsn)];

/// The positions in the source's history up to which its changes are on the target already (R14).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergeBases {
    /// The oldest timeline of the source that the target does not share. A reset to the source's own past keeps it.
    pub root: TimelineId,
    /// The timelines from which the source's current one descends, down to `root`.
    pub ancestors: Vec<(TimelineId, Lsn)>,
    pub default: Lsn,
    /// The tables that were merged separately after that, by their names at each position.
    pub tables: BTreeMap<Lsn, BTreeSet<String>>,
    /// As the last merge has recorded them.
    pub counterparts: Counterparts,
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
        let own = &source[..index.max(1)];
        let (root, ancestors) = (own[own.len() - 1].0, own[1..].to_vec());
        let (default, counterparts) = (source_end.min(target_end), Counterparts::default());
        let mut bases = Self { root, ancestors, default, tables: BTreeMap::new(), counterparts };
        for entry in entries {
            let Some(lsn) = entry.merged_until(own) else {
                // An earlier release has merged a timeline that a reset has discarded since.
                if own.iter().any(|(timeline, _)| Some(*timeline) == entry.root) {
                    return Err(lost_base());
                }
                continue;
            };
            bases.counterparts = entry.counterparts.clone().unwrap_or_else(Counterparts::unknown);
            match entry.relation.as_str() {
                "" => bases.default = bases.default.max(lsn),
                table => bases.tables.entry(lsn).or_default().extend([table.to_owned()]),
            }
        }
        let default = bases.default;
        bases.tables.retain(|lsn, _| *lsn > default);
        Ok(bases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAIN: TimelineId = TimelineId::from_bytes([1; 16]);
    const DEV: TimelineId = TimelineId::from_bytes([2; 16]);
    const RESET: TimelineId = TimelineId::from_bytes([3; 16]);

    fn merged(lsn: u64, relation: &str) -> Entry {
        let stamp = Stamp { xid: 1, applied_at: String::new(), applied_by: String::new() };
        let (source, root, ancestors) = (DEV.to_string(), Some(DEV), Vec::new());
        Entry {
            operation: "merge".into(),
            source,
            lsn: Lsn(lsn),
            relation: relation.into(),
            root,
            ancestors,
            counterparts: None,
            stamp,
        }
    }

    #[test]
    fn the_base_is_the_last_merge_that_both_histories_contain() {
        let (main, dev) = ([(MAIN, Lsn::MAX)], [(DEV, Lsn::MAX), (MAIN, Lsn(100))]);
        let entries = [merged(150, "a"), merged(200, ""), merged(300, "b")];
        let bases = MergeBases::find(&dev, &main, &entries).unwrap();
        let merged_at = |lsn| BTreeMap::from([(Lsn(lsn), BTreeSet::from(["b".to_owned()]))]);
        assert_eq!((bases.root, bases.default, bases.tables), (DEV, Lsn(200), merged_at(300)));

        let from_parent = [(RESET, Lsn::MAX), (MAIN, Lsn(400))];
        let bases = MergeBases::find(&from_parent, &main, &entries).unwrap();
        assert_eq!((bases.root, bases.default, bases.tables), (RESET, Lsn(400), BTreeMap::new()));
        let before_last_merge = [(RESET, Lsn::MAX), (DEV, Lsn(250)), (MAIN, Lsn(100))];
        let bases = MergeBases::find(&before_last_merge, &main, &entries).unwrap();
        assert_eq!((bases.default, bases.tables), (Lsn(200), merged_at(250)));
        let of_discarded_timeline = Entry { source: RESET.to_string(), ..merged(300, "") };
        let with_ancestors = Entry { ancestors: bases.ancestors, ..of_discarded_timeline.clone() };
        assert_eq!(MergeBases::find(&dev, &main, &[with_ancestors]).unwrap().default, Lsn(250));
        assert_eq!(MergeBases::find(&dev, &main, &[of_discarded_timeline]), Err(lost_base()));
        assert_eq!(MergeBases::find(&dev, &[(RESET, Lsn::MAX), (MAIN, Lsn(90))], &[]), Err(lost_base()));
    }
}
