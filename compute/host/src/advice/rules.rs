//! The rules of the advice, except those for indexes. Pure. `docs/advice.md` lists their thresholds.

use ogel_api::advice::{Advice, AdviceFinding, AdviceRule, AdviceSpec};
use ogel_util::{quote::literal, size};

use super::{
    facts::{Database, Domain, Facts, NarrowColumn, PAGE_BYTES, Sequence, Server, Table},
    index_rules::{self, MIN_ROWS, Text, period},
};

const MAX_FINDINGS: usize = 500;
const HOUR_S: f64 = 3600.0;
const EXHAUSTED: f64 = 0.75;
const MIN_BLOATED_PAGES: f64 = 1024.0;
/// The header and the line pointer of a row.
const ROW_OVERHEAD_BYTES: f64 = 28.0;
const MIN_PINNED_SESSIONS: u64 = 5;

pub fn advise(facts: &Facts, spec: &AdviceSpec) -> Advice {
    let mut advice = Advice { incomplete: facts.incomplete.clone(), ..Advice::default() };
    let server = &facts.server;
    if server.is_copy {
        let note = "the compute is not running, so its sessions, its cache and its autovacuum workers were not checked";
        advice.notes.push(note.into());
    } else {
        advice.findings.extend(autovacuum_off(server).into_iter().chain(small_cache(facts)));
    }
    for database in &facts.databases {
        let tables = database.tables.iter();
        let mut found: Vec<_> =
            tables.flat_map(|table| [table_excluded(table), vacuum(server, table)]).flatten().collect();
        found.extend(database.sequences.iter().filter_map(exhaustion).chain(pinned_sessions(database)));
        found.extend(index_rules::findings(database, spec, &mut advice.notes));
        let in_database = |finding| AdviceFinding { database: Some(database.name.clone()), ..finding };
        advice.findings.extend(found.into_iter().map(in_database));
    }
    advice.findings.sort_by_key(|finding| finding.rule);
    if advice.findings.len() > MAX_FINDINGS {
        advice.notes.push(format!("only the first {MAX_FINDINGS} of {} findings are listed", advice.findings.len()));
        advice.findings.truncate(MAX_FINDINGS);
    }
    advice
}

fn bytes(pages: f64) -> String {
    size((pages * PAGE_BYTES) as u64)
}

fn autovacuum_off(server: &Server) -> Option<AdviceFinding> {
    let text = Text {
        title: "autovacuum is disabled".into(),
        evidence: "The setting autovacuum or track_counts is off, so dead rows accumulate in all tables.".into(),
        remedy: "Remove that setting from the branch's PostgreSQL settings.",
    };
    (!server.autovacuum).then(|| text.finding(AdviceRule::AutovacuumDisabled, None, Vec::new()))
}

fn table_excluded(table: &Table) -> Option<AdviceFinding> {
    let Table { name, rows, dead_rows, .. } = table;
    (!table.autovacuum).then(|| {
        let text = Text {
            title: format!("autovacuum is disabled for {name}"),
            evidence: format!("autovacuum_enabled is off. The table has {rows:.0} live and {dead_rows:.0} dead rows."),
            remedy: "Enable autovacuum, unless a job of yours vacuums and analyzes this table.",
        };
        let sql = vec![format!("ALTER TABLE {name} RESET (autovacuum_enabled)")];
        text.finding(AdviceRule::AutovacuumDisabled, Some(name), sql)
    })
}

/// Dead rows that autovacuum does not remove, many dead rows, or free space, whichever applies first.
fn vacuum(server: &Server, table: &Table) -> Option<AdviceFinding> {
    let Table { name, rows, dead_rows, vacuum_threshold, .. } = table;
    let share = 100.0 * dead_rows / (dead_rows + rows).max(1.0);
    let vacuumed = table
        .vacuumed_ago_s
        .map_or("No vacuum is recorded".into(), |ago| format!("The last vacuum ended {} ago", period(ago)));
    let dead = format!("{dead_rows:.0} rows, or {share:.0}%, are dead. {vacuumed}.");
    let sql = vec![format!("VACUUM (ANALYZE) {name}")];
    let had_time = !server.is_copy && server.autovacuum && table.autovacuum && server.uptime_s > HOUR_S;
    let is_blocked = server.oldest_xmin_age >= 10_000;
    let is_overdue = is_blocked || table.vacuumed_ago_s.is_none_or(|ago| ago > HOUR_S);
    if had_time && is_overdue && *dead_rows > 2.0 * vacuum_threshold + MIN_ROWS {
        let text = Text {
            title: format!("autovacuum does not keep up with {name}"),
            evidence: format!(
                "{dead} Autovacuum is due at {vacuum_threshold:.0} dead rows. The oldest snapshot, replication slot or \
                 prepared transaction is {} transactions old.",
                server.oldest_xmin_age
            ),
            remedy: match is_blocked {
                true => "End the oldest transaction or advance the oldest replication slot, then vacuum the table.",
                false => "Vacuum the table. If this recurs, raise autovacuum_vacuum_cost_limit.",
            },
        };
        return Some(text.finding(AdviceRule::AutovacuumStarved, Some(name), sql));
    }
    let title = format!("{name} is bloated");
    if *dead_rows >= MIN_ROWS && share >= 30.0 {
        let text = Text { title, evidence: dead, remedy: "Vacuum the table, so that new rows reuse the space." };
        return Some(text.finding(AdviceRule::Bloat, Some(name), sql));
    }
    let needed = (rows * (table.row_bytes? + ROW_OVERHEAD_BYTES) / (PAGE_BYTES * table.fillfactor / 100.0)).ceil();
    (table.pages >= MIN_BLOATED_PAGES && table.pages >= 3.0 * needed).then(|| {
        let (used, needed) = (bytes(table.pages), bytes(needed));
        let text = Text {
            title,
            evidence: format!("The table occupies {used}, but its {rows:.0} rows need an estimated {needed}."),
            remedy: "Rewrite the table, unless it will grow again. That blocks all reads and writes of the table.",
        };
        text.finding(AdviceRule::Bloat, Some(name), vec![format!("VACUUM (FULL, ANALYZE) {name}")])
    })
}

