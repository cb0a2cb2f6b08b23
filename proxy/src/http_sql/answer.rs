//! Has a server carry out a request, and writes its answer as rows come.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ogel_pgwire::{ALWAYS_TAKEN_BYTES, Frame, ServerMessage, WireError, put_message, put_text, sqlstate};
use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    budget::{Budget, Requester, Reservation},
    json::{Form, LONGEST_ANSWER, Text},
    request::Request,
};
use crate::{
    conversation::{REPORT, Report},
    own_writes::OwnWrites,
    server_stream::ServerStream,
};

/// Rows are short, and each is read by itself.
const READ_BYTES: usize = 64 << 10;
/// A longer answer needs a place among those of its compute, until it was read.
const SHORT_ANSWER: usize = 1 << 20;
/// It waits no longer for one: its statement holds locks meanwhile, and others may read theirs slowly.
const PLACE_TIMEOUT: Duration = Duration::from_secs(30);

/// A refusal of ours.
pub fn refusal(message: &ServerMessage) -> Value {
    json!({
        "severity": message.severity, "code": message.sqlstate, "message": message.message, "detail": message.detail,
        "hint": message.hint,
    })
}

/// Why the server says nothing more that could be shown.
fn broken(error: WireError) -> Value {
    let is_too_long = match &error {
        WireError::TooLong { .. } => true,
        WireError::Io(error) => error.kind() == io::ErrorKind::FileTooLarge,
        _ => false,
    };
    if is_too_long {
        let text =
            format!("the result exceeds {} MB, so no changes were committed: request fewer rows", LONGEST_ANSWER >> 20);
        return refusal(&ServerMessage::error(sqlstate::PROGRAM_LIMIT_EXCEEDED, text));
    }
    refusal(&ServerMessage::fatal(sqlstate::ADMIN_SHUTDOWN, format!("lost the connection to the database: {error}")))
}

/// All fields of an error.
fn error(body: &[u8]) -> Value {
    const NAMES: [(u8, &str); 17] = [
        (b'S', "severity"),
        (b'C', "code"),
        (b'M', "message"),
        (b'D', "detail"),
        (b'H', "hint"),
        (b'P', "position"),
        (b'p', "internalPosition"),
        (b'q', "internalQuery"),
        (b'W', "where"),
        (b's', "schema"),
        (b't', "table"),
        (b'c', "column"),
        (b'd', "dataType"),
        (b'n', "constraint"),
        (b'F', "file"),
        (b'L', "line"),
        (b'R', "routine"),
    ];
    let mut fields: Map<String, Value> = NAMES.iter().map(|(_, name)| ((*name).to_owned(), Value::Null)).collect();
    for field in body.split(|byte| *byte == 0) {
        let Some((kind, text)) = field.split_first() else { continue };
        if let Some((_, name)) = NAMES.iter().find(|(known, _)| known == kind) {
            fields.insert((*name).to_owned(), String::from_utf8_lossy(text).into());
        }
    }
    Value::Object(fields)
}

/// A request that is carried out.
pub struct Exchange<'a> {
    server: BufReader<&'a mut ServerStream>,
    form: Form,
    /// What the server has told of the session last.
    pub report: Report,
    /// Notes what is committed, and has a replica wait for it.
    pub own_writes: Option<Box<OwnWrites>>,
    answer: Text,
    /// The server waits for a Sync, which commits.
    waits: bool,
    is_committing: &'a AtomicBool,
    limits: Limits<'a>,
    held: Held,
    allowed_bytes: usize,
}

/// What a long answer needs. The places keep a compute's answers from exhausting their share while all are incomplete.
pub struct Limits<'a> {
    pub places: Arc<Semaphore>,
    pub budget: &'a Budget,
    pub requester: Requester,
}

#[derive(Default)]
struct Held {
    place: Option<OwnedSemaphorePermit>,
    memory: Option<Reservation>,
}

/// An answer, until it was read.
pub struct Answer {
    text: Text,
    _held: Held,
}

impl AsRef<[u8]> for Answer {
    fn as_ref(&self) -> &[u8] {
        self.text.as_ref()
    }
}

impl From<Answer> for Bytes {
    fn from(answer: Answer) -> Self {
        Self::from_owner(answer)
    }
}

impl<'a> Exchange<'a> {
    pub fn with(server: &'a mut ServerStream, form: Form, limits: Limits<'a>, is_committing: &'a AtomicBool) -> Self {
        let server = BufReader::with_capacity(READ_BYTES, server);
        let (report, answer) = (Report::default(), Text::default());
        Self {
            server,
            form,
            report,
            own_writes: None,
            answer,
            waits: false,
            is_committing,
            limits,
            held: Held::default(),
            allowed_bytes: SHORT_ANSWER,
        }
    }

