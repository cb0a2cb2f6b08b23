//! A session: its connection, which comes and goes, and what it runs.

use std::{
    collections::HashSet,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{body::Bytes, http::StatusCode};
use control_plane_catalog::{caller, problem::Problem};
use ogel_api::proxy::Use;
use ogel_pgwire::{Client, ConnectOptions, WireError};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedMutexGuard, mpsc},
    task::AbortHandle,
    time::{sleep, timeout},
};

use super::{
    Sessions,
    answer::{Answer, Next, State, Types},
    reserved,
    target::{Target, login_failure},
    upload::Upload,
};

/// The application name of the sessions, for PostgreSQL and for those who want to know why it is awake.
const APPLICATION: &str = "ogel console";
/// A transaction in which nothing is run is rolled back after this.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Nobody comes back to a session after this. The shorter time applies if it holds a compute or a file.
const FORGOTTEN_AFTER: [Duration; 2] = [Duration::from_secs(12 * 3600), Duration::from_secs(15 * 60)];
/// The longest row that is shown, in bytes.
const LONGEST_ROW: usize = 32 << 20;
/// The bytes that are sent to the browser at once. After `CHUNKS` such pieces it must have read some.
const CHUNK: usize = 64 << 10;
const CHUNKS: usize = 4;
/// A server that does not take a request to cancel by then has gone.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a run that is ending is waited for.
const PATIENCE: Duration = Duration::from_millis(200);
/// The query for the names of types. It leaves out the types of tables, of which there may be many.
const TYPES: &str = "SELECT /* console */ t.oid, coalesce(e.typname || '[]', t.typname) AS name
                     FROM pg_catalog.pg_type t LEFT JOIN pg_catalog.pg_type e ON e.typarray = t.oid
                     WHERE t.typrelid = 0 AND coalesce(e.typrelid, 0) = 0 LIMIT 9999";

pub struct Run {
    /// One statement, or several.
    pub sql: String,
    /// Rows of each result that are shown.
    pub most_rows: u64,
    /// What each `COPY … FROM STDIN` reads.
    pub copy: Vec<String>,
    /// The run needs the connection of the run before, because of what that has set.
    pub same_connection: bool,
}

/// A session's connection to PostgreSQL.
struct Line {
    /// The connection; none while nobody needs it.
    client: Option<Client>,
    /// The connection is the one for diagnosis.
    is_reserved: bool,
    state: State,
    types: Types,
    has_new_types: bool,
    /// Something may have been set that another connection does not have.
    was_used: bool,
    /// Why the session has ended.
    lost: Option<String>,
}

/// What runs in a session, so that it can be told to stop.
#[derive(Default)]
struct Runs(Mutex<Option<Arc<Notify>>>);

impl Runs {
    /// Notes that a run begins. It stops when the answer is notified.
    fn begin(&self) -> Arc<Notify> {
        self.0.lock().insert(Arc::default()).clone()
    }

    /// Notes that a run has ended. The next one may have begun meanwhile.
    fn end(&self, ended: &Arc<Notify>) {
        self.0.lock().take_if(|running| Arc::ptr_eq(running, ended));
    }

    /// Tells whether anything runs that stops now.
    fn cancel(&self) -> bool {
        self.0.lock().as_ref().inspect(|running| running.notify_one()).is_some()
    }
}

pub struct Session {
    pub id: String,
    pub target: Target,
    line: Arc<tokio::sync::Mutex<Line>>,
    used_at: Mutex<Instant>,
    /// Ids of the API keys that have opened the session or run a statement in it.
    keys: Mutex<HashSet<i64>>,
    runs: Runs,
    /// Lets go of what nobody uses.
    timer: Mutex<Option<AbortHandle>>,
    is_closed: AtomicBool,
    version: Mutex<String>,
    /// Whether a reconnection may use the connection for diagnosis.
    use_reserved: bool,
    /// The file to import. An import holds the lock while it reads the file.
    pub(super) upload: Arc<tokio::sync::Mutex<Option<Upload>>>,
}

