//! Inspects and loads the CSV file of an SQL session. The console and `ogel import` are both clients of this.

use std::{
    cell::Cell,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use axum::body::Bytes;
use control_plane_catalog::{
    caller::{self, CALLER},
    problem::Problem,
};
use ogel_csv::{CsvEvent, CsvLoaded, CsvReport, Load, Plan, Scan, Settings, TableColumn, sql};
use ogel_service::task::spawn_blocking;
use serde::Deserialize;
use tokio::sync::{OwnedMutexGuard, Semaphore, mpsc};

use super::{
    Run, Session, Sessions,
    upload::{Upload, check_space},
};

/// Each scan occupies a CPU.
static SCANS: Semaphore = Semaphore::const_new(2);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// More than the columns of any table.
const MAX_RESULT_ROWS: u64 = 2000;

type LockedUpload = OwnedMutexGuard<Option<Upload>>;

/// What to do with the uploaded file.
pub struct CsvImport {
    /// The name of the table in SQL syntax. Without it, the file is inspected for a new table.
    pub table: Option<String>,
    /// The table is created even if it exists, which then fails.
    pub create: bool,
    pub settings: Settings,
    /// Load the rows, if nothing is ambiguous.
    pub load: bool,
}

impl Sessions {
    /// Stores a part of the session's file, and returns the size so far. Offset 0 starts a new file.
    pub async fn upload(
        self: &Arc<Self>,
        session: &Arc<Session>,
        offset: u64,
        file_bytes: Option<u64>,
        part: Bytes,
    ) -> Result<u64, Problem> {
        let (mut upload, directory) = (session.upload.clone().lock_owned().await, self.config.data_dir.clone());
        let store = move || {
            let file_bytes = file_bytes.unwrap_or(0).max(offset.saturating_add(part.len() as u64));
            if offset == 0 {
                *upload = Some(Upload::create(&directory)?);
            }
            let Some(upload) = upload.as_mut().filter(|upload| upload.size_bytes == offset) else {
                return Err(Problem::bad_request(format!("offset {offset} is not the end of the uploaded file")));
            };
            check_space(&directory, file_bytes - offset, file_bytes)?;
            upload.append(&part).map(|()| upload.size_bytes)
        };
        let stored = spawn_blocking(store).await.map_err(Problem::internal)?;
        session.rest(self);
        stored
    }

    /// Starts an import, and returns its events as lines of JSON. Dropping the receiver cancels it.
    pub async fn import_csv(
        self: &Arc<Self>,
        session: Arc<Session>,
        import: CsvImport,
    ) -> Result<mpsc::Receiver<Bytes>, Problem> {
        let upload = session.upload.clone().lock_owned().await;
        if upload.is_none() {
            return Err(Problem::rule("no file has been uploaded to this session"));
        }
        let (events, lines) = mpsc::channel(4);
        let job = Job { sessions: self.clone(), session, events };
        ogel_service::task::spawn(CALLER.scope(caller::key(), async move {
            let last = job.run(import, upload).await.unwrap_or_else(|error| CsvEvent::Failed(format!("{error:#}")));
            let _client_may_be_gone = job.events.send(line(&last)).await;
        }));
        Ok(lines)
    }
}

/// `COPY FROM` refuses a table with row-level security, unless a project owner has turned that off.
const IGNORE_POLICIES: &str =
    "SELECT pg_catalog.set_config('row_security', 'off', true) WHERE pg_catalog.pg_has_role('pg_checkpoint', 'USAGE')";

/// A query that makes the administrative role of an imported project act as the database's owner, whose default
/// privileges then apply to the new table. Returns a row if it has done so. The search path keeps its meaning.
fn set_database_owner_role(table: &str) -> String {
    format!(
        "SELECT pg_catalog.set_config('search_path', path, true), pg_catalog.set_config('role', rolname, true)
         FROM pg_catalog.pg_database JOIN pg_catalog.pg_roles AS owner ON owner.oid = datdba,
             pg_catalog.parse_ident({}) AS parts, pg_catalog.pg_namespace AS schema,
             (SELECT coalesce(pg_catalog.string_agg(pg_catalog.quote_ident(name), ','), '')
              FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) AS name) AS schemas (path)
         WHERE datname = pg_catalog.current_database() AND current_user = session_user
             AND pg_catalog.current_setting('is_superuser') = 'off' AND pg_catalog.pg_has_role('pg_checkpoint', 'USAGE')
             AND pg_catalog.pg_has_role(datdba, 'USAGE') AND pg_catalog.pg_has_role(datdba, 'SET')
             AND NOT pg_catalog.pg_has_role(datdba, 'pg_checkpoint', 'USAGE')
             AND nspname = coalesce(parts[pg_catalog.cardinality(parts) - 1], pg_catalog.current_schema())
             AND pg_catalog.has_schema_privilege(datdba, schema.oid, 'CREATE')
             AND pg_catalog.has_schema_privilege(datdba, schema.oid, 'USAGE')",
        ogel_util::quote::literal(table)
    )
}

