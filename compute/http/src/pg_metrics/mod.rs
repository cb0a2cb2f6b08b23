//! What PostgreSQL counts, for `/metrics`. It is read by a session of the supervisor, which keeps nothing awake, and only when somebody asks.
//!
//! - [`tables`]: what is read.
//! - [`statements`]: where that of statements is.
//! - [`text`]: how it is written.

pub mod statements;
pub mod tables;
pub mod text;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{
    body::{Body, to_bytes},
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use compute::{life::board::Board, postgres::session};
use ogel_pgwire::{Client, WireError};
use ogel_process::used;
use ogel_service::http::ApiError;
use tokio::{sync::Mutex, time::timeout};

use crate::{
    access::Access,
    activity::{Recording, StatementReader},
};
use statements::Place;
use tables::{Kind, OF_WORK, STATEMENTS, TABLES, Table};
use text::{END, Text};

/// However many ask, PostgreSQL is read once in this time, but for those who must know how it is now: see [`ASKS_ANEW`].
const FRESH: Duration = Duration::from_secs(5);
/// Scrapers give up after ten seconds.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// A query that takes longer waits for the storage, and its numbers are left out. One transaction, so that reading counts as one.
const BEGIN: &str = "SET statement_timeout = '2s'; SET log_min_error_statement = 'panic'; BEGIN READ ONLY";
/// Between two looks for the statistics of statements where there are none.
const LOOK_AGAIN: Duration = Duration::from_secs(300);
const MAX_TEXT_BYTES: usize = 16 << 20;
/// Who asks with this query is told nothing that was read before.
pub const ASKS_ANEW: (&str, &str) = ("fresh", "true");
/// Who asks with this query is told only what goes on now. Clients of an upgrade wait for that answer.
pub const ASKS_FOR_WORK: (&str, &str) = ("only", "work");

/// Reads them. Clones share what was read last.
#[derive(Clone)]
pub struct PgMetrics {
    board: Board,
    last: Arc<Mutex<Last>>,
}

/// What PostgreSQL has said.
struct Read {
    began: Instant,
    ended: Instant,
    text: Arc<str>,
}

#[derive(Default)]
struct Last {
    read: Option<Read>,
    /// Where the statistics of statements are, if anywhere, and when that was found out.
    statements: Option<(Instant, Option<Place>)>,
    history: Option<StatementReader>,
}

impl PgMetrics {
    /// Of the PostgreSQL that this board shows.
    pub fn new(board: Board, activity: Option<Recording>) -> Self {
        let last = Last { history: activity.map(StatementReader::new), ..Last::default() };
        Self { board, last: Arc::new(Mutex::new(last)) }
    }

    /// All of it, as text; `anew`: read after this was asked.
    async fn text(&self, anew: bool) -> Arc<str> {
        let asked = Instant::now();
        // Who comes while it is read waits for the same answer.
        let mut last = self.last.lock().await;
        if let Some(read) = &last.read
            && (read.began >= asked || !anew && read.ended.elapsed() < FRESH)
        {
            return read.text.clone();
        }
        let began = Instant::now();
        let mut text = Text::default();
        self.add_own(&mut text).await;
        let (mut is_up, socket) = (false, self.board.shown().socket);
        if let Some(socket) = socket {
            let read = timeout(TIME_LIMIT, read(&socket, &mut text, &mut is_up, &mut last)).await;
            if let Ok(Err(error)) = read {
                tracing::debug!(%error, "could not read all PostgreSQL statistics");
            }
        }
        text.family("pg_up", Kind::Gauge, "1 if PostgreSQL is responding");
        text.value("pg_up", [], if is_up { "1" } else { "0" });
        let text: Arc<str> = text.0.into();
        last.read = Some(Read { began, ended: Instant::now(), text: text.clone() });
        text
    }

    /// The sessions and the maintenance at this moment. It waits for nobody who reads all. A failure is no empty
    /// answer: that would say that nothing goes on.
    async fn work(&self) -> anyhow::Result<Arc<str>> {
        let mut text = Text::default();
        if let Some(socket) = self.board.shown().socket {
            timeout(TIME_LIMIT, read_work(&socket, &mut text)).await??;
        }
        Ok(text.0.into())
    }

