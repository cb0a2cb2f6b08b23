//! Estimates the pages that an index adds to the writes of its table. Pure.
//!
//! Replays cannot measure this: invented rows violate constraints, and an update that is rolled back neither changes
//! its values nor finds the free space that decides whether it is HOT. The estimate uses the recorded rows instead.

use std::collections::BTreeMap;

use compute_migrate::upgrade::care::tokens::{self, Token};
use ogel_api::{advice::TableWrites, upgrade::Statement};

use super::{candidates::Method, copy::Built};

/// The pages that the insertion of an entry into a B-tree accesses.
const ENTRY_PAGES: f64 = 3.0;
/// A statement that ran once and wrote this part of a table is a load or a migration, which does not recur.
const LOAD_SHARE: f64 = 0.01;

/// Pages, in the period of the recorded statements.
#[derive(Debug, Clone, Copy)]
pub struct Maintenance {
    pub recorded: f64,
    /// The most that the rows can cost which no recorded statement has written itself.
    pub unattributed: f64,
}

/// The executions of a statement that writes a table.
#[derive(Debug)]
struct Write {
    /// The table's name, after that of its schema if the statement has one.
    target: Vec<String>,
    inserts: bool,
    /// The columns that it updates.
    assigned: Vec<String>,
    calls: u64,
    rows: f64,
}

/// The writes of one database.
pub struct Writes {
    statements: Vec<Write>,
    /// By the OID of the table.
    counters: BTreeMap<String, TableWrites>,
}

/// The qualified name at the start of the tokens.
fn target(words: &[Token]) -> Vec<String> {
    let start = words.iter().take_while(|word| word.is_any(&["ONLY", "IF", "NOT", "EXISTS"])).count();
    let parts = 1 + words.iter().skip(start + 1).step_by(2).take_while(|word| word.is(".")).count();
    words.iter().skip(start).step_by(2).take(parts).skip(parts.saturating_sub(2)).filter_map(Token::name).collect()
}

/// The columns of all `SET` clauses.
fn assigned(words: &[Token]) -> Vec<String> {
    let mut columns = Vec::new();
    for (at, set) in words.iter().enumerate().filter(|(_, word)| word.is("SET")) {
        for item in words[at + 1..].split(|word| word.depth == set.depth && word.is(",")) {
            let Some(end) = item.iter().position(|word| word.depth == set.depth && word.is("=")) else { break };
            if end > 1 && !item[0].is("(") && !item[1].is_any(&["[", "."]) {
                break;
            }
            columns.extend(item[..end].iter().filter_map(Token::name));
        }
    }
    columns
}

fn writes_of(statement: &Statement) -> Vec<Write> {
    let words = tokens::scan(&statement.query);
    let has = |text: &str, depth: usize| words.iter().any(|word| word.depth == depth && word.is(text));
    let is_first = |text: &str| words.first().is_some_and(|first| first.is(text));
    let found = words.iter().enumerate().filter(|(at, word)| match () {
        () if word.is("COPY") => *at == 0 && has("FROM", 0),
        () if word.is_any(&["TABLE", "VIEW"]) => is_first("CREATE"),
        () => word.is_any(&["INTO", "UPDATE"]),
    });
    let write = |(at, word): (usize, &Token)| {
        // Within `WITH`, the recorded rows are those of the outer statement.
        let least = if word.depth > 0 { 1.0 } else { 0.0 };
        let end = words[at..].iter().position(|next| next.depth < word.depth).map_or(words.len(), |length| at + length);
        let is_merge = at > 0 && words[at - 1].is("MERGE");
        Write {
            target: target(&words[at + 1..]),
            inserts: if is_merge { has("INSERT", word.depth) } else { !word.is("UPDATE") },
            assigned: assigned(&words[at..end]),
            calls: statement.calls,
            rows: statement.calls as f64 * statement.mean_rows.unwrap_or(1.0).max(least),
        }
    };
    found.map(write).filter(|write| !write.target.is_empty()).collect()
}