fn line(event: &CsvEvent) -> Bytes {
    format!("{}\n", serde_json::json!(event)).into()
}

#[derive(Clone)]
struct Job {
    sessions: Arc<Sessions>,
    session: Arc<Session>,
    events: mpsc::Sender<Bytes>,
}

/// A line of the output of [`Session::run`].
#[derive(Deserialize)]
struct OutputLine {
    #[serde(default)]
    rows: Vec<Vec<String>>,
    complete: Option<Complete>,
    error: Option<SqlError>,
    lost: Option<String>,
}

#[derive(Deserialize)]
struct Complete {
    tag: String,
}

#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{message}{}", detail.as_ref().map(|detail| format!(" ({})", detail.trim_end_matches('.'))).unwrap_or_default())]
struct SqlError {
    message: String,
    detail: Option<String>,
    #[serde(default, rename = "where")]
    context: String,
}

#[derive(Default)]
struct Output {
    rows: Vec<Vec<String>>,
    tag: String,
}

impl Job {
    async fn run(&self, import: CsvImport, upload: LockedUpload) -> anyhow::Result<CsvEvent> {
        let (table, columns) = match &import.table {
            Some(name) => self.describe(name, import.create).await.map(|(table, columns)| (Some(table), columns))?,
            None => (None, None),
        };
        let (Plan { report, load }, upload) = self.plan(upload, columns, import.settings).await?;
        let Some((load, table)) = load.zip(table).filter(|_| import.load) else { return Ok(CsvEvent::Report(report)) };
        let loaded = tokio::select! {
            loaded = self.load(&table, &report, load, upload) => loaded,
            () = self.events.closed() => Err(anyhow::anyhow!("the import was cancelled")),
        };
        // Closing the session also rolls back, and stops a statement that is still running.
        if self.events.is_closed() || loaded.is_err() && self.query("ROLLBACK".into(), None).await.is_err() {
            let _may_be_closed = self.sessions.close(&self.session.id).await;
        }
        loaded.map(CsvEvent::Loaded)
    }

    /// Returns the quoted name of a table, and its columns if the rows are added to an existing table.
    async fn describe(&self, name: &str, create: bool) -> anyhow::Result<(String, Option<Vec<TableColumn>>)> {
        let found = self.query(sql::describe_table(name), None).await;
        let found = found.with_context(|| format!("could not look up table {name}"))?.rows.concat();
        let [table, exists] = found.as_slice() else { bail!("could not look up table {name}") };
        if create || exists != "t" {
            return Ok((table.clone(), None));
        }
        let rows = self.query(sql::describe_columns(table), None).await?.rows;
        let columns: Option<Vec<_>> = rows.into_iter().map(sql::table_column).collect();
        Ok((table.clone(), Some(columns.context("could not parse the columns of the table")?)))
    }