impl Session {
    pub(super) fn new(id: String, target: Target, use_reserved: bool) -> Self {
        let line = Line {
            client: None,
            is_reserved: false,
            state: State::Idle,
            types: Types::new(),
            has_new_types: true,
            was_used: false,
            lost: None,
        };
        Self {
            id,
            target,
            line: Arc::new(tokio::sync::Mutex::new(line)),
            used_at: Mutex::new(Instant::now()),
            keys: Mutex::new(caller::key_id().into_iter().collect()),
            runs: Runs::default(),
            timer: Mutex::default(),
            is_closed: AtomicBool::new(false),
            version: Mutex::default(),
            use_reserved,
            upload: Arc::default(),
        }
    }

    pub fn server_version(&self) -> String {
        self.version.lock().clone()
    }

    pub fn was_used_by(&self, key: i64) -> bool {
        self.keys.lock().contains(&key)
    }

    /// When something was run last.
    pub(super) fn used_at(&self) -> Instant {
        *self.used_at.lock()
    }

    /// Whether nothing runs, and nothing would be rolled back.
    pub(super) fn is_idle(&self) -> bool {
        self.line.try_lock().is_ok_and(|line| line.state == State::Idle)
    }

    /// The role of the last connection. Waits for a running statement.
    pub async fn role(&self) -> &str {
        if self.line.lock().await.is_reserved { reserved::ROLE } else { &self.target.role }
    }

    pub(super) async fn open(&self, sessions: &Arc<Sessions>, use_reserved: bool) -> Result<(), Problem> {
        self.connect(&mut *self.line.lock().await, sessions, use_reserved).await
    }

    /// Stops what runs, and lets nothing else run.
    pub(super) fn close(self: &Arc<Self>) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.timer.lock().take().inspect(AbortHandle::abort);
        self.cancel();
        if let Some(past) = &self.target.past {
            past.look.end();
        }
        let session = self.clone();
        ogel_service::task::spawn(async move { session.line.lock().await.end("the session was closed") });
    }

    /// Cancels what runs. Tells whether anything did.
    pub fn cancel(&self) -> bool {
        self.runs.cancel()
    }

    /// Wakes the database, and logs in there.
    async fn connect(&self, line: &mut Line, sessions: &Arc<Sessions>, use_reserved: bool) -> Result<(), Problem> {
        let configure = |mut options: ConnectOptions| {
            options.max_frame_bytes = LONGEST_ROW;
            options.parameter("application_name", APPLICATION)
        };
        let (client, is_reserved) = match sessions.targets.log_in(&self.target, configure).await? {
            Err(error) if use_reserved && reserved::is_full(&error) && self.target.past.is_none() => {
                let client = sessions.targets.connect_reserved(&self.target, configure).await;
                (client.ok_or_else(|| login_failure(error))?, true)
            }
            connected => (connected.map_err(login_failure)?, false),
        };
        *self.version.lock() = client.parameter("server_version").unwrap_or_default().to_owned();
        (line.client, line.is_reserved) = (Some(client), is_reserved);
        Ok(())
    }

    /// Runs something. The lines of the answer come as fast as they are taken; when nobody takes them any more, it is
    /// cancelled.
    pub async fn run(self: Arc<Self>, sessions: Arc<Sessions>, run: Run) -> Result<mpsc::Receiver<Bytes>, Problem> {
        let busy = |_| {
            Problem::new(
                StatusCode::CONFLICT,
                "BUSY",
                "a statement is already running in this session; hint: cancel it, or wait for it to finish",
            )
        };
        let mut line = timeout(PATIENCE, self.line.clone().lock_owned()).await.map_err(busy)?;
        self.timer.lock().take().inspect(AbortHandle::abort);
        let stop = self.runs.begin();
        let running = Running { session: self.clone(), sessions: sessions.clone(), stop: stop.clone() };
        *self.used_at.lock() = Instant::now();
        self.keys.lock().extend(caller::key_id());
        if self.target.past.as_ref().is_some_and(|past| past.look.has_ended()) {
            line.end("the temporary compute of this session has expired");
        }
        line.notice_end().await;
        let is_new = line.lost.is_none() && line.client.is_none();
        if is_new && run.same_connection {
            return Err(Problem::new(
                StatusCode::CONFLICT,
                "NEW_CONNECTION",
                "the statement was not run, because the session has reconnected and lost its settings; hint: \
                     apply the settings again, or omit same_connection",
            ));
        }
        if is_new {
            let cancelled = || Problem::rule("the statement was cancelled while the compute was starting");
            tokio::select! {
                connected = self.connect(&mut line, &sessions, self.use_reserved) => connected?,
                () = stop.notified() => return Err(cancelled()),
            }
        }
        if self.target.past.is_none() {
            let (endpoint, application) = (self.target.endpoint.clone(), APPLICATION.to_owned());
            sessions.activity.note_use([Use { endpoint, application, statements: 1 }]);
        }
        let (out, lines) = mpsc::channel(CHUNKS);
        ogel_service::task::spawn(async move {
            line.answer(&run, is_new, &stop, &out).await;
            running.end(line).await;
        });
        Ok(lines)
    }

    /// Lets go of the connection when nobody uses it, and of the session when nobody has come back for long.
    pub(super) fn rest(self: &Arc<Self>, sessions: &Arc<Sessions>) {
        if self.is_closed.load(Ordering::Relaxed) {
            return;
        }
        let (session, sessions) = (self.clone(), sessions.clone());
        let timer = ogel_service::task::spawn(async move {
            let is_open = session.line.lock().await.state != State::Idle;
            let idle = Duration::from_secs(sessions.config.console_idle_s.into());
            sleep(if is_open { TRANSACTION_TIMEOUT } else { idle }).await;
            let mut line = session.line.lock().await;
            match is_open {
                true => line.end("the transaction was rolled back, because it was idle for 15 minutes"),
                false => line.client = None,
            }
            drop(line);
            let has_upload = session.upload.lock().await.is_some();
            sleep(FORGOTTEN_AFTER[usize::from(session.target.past.is_some() || has_upload)]).await;
            // Another task closes the session, because closing it ends this one.
            ogel_service::task::spawn(async move {
                if let Err(problem) = sessions.close(&session.id).await {
                    tracing::debug!(reason = problem.message, "could not close an SQL session");
                }
            });
        });
        if let Some(before) = self.timer.lock().replace(timer.abort_handle()) {
            before.abort();
        }
    }
}

