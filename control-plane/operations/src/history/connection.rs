//! A connection to a compute, whose results are never collected beyond one value or one batch.

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use ogel_api::postgres::SKIP_EVENT_TRIGGERS;
use ogel_pgwire::{Client, ConnectOptions, Frame, ServerMessage, WireError, sqlstate};
use row_history::Refusal;
use serde::de::DeserializeOwned;

use super::output::Output;

pub const APPLICATION: &str = "ogel history";
/// PostgreSQL sends no longer row.
const MAX_ROW_BYTES: usize = 1 << 30;
const BATCH_BYTES: usize = 1 << 20;

pub enum Failure {
    /// PostgreSQL rejected a statement. The connection remains usable.
    Statement(Box<ServerMessage>),
    Other(Problem),
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        Self::Other(Problem::not_now(format!("lost the connection to a compute: {error}; hint: try again")))
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::Other(problem)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Other(Problem::rule(refusal))
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Statement(error) if error.sqlstate == sqlstate::INSUFFICIENT_PRIVILEGE => {
                Problem::forbidden(format!(
                    "{error}; hint: specify a role that owns the database and its tables (--role), or make it a \
                     member of the tables' owner with GRANT"
                ))
            }
            Failure::Statement(error) => Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "SQL_ERROR", error),
            Failure::Other(problem) => problem,
        }
    }
}

pub fn configure(mut options: ConnectOptions) -> ConnectOptions {
    options.max_frame_bytes = MAX_ROW_BYTES;
    let options = options.parameter("application_name", APPLICATION);
    row_history::SETTINGS.iter().fold(options, |options, (name, value)| options.setting(name, value))
}

pub struct Connection {
    client: Client,
    error: Option<ServerMessage>,
}

impl Connection {
    pub async fn open(client: Client) -> Result<Self, Failure> {
        let mut connection = Self { client, error: None };
        connection.execute(&format!("{}; {SKIP_EVENT_TRIGGERS}", row_history::RESTRICT_SEARCH_PATH)).await?;
        Ok(connection)
    }

    /// The next message of the running query, or `None` at its end.
    async fn next(&mut self) -> Result<Option<Frame>, Failure> {
        loop {
            let frame = match self.client.receive_buffered()? {
                Some(frame) => frame,
                None => self.client.exchange().await?,
            };
            match frame.tag {
                b'E' => self.error = Some(ServerMessage::parse(&frame.body)?),
                b'Z' => return self.error.take().map_or(Ok(None), |error| Err(Failure::Statement(Box::new(error)))),
                _ => return Ok(Some(frame)),
            }
        }
    }

    /// Returns the number of rows that the last statement affected.
    pub async fn execute(&mut self, sql: &str) -> Result<u64, Failure> {
        self.client.send_query(sql).await?;
        let mut rows = 0;
        while let Some(frame) = self.next().await? {
            if frame.tag == b'C' {
                rows = frame.texts().concat().rsplit(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
            }
        }
        Ok(rows)
    }

    /// Returns the first value of the last row.
    pub async fn value(&mut self, sql: &str) -> Result<Option<String>, Failure> {
        self.client.send_query(sql).await?;
        let mut value = None;
        while let Some(frame) = self.next().await? {
            if frame.tag == b'D' {
                value =
                    frame.values()?.first().copied().flatten().map(|text| String::from_utf8_lossy(text).into_owned());
            }
        }
        Ok(value)
    }

    pub async fn has_row(&mut self, sql: &str) -> Result<bool, Failure> {
        Ok(self.value(sql).await?.is_some())
    }

    pub async fn json<T: DeserializeOwned>(&mut self, sql: &str) -> Result<T, Failure> {
        let text = self.value(sql).await?.unwrap_or_default();
        Ok(serde_json::from_str(&text)
            .map_err(|error| Problem::internal(format!("unexpected query result: {error}")))?)
    }

    /// Appends the result of `query` to a table on another compute.
    pub async fn copy_to(&mut self, query: &str, other: &mut Connection, table: &str) -> Result<(), Failure> {
        self.client.send_query(&format!("COPY ({query}) TO STDOUT")).await?;
        let mut batch = Vec::new();
        while let Some(frame) = self.next().await? {
            if frame.tag == b'd' {
                batch.extend_from_slice(&frame.body);
            }
            if batch.len() >= BATCH_BYTES {
                other.copy_in(table, &std::mem::take(&mut batch)).await?;
            }
        }
        if batch.is_empty() { Ok(()) } else { other.copy_in(table, &batch).await }
    }

    async fn copy_in(&mut self, table: &str, rows: &[u8]) -> Result<(), Failure> {
        self.client.send_query(&format!("COPY {table} FROM STDIN")).await?;
        while let Some(frame) = self.next().await? {
            if frame.tag == b'G' {
                self.client.put_copy(rows);
            }
        }
        Ok(())
    }

    /// Sends the first value of each row as a line of the response.
    pub async fn send_lines(&mut self, query: &str, output: &Output) -> Result<(), Failure> {
        self.client.send_query(query).await?;
        let mut batch = Vec::new();
        while let Some(frame) = self.next().await? {
            if frame.tag == b'D' {
                batch.extend_from_slice(frame.values()?.first().copied().flatten().unwrap_or_default());
                batch.push(b'\n');
            }
            if batch.len() >= BATCH_BYTES {
                output.send(std::mem::take(&mut batch)).await;
            }
        }
        output.send(batch).await;
        Ok(())
    }
}
