//! A blocking PostgreSQL client for foreign servers and untrusted SQL.
//!
//! Unlike the client in `ogel-pgwire`, it supports TLS, all password methods, `COPY FROM`, and SQL in any encoding.

mod login;
mod tls;

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, BufReader, BufWriter, Read, Write},
};

use anyhow::{Context, bail, ensure};

pub use login::{Endpoint, Transport};

/// PostgreSQL's own limit for a message.
const MAX_MESSAGE_BYTES: usize = 1 << 30;
/// `COPY` data is sent in messages of about this size.
pub const COPY_BYTES: usize = 128 << 10;
/// SQLSTATE prefixes of errors that a retry can resolve: lost connections, deadlocks, lock timeouts and shutdowns.
const TRANSIENT: [&str; 6] = ["08", "40", "53300", "55006", "55P03", "57P0"];

/// An error or a warning of the server.
#[derive(Debug, Clone, Default, thiserror::Error)]
pub struct ServerError {
    pub code: String,
    pub message: String,
    detail: Option<String>,
    context: Option<String>,
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.detail.iter().chain(&self.context).try_for_each(|text| write!(f, " ({text})"))
    }
}

impl ServerError {
    fn parse(body: &[u8]) -> Self {
        let field = |kind: u8| {
            let found = body.split(|byte| *byte == 0).find(|field| field.first() == Some(&kind));
            found.map(|field| String::from_utf8_lossy(&field[1..]).into_owned())
        };
        let (code, message) = (field(b'C').unwrap_or_default(), field(b'M').unwrap_or_default());
        Self { code, message, detail: field(b'D'), context: field(b'W') }
    }
}

/// A server is unreachable, or has closed the connection.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

/// The server's error, unless it only reports a transient condition.
pub fn refusal(error: &anyhow::Error) -> Option<&ServerError> {
    error.downcast_ref().filter(|_| !is_transient(error))
}

pub fn has_code(error: &anyhow::Error, codes: &[&str]) -> bool {
    error.downcast_ref::<ServerError>().is_some_and(|error| codes.contains(&error.code.as_str()))
}

pub fn is_transient(error: &anyhow::Error) -> bool {
    let is_transient = |error: &ServerError| TRANSIENT.iter().any(|prefix| error.code.starts_with(prefix));
    error.is::<Unavailable>()
        || error.downcast_ref().is_some_and(is_transient)
        || error.downcast_ref().and_then(io::Error::get_ref).is_some_and(|inner| inner.is::<Unavailable>())
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// What a statement has done.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The command tag, such as `INSERT 0 5`.
    pub tag: String,
    pub warnings: Vec<ServerError>,
    /// The server waits for [`Connection::send_copy_data`] and [`Connection::finish_copy`].
    pub wants_data: bool,
}

impl Outcome {
    pub fn rows(&self) -> u64 {
        self.tag.rsplit(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0)
    }
}

pub struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// "source" or "target", for error messages.
    side: &'static str,
    body: Vec<u8>,
    parameters: BTreeMap<String, String>,
    is_in_transaction: bool,
}

impl Connection {
    pub fn parameter(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// The server's major version; 0 if it reports none.
    pub fn major(&self) -> u32 {
        let mut numbers = self.parameter("server_version").split(|one: char| !one.is_ascii_digit());
        numbers.next().and_then(|major| major.parse().ok()).unwrap_or(0)
    }

    pub fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }

    /// Runs statements, and discards their rows.
    pub fn execute(&mut self, sql: impl AsRef<[u8]>) -> anyhow::Result<Outcome> {
        self.request(sql.as_ref(), |_, _| Ok(()))
    }

    /// Returns the rows as text. NULL becomes an empty string.
    pub fn query<const N: usize>(&mut self, sql: &str) -> anyhow::Result<Vec<[String; N]>> {
        let mut rows = Vec::new();
        self.request(sql.as_bytes(), |_, body| {
            rows.push(parse_row(body).context("the server returned an unexpected row")?);
            Ok(())
        })?;
        Ok(rows)
    }

    pub fn row<const N: usize>(&mut self, sql: &str) -> anyhow::Result<[String; N]> {
        self.query(sql)?.pop().context("the server returned no row")
    }

    pub fn column(&mut self, sql: &str) -> anyhow::Result<Vec<String>> {
        Ok(self.query::<1>(sql)?.into_iter().flatten().collect())
    }

    pub fn number(&mut self, sql: &str) -> anyhow::Result<u64> {
        let [text] = self.row(sql)?;
        text.parse().with_context(|| format!("the server returned {text:?} instead of a number"))
    }

    pub fn exists(&mut self, sql: &str) -> anyhow::Result<bool> {
        Ok(self.row(&format!("SELECT EXISTS ({sql})"))? == ["t"])
    }

