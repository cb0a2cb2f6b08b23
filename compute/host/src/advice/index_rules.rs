//! The rules for indexes and foreign keys. Pure. `docs/advice.md` lists their thresholds.

use std::collections::BTreeMap;

use ogel_api::advice::{AdviceFinding, AdviceRule, AdviceSpec, IndexUse};
use ogel_util::size;

use super::facts::{Database, Facts, ForeignKey, Index, PAGE_BYTES, Table};

/// Smaller numbers of rows cost too little to be reported.
pub const MIN_ROWS: f64 = 1000.0;
/// PostgreSQL does not record when an index was created, so its age is counted in transactions.
const MIN_UNUSED_AGE: f64 = 1000.0;
/// An index replaces another only if it is at most this much larger, because its scans read more pages.
const MAX_GROWTH: f64 = 1.5;
const DAY_S: f64 = 86_400.0;

/// The words of a finding.
pub struct Text {
    pub title: String,
    pub evidence: String,
    pub remedy: &'static str,
}

impl Text {
    pub fn finding(self, rule: AdviceRule, object: Option<&str>, sql: Vec<String>) -> AdviceFinding {
        let Self { title, evidence, remedy } = self;
        let object = object.map(str::to_owned);
        AdviceFinding { rule, database: None, object, title, evidence, remedy: remedy.into(), sql }
    }
}

pub fn period(seconds: f64) -> String {
    let units = [(DAY_S, "days"), (3600.0, "hours"), (60.0, "minutes")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2.0 * length).unwrap_or((1.0, "seconds"));
    format!("{} {unit}", (seconds / length).floor().max(0.0))
}

/// A replica starts with the statistics of its primary, so its own cover only its current run.
pub fn index_use(facts: &Facts) -> IndexUse {
    let mut all = IndexUse::default();
    let longest = if facts.server.is_replica { facts.server.uptime_s } else { f64::MAX };
    for Database { name, covered_s, indexes, .. } in &facts.databases {
        let scans = indexes.iter().filter_map(|index| Some((index.id.to_string(), index.scanned_ago_s?)));
        all.covered_s.insert(name.clone(), covered_s.min(longest));
        all.scanned_ago_s.insert(name.clone(), scans.collect());
    }
    all
}

pub fn findings(database: &Database, spec: &AdviceSpec, notes: &mut Vec<String>) -> Vec<AdviceFinding> {
    let mut by_table: BTreeMap<u32, (Vec<&Index>, Vec<&ForeignKey>)> = BTreeMap::new();
    database.indexes.iter().for_each(|index| by_table.entry(index.table).or_default().0.push(index));
    database.foreign_keys.iter().for_each(|key| by_table.entry(key.table).or_default().1.push(key));
    let evidence = Evidence::of(database, spec);
    if let (Err(reason), false) = (&evidence, database.indexes.is_empty()) {
        notes.push(format!("unused indexes are not reported for database {:?}, because {reason}", database.name));
    }
    let mut found = Vec::new();
    for table in &database.tables {
        let Some((indexes, keys)) = by_table.get(&table.id) else { continue };
        let unindexed = keys.iter().filter(|key| !indexes.iter().any(|index| supports(index, key)));
        found.extend(unindexed.filter(|_| table.rows >= MIN_ROWS).map(|key| unindexed_key(table, key)));
        let is_redundant = |index: &Index| indexes.iter().any(|other| replaces(other, index));
        for index in indexes {
            // The other index must stay, so it is not reported as a duplicate or as unused itself.
            let replacement = indexes.iter().find(|other| replaces(other, index) && !is_redundant(other));
            // The planner uses the statistics of an expression without a scan, and they are dropped with the index.
            let is_needed = index.is_unique
                || index.expressions.is_some()
                || index.is_required
                || keys.iter().any(|key| supports(index, key))
                || indexes.iter().any(|other| replaces(index, other));
            found.extend(match (replacement, &evidence) {
                _ if !index.is_valid => (!index.is_building).then(|| invalid(index)),
                (Some(other), _) => Some(duplicate(table, index, other)),
                (None, Ok(evidence)) if !is_needed => evidence.unused(table, index, indexes),
                (None, _) => None,
            });
        }
    }
    found
}

/// Whether the index finds the rows that reference a key.
fn supports(index: &Index, key: &ForeignKey) -> bool {
    let keys = &index.columns[..index.keys.len().min(index.columns.len())];
    let leading = keys.iter().take_while(|column| key.columns.contains(column)).count();
    let is_complete = index.predicate.is_none() || index.not_null_column.is_some_and(|one| key.columns.contains(&one));
    let is_selective = leading >= key.columns.len() || index.is_unique && leading == keys.len();
    index.is_valid && ["btree", "hash"].contains(&index.method.as_str()) && is_complete && is_selective
}

