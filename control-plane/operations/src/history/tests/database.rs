//! Databases on the shared server, and the comparison and writing of the product between them.

use std::sync::{
    LazyLock, Once,
    atomic::{AtomicU64, Ordering},
};

use control_plane_catalog::problem::Problem;
use ogel_api::history::{ApplyRequest, HistoryLine};
use ogel_ids::{Lsn, TimelineId};
use ogel_pgwire::{Address, Client, ConnectOptions};
use ogel_test_postgres::shared_server;
use row_history::{
    catalog::{Catalog, Selection},
    conversions::Conversions,
    counterparts::Counterparts,
    later_columns::LaterValues,
    ledger::{Operation, Reversal},
    pairing::Purpose,
    schema::SchemaChange,
    sequences::{self, Sequence},
};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::{
    history::{
        apply::Change,
        compare::Differences,
        connection::{Connection, configure},
        ledger,
        merge::check_names,
        output::Output,
    },
    sql::login_options,
};

const OWNER: &str = "shop";
/// It is no superuser, and has those privileges of a project's owner that row history uses.
const CREATE_OWNER: &str = "CREATE ROLE shop LOGIN CREATEDB BYPASSRLS IN ROLE pg_read_all_data, pg_write_all_data;
    GRANT SET ON PARAMETER session_replication_role TO shop";

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

fn login(database: &str, role: &str) -> ConnectOptions {
    login_options(Address::Unix(shared_server().unwrap().to_owned()).into(), database, role)
}

pub struct Session(Client);

impl Session {
    fn open(database: &str, role: &str) -> Self {
        Self(RUNTIME.block_on(Client::connect(&login(database, role))).unwrap())
    }

    /// The rows of a query, with `|` between their values.
    pub fn sql(&mut self, sql: &str) -> Vec<String> {
        let result = RUNTIME.block_on(self.0.simple_query(sql)).unwrap_or_else(|error| panic!("{sql}: {error}"));
        let text = |row: &Vec<Option<String>>| {
            Vec::from_iter(row.iter().map(|value| value.as_deref().unwrap_or("NULL"))).join("|")
        };
        result.rows.iter().map(text).collect()
    }
}

pub struct Database {
    number: u64,
    name: String,
}

/// Two states, whose difference an undo or a merge applies.
pub struct States {
    earlier: Database,
    pub later: Database,
}

impl Database {
    /// `None` when the test is to be skipped.
    pub fn create(schema: &str) -> Option<Self> {
        static HAS_OWNER: Once = Once::new();
        shared_server()?;
        HAS_OWNER.call_once(|| drop(Session::open("postgres", "postgres").sql(CREATE_OWNER)));
        let database = Self::from_template("template0");
        database.sql(schema);
        Some(database)
    }

    /// A copy keeps the OIDs, the file numbers and the row versions, as a branch does.
    fn from_template(template: &str) -> Self {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let name = format!("state_{number}");
        Session::open("postgres", OWNER).sql(&format!("CREATE DATABASE {name} TEMPLATE {template} STRATEGY file_copy"));
        Self { number, name }
    }

    pub fn session(&self) -> Session {
        Session::open(&self.name, OWNER)
    }

    pub fn sql(&self, sql: &str) -> Vec<String> {
        self.session().sql(sql)
    }

    pub fn superuser_sql(&self, sql: &str) {
        Session::open(&self.name, "postgres").sql(sql);
    }

    pub fn rows(&self, table: &str) -> Vec<String> {
        self.sql(&format!("SELECT * FROM {table} t ORDER BY t::text"))
    }

    /// Runs a transaction that can be undone.
    pub fn commit(&self, sql: &str) -> States {
        let earlier = Self::from_template(&self.name);
        self.sql(sql);
        States { earlier, later: Self::from_template(&self.name) }
    }

    /// Runs statements on a new branch.
    pub fn branch(&self, sql: &str) -> States {
        let [earlier, later] = [(); 2].map(|()| Self::from_template(&self.name));
        later.sql(sql);
        States { earlier, later }
    }