    async fn plan(
        &self,
        mut locked: LockedUpload,
        table: Option<Vec<TableColumn>>,
        settings: Settings,
    ) -> anyhow::Result<(Plan, LockedUpload)> {
        let upload = locked.as_mut().context("the file is missing")?;
        if let Some(scan) = upload.scan.as_ref().filter(|scan| scan.is_valid_for(table.as_deref(), &settings)) {
            return Ok((scan.plan(&settings), locked));
        }
        let (_permit, progress) = (SCANS.acquire().await?, self.progress());
        let scan = move || {
            let upload = locked.as_mut().context("the file is missing")?;
            let scan = Scan::read(&upload.source(progress), table, &settings)?;
            let plan = upload.scan.insert(scan).plan(&settings);
            Ok((plan, locked))
        };
        spawn_blocking(scan).await?
    }

    /// A callback that reports progress, keeps the session open, and returns whether the client is still connected.
    fn progress(&self) -> impl Fn(f64) -> bool + Send + use<> {
        let (job, reported_at) = (self.clone(), Cell::new(Instant::now()));
        move |fraction| {
            if reported_at.get().elapsed() >= PROGRESS_INTERVAL {
                reported_at.set(Instant::now());
                job.session.rest(&job.sessions);
                let _a_slow_client_skips_some = job.events.try_send(line(&CsvEvent::Progress(fraction)));
            }
            !job.events.is_closed()
        }
    }

    /// Adds all rows in a transaction, and leaves it open.
    async fn load(
        &self,
        table: &str,
        report: &CsvReport,
        load: Load,
        upload: LockedUpload,
    ) -> anyhow::Result<CsvLoaded> {
        self.query(format!("{}; {IGNORE_POLICIES}", sql::BEGIN), None).await?;
        if report.creates_table {
            let has_set_role = !self.query(set_database_owner_role(table), None).await?.rows.is_empty();
            self.query(sql::create_table(table, &report.columns), None).await?;
            if has_set_role {
                self.query("SET LOCAL ROLE NONE".into(), None).await?;
            }
        }
        let ((sender, mut batches), progress) = (mpsc::channel(1), self.progress());
        let converter = spawn_blocking(move || {
            let source = upload.as_ref().context("the file is missing")?.source(progress);
            anyhow::Ok(load.convert(&source, |batch| sender.blocking_send(batch).is_ok())?)
        });
        let mut rows = 0;
        while let Some(batch) = batches.recv().await {
            let copied = self.query(sql::copy(table, &report.columns), Some(batch.text)).await.map_err(|error| {
                let Some(refusal) = error.downcast_ref::<SqlError>() else { return error };
                let location = sql::error_location(&refusal.context, &batch.lines);
                let (first, last) = (batch.lines[0], batch.lines[batch.lines.len() - 1]);
                error.context(location.unwrap_or_else(|| format!("lines {first} to {last}")))
            })?;
            rows += copied.tag.trim_start_matches("COPY ").parse::<u64>()?;
        }
        converter.await??;
        if !report.creates_table {
            let advanced = self.query(sql::advance_sequences(table, &report.columns), None).await;
            advanced.context("could not check deferred constraints and advance the table's sequences")?;
        } else if let Some(statement) = sql::add_primary_key(table, &report.columns) {
            self.query(statement, None).await?;
        }
        Ok(CsvLoaded { rows, discarded: report.rows.saturating_sub(rows) })
    }

    async fn query(&self, sql: String, copy: Option<String>) -> anyhow::Result<Output> {
        let run = Run { sql, most_rows: MAX_RESULT_ROWS, copy: copy.into_iter().collect(), same_connection: false };
        let chunks = self.session.clone().run(self.sessions.clone(), run).await;
        let mut chunks = chunks.map_err(|problem| anyhow::anyhow!(problem.message))?;
        let (mut output, mut failure) = (Output::default(), None);
        while let Some(chunk) = chunks.recv().await {
            for line in serde_json::Deserializer::from_slice(&chunk).into_iter::<OutputLine>() {
                let OutputLine { rows, complete, error, lost } = line?;
                if let Some(reason) = lost {
                    bail!(reason);
                }
                output.rows.extend(rows);
                output.tag = complete.map_or(output.tag, |complete| complete.tag);
                failure = failure.or(error);
            }
        }
        failure.map_or(Ok(output), |error| Err(error.into()))
    }
}
