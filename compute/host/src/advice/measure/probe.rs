//! One statement on the copy: its candidates, the values of its parameters, and its cost.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use compute_migrate::upgrade::care::{
    conditions::{self, Scan},
    role_session::{Failure, RoleSession, execute},
    tokens,
};
use ogel_api::{advice::ExecutionCost, upgrade::Statement};
use serde_json::Value;

use super::{
    candidates::{self, Candidate},
    copy::{DatabaseCopy, Refusal},
    limits::Stop,
    tables::Table,
    values::{self, Draw, SAMPLE_ROWS, Values},
};

const MAX_CANDIDATES: usize = 20;
const MAX_CASCADED_TABLES: usize = 20;
const KEPT_SETS: usize = 3;
/// A slower statement runs with one set of values, and without a run that warms up its session.
const SLOW: Duration = Duration::from_secs(2);
/// Sets of values whose distances from the recorded executions differ by less are equally good.
const SIMILAR: f64 = 0.5;
/// The plan then shows each condition as a filter, and each order as a sort.
const WITHOUT_INDEXES: &str = "SET enable_indexscan = off; SET enable_indexonlyscan = off; SET enable_bitmapscan = off;
    SET enable_mergejoin = off; SET max_parallel_workers_per_gather = 0";
const WITH_INDEXES: &str = "RESET enable_indexscan; RESET enable_indexonlyscan; RESET enable_bitmapscan;
    RESET enable_mergejoin; RESET max_parallel_workers_per_gather";
const SEARCH_PATH: &str = "SELECT pg_catalog.quote_ident(pg_catalog.unnest(pg_catalog.current_schemas(false)))";
/// A plan does not count the pages that triggers and foreign keys read.
const PAGES_SO_FAR: &str = "SELECT pg_catalog.sum(pg_catalog.pg_stat_get_xact_blocks_fetched(oid))
    FROM pg_catalog.pg_class WHERE oid >= 16384";