    pub fn undo(&self, transaction: &States, request: Value) -> Outcome {
        let number = transaction.later.number;
        let operation = Operation::Undo { xid: number, lsn: Lsn(number) };
        self.apply(operation, [&transaction.later, &transaction.earlier], request)
    }

    pub fn merge(&self, branch: &States, request: Value) -> Outcome {
        let timeline = TimelineId::from_bytes(u128::from(branch.later.number).to_be_bytes());
        let operation = Operation::Merge { timeline, root: timeline, lsn: Lsn(1) };
        self.apply(operation, [&branch.earlier, &branch.later], request)
    }

    fn apply(&self, operation: Operation, [old, new]: [&Self; 2], request: Value) -> Outcome {
        let names = [old, new, self].map(|database| database.name.clone());
        let request = serde_json::from_value(request).unwrap();
        RUNTIME.block_on(async {
            let (mut lines, mut last) = (Output::stream(|output| apply(operation, names, request, output)), None);
            while let Some(line) = lines.recv().await {
                last = serde_json::from_slice(&line).ok().or(last);
            }
            Outcome(last.unwrap())
        })
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        Session::open("postgres", "postgres").sql(&format!("DROP DATABASE {} WITH (FORCE)", self.name));
    }
}

/// The last line of the response.
#[derive(Debug)]
pub struct Outcome(Value);

impl Outcome {
    /// Asserts the outcome of the report, and returns the report.
    #[track_caller]
    pub fn is(self, outcome: &str) -> Value {
        assert_eq!(self.0["apply"]["outcome"], outcome, "{self:?}");
        self.0["apply"].clone()
    }

    /// Asserts the code of the error, and that its message names an object.
    #[track_caller]
    pub fn fails(self, code: &str, object: &str) {
        let error = &self.0["error"];
        assert!(error["code"] == code && error["message"].as_str().unwrap().contains(object), "{self:?}");
    }
}

async fn connect(database: &str) -> Result<Connection, Problem> {
    Ok(Connection::open(Client::connect(&configure(login(database, OWNER))).await.unwrap()).await?)
}

/// The steps of `Request::undo` and `Request::merge` that need only SQL.
async fn apply(
    operation: Operation,
    [old, new, target]: [String; 3],
    request: ApplyRequest,
    output: Output,
) -> Result<HistoryLine, Problem> {
    let (mut old, mut new, mut target) = (connect(&old).await?, connect(&new).await?, connect(&target).await?);
    let (from, to): (Catalog, Catalog) = (old.json(&Catalog::query()).await?, new.json(&Catalog::query()).await?);
    let purpose = if matches!(operation, Operation::Undo { .. }) { Purpose::Undo } else { Purpose::Merge };
    let mut differences = Differences::default();
    let comparisons = differences.pair_tables(purpose, [&from, &to], None, &Selection::default(), &|_| true);
    differences.compare_rows(comparisons, [&mut old, &mut new], &output).await?;
    let mut conversions = Conversions::default();
    let sequences = if purpose == Purpose::Undo {
        new.json(&sequences::linked(&differences.receiving_tables(), &[])).await?
    } else {
        conversions = check_names(&differences, &target.json(&Catalog::query()).await?, &mut Counterparts::default())?;
        let base: Vec<Sequence> = old.json(&sequences::all()).await?;
        sequences::used(&base, new.json(&sequences::all()).await?)
    };
    let change = Change {
        operation,
        entries: ledger::read(&mut target).await?.of(operation),
        reversal: Reversal::default(),
        merged_undos: Vec::new(),
        ancestors: Vec::new(),
        counterparts: None,
        differences,
        schema: SchemaChange::default(),
        sequences,
        later_values: LaterValues::new(),
        conversions,
        source_name: "the source",
        target_name: "main",
    };
    change.write(&to, [&mut new, &mut target], &request, true).await.map(HistoryLine::Apply)
}