/// A domain cannot change its base type, so the column gets a new one. The statement copies the constraints and the
/// default itself, because a finding must not contain them (G3).
fn widen(NarrowColumn { table, name, domain, .. }: &NarrowColumn) -> Vec<String> {
    let alter = |wide: &str| format!("ALTER TABLE {table} ALTER {name} TYPE {wide}");
    let Some(Domain { names, wide_name }) = domain else { return vec![alter("bigint")] };
    let (all, wide) = (Vec::from_iter(names.iter().map(|one| literal(one))).join(", "), literal(wide_name));
    let body = format!(
        "DECLARE old regtype[] := ARRAY[{all}]; part text; BEGIN IF to_regtype({wide}) IS NULL THEN \
         CREATE DOMAIN {wide_name} AS bigint; FOR part IN \
         SELECT 'ADD ' || regexp_replace(pg_get_constraintdef(oid), '[(]VALUE[)]::(integer|smallint)', 'VALUE', 'g') \
         FROM pg_constraint WHERE contypid = ANY (old) \
         UNION ALL SELECT 'SET DEFAULT ' || pg_get_expr(typdefaultbin, 0) \
         FROM pg_type WHERE oid = old[1] AND typdefaultbin IS NOT NULL \
         LOOP EXECUTE 'ALTER DOMAIN ' || {wide} || ' ' || part; END LOOP; END IF; END"
    );
    let body = if body.contains('$') { literal(&body) } else { format!("$$ {body} $$") };
    vec![format!("DO {body}"), alter(wide_name)]
}

fn exhaustion(sequence: &Sequence) -> Option<AdviceFinding> {
    let Sequence { name, last, start, end, .. } = sequence;
    let direction = if end < start { -1.0 } else { 1.0 };
    let type_end = |bits: i32| direction * (2.0_f64.powi(bits - 1) - 1.0);
    // A sequence that was restarted near the end of its type has still used the values before that.
    let origin = if start * direction > 0.0 && end * direction > 0.0 { 0.0 } else { *start };
    let used = |end: f64| (last - origin) / (end - origin);
    let narrow: Vec<_> = sequence.columns.iter().filter(|column| used(type_end(column.bits)) >= EXHAUSTED).collect();
    let mut sql: Vec<String> =
        narrow.iter().filter(|column| column.obstacle.is_none()).flat_map(|column| widen(column)).collect();
    let blocked = narrow.iter().filter_map(|NarrowColumn { table, name, obstacle, .. }| {
        let obstacle = obstacle.as_ref()?;
        Some(format!(" Change {table}.{name} to bigint in a migration that recreates {obstacle}, which uses it."))
    });
    let mut limits: Vec<(f64, String)> = narrow
        .iter()
        .map(|column| (used(type_end(column.bits)), format!("the column {}.{}", column.table, column.name)))
        .collect();
    if used(*end) >= EXHAUSTED {
        limits.push((used(*end), "the sequence".into()));
        if sequence.bits < 64 || end.abs() < type_end(64).abs() {
            sql.push(format!(
                "ALTER SEQUENCE {name} AS bigint NO {}VALUE",
                if direction > 0.0 { "MAX" } else { "MIN" }
            ));
        }
    }
    let (share, limit) = limits.into_iter().max_by(|one, other| one.0.total_cmp(&other.0))?;
    let text = Text {
        title: format!("{name} is running out of values"),
        evidence: format!(
            "It has used {:.0}% of the range of {limit}. At 100%, inserts fail.{}",
            (100.0 * share).floor(),
            blocked.collect::<String>()
        ),
        remedy: "Widen the range. Changing the type of a column rewrites its table, and blocks reads and writes.",
    };
    Some(text.finding(AdviceRule::SequenceExhaustion, Some(name), sql))
}