/// Held while something runs in a session.
struct Running {
    session: Arc<Session>,
    sessions: Arc<Sessions>,
    stop: Arc<Notify>,
}

impl Running {
    /// Ends the run. The session rests afterwards, or is closed if it was lost.
    async fn end(self, line: OwnedMutexGuard<Line>) {
        let is_lost = line.lost.is_some();
        drop(line);
        if is_lost {
            // The session may be closed already.
            let _closed = self.sessions.close(&self.session.id).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.session.runs.end(&self.stop);
        self.session.rest(&self.sessions);
    }
}

impl Line {
    /// Ends the session for good. The first reason stays.
    fn end(&mut self, why: &str) {
        self.client = None;
        self.lost.get_or_insert_with(|| why.to_owned());
    }

    /// Finds out whether the server has ended the connection meanwhile. With an open transaction the session has ended,
    /// too.
    async fn notice_end(&mut self) {
        let Some(client) = &mut self.client else { return };
        let mut why = None;
        let ended = loop {
            let heard = tokio::select! {
                biased;
                heard = client.receive() => heard,
                () = std::future::ready(()) => break None,
            };
            match heard {
                Ok(frame) if frame.tag == b'E' => {
                    why = frame.details().into_iter().find(|(kind, _)| *kind == 'M').map(|(_, text)| text);
                }
                Ok(_) => {}
                Err(error) => break Some(why.unwrap_or_else(|| error.to_string())),
            }
        };
        match ended {
            Some(why) if self.state != State::Idle => {
                self.end(&format!("the database closed the connection, and rolled the transaction back: {why}"));
            }
            Some(_) => self.client = None,
            None => {}
        }
    }

    /// Runs something and says all that comes of it.
    async fn answer(&mut self, run: &Run, is_new: bool, stop: &Notify, out: &mpsc::Sender<Bytes>) {
        if self.lost.is_none()
            && let Err(why) = self.carry_out(run, is_new, stop, out).await
        {
            self.end(&why);
        }
        if let Some(why) = &self.lost {
            let mut last = Answer::new(&self.types, 0);
            last.line("lost", why.as_str().into());
            let _nobody_may_listen = out.send(last.take().into()).await;
        }
    }