    /// What the supervisor knows itself.
    async fn add_own(&self, text: &mut Text) {
        let name = "ogel_compute_start_seconds";
        text.family(name, Kind::Gauge, "Duration of each phase of the last start");
        for phase in self.board.startup().phases {
            text.value(name, [("phase", phase.name)], &format!("{:.6}", phase.ms / 1000.0));
        }
        let own = std::process::id().cast_signed();
        let Ok(Some(used)) = ogel_service::task::spawn_blocking(move || used::by(&[own]).remove(&own)).await else {
            return;
        };
        let name = "ogel_compute_cpu_seconds_total";
        text.family(name, Kind::Total, "CPU time of the compute, including PostgreSQL");
        // A look can miss a process, and whoever reads a total takes a dip for a restart.
        static MOST_CPU_MS: AtomicU64 = AtomicU64::new(0);
        let cpu_ms = MOST_CPU_MS.fetch_max(used.cpu_ms, Ordering::Relaxed).max(used.cpu_ms);
        text.value(name, [], &(cpu_ms as f64 / 1000.0).to_string());
        let name = "ogel_compute_memory_bytes";
        text.family(
            name,
            Kind::Gauge,
            "Memory used by the compute, including PostgreSQL and excluding the kernel page cache",
        );
        text.value(name, [], &(used.memory_kib << 10).to_string());
    }
}

async fn read(
    socket: &Path,
    text: &mut Text,
    is_up: &mut bool,
    Last { statements, history, .. }: &mut Last,
) -> Result<(), WireError> {
    let client = session::connect(socket).await?;
    // Also when users have closed the databases that we connect to.
    *is_up = true;
    let Some(mut client) = client else { return Ok(()) };
    add_all(&mut client, &TABLES, text).await?;
    if statements.as_ref().is_none_or(|(at, found)| found.is_none() && at.elapsed() > LOOK_AGAIN) {
        *statements = Some((Instant::now(), statements::find(&mut client, socket).await?));
    }
    drop(client);
    let Some((_, Some(place))) = statements else { return Ok(()) };
    match place.open(socket).await? {
        Some(mut client) => {
            client.simple_query(BEGIN).await?;
            add(&mut client, &STATEMENTS, &STATEMENTS.query.replace("{}", &place.function), text).await?;
            if let Some(history) = history {
                history.read(&mut client, &place.function).await?;
            }
            client.simple_query("COMMIT").await.map(drop)
        }
        // Dropped, or others may make something there by now.
        None => {
            *statements = None;
            Ok(())
        }
    }
}

async fn read_work(socket: &Path, text: &mut Text) -> Result<(), WireError> {
    let Some(mut client) = session::connect(socket).await? else { return Ok(()) };
    add_all(&mut client, &OF_WORK, text).await
}

async fn add_all(client: &mut Client, tables: &[Table], text: &mut Text) -> Result<(), WireError> {
    client.simple_query(BEGIN).await?;
    for table in tables {
        add(client, table, table.query, text).await?;
    }
    client.simple_query("COMMIT").await.map(drop)
}

async fn add(client: &mut Client, table: &Table, query: &str, text: &mut Text) -> Result<(), WireError> {
    text.table(table, &client.simple_query(query).await?.rows);
    Ok(())
}

/// Adds them to the answer of `/metrics`. Roles and applications are named to those only who may read the compute's status.
pub async fn add_to_answer(
    State((metrics, access)): State<(PgMetrics, Access)>,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path() != "/metrics" {
        return next.run(request).await;
    }
    let may_know = access.may_read(&request);
    let query = request.uri().query().unwrap_or_default();
    let asks = |pair| may_know && query.split('&').any(|part| part.split_once('=') == Some(pair));
    let (anew, only_work) = (asks(ASKS_ANEW), asks(ASKS_FOR_WORK));
    let (parts, body) = next.run(request).await.into_parts();
    let own = match to_bytes(body, MAX_TEXT_BYTES).await {
        Ok(own) => String::from_utf8_lossy(&own).into_owned(),
        Err(error) => return ApiError::internal(error, "report this as a bug").into_response(),
    };
    let read = match if only_work { metrics.work().await } else { Ok(metrics.text(anew).await) } {
        Ok(read) => read,
        Err(error) => {
            return ApiError::unavailable(
                format!("could not query PostgreSQL's sessions: {error}"),
                "the project's pageserver is not known yet; hint: try again",
            )
            .into_response();
        }
    };
    let read = if may_know { read.to_string() } else { text::without_people(&read) };
    let all = format!("{}{read}{END}", own.strip_suffix(END).unwrap_or(&own));
    Response::from_parts(parts, Body::from(all))
}