/// Only complete scans show that all of a table belongs to the working set.
fn small_cache(facts: &Facts) -> Option<AdviceFinding> {
    let is_rescanned = |table: &&Table| {
        table.sequential_scans >= 10.0
            && table.sequential_rows >= 10.0 * table.rows
            && table.sequential_scan_ago_s.is_some_and(|ago| ago < HOUR_S)
    };
    let tables: Vec<_> = facts.databases.iter().flat_map(|database| &database.tables).filter(is_rescanned).collect();
    let pages: f64 = tables.iter().map(|table| table.pages).sum();
    let largest = tables.iter().max_by(|one, other| one.pages.total_cmp(&other.pages))?;
    let text = Text {
        title: "the cache is smaller than the working set".into(),
        evidence: format!(
            "The tables that are scanned repeatedly occupy {}, and the largest is {}. Shared buffers and the file \
             cache hold {}.",
            bytes(pages),
            largest.name,
            size(facts.server.cache_bytes as u64)
        ),
        remedy: "Avoid the scans with indexes, or raise the setting ogel.file_cache_size.",
    };
    (pages * PAGE_BYTES > facts.server.cache_bytes).then(|| text.finding(AdviceRule::SmallCache, None, Vec::new()))
}

fn pinned_sessions(database: &Database) -> Option<AdviceFinding> {
    let count = database.pinned_sessions;
    let text = Text {
        title: "idle sessions are pinned to their server connections".into(),
        evidence: format!(
            "{count} sessions have been idle for a minute while they hold an advisory lock or a temporary table. The \
             proxy cannot share their connections, and the compute cannot be suspended."
        ),
        remedy: "In the application, use pg_advisory_xact_lock(), and create temporary tables with ON COMMIT DROP.",
    };
    (count >= MIN_PINNED_SESSIONS).then(|| text.finding(AdviceRule::PinnedSessions, None, Vec::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(server: Server, table: Table, pinned_sessions: u64) -> Vec<AdviceRule> {
        let databases = vec![Database { tables: vec![table], pinned_sessions, ..Database::default() }];
        let spec = AdviceSpec { unused_days: 7, branch_age_s: 0.0, replicas: Vec::new() };
        let advice = advise(&Facts { server, databases, incomplete: Vec::new() }, &spec);
        advice.findings.into_iter().map(|finding| finding.rule).collect()
    }

    fn server() -> Server {
        Server { autovacuum: true, uptime_s: 1e5, cache_bytes: 1e9, ..Server::default() }
    }

    fn table() -> Table {
        let size = Table { pages: 2000.0, rows: 1e5, row_bytes: Some(100.0), fillfactor: 100.0, ..Table::default() };
        Table { autovacuum: true, vacuum_threshold: 2e4, vacuumed_ago_s: Some(60.0), ..size }
    }

    #[test]
    fn dead_rows_blame_autovacuum_only_if_it_is_overdue_or_blocked() {
        let dead = || Table { dead_rows: 9e4, ..table() };
        assert_eq!(rules(server(), table(), 0), []);
        assert_eq!(rules(server(), dead(), 0), [AdviceRule::Bloat]);
        assert_eq!(rules(server(), Table { vacuumed_ago_s: None, ..dead() }, 0), [AdviceRule::AutovacuumStarved]);
        assert_eq!(rules(Server { oldest_xmin_age: 50_000, ..server() }, dead(), 0), [AdviceRule::AutovacuumStarved]);
        let just_started = Server { uptime_s: 5.0, ..server() };
        assert_eq!(rules(just_started, Table { vacuumed_ago_s: None, ..dead() }, 0), [AdviceRule::Bloat]);
    }

    #[test]
    fn free_space_is_bloat_unless_the_fillfactor_reserves_it() {
        assert_eq!(rules(server(), Table { pages: 9000.0, ..table() }, 0), [AdviceRule::Bloat]);
        assert_eq!(rules(server(), Table { pages: 9000.0, fillfactor: 20.0, ..table() }, 0), []);
    }

    #[test]
    fn a_copy_says_nothing_about_the_compute() {
        let scanned =
            || Table { sequential_scans: 20.0, sequential_rows: 2e6, sequential_scan_ago_s: Some(1.0), ..table() };
        let small = || Server { cache_bytes: 1e6, autovacuum: false, ..server() };
        let all = [AdviceRule::AutovacuumDisabled, AdviceRule::SmallCache, AdviceRule::PinnedSessions];
        assert_eq!(rules(small(), scanned(), 5), all);
        assert_eq!(rules(server(), scanned(), 4), []);
        assert_eq!(rules(Server { is_copy: true, ..small() }, scanned(), 0), []);
    }
}