/// A failure of the statement, or a reason to end the measurement.
enum Error {
    Failed(Failure),
    Stopped(Stop),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Stop> for Error {
    fn from(stop: Stop) -> Self {
        Self::Stopped(stop)
    }
}

impl Error {
    fn reason(self, copy: &DatabaseCopy) -> Result<Refusal, Stop> {
        match self {
            Self::Failed(failure) => copy.reason(failure),
            Self::Stopped(stop) => Err(stop),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Run {
    cost: ExecutionCost,
    rows: f64,
}

pub struct Probe {
    pub statement: Statement,
    pub search_path: String,
    pub is_write: bool,
    /// The tables that it reads or writes, also through foreign keys.
    pub tables: Vec<Arc<Table>>,
    pub candidates: Vec<Candidate>,
    /// Why it cannot be run. Its cost is then the planner's, in the field `pages`.
    pub why_estimated: Option<Refusal>,
    /// Why its recorded executions may have used other tables.
    pub ambiguity: Option<String>,
    /// Whether it has a range whose width the recorded executions do not show.
    pub assumes_range: bool,
    /// The recorded number of rows relative to that of the copy, if that is larger than 1.
    pub row_ratio: f64,
    sets: Vec<Values>,
    is_slow: bool,
}

impl Probe {
    /// A statement without candidates is only planned, unless it is to be compared with those of other statements.
    pub async fn new(
        copy: &mut DatabaseCopy<'_>,
        statement: &Statement,
        is_compared: bool,
    ) -> Result<Result<Self, Refusal>, Stop> {
        let mut probe = Self {
            statement: statement.clone(),
            search_path: String::new(),
            is_write: false,
            tables: Vec::new(),
            candidates: Vec::new(),
            why_estimated: None,
            ambiguity: None,
            assumes_range: false,
            row_ratio: 1.0,
            sets: Vec::new(),
            is_slow: false,
        };
        match probe.examine(copy, is_compared).await {
            Ok(()) => Ok(Ok(probe)),
            Err(error) => error.reason(copy).map(Err),
        }
    }

    async fn open(&self, copy: &mut DatabaseCopy<'_>) -> Result<(RoleSession, String, Vec<String>), Error> {
        let limits = copy.limits.for_statements()?;
        let mut session = copy.session(&self.statement.role, limits).await?;
        let (query, types) = session.prepare(&self.statement.query).await?;
        Ok((session, query, types))
    }

    async fn examine(&mut self, copy: &mut DatabaseCopy<'_>, is_compared: bool) -> Result<(), Error> {
        copy.show(&[]).await?;
        let (mut session, query, types) = self.open(copy).await?;
        self.search_path = session.lines(SEARCH_PATH).await?.join(", ");
        session.query(WITHOUT_INDEXES).await?;
        let plan = session.generic_plan(&query).await?;
        session.query(WITH_INDEXES).await?;
        self.statement.query = query;
        let mut scans = Vec::new();
        for scan in conditions::scans(&plan) {
            scans.extend(copy.table(&scan.schema, &scan.table).await?.map(|table| (scan, table)));
        }
        scans.sort_by(|(_, one), (_, other)| other.pages.total_cmp(&one.pages));
        self.ambiguity = scans.iter().find_map(|(_, table)| table.ambiguity(&tokens::scan(&self.statement.query)));
        let updated = self.add_candidates(copy, &plan, &scans).await?;
        if self.tables.is_empty() || self.candidates.is_empty() && !is_compared {
            return Ok(());
        }
        let calibrated = async {
            let mut defaults = session.typical_values(&plan, &types).await?;
            values::by_syntax(&self.statement.query, self.mean_rows(), &mut defaults);
            let draws = self.draw(&mut session, &scans, updated.as_deref(), &types).await?;
            self.assumes_range = values::has_range(&draws) && !self.is_write && self.mean_rows() == 1.0;
            let sets = values::sets(&defaults, &draws, self.mean_rows(), self.is_write);
            self.choose(&mut session, sets, copy.limits.share()).await
        };
        if let Err(failure) = calibrated.await {
            self.why_estimated = Some(copy.reason(failure)?);
        }
        Ok(())
    }

    fn mean_rows(&self) -> f64 {
        self.statement.mean_rows.unwrap_or(1.0)
    }

    /// Returns the table that the statement updates.
    async fn add_candidates(
        &mut self,
        copy: &mut DatabaseCopy<'_>,
        plan: &Value,
        scans: &[(Scan, Arc<Table>)],
    ) -> Result<Option<String>, Stop> {
        let (mut all, mut deleted, mut updated) = (Vec::new(), Vec::new(), None);
        for (scan, table) in scans.iter().filter(|(_, table)| table.is_large()) {
            all.extend(candidates::for_scan(scan, table, &tokens::scan(&self.statement.query)));
            self.tables.push(table.clone());
        }
        for node in conditions::nodes(plan).into_iter().filter(|node| node["Node Type"] == "ModifyTable") {
            self.is_write = true;
            let [schema, name] = ["Schema", "Relation Name"].map(|field| node[field].as_str().unwrap_or_default());
            let Some(table) = copy.table(schema, name).await? else { continue };
            match node["Operation"].as_str() {
                Some("Delete") => deleted.push(table),
                Some("Update") => updated = Some(table.name.clone()),
                _ => {}
            }
        }
        let mut next = 0;
        while let Some(parent) = deleted.get(next).filter(|_| next < MAX_CASCADED_TABLES).cloned() {
            for reference in &parent.references {
                let Some(table) = copy.table(&reference.schema, &reference.table).await? else { continue };
                let candidate = Candidate::on(&table, reference.columns.clone());
                all.extend((table.is_large() && candidate.is_new(&table)).then_some(candidate));
                if reference.cascades && deleted.iter().all(|known| known.name != table.name) {
                    deleted.push(table.clone());
                }
                self.tables.push(table);
            }
            next += 1;
        }
        // An index does not help a statement that returns or changes much of its table.
        let rows = self.tables.iter().map(|table| table.rows).fold(0.0, f64::max);
        let is_selective = self.mean_rows() <= rows / 4.0;
        for candidate in all.into_iter().filter(|_| is_selective) {
            if self.candidates.len() < MAX_CANDIDATES && !self.candidates.contains(&candidate) {
                self.candidates.push(candidate);
            }
        }
        Ok(updated)
    }

    /// Reads rows as the statement's role, so its privileges and row security apply.
    async fn draw(
        &self,
        session: &mut RoleSession,
        scans: &[(Scan, Arc<Table>)],
        updated: Option<&str>,
        types: &[String],
    ) -> Result<Vec<Draw>, Failure> {
        let (words, mut taken, mut draws) = (tokens::scan(&self.statement.query), Vec::new(), Vec::new());
        session.query("SELECT pg_catalog.setseed(0)").await?;
        for (scan, table) in scans {
            let assigned = if updated == Some(&table.name) { &words[..] } else { &[] };
            let Some(mut draw) = Draw::of(scan, table, assigned, types, &mut taken) else { continue };
            let share = (SAMPLE_ROWS / table.rows.max(1.0)).min(1.0);
            let method = if table.pages > 10.0 * SAMPLE_ROWS { "SYSTEM" } else { "BERNOULLI" };
            let sampling = format!("TABLESAMPLE {method} ({}) REPEATABLE (0)", 100.0 * share);
            draw.rows = session.query(&draw.query(&sampling, None, 2.0 * SAMPLE_ROWS)).await?;
            draw.population = draw.rows.len() as f64 / share;
            if draw.rows.len() < 100 && share < 1.0 {
                draw.rows = session.query(&draw.query("", None, SAMPLE_ROWS)).await?;
                draw.population = draw.population.max(draw.rows.len() as f64);
            }
            if draw.rows.is_empty() {
                draw.ignore_predicates();
                draw.rows = session.query(&draw.query(&sampling, None, 2.0 * SAMPLE_ROWS)).await?;
            }
            if let Some(missed) = draw.missed_values().filter(|_| share < 1.0) {
                draw.rare_rows = session.query(&draw.query("", Some(missed), 1.0)).await?;
            }
            draw.add_rarest();
            draws.push(draw);
        }
        Ok(draws)
    }

    /// Keeps the sets whose rows and pages are closest to those of the recorded executions.
    async fn choose(&mut self, session: &mut RoleSession, sets: Vec<Values>, time: Duration) -> Result<(), Failure> {
        let (began, mut tried, mut error) = (Instant::now(), Vec::new(), None);
        for values in sets {
            match self.run(session, &values).await {
                Ok(run) => tried.push((self.distance(run), run, values)),
                Err(failure @ Failure::Statement(_)) => error = error.or(Some(failure)),
                Err(failure) => return Err(failure),
            }
            if began.elapsed() > time || tried.iter().filter(|one| one.0 < SIMILAR).count() >= KEPT_SETS {
                break;
            }
        }
        let best = tried.iter().map(|one| one.0).fold(f64::MAX, f64::min);
        tried.retain(|one| one.0 < best + SIMILAR);
        self.is_slow = tried.iter().any(|one| one.1.cost.ms > 1000.0 * SLOW.as_secs_f64());
        tried.truncate(if self.is_slow { 1 } else { KEPT_SETS });
        let rows = tried.iter().map(|one| one.1.rows).sum::<f64>() / tried.len().max(1) as f64;
        self.row_ratio = ((self.mean_rows() + 10.0) / (rows + 10.0)).max(1.0);
        self.sets = tried.into_iter().map(|one| one.2).collect();
        error.filter(|_| self.sets.is_empty()).map_or(Ok(()), Err)
    }

    fn distance(&self, run: Run) -> f64 {
        let apart = |measured: f64, recorded: Option<f64>, slack: f64| {
            recorded.map_or(0.0, |recorded| ((measured + slack) / (recorded + slack)).ln().abs())
        };
        apart(run.rows, self.statement.mean_rows, 1.0) + apart(run.cost.pages, self.statement.mean_pages, 10.0)
    }

    async fn run(&self, session: &mut RoleSession, values: &Values) -> Result<Run, Failure> {
        let execute = execute(values.iter().map(Option::as_deref));
        let explain = format!("EXPLAIN (ANALYZE, BUFFERS, TIMING OFF, FORMAT JSON) {execute}");
        let counter = if self.is_write { PAGES_SO_FAR } else { "SELECT 0" };
        let results = session.rolled_back(&[counter, &explain, counter]).await?;
        let [before, after] = [0, 2].map(|at| results[at].concat().parse::<f64>().unwrap_or_default());
        let explained: Value = serde_json::from_str(&results[1].concat()).unwrap_or_default();
        let sum = |node: &Value, fields: &[&str]| fields.iter().filter_map(|field| node[field].as_f64()).sum::<f64>();
        let plan = &explained[0]["Plan"];
        let mut below = plan["Plans"].as_array().into_iter().flatten();
        let source = below.find(|node| plan["Node Type"] == "ModifyTable" && node["Parent Relationship"] == "Outer");
        let pages = sum(plan, &["Shared Hit Blocks", "Shared Read Blocks"]).max(after - before);
        let cost = ExecutionCost { pages, ms: sum(&explained[0], &["Planning Time", "Execution Time"]) };
        Ok(Run { cost, rows: sum(source.unwrap_or(plan), &["Actual Rows"]) })
    }

    /// The mean cost with these candidates. A new session has no plan that predates them.
    pub async fn cost(
        &self,
        copy: &mut DatabaseCopy<'_>,
        visible: &[usize],
    ) -> Result<Result<ExecutionCost, Refusal>, Stop> {
        copy.show(visible).await?;
        match self.measure(copy).await {
            Ok(cost) => Ok(Ok(cost)),
            Err(error) => error.reason(copy).map(Err),
        }
    }

    /// Its plans with these candidates, or why it has none.
    pub async fn plans(
        &self,
        copy: &mut DatabaseCopy<'_>,
        visible: &[usize],
    ) -> Result<Result<Vec<String>, Refusal>, Stop> {
        copy.show(visible).await?;
        let planned = async {
            let (mut session, mut lines) = (self.open(copy).await?.0, Vec::new());
            for values in &self.sets {
                let execute = execute(values.iter().map(Option::as_deref));
                lines.extend(session.lines(&format!("EXPLAIN (COSTS OFF) {execute}")).await?);
            }
            Ok::<_, Error>(lines)
        };
        match planned.await {
            Ok(lines) => Ok(Ok(lines)),
            Err(error) => error.reason(copy).map(Err),
        }
    }

    async fn measure(&self, copy: &mut DatabaseCopy<'_>) -> Result<ExecutionCost, Error> {
        let (mut session, query, _) = self.open(copy).await?;
        let mut mean = ExecutionCost::default();
        let Some(first) = self.sets.first() else {
            mean.pages = session.generic_plan(&query).await?["Total Cost"].as_f64().unwrap_or_default();
            return Ok(mean);
        };
        if !self.is_slow {
            self.run(&mut session, first).await?;
        }
        for values in &self.sets {
            let Run { cost, .. } = self.run(&mut session, values).await?;
            mean.pages += cost.pages / self.sets.len() as f64;
            mean.ms += cost.ms / self.sets.len() as f64;
        }
        Ok(mean)
    }
}
