//! The tables of the activity history.

use std::collections::HashMap;

use ogel_activity::{
    batch::Cursor,
    minute::{Load, Minute, Statement},
};
use rusqlite::{Connection, Error::ToSqlConversionFailure, OptionalExtension, Result, params};

use super::budget::{self, Limits, Usage};

const TABLES: [&str; 2] = ["activity_minute", "activity_text"];
const PROXY_RUN: i64 = 0;
const PAGE_BYTES: usize = 4096;
/// The other columns of a row, and its index entries.
const ROW_BYTES: usize = 40;
const INDEX_BYTES: usize = 60;
/// Eviction deletes this many minutes at a time.
const EVICTED_MINUTES: i64 = 10;

pub struct Owner {
    pub branch: String,
    pub project: String,
}

pub fn create(connection: &Connection) -> Result<()> {
    connection.execute_batch(include_str!("tables.sql"))?;
    for table in TABLES {
        for (name, event, change, row) in [
            ("insert", "INSERT", "new.bytes", "new"),
            ("update", "UPDATE OF bytes", "new.bytes - old.bytes", "new"),
            ("delete", "DELETE", "-old.bytes", "old"),
        ] {
            connection.execute_batch(&format!(
                "CREATE TRIGGER IF NOT EXISTS {table}_{name} AFTER {event} ON {table} BEGIN
                 UPDATE activity_branch SET bytes = bytes + {change} WHERE id = {row}.branch; END"
            ))?;
        }
    }
    Ok(())
}

/// The space that a row takes, including the part of its page that rows of its size leave empty.
fn disk_bytes(length: usize) -> i64 {
    let row = length + ROW_BYTES;
    let in_pages = PAGE_BYTES.checked_div(PAGE_BYTES / row).unwrap_or_else(|| row.next_multiple_of(PAGE_BYTES));
    (in_pages + INDEX_BYTES) as i64
}

/// FNV-1a, because stored keys must not depend on the Rust release.
fn hash(parts: [&str; 2]) -> i64 {
    let bytes = parts[0].bytes().chain([0]).chain(parts[1].bytes());
    bytes
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
        .cast_signed()
}

/// The key of a stored statement's text. Without a query ID, the statement holds that key in place of its text.
fn text_key(database: &str, stored: &Statement) -> Option<i64> {
    stored.query_id.as_ref().map_or_else(|| stored.text.parse().ok(), |id| Some(hash([database, id])))
}

fn branch_number(connection: &Connection, Owner { branch, project }: &Owner) -> Result<i64> {
    let insert = "INSERT OR IGNORE INTO activity_branch (name, project) VALUES (?, ?)";
    connection.prepare_cached(insert)?.execute([branch, project])?;
    connection.prepare_cached("SELECT id FROM activity_branch WHERE name = ?")?.query_row([branch], |row| row.get(0))
}

fn decode(body: &[u8]) -> Option<Minute> {
    serde_json::from_slice(&zstd::decode_all(body).ok()?).ok()
}

fn put(connection: &Connection, branch: i64, Cursor { run, revision }: Cursor, mut minute: Minute) -> Result<()> {
    minute.trim();
    let mut texts = Vec::new();
    minute.visit_statements(&mut |database, statement, is_exact| {
        let text = std::mem::take(&mut statement.text);
        if !text.is_empty() {
            statement.text =
                statement.query_id.as_ref().map_or_else(|| hash(["", &text]).to_string(), |_| String::new());
            texts.push((text_key(database, statement), is_exact, text));
        }
    });
    let mut put_text = connection.prepare_cached(
        "INSERT INTO activity_text VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
         minute = max(minute, excluded.minute), is_exact = max(is_exact, excluded.is_exact),
         bytes = iif(excluded.is_exact > is_exact, excluded.bytes, bytes),
         text = iif(excluded.is_exact > is_exact, excluded.text, text)",
    )?;
    for (key, is_exact, text) in texts {
        put_text.execute(params![branch, key, minute.minute, is_exact, disk_bytes(text.len()), text])?;
    }
    let json = serde_json::to_vec(&minute).map_err(|error| ToSqlConversionFailure(error.into()))?;
    let body = zstd::bulk::compress(&json, 0).map_err(|error| ToSqlConversionFailure(error.into()))?;
    // A response can be overtaken by a later one, or by the compute's final batch.
    let mut put_minute = connection.prepare_cached(
        "INSERT INTO activity_minute VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
         revision = excluded.revision, bytes = excluded.bytes, body = excluded.body
         WHERE excluded.revision >= revision",
    )?;
    put_minute.execute(params![branch, minute.minute, run, revision, disk_bytes(body.len()), body]).map(drop)
}