    /// Carries out all of it. What it has changed is committed when its answer is whole: who hears that it is too long must not take it for undone.
    pub async fn carry_out(&mut self, mut request: Request) -> Result<(), Value> {
        let Some(begin) = request.begin.take() else {
            self.waits = true;
            return self.query(request.messages).await;
        };
        self.command(&begin).await?;
        self.put(b"{\"results\":[")?;
        let mut separator = "";
        while let Some(statement) = request.take_statement() {
            self.put(std::mem::replace(&mut separator, ",").as_bytes())?;
            // What fails ends the transaction with the connection.
            self.query(statement).await?;
        }
        self.put(b"]}")?;
        self.is_committing.store(true, Relaxed);
        self.command("COMMIT").await
    }

    /// What was answered; and whether the server has said nothing since, so that another client can have it.
    pub fn end(self) -> (Answer, Report, bool) {
        (Answer { text: self.answer, _held: self.held }, self.report, self.server.buffer().is_empty())
    }

    /// Carries out a statement whose rows nobody wants.
    pub async fn command(&mut self, sql: &str) -> Result<(), Value> {
        let mut out = BytesMut::new();
        put_message(&mut out, b'Q', |body| put_text(body, sql));
        self.send(out).await?;
        while self.next().await?.is_some() {}
        Ok(())
    }

    async fn query(&mut self, statement: Bytes) -> Result<(), Value> {
        let mut out = self.own_writes.as_ref().and_then(|own| own.wait(None)).map(|(wait, _)| wait).unwrap_or_default();
        // A short statement is copied, so that one write sends everything.
        if statement.len() <= ALWAYS_TAKEN_BYTES {
            out.put(statement);
            put_execution(&mut out, self.waits);
            self.send(out).await?;
        } else {
            let mut execution = BytesMut::new();
            put_execution(&mut execution, self.waits);
            self.send(out.chain(statement).chain(execution)).await?;
        }
        let (mut columns, mut is_first, mut is_whole) = (Vec::new(), true, false);
        while let Some(Frame { tag, body }) = self.next().await? {
            match tag {
                b'T' | b'n' => {
                    self.put(b"{\"fields\":[")?;
                    if tag == b'T' {
                        columns = self.answer.put_columns(&body, self.form).map_err(broken)?;
                    }
                    self.put(b"],\"rows\":[")?;
                }
                b'D' => {
                    if !std::mem::take(&mut is_first) {
                        self.put(b",")?;
                    }
                    self.answer.put_row(&body, &columns, self.form).map_err(broken)?;
                }
                // Done, or nothing to do.
                b'C' | b'I' => {
                    let tag = String::from_utf8_lossy(body.strip_suffix(b"\0").unwrap_or_default());
                    let command = tag.split(' ').next().filter(|command| !command.is_empty());
                    let count = tag.rsplit(' ').next().and_then(|count| count.parse::<u64>().ok());
                    let (command, count, is_array) = (json!(command), json!(count), self.form.is_array);
                    let end = format!("],\"command\":{command},\"rowCount\":{count},\"rowAsArray\":{is_array}}}");
                    self.put(end.as_bytes())?;
                    is_whole = true;
                    self.commit().await?;
                }
                _ => {}
            }
        }
        if is_whole { Ok(()) } else { Err(broken(WireError::Malformed("incomplete response from the database"))) }
    }

    /// The next message. It takes no memory before there is a place for it.
    async fn read(&mut self) -> Result<Frame, Value> {
        let gone = |_| broken(WireError::Closed);
        let tag = self.server.read_u8().await.map_err(gone)?;
        let length = self.server.read_u32().await.map_err(gone)? as usize;
        let length =
            length.checked_sub(4).ok_or_else(|| broken(WireError::Malformed("message length is less than 4")))?;
        if length > LONGEST_ANSWER {
            let (length, limit) = (length as u64, LONGEST_ANSWER as u64);
            return Err(broken(WireError::TooLong { tag: char::from(tag), length, limit }));
        }
        // Once the commit is sent, a refusal could no longer undo the request.
        let needed = if self.is_committing.load(Relaxed) { length } else { self.answer.as_ref().len() + length };
        self.reserve(needed).await?;
        let mut body = vec![0; length];
        self.server.read_exact(&mut body).await.map_err(gone)?;
        Ok(Frame { tag, body: body.into() })
    }