    /// Runs each statement that a query returns.
    pub fn execute_generated(&mut self, query: &str) -> anyhow::Result<()> {
        self.column(query)?.iter().try_for_each(|statement| self.execute(statement).map(drop))
    }

    /// Runs `COPY … TO STDOUT`, and passes each row to `receive`.
    pub fn copy_out(
        &mut self,
        sql: &str,
        mut receive: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<Outcome> {
        self.request(sql.as_bytes(), |tag, body| if tag == b'd' { receive(body) } else { Ok(()) })
    }

    pub fn send_copy_data(&mut self, data: &[u8]) -> anyhow::Result<()> {
        data.chunks(8 * COPY_BYTES).try_for_each(|chunk| self.send(b'd', &[chunk]))
    }

    pub fn finish_copy(&mut self) -> anyhow::Result<Outcome> {
        self.send(b'c', &[])?;
        self.read_response(|_, _| Ok(()))
    }

    fn request(&mut self, sql: &[u8], row: impl FnMut(u8, &[u8]) -> anyhow::Result<()>) -> anyhow::Result<Outcome> {
        ensure!(!sql.contains(&0), "the statement contains a NUL byte");
        self.send(b'Q', &[sql, b"\0"])?;
        self.read_response(row)
    }

    fn read_response(&mut self, mut row: impl FnMut(u8, &[u8]) -> anyhow::Result<()>) -> anyhow::Result<Outcome> {
        let (mut outcome, mut failure) = (Outcome::default(), None);
        loop {
            match self.receive()? {
                tag @ (b'D' | b'd') => row(tag, &self.body)?,
                b'C' => outcome.tag = String::from_utf8_lossy(&self.body).trim_end_matches('\0').to_owned(),
                b'N' if outcome.warnings.len() < 10 => outcome.warnings.push(ServerError::parse(&self.body)),
                b'E' => failure = Some(ServerError::parse(&self.body)),
                b'G' => return Ok(Outcome { wants_data: true, ..outcome }),
                b'S' => {
                    let mut fields = self.body.split(|byte| *byte == 0).map(String::from_utf8_lossy).map(String::from);
                    self.parameters.extend(fields.next().zip(fields.next()));
                }
                b'Z' => {
                    self.is_in_transaction = self.body != b"I";
                    return failure.map_or(Ok(outcome), |error| Err(error.into()));
                }
                _ => {}
            }
            // The server closes the connection after a fatal error.
            if let Some(error) = failure.take_if(|_| self.body.starts_with(b"SFATAL\0")) {
                return Err(anyhow::Error::new(error).context(format!("the {} closed the connection", self.side)));
            }
        }
    }

    fn send(&mut self, tag: u8, parts: &[&[u8]]) -> anyhow::Result<()> {
        let length = 4 + parts.iter().map(|part| part.len()).sum::<usize>();
        let header = [&[tag][..], &u32::try_from(length)?.to_be_bytes()].concat();
        // A short message is sent in one write, and a long one is not copied.
        let mut writer = BufWriter::with_capacity((length + 1).min(16 * COPY_BYTES), self.stream.get_mut());
        let written = writer.write_all(&header).and_then(|()| parts.iter().try_for_each(|part| writer.write_all(part)));
        let written = written.and_then(|()| writer.flush());
        drop(writer);
        written.map_err(|error| self.lost(&error))
    }

    /// Reads a message into `body`, and returns its type.
    fn receive(&mut self) -> anyhow::Result<u8> {
        let mut header = [0; 5];
        self.stream.read_exact(&mut header).map_err(|error| self.lost(&error))?;
        let [tag, length @ ..] = header;
        let length = (u32::from_be_bytes(length) as usize).wrapping_sub(4);
        if length > MAX_MESSAGE_BYTES {
            bail!("the {} does not use the PostgreSQL protocol", self.side);
        }
        self.body.resize(length, 0);
        self.stream.read_exact(&mut self.body).map_err(|error| self.lost(&error))?;
        Ok(tag)
    }

    fn lost(&self, error: &io::Error) -> anyhow::Error {
        let cause = if error.kind() == io::ErrorKind::UnexpectedEof { String::new() } else { format!(": {error}") };
        Unavailable(format!("lost the connection to the {}{cause}", self.side)).into()
    }
}

fn parse_row<const N: usize>(body: &[u8]) -> Option<[String; N]> {
    let (mut rest, mut values) = (body.get(2..)?, Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let (value, tail) = tail.split_at_checked(usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0))?;
        values.push(String::from_utf8_lossy(value).into_owned());
        rest = tail;
    }
    values.try_into().ok()
}