/// Whether `other` does all that `index` does. Of two equal indexes of similar size, the older one stays.
fn replaces(other: &Index, index: &Index) -> bool {
    let covers = |wide: &Index, narrow: &Index| {
        let has_keys = wide.keys == narrow.keys || wide.method == "btree" && wide.keys.starts_with(&narrow.keys);
        // An index that was empty when it was last counted does not show what further columns cost.
        let is_comparable = narrow.pages > 1.0 || wide.columns == narrow.columns;
        has_keys
            && is_comparable
            && wide.pages <= MAX_GROWTH * narrow.pages
            && (&wide.method, &wide.expressions, &wide.predicate)
                == (&narrow.method, &narrow.expressions, &narrow.predicate)
            && narrow.columns.iter().all(|column| wide.columns.contains(column))
            && wide.is_valid
            // Two unique indexes can differ in their treatment of nulls and in the time of their checks.
            && !narrow.is_unique
            && !narrow.is_required
    };
    other.id != index.id && covers(other, index) && (other.id < index.id || !covers(index, other))
}

fn bytes(index: &Index) -> String {
    size((index.pages * PAGE_BYTES) as u64)
}

fn drop_index(index: &Index) -> Vec<String> {
    vec![format!("DROP INDEX CONCURRENTLY {}", index.name)]
}

fn unindexed_key(table: &Table, key: &ForeignKey) -> AdviceFinding {
    let (Table { name, rows, .. }, ForeignKey { column_names, referenced, .. }) = (table, key);
    let text = Text {
        title: format!("the foreign key {} of {name} has no index", key.name),
        evidence: format!(
            "No index begins with ({column_names}), so deleting a row of {referenced} can scan all {rows:.0} rows. \
             Sequential scans of {name} so far: {:.0}.",
            table.sequential_scans
        ),
        remedy: "Create the index, unless the referenced rows are never deleted and no query searches by this key.",
    };
    let sql = vec![format!("CREATE INDEX CONCURRENTLY ON {name} ({column_names})")];
    text.finding(AdviceRule::UnindexedForeignKey, Some(name), sql)
}

fn invalid(index: &Index) -> AdviceFinding {
    let name = &index.name;
    let stem = name.trim_end_matches('"').trim_end_matches(|letter: char| letter.is_ascii_digit());
    let (remedy, sql) = match stem.ends_with("_ccnew") || stem.ends_with("_ccold") {
        true => ("Drop the index, which is left from an interrupted REINDEX.", drop_index(index)),
        false => (
            "Rebuild the index, or drop it. If it is unique, remove duplicate rows first.",
            vec![format!("REINDEX INDEX CONCURRENTLY {name}")],
        ),
    };
    let evidence = "A concurrent build did not finish. Queries cannot use the index, but writes may update it.".into();
    Text { title: format!("the index {name} is invalid"), evidence, remedy }.finding(
        AdviceRule::InvalidIndex,
        Some(name),
        sql,
    )
}

fn duplicate(table: &Table, index: &Index, other: &Index) -> AdviceFinding {
    let relation = if other.keys == index.keys { "has the same keys" } else { "begins with the same keys" };
    let text = Text {
        title: format!("the index {} is redundant", index.name),
        evidence: format!(
            "{} {relation}, and occupies {}. The index occupies {}, and slows down writes.",
            other.name,
            bytes(other),
            bytes(index)
        ),
        remedy: "Drop the index.",
    };
    // The other index may have no statistics for its expressions yet.
    let analyze = index.expressions.as_ref().map(|_| format!("ANALYZE {}", table.name));
    text.finding(AdviceRule::DuplicateIndex, Some(&index.name), analyze.into_iter().chain(drop_index(index)).collect())
}

/// The statistics of one database on the primary and on all replicas (G9).
struct Evidence<'a> {
    /// The period that all of them cover.
    covered_s: f64,
    required_s: f64,
    replicas: Vec<&'a BTreeMap<String, f64>>,
}

impl<'a> Evidence<'a> {
    fn of(database: &Database, spec: &'a AdviceSpec) -> Result<Self, String> {
        let (mut covered_s, mut replicas) = (database.covered_s.min(spec.branch_age_s), Vec::new());
        for replica in &spec.replicas {
            let known = replica
                .as_ref()
                .and_then(|one| one.covered_s.get(&database.name).zip(one.scanned_ago_s.get(&database.name)));
            let (replica_s, scans) =
                known.ok_or("a replica is static or not running, or its statistics could not be read")?;
            covered_s = covered_s.min(*replica_s);
            replicas.push(scans);
        }
        let required_s = if spec.unused_days == 0 { covered_s } else { f64::from(spec.unused_days) * DAY_S };
        if covered_s < required_s {
            let days = spec.unused_days;
            return Err(format!("the statistics cover only {} of the required {days} days", period(covered_s)));
        }
        Ok(Self { covered_s, required_s, replicas })
    }