    /// Waits until the answer may use this much memory.
    async fn reserve(&mut self, bytes: usize) -> Result<(), Value> {
        if bytes <= self.allowed_bytes {
            return Ok(());
        }
        let allowed = bytes.next_multiple_of(SHORT_ANSWER);
        let (Limits { places, budget, requester }, held) = (&self.limits, &mut self.held);
        let reserved = async {
            if held.place.is_none() {
                held.place = places.clone().acquire_owned().await.ok();
            }
            let (memory, bytes) = (held.memory.get_or_insert_with(|| budget.begin(requester)), allowed - SHORT_ANSWER);
            budget.grow(memory, bytes, bytes).await
        };
        let Ok(Ok(())) = timeout(PLACE_TIMEOUT, reserved).await else {
            let text = "other clients are still reading large results, so no changes were committed";
            let refused = ServerMessage::error(sqlstate::INSUFFICIENT_RESOURCES, text);
            return Err(refusal(&refused.with_hint("Try again later, or request fewer rows.")));
        };
        self.allowed_bytes = allowed;
        Ok(())
    }

    fn put(&mut self, text: &[u8]) -> Result<(), Value> {
        self.answer.write_all(text).map_err(|error| broken(error.into()))
    }

    async fn send(&mut self, mut out: impl Buf) -> Result<(), Value> {
        let sent = async {
            // A long parameter may be read late: the server plans the statement first.
            self.server.get_ref().must_acknowledge(out.remaining() <= ALWAYS_TAKEN_BYTES)?;
            self.server.write_all_buf(&mut out).await
        };
        sent.await.map_err(|error| broken(error.into()))
    }

    /// Ends the transaction that a statement has by itself, if the server waits with that.
    async fn commit(&mut self) -> Result<(), Value> {
        if !std::mem::take(&mut self.waits) {
            return Ok(());
        }
        self.is_committing.store(true, Relaxed);
        let mut out = BytesMut::new();
        put_message(&mut out, b'S', |_| {});
        self.send(out).await
    }

    /// The next part of an answer; none when the server is ready for more. An error comes when it is, too.
    async fn next(&mut self) -> Result<Option<Frame>, Value> {
        let mut failed = None;
        loop {
            let frame = self.read().await?;
            match frame.tag {
                b'Z' => {
                    self.report.is_open = frame.body.first() != Some(&b'I');
                    return failed.map_or(Ok(None), Err);
                }
                b'E' => {
                    failed = Some(error(&frame.body));
                    self.commit().await?;
                }
                b'S' => {
                    OwnWrites::hear(self.own_writes.as_deref_mut(), &frame.body);
                    if let Some(told) = frame.body.strip_prefix(REPORT) {
                        self.report = Report::parse(told);
                    }
                }
                // A client that is no stream cannot send or take one.
                b'G' | b'H' | b'W' => {
                    let text = "COPY is not supported over HTTP; use a PostgreSQL connection";
                    return Err(refusal(&ServerMessage::error(sqlstate::FEATURE_NOT_SUPPORTED, text)));
                }
                _ if failed.is_some() => {}
                _ => return Ok(Some(frame)),
            }
        }
    }
}

/// Appends the messages that follow a statement's Bind. If the server `waits`, the Sync is sent later.
fn put_execution(out: &mut BytesMut, waits: bool) {
    put_message(out, b'D', |body| body.put_slice(b"P\0"));
    put_message(out, b'E', |body| body.put_slice(&[0; 5]));
    put_message(out, if waits { b'H' } else { b'S' }, |_| {});
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::{super::budget::Owner, *};

    /// Others read slowly, and somebody waits for the rows that this statement has locked.
    #[tokio::test(start_paused = true)]
    async fn who_finds_no_place_for_a_long_answer_changes_nothing() {
        refuses_a_long_answer(0, 64 << 20).await;
        refuses_a_long_answer(1, 0).await;
    }

    async fn refuses_a_long_answer(places: usize, memory: usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut server =
            ServerStream::from(TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected"));
        let (mut compute, _) = listener.accept().await.expect("connected");
        let mut out = BytesMut::new();
        put_message(&mut out, b'D', |body| body.put_bytes(7, SHORT_ANSWER + 1));
        compute.write_all(&out[..100]).await.expect("written");
        let form = Form { is_raw: true, is_array: true };
        let (places, budget) = (Arc::new(Semaphore::new(places)), Budget::new(memory));
        let requester = Requester { owner: Owner::Project("shop".into()), revoked: Default::default() };
        let (limits, is_committing) = (Limits { places, budget: &budget, requester }, AtomicBool::new(false));
        let mut exchange = Exchange::with(&mut server, form, limits, &is_committing);
        let failed =
            exchange.carry_out(Request { begin: None, messages: Bytes::new() }).await.expect_err("there is no place");
        assert_eq!((&failed["code"], &failed["severity"]), (&json!("53000"), &json!("ERROR")));
        drop(exchange);
        drop(server);
        let mut said = Vec::new();
        compute.read_to_end(&mut said).await.expect("it listens");
        assert!(said.ends_with(b"H\0\0\0\x04"), "nothing has ended the transaction");
    }
}