    /// Runs the SQL on the connection. An error says why the session is lost.
    async fn carry_out(
        &mut self,
        run: &Run,
        is_new: bool,
        stop: &Notify,
        out: &mpsc::Sender<Bytes>,
    ) -> Result<(), String> {
        let client = self.client.as_mut().ok_or("the session is not connected")?;
        if is_new || self.has_new_types && self.state == State::Idle {
            self.types = types(client).await.map_err(|error| format!("could not query the database: {error}"))?;
        }
        let mut answer = Answer::new(&self.types, run.most_rows);
        if is_new && self.was_used {
            let hint = "an idle session disconnects so that the compute can be suspended";
            let message = "this is a new connection: settings, temporary tables and prepared statements were discarded";
            answer.say("notice", vec![("message", message.into()), ("hint", hint.into())]);
        }
        if self.is_reserved {
            let message = format!("all connections were in use, so this session runs as the role {}", reserved::ROLE);
            let hint = "terminate the leaked sessions, then open a new session";
            answer.say("notice", vec![("message", message.into()), ("hint", hint.into())]);
        }
        self.was_used = true;
        let talked = talk(client, run, &mut answer, stop, out).await;
        self.has_new_types = answer.has_new_types;
        match talked {
            Ok(state) => {
                self.state = state;
                Ok(())
            }
            Err(error) => {
                let why = answer.last_words.take().unwrap_or_else(|| error.to_string());
                let _nobody_may_listen = out.send(answer.take().into()).await;
                Err(format!(
                    "the connection was lost, and uncommitted changes are rolled back, but a commit in progress may \
                     have completed: {why}"
                ))
            }
        }
    }
}

async fn types(client: &mut Client) -> Result<Types, WireError> {
    let found = client.simple_query(TYPES).await?;
    let pairs = found.rows.into_iter().filter_map(|row| match <[Option<String>; 2]>::try_from(row) {
        Ok([Some(number), Some(name)]) => Some((number.parse().ok()?, name)),
        _ => None,
    });
    Ok(pairs.collect())
}

/// Sends the query, and passes on what comes until all is said.
async fn talk(
    client: &mut Client,
    run: &Run,
    answer: &mut Answer<'_>,
    stop: &Notify,
    out: &mpsc::Sender<Bytes>,
) -> Result<State, WireError> {
    client.send_query(&run.sql).await?;
    let mut copies = run.copy.iter();
    let mut is_heard = true;
    loop {
        if answer.len() >= CHUNK {
            // Nobody waits for what is not heard; what was run is cancelled below.
            let _nobody_may_listen = out.send(answer.take().into()).await;
        }
        let frame = match client.receive_buffered()? {
            Some(frame) => frame,
            None => {
                if answer.len() > 0 {
                    let _nobody_may_listen = out.send(answer.take().into()).await;
                }
                let cancelled = {
                    let mut gone = pin!(out.closed());
                    tokio::select! {
                        frame = client.exchange() => Ok(frame?),
                        () = stop.notified() => Err(is_heard),
                        () = &mut gone, if is_heard => Err(false),
                    }
                };
                match cancelled {
                    Ok(frame) => frame,
                    Err(still_heard) => {
                        is_heard = still_heard;
                        let cancelled = timeout(CANCEL_TIMEOUT, client.canceller()).await;
                        cancelled.unwrap_or(Err(WireError::TimedOut("cancelling")))?;
                        continue;
                    }
                }
            }
        };
        match answer.add(&frame)? {
            Next::Read => {}
            Next::Copy => match copies.next() {
                Some(data) => client.put_copy(data.as_bytes()),
                None => client.refuse_copy("the request contains no COPY data; use INSERT, or \\copy in psql").await?,
            },
            Next::Done(state) => {
                let _nobody_may_listen = out.send(answer.take().into()).await;
                return Ok(state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_ends_late_leaves_the_next_one_a_way_to_be_cancelled() {
        let runs = Runs::default();
        let (first, second) = (runs.begin(), runs.begin());
        runs.end(&first);
        assert!(runs.cancel());
        runs.end(&second);
        assert!(!runs.cancel());
    }
}