    fn unused(&self, table: &Table, index: &Index, all: &[&Index]) -> Option<AdviceFinding> {
        let on_replicas = self.replicas.iter().filter_map(|scans| scans.get(&index.id.to_string()).copied());
        let unused_s = on_replicas.chain(index.scanned_ago_s).fold(self.covered_s, f64::min);
        // An idle table, as on a branch that nobody uses, is no evidence against its indexes.
        let mut reads = all.iter().filter_map(|index| index.scanned_ago_s).chain(table.sequential_scan_ago_s);
        if unused_s < self.required_s || index.age < MIN_UNUSED_AGE || !reads.any(|ago| ago < unused_s) {
            return None;
        }
        let computes = if self.replicas.is_empty() { "this branch" } else { "this branch or its replicas" };
        let text = Text {
            title: format!("the index {} is unused", index.name),
            evidence: format!(
                "It was not scanned on {computes} in the last {}, although its table was read. It occupies {}.",
                period(unused_s),
                bytes(index)
            ),
            remedy: "Drop the index, unless it is new, or a rare job or another branch needs it.",
        };
        Some(text.finding(AdviceRule::UnusedIndex, Some(&index.name), drop_index(index)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH_S: f64 = 30.0 * DAY_S;

    fn index(id: u32, columns: &[i32]) -> Index {
        let (name, keys) = (id.to_string(), columns.iter().map(i32::to_string).collect());
        let valid = Index { is_valid: true, age: 1e6, pages: 100.0, method: "btree".into(), ..Index::default() };
        Index { id, name, keys, columns: columns.into(), ..valid }
    }

    fn database(indexes: Vec<Index>) -> Database {
        let tables = vec![Table { sequential_scan_ago_s: Some(1.0), ..Table::default() }];
        Database { name: "shop".into(), covered_s: MONTH_S, tables, indexes, ..Database::default() }
    }

    fn spec(replicas: Vec<Option<IndexUse>>) -> AdviceSpec {
        AdviceSpec { unused_days: 7, branch_age_s: MONTH_S, replicas }
    }

    fn dropped(database: &Database, spec: &AdviceSpec) -> Vec<String> {
        findings(database, spec, &mut Vec::new()).into_iter().filter_map(|finding| finding.object).collect()
    }

    #[test]
    fn g9_unused_needs_evidence() {
        let plain = || database(vec![index(1, &[1])]);
        let changed = |change: fn(&mut Index)| {
            let mut database = plain();
            change(&mut database.indexes[0]);
            database
        };
        let replica = |uptime_s: f64, database: Database| {
            let server = crate::advice::facts::Server { is_replica: true, uptime_s, ..Default::default() };
            spec(vec![Some(index_use(&Facts { server, databases: vec![database], ..Facts::default() }))])
        };
        let scanned = || changed(|index| index.scanned_ago_s = Some(DAY_S));
        assert_eq!(dropped(&plain(), &replica(MONTH_S, plain())), ["1"]);
        assert_eq!(dropped(&changed(|index| index.scanned_ago_s = Some(8.0 * DAY_S)), &spec(Vec::new())), ["1"]);
        let key = ForeignKey { columns: vec![1], ..ForeignKey::default() };
        for (reason, database) in [
            ("recent scan", scanned()),
            ("recent reset", Database { covered_s: DAY_S, ..plain() }),
            ("idle table", Database { tables: vec![Table::default()], ..plain() }),
            ("foreign key", Database { foreign_keys: vec![key], ..plain() }),
            ("unique", changed(|index| index.is_unique = true)),
            ("constraint", changed(|index| index.is_required = true)),
            ("expression", changed(|index| index.expressions = Some("digest".into()))),
            ("new index", changed(|index| index.age = 5.0)),
        ] {
            assert_eq!(dropped(&database, &spec(Vec::new())), [""; 0], "{reason}");
        }
        for (reason, spec) in [
            ("new branch", AdviceSpec { branch_age_s: DAY_S, ..spec(Vec::new()) }),
            ("suspended replica", spec(vec![None])),
            ("restarted replica", replica(DAY_S, plain())),
            ("scan on a replica", replica(MONTH_S, scanned())),
        ] {
            assert_eq!(dropped(&plain(), &spec), [""; 0], "{reason}");
        }
    }

    #[test]
    fn one_of_several_redundant_indexes_always_stays() {
        let indexes = vec![index(1, &[1]), index(2, &[1, 2]), index(3, &[1, 2]), index(4, &[1])];
        assert_eq!(dropped(&database(indexes), &spec(Vec::new())), ["1", "3", "4"]);
    }

    #[test]
    fn a_much_larger_index_replaces_none_and_can_be_unused() {
        let used = Index { scanned_ago_s: Some(1.0), ..index(2, &[1]) };
        for columns in [&[1][..], &[1, 2]] {
            let indexes = vec![Index { pages: 1000.0, ..index(1, columns) }, used.clone()];
            assert_eq!(dropped(&database(indexes), &spec(Vec::new())), ["1"]);
        }
    }
}