/// Replaces the earlier revisions of these minutes.
pub fn add_batch(connection: &mut Connection, owner: &Owner, cursor: Cursor, minutes: Vec<Minute>) -> Result<()> {
    let tx = connection.transaction()?;
    let branch = branch_number(&tx, owner)?;
    minutes.into_iter().try_for_each(|minute| put(&tx, branch, cursor, minute))?;
    tx.commit()
}

/// Adds to the waits that proxies have reported for a minute. They have no statements.
pub fn add_waits(connection: &mut Connection, owner: &Owner, minute: i64, loads: Vec<Load>) -> Result<()> {
    let tx = connection.transaction()?;
    let branch = branch_number(&tx, owner)?;
    let query = "SELECT body FROM activity_minute WHERE branch = ? AND minute = ? AND run = ?";
    let body: Option<Vec<u8>> = tx.query_row(query, [branch, minute, PROXY_RUN], |row| row.get(0)).optional()?;
    let mut sums = body.as_deref().and_then(decode).unwrap_or(Minute { minute, ..Minute::default() });
    loads.into_iter().for_each(|Load { group, time }| sums.add_load(group, time));
    put(&tx, branch, Cursor { run: PROXY_RUN, revision: 0 }, sums)?;
    tx.commit()
}

/// The rows of a range. They are decoded without the file's lock.
pub struct Stored {
    bodies: Vec<Vec<u8>>,
    texts: HashMap<i64, String>,
}

impl Stored {
    /// In order. A corrupt row is a gap.
    pub fn minutes(&self) -> impl Iterator<Item = Minute> {
        self.bodies.iter().filter_map(|body| decode(body)).map(|mut minute| {
            minute.visit_statements(&mut |database, statement, _| {
                let text = text_key(database, statement).and_then(|key| self.texts.get(&key));
                statement.text = text.cloned().unwrap_or_default();
            });
            minute
        })
    }
}

