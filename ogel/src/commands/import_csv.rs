//! `ogel import FILE --table TABLE`. The control plane reads and loads the file, as it does for the console.

use std::{
    fs::File,
    io::{IsTerminal, Read},
    path::Path,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use ogel_csv::{CsvEvent, CsvLoaded, CsvOption, CsvReport, CsvSetting};
use ogel_util::quote;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use super::{print, restore::INTERRUPTED, say, to_the_end};
use crate::{
    layout::Layout,
    platform::{
        Api, Held,
        responses::{OpenedSession, SqlLine},
    },
    received::parse,
    target,
};

const PART_BYTES: u64 = 4 << 20;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The CSV options of `ogel import`. Each requires `--table`.
#[derive(clap::Args)]
#[command(next_help_heading = "CSV options")]
#[group(requires = "table")]
pub struct CsvArgs {
    /// Import a CSV file into this table, which is created if it does not exist
    #[arg(long, value_name = "[SCHEMA.]TABLE")]
    pub table: Option<String>,
    /// Encoding of a file that is not Unicode, for example windows-1252
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// Field delimiter: comma, semicolon, tab, pipe or a punctuation mark
    #[arg(long)]
    delimiter: Option<String>,
    /// Whether backslashes are ordinary characters, or escapes as in the text format of COPY
    #[arg(long, value_name = "MODE", value_parser = ["literal", "escape"])]
    backslashes: Option<String>,
    /// Whether double quotes enclose values, as in CSV, or are ordinary characters
    #[arg(long, value_name = "MODE", value_parser = ["enclose", "literal"])]
    quotes: Option<String>,
    /// Line with the column names; earlier lines are skipped
    #[arg(long, value_name = "LINE|none")]
    header: Option<String>,
    /// Decimal separator of ambiguous numbers such as 1.234: point or comma
    #[arg(long, value_name = "[COLUMN=]SEPARATOR")]
    decimal: Vec<String>,
    /// Order of ambiguous dates such as 02/03/2026: dmy, mdy or ymd
    #[arg(long, value_name = "[COLUMN=]ORDER")]
    date_order: Vec<String>,
    /// First year that a two-digit year can mean; with 1930, 29 is 2029 and 30 is 1930
    #[arg(long, value_name = "[COLUMN=]YEAR")]
    years_from: Vec<String>,
    /// Value that means NULL, in addition to an empty field; a quoted value in a text column is never NULL
    #[arg(long, value_name = "[COLUMN=]VALUE")]
    null: Vec<String>,
    /// Type of a new table's column: text, integer, bigint, numeric, "double precision", boolean, date, timestamp,
    /// timestamptz, uuid or jsonb
    #[arg(long, value_name = "[COLUMN=]TYPE")]
    r#type: Vec<String>,
    /// Whether to import rows without any value
    #[arg(long, value_name = "ACTION", value_parser = ["keep", "skip"])]
    empty_rows: Option<String>,
    /// Whether to import rows with too few fields; missing fields become NULL
    #[arg(long, value_name = "ACTION", value_parser = ["keep", "skip"])]
    short_rows: Option<String>,
    /// Whether to import rows that start with a word such as "Total"
    #[arg(long, value_name = "ACTION", value_parser = ["keep", "skip"])]
    total_rows: Option<String>,
    /// Whether to import rows that repeat the header
    #[arg(long, value_name = "ACTION", value_parser = ["keep", "skip"])]
    repeated_headers: Option<String>,
    /// Skip the columns of the file that the table lacks
    #[arg(long, value_name = "ACTION", value_parser = ["skip"])]
    extra_columns: Option<String>,
}

impl CsvArgs {
    fn settings(&self) -> Result<Vec<CsvSetting>, ogel_csv::Error> {
        let options: [(CsvOption, &[String]); 15] = [
            (CsvOption::Encoding, self.encoding.as_slice()),
            (CsvOption::Delimiter, self.delimiter.as_slice()),
            (CsvOption::Backslashes, self.backslashes.as_slice()),
            (CsvOption::Quotes, self.quotes.as_slice()),
            (CsvOption::Header, self.header.as_slice()),
            (CsvOption::Decimal, &self.decimal),
            (CsvOption::DateOrder, &self.date_order),
            (CsvOption::YearsFrom, &self.years_from),
            (CsvOption::Null, &self.null),
            (CsvOption::Type, &self.r#type),
            (CsvOption::EmptyRows, self.empty_rows.as_slice()),
            (CsvOption::ShortRows, self.short_rows.as_slice()),
            (CsvOption::TotalRows, self.total_rows.as_slice()),
            (CsvOption::RepeatedHeaders, self.repeated_headers.as_slice()),
            (CsvOption::ExtraColumns, self.extra_columns.as_slice()),
        ];
        let arguments =
            options.into_iter().flat_map(|(option, values)| values.iter().map(move |value| (option, value)));
        let parse = |(option, argument): (CsvOption, &String)| {
            let scoped = argument.rsplit_once('=').filter(|_| option.is_per_column());
            let (column, value) = scoped.map_or((None, argument.as_str()), |(column, value)| (Some(column), value));
            let setting = CsvSetting { option, column: column.map(str::to_owned), value: value.to_owned() };
            setting.validate().map(|()| setting)
        };
        arguments.map(parse).collect()
    }
}

/// The database that receives the rows. Each part that is absent has its default.
pub struct Destination<'a> {
    pub project: Option<&'a str>,
    pub branch: Option<&'a str>,
    pub database: Option<&'a str>,
}

/// Imports a CSV file, or standard input if `path` is `-`, in one transaction.
pub async fn run(
    layout: &Layout,
    path: &Path,
    into: Destination<'_>,
    args: &CsvArgs,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let table = args.table.as_deref().context("a CSV file needs a table; hint: specify --table")?;
    let request = json!({ "table": table, "settings": args.settings()? });
    let input = Input::open(path).with_context(|| format!("could not open {}", path.display()))?;
    let project = target::project(layout, into.project).await?;
    let wanted = json!({ "branch": into.branch, "database": into.database });
    let opened: OpenedSession =
        parse(project.api.ask(Method::POST, &format!("/ogel/v1/projects/{}/sql", project.id), Some(&wanted)).await?)?;
    let session = Session { api: &project.api, path: format!("/ogel/v1/sql/{}", opened.session) };

    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let outcome = tokio::select! {
        outcome = session.load(input, request) => Some(outcome),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
    };
    let committed = match &outcome {
        Some(Ok((_, Some(_)))) => to_the_end(session.commit(), true).await,
        _ => Ok(Some(())),
    };
    // This rolls back whatever is uncommitted. If it fails, the session's timeouts do so.
    let _closed = tokio::time::timeout(CLOSE_TIMEOUT, session.api.ask(Method::DELETE, &session.path, None)).await;
    let Some(outcome) = outcome else {
        say("the import was cancelled, and nothing was imported");
        return Ok(ExitCode::from(INTERRUPTED));
    };
    let failure = || format!("nothing was imported from {}", path.display());
    let (report, loaded) = outcome.with_context(failure)?;
    let Some(CsvLoaded { rows, discarded }) = loaded else {
        if json {
            let questions: Vec<_> = report.open_questions().collect();
            print(true, &json!({ "rows": 0, "questions": questions, "error": report.error }), |_| String::new());
        }
        bail!("{}: {}", failure(), report.error.clone().unwrap_or_else(|| questions(&report)));
    };
    committed?.context("the outcome of the commit is unknown; hint: check the table before you retry")?;
    let CsvReport { creates_table, columns, notes, .. } = &report;
    let result = json!({
        "table": table, "branch": opened.branch, "database": opened.database, "created": creates_table,
        "rows": rows, "discarded": discarded, "columns": columns, "notes": notes,
    });
    print(json, &result, |_| summary(table, &report, rows, discarded));
    Ok(ExitCode::SUCCESS)
}

fn summary(table: &str, report: &CsvReport, rows: u64, discarded: u64) -> String {
    let mut lines: Vec<String> = report.notes.iter().map(|note| format!("note: {note}")).collect();
    if report.creates_table {
        let columns: Vec<_> =
            report.columns.iter().map(|column| format!("{} {}", column.name, column.r#type)).collect();
        lines.push(format!("created table {table} ({})", columns.join(", ")));
    }
    let by_trigger = if discarded > 0 { format!("; a trigger discarded {discarded} more") } else { String::new() };
    lines.push(format!("imported {rows} {} into {table}{by_trigger}", if rows == 1 { "row" } else { "rows" }));
    lines.join("\n")
}

/// Lists the open questions, each with the options that answer it.
fn questions(report: &CsvReport) -> String {
    let mut text = "the file is ambiguous".to_owned();
    for question in report.open_questions() {
        text += &format!("\n\n{}: {}", question.label, question.reason.as_deref().unwrap_or_default());
        let options: Vec<_> = question.choices.iter().map(|choice| option(&choice.setting)).collect();
        let width = options.iter().map(|option| option.chars().count()).max().unwrap_or(0);
        for (option, choice) in options.iter().zip(&question.choices) {
            text += &format!("\n  {option:width$}  {}", choice.label);
        }
    }
    text + "\n\nhint: Repeat the command with one option from each list. Without COLUMN=, an option applies to all columns."
}

/// A setting as it is typed in a shell.
fn option(setting: &CsvSetting) -> String {
    let CsvSetting { option, column, value } = setting;
    let argument = column.as_ref().map_or_else(|| value.clone(), |column| format!("{column}={value}"));
    let is_plain = argument.chars().all(|letter| letter.is_alphanumeric() || "-_=/.".contains(letter));
    let argument = if is_plain { argument } else { quote::shell(&argument) };
    format!("--{} {argument}", option.name())
}

/// The parts of a file. A separate thread reads them, so that a stalled pipe does not delay Ctrl-C.
struct Input {
    parts: mpsc::Receiver<std::io::Result<Vec<u8>>>,
    /// Unknown for a pipe.
    size_bytes: Option<u64>,
}

impl Input {
    fn open(path: &Path) -> std::io::Result<Self> {
        let (mut reader, size_bytes): (Box<dyn Read + Send>, _) = if path == Path::new("-") {
            (Box::new(std::io::stdin()), None)
        } else {
            let file = File::open(path)?;
            let size_bytes = Some(file.metadata()?).filter(|file| file.is_file()).map(|file| file.len());
            (Box::new(file), size_bytes)
        };
        let (sender, parts) = mpsc::channel(1);
        std::thread::spawn(move || {
            loop {
                let mut part = Vec::new();
                let read = reader.by_ref().take(PART_BYTES).read_to_end(&mut part);
                let is_last = (part.len() as u64) < PART_BYTES;
                if sender.blocking_send(read.map(|_| part)).is_err() || is_last {
                    return;
                }
            }
        });
        Ok(Self { parts, size_bytes })
    }
}

/// Reports the progress of a long step on standard error.
struct Progress {
    step: &'static str,
    reported_at: Instant,
}

impl Progress {
    fn new(step: &'static str) -> Self {
        Self { step, reported_at: Instant::now() }
    }

    fn report(&mut self, done: &str) {
        let interval_s = if std::io::stderr().is_terminal() { 2 } else { 10 };
        if self.reported_at.elapsed().as_secs() >= interval_s {
            say(&format!("{}: {done}", self.step));
            self.reported_at = Instant::now();
        }
    }
}

struct Session<'a> {
    api: &'a Api,
    path: String,
}

impl Session<'_> {
    /// Uploads and inspects the file, and loads it without committing unless it is invalid or ambiguous.
    async fn load(&self, mut input: Input, mut request: Value) -> anyhow::Result<(CsvReport, Option<CsvLoaded>)> {
        let size = input.size_bytes.map(|size| format!("&size={size}")).unwrap_or_default();
        let (mut offset, mut progress) = (0, Progress::new("uploading"));
        while let Some(part) = input.parts.recv().await {
            let part = part.context("could not read the file")?;
            let path = format!("{}/csv?offset={offset}{size}", self.path);
            offset += part.len();
            self.api.put_bytes(&path, part).await?;
            progress.report(&ogel_util::size(offset as u64));
        }
        let CsvEvent::Report(report) = self.import(&request, "checking").await? else {
            bail!("the control plane returned no report")
        };
        if !report.is_loadable() {
            return Ok((report, None));
        }
        (request["load"], request["create"]) = (true.into(), report.creates_table.into());
        Ok(match self.import(&request, "loading").await? {
            CsvEvent::Loaded(loaded) => (report, Some(loaded)),
            _ => bail!("the table was altered during the import; hint: repeat the command"),
        })
    }

    /// Returns the last event of an inspection or a load.
    async fn import(&self, request: &Value, step: &'static str) -> anyhow::Result<CsvEvent> {
        let mut lines = Lines::new(self.api.stream(&format!("{}/csv/import", self.path), request).await?);
        let mut progress = Progress::new(step);
        loop {
            match serde_json::from_value(lines.next().await?)? {
                CsvEvent::Progress(fraction) => progress.report(&format!("{:.0}%", fraction * 100.0)),
                CsvEvent::Failed(message) => bail!(message),
                last => return Ok(last),
            }
        }
    }

    async fn commit(&self) -> anyhow::Result<()> {
        let unknown = "the outcome of the commit is unknown; hint: check the table before you retry";
        let request = json!({ "sql": "COMMIT", "same_connection": true });
        let mut lines = Lines::new(self.api.stream(&format!("{}/run", self.path), &request).await.context(unknown)?);
        loop {
            let SqlLine { error, complete, lost } = lines.next().await.and_then(parse).context(unknown)?;
            let tag = complete.and_then(|complete| complete.tag);
            let error = error.filter(|error| error.severity.as_deref() == Some("ERROR"));
            if error.is_some() || tag.as_deref() == Some("ROLLBACK") {
                let cause = error.and_then(|error| error.message).unwrap_or("the transaction had failed".into());
                bail!("could not commit, so nothing was imported: {cause}");
            }
            if let Some(cause) = lost {
                return Err(anyhow::anyhow!("{cause}").context(unknown));
            }
            if tag.as_deref() == Some("COMMIT") {
                return Ok(());
            }
        }
    }
}

/// A response with one JSON object per line.
struct Lines {
    response: Held,
    buffer: Vec<u8>,
}

impl Lines {
    fn new(response: Held) -> Self {
        Self { response, buffer: Vec::new() }
    }

    async fn next(&mut self) -> anyhow::Result<Value> {
        const LOST: &str = "the connection to the control plane was lost";
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Ok(serde_json::from_slice(&line)?);
            }
            self.buffer.extend(self.response.chunk().await.context(LOST)?.context(LOST)?);
        }
    }
}