impl Writes {
    pub fn new(statements: &[&Statement], counters: Option<&BTreeMap<String, TableWrites>>) -> Self {
        let statements = statements.iter().flat_map(|statement| writes_of(statement)).collect();
        Self { statements, counters: counters.cloned().unwrap_or_default() }
    }

    /// Each insertion and each update that is not HOT adds an entry. An update of one of the index's columns cannot be
    /// HOT any more, so it adds an entry to every other index too.
    pub fn maintenance(&self, Built { candidate, table, .. }: &Built) -> Maintenance {
        let counters = || table.oids.iter().filter_map(|oid| self.counters.get(&oid.to_string()));
        let counted = |rows: fn(&TableWrites) -> f64| counters().map(rows).sum::<f64>();
        let hot_share = (counted(|one| one.hot_updated) + 1.0) / (counted(|one| one.updated) + 1.0);
        let entry = match candidate.method {
            Method::Btree => ENTRY_PAGES,
            Method::SpGist => 2.0 * ENTRY_PAGES,
            Method::Gin => 4.0 * ENTRY_PAGES,
        };
        let (changing, other) = (entry + hot_share * table.index_count * ENTRY_PAGES, (1.0 - hot_share) * entry);
        let (names, columns) = (table.name_parts(), candidate.columns(table));
        let (mut recorded, mut loaded, mut inserted, mut updated) = (0.0, 0.0, 0.0, 0.0);
        for write in self.statements.iter().filter(|write| names.iter().any(|name| name.ends_with(&write.target))) {
            let is_load = write.calls == 1 && write.rows >= LOAD_SHARE * table.rows;
            let mut pages = 0.0;
            if write.inserts {
                *(if is_load { &mut loaded } else { &mut inserted }) += write.rows;
                pages = entry;
            }
            if !write.assigned.is_empty() {
                updated += write.rows;
                let is_changed = columns.iter().any(|one| one.is_computed || write.assigned.contains(&one.name));
                pages = pages.max(if is_changed { changing } else { other });
            }
            recorded += if is_load { 0.0 } else { write.rows * pages };
        }
        // An import records no statements, so the present rows count as its load unless one was recorded.
        let loaded = if loaded >= table.rows / 2.0 { loaded } else { table.rows };
        let inserted = (counted(|one| one.inserted) - inserted - loaded).max(0.0);
        let updated = (counted(|one| one.updated) - updated).max(0.0);
        Maintenance { recorded, unattributed: inserted * entry + updated * changing }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_write_has_its_table_and_columns() {
        let described = |query: &str| {
            let (database, role, query) = (String::new(), String::new(), query.to_owned());
            let statement =
                Statement { database, role, query, calls: 1, mean_ms: 1.0, mean_rows: None, mean_pages: None };
            let writes = writes_of(&statement).into_iter().filter(|write| write.target.last().unwrap() == "t");
            Vec::from_iter(
                writes.map(|one| format!("{} {} {}", one.target.join("."), one.inserts, one.assigned.join(","))),
            )
        };
        for (query, expected) in [
            ("UPDATE ONLY s.\"t\" SET a = f(x, y), (b, c) = ($1, $2) WHERE d = $3 RETURNING d, e", "s.t false a,b,c"),
            ("INSERT INTO t (a, b) VALUES ($1, $2) ON CONFLICT (a) DO UPDATE SET b = $3", "t true b"),
            ("WITH u AS (UPDATE t SET a = $1) SELECT b, c = $2 FROM t FOR UPDATE", "t false a"),
            ("MERGE INTO t USING s ON t.a = s.a WHEN MATCHED THEN UPDATE SET b = $1", "t false b"),
            ("COPY t (a) FROM STDIN", "t true "),
        ] {
            assert_eq!(described(query), [expected]);
        }
        assert_eq!(described("COPY t TO STDOUT"), [""; 0]);
    }
}