pub fn read(connection: &Connection, branch: &str, (first, end): (i64, i64)) -> Result<Stored> {
    const OF_BRANCH: &str = "branch = (SELECT id FROM activity_branch WHERE name = ?) AND minute >= ?";
    let mut bodies = connection
        .prepare(&format!("SELECT body FROM activity_minute WHERE {OF_BRANCH} AND minute < ? ORDER BY minute"))?;
    let mut texts = connection.prepare(&format!("SELECT key, text FROM activity_text WHERE {OF_BRANCH}"))?;
    Ok(Stored {
        bodies: bodies.query_map(params![branch, first, end], |row| row.get(0))?.collect::<Result<_>>()?,
        texts: texts.query_map(params![branch, first], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<Result<_>>()?,
    })
}

fn delete_before(connection: &Connection, branch: i64, minute: i64) -> Result<()> {
    for table in TABLES {
        let delete = format!("DELETE FROM {table} WHERE branch = ? AND minute < ?");
        connection.prepare_cached(&delete)?.execute([branch, minute])?;
    }
    Ok(())
}

/// Deletes the history of branches that no longer exist, the minutes before `oldest`, and what exceeds the budget.
pub fn tidy(connection: &mut Connection, exists: &dyn Fn(&str) -> bool, oldest: i64) -> Result<()> {
    tidy_within(connection, exists, oldest, &budget::LIMITS)
}

fn tidy_within(connection: &mut Connection, exists: &dyn Fn(&str) -> bool, oldest: i64, limits: &Limits) -> Result<()> {
    let tx = connection.transaction()?;
    let branches: Vec<(i64, String)> = tx
        .prepare("SELECT id, name FROM activity_branch")?
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
        .collect::<Result<_>>()?;
    for (branch, name) in branches {
        delete_before(&tx, branch, if exists(&name) { oldest } else { i64::MAX })?;
    }
    tx.execute("DELETE FROM activity_branch WHERE bytes = 0", [])?;
    let usage: Vec<Usage> = tx
        .prepare("SELECT id, project, bytes FROM activity_branch")?
        .query_map([], |row| Ok(Usage { branch: row.get(0)?, project: row.get(1)?, bytes: row.get(2)? }))?
        .collect::<Result<_>>()?;
    let excess = "SELECT min(minute) FROM activity_minute
                  WHERE branch = ?1 AND (SELECT bytes FROM activity_branch WHERE id = ?1) > ?2";
    for (branch, allowed) in budget::allowances(&usage, limits) {
        while let Some(first) = tx.query_row(excess, [branch, allowed], |row| row.get::<_, Option<i64>>(0))? {
            delete_before(&tx, branch, first.saturating_add(EVICTED_MINUTES))?;
        }
    }
    tx.commit()
}

#[cfg(test)]
mod tests {
    use ogel_activity::{
        minute::{Calls, Group, MAX_GROUPS, MAX_STATEMENTS, Session, Time, WaitClass},
        report::MAX_MINUTES,
    };

    use super::*;

    fn open() -> Connection {
        let connection = Connection::open_in_memory().unwrap();
        create(&connection).unwrap();
        connection
    }

    /// A full minute with irregular numbers, whose statements are numbered from `first`.
    fn busy(minute: i64, first: i64) -> Minute {
        let random =
            |salt: usize, below: u64| hash([&format!("{salt} {minute}"), "mixes the bits"]).cast_unsigned() % below;
        let statement = |number: usize| {
            let text = format!("SELECT {} FROM t{}", "a_column, ".repeat(40), first + number as i64);
            Statement { query_id: Some(hash([&text, "id"]).to_string()), text }
        };
        let (database, role) = ("shop".to_owned(), "shop_app".to_owned());
        let mut sums = Minute { minute, sampled_s: 60, ..Minute::default() };
        for number in 0..2 * MAX_GROUPS {
            let (database, role, application) = (database.clone(), role.clone(), format!("web-{}", number % 7));
            let session = Some(Session { statement: statement(number), database, role, application });
            let class = [WaitClass::Cpu, WaitClass::Pageserver, WaitClass::Quorum, WaitClass::FileCache][number % 4];
            let time =
                Time { ms: 1000 * random(number, 300), sustained_ms: 1000 * random(number + 50, 200), stalled_ms: 0 };
            sums.add_load(Group { class, event: format!("Event{}", number % 4), session, blocker: None }, time);
        }
        let calls = (0..MAX_STATEMENTS).map(|number| Calls {
            statement: statement(number),
            database: database.clone(),
            role: role.clone(),
            calls: random(number + 100, 100_000),
            total_ms: random(number + 200, 10_000_000) as f64 / 100.0,
            rows: random(number + 300, 1_000_000),
            pages: random(number + 400, 10_000_000),
        });
        sums.add_calls(calls.collect());
        sums
    }

    fn trimmed(mut minute: Minute) -> Minute {
        minute.trim();
        minute
    }

    fn add(connection: &mut Connection, (project, branch): (&str, &str), revision: i64, minutes: Vec<Minute>) {
        let owner = Owner { branch: branch.into(), project: project.into() };
        add_batch(connection, &owner, Cursor { run: 1, revision }, minutes).unwrap();
    }

    fn minutes(connection: &Connection, branch: &str) -> Vec<Minute> {
        read(connection, branch, (0, MAX_MINUTES)).unwrap().minutes().collect()
    }

    fn number(connection: &Connection, query: &str) -> i64 {
        connection.query_row(query, [], |row| row.get(0)).unwrap()
    }

    const FILE_BYTES: &str = "SELECT (page_count - freelist_count) * page_size
                              FROM pragma_page_count, pragma_freelist_count, pragma_page_size";

    #[test]
    fn g4_fourteen_days_of_a_busy_branch_fit_into_its_budget() {
        const SAMPLE: i64 = 200;
        let mut connection = open();
        add(&mut connection, ("shop", "main"), 1, vec![busy(0, 0)]);
        let size = |connection: &Connection| {
            [FILE_BYTES, "SELECT bytes FROM activity_branch"].map(|query| number(connection, query))
        };
        let before = size(&connection);
        add(&mut connection, ("shop", "main"), 1, (1..=SAMPLE).map(|minute| busy(minute, 0)).collect());
        let after = size(&connection);
        let [in_file, charged] = [0, 1].map(|at| (after[at] - before[at]) * MAX_MINUTES / SAMPLE);
        println!("14 days take {in_file} bytes, and are charged {charged}");
        assert!(in_file <= charged && charged < budget::LIMITS.branch);
    }

    #[test]
    fn g4_a_project_with_endless_statements_displaces_only_its_own_history() {
        let mut connection = open();
        let quiet = Vec::from_iter((0..20).map(|minute| busy(minute, 0)));
        add(&mut connection, ("shop", "main"), 2, quiet.clone());
        let quiet = Vec::from_iter(quiet.into_iter().map(trimmed));
        add(&mut connection, ("shop", "main"), 1, vec![Minute::default()]);
        for branch in ["a", "b"] {
            add(&mut connection, ("noisy", branch), 1, (20..60).map(|minute| busy(minute, 100 * minute)).collect());
        }
        let limits = Limits { branch: 2_000_000, project: 2_000_000, total: 800_000 };
        tidy_within(&mut connection, &|_| true, 0, &limits).unwrap();
        assert_eq!(minutes(&connection, "main"), quiet);
        assert_eq!(minutes(&connection, "a").last(), Some(&trimmed(busy(59, 5900))));
        assert!(number(&connection, "SELECT sum(bytes) FROM activity_branch") <= limits.total);

        tidy(&mut connection, &|branch| branch == "main", 15).unwrap();
        assert_eq!(minutes(&connection, "main"), quiet[15..]);
        tidy(&mut connection, &|_| false, 0).unwrap();
        for table in TABLES.into_iter().chain(["activity_branch"]) {
            assert_eq!(number(&connection, &format!("SELECT count(*) FROM {table}")), 0);
        }
    }
}
