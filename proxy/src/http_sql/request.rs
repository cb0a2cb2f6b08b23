//! What is asked, and of whom.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use bytes::{BufMut, Bytes, BytesMut};
use ogel_pgwire::{ServerMessage, put_message, put_text, sqlstate};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    body::{Buffered, UNRESERVED_BYTES},
    json::{self, Form},
};

/// Headers that pages of other sites may send.
pub const HEADERS: &str = "Authorization, Content-Type, Neon-Connection-String, Neon-Raw-Text-Output, Neon-Array-Mode, Neon-Pool-Opt-In, \
    Neon-Batch-Isolation-Level, Neon-Batch-Read-Only, Neon-Batch-Deferrable";

/// The peak memory of [`Request::parse`], in multiples of the body. The parameter `1,` grows to five bytes, and a
/// string with escapes is copied twice.
pub const COPIES: usize = 4;

/// A statement with its parameters, or a batch of them. The fields borrow from the body.
#[derive(Deserialize)]
struct Fields<'a> {
    #[serde(borrow)]
    query: Option<&'a RawValue>,
    #[serde(borrow)]
    params: Option<&'a RawValue>,
    #[serde(borrow)]
    queries: Option<&'a RawValue>,
}

/// How its answer is wanted.
pub fn form(headers: &HeaderMap) -> Form {
    Form { is_raw: is_set(headers, "neon-raw-text-output"), is_array: is_set(headers, "neon-array-mode") }
}

/// What is asked.
#[derive(Debug)]
pub struct Request {
    /// The command that begins the transaction of a batch. A single statement has none.
    pub begin: Option<String>,
    /// A Parse and a Bind message for each statement that has not been taken yet.
    pub messages: Bytes,
}

/// Whether a header says yes.
fn is_set(headers: &HeaderMap, name: &str) -> bool {
    headers.get(name).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

impl Request {
    /// Converts a body to protocol messages, which take over its reservation.
    pub fn parse(headers: &HeaderMap, mut body: Buffered) -> Result<Self, ServerMessage> {
        let (is_batch, messages) = encode(body.as_ref())?;
        body.replace(messages.into());
        Ok(Self { begin: is_batch.then(|| begin(headers)).transpose()?, messages: body.into_bytes() })
    }

    /// The Parse and Bind of the next statement. The request's memory is released when the last of these is dropped.
    pub fn take_statement(&mut self) -> Option<Bytes> {
        let end_of_message = |start: usize| {
            let length = self.messages.get(start + 1..)?.first_chunk::<4>()?;
            Some(start + 1 + u32::from_be_bytes(*length) as usize)
        };
        let end = end_of_message(end_of_message(0)?)?;
        let was_large = self.messages.len() > UNRESERVED_BYTES;
        let statement = self.messages.split_to(end);
        // A small rest must not keep the whole buffer while this statement runs.
        if was_large && self.messages.len() <= UNRESERVED_BYTES {
            self.messages = Bytes::copy_from_slice(&self.messages);
        }
        Some(statement)
    }
}

/// Returns whether the body is a batch, and its messages.
fn encode(body: &[u8]) -> Result<(bool, BytesMut), ServerMessage> {
    let fields: Fields<'_> = serde_json::from_slice(body).map_err(json::invalid)?;
    let mut out = BytesMut::with_capacity(body.len());
    let batch = fields.queries.filter(|_| fields.query.is_none());
    match batch {
        Some(queries) => json::for_each_element(queries, |query| {
            let fields: Fields<'_> = serde_json::from_str(query.get()).map_err(json::invalid)?;
            put_statement(&mut out, &fields)
        })?,
        None => put_statement(&mut out, &fields)?,
    }
    Ok((batch.is_some(), out))
}

/// Appends a Parse and a Bind. All parameters and results have the text format.
fn put_statement(out: &mut BytesMut, fields: &Fields<'_>) -> Result<(), ServerMessage> {
    let sql = json::string(fields.query.ok_or_else(|| json::invalid("it has no query"))?)?;
    if sql.contains('\0') {
        return Err(json::invalid("the query contains a zero byte"));
    }
    put_message(out, b'P', |body| {
        put_text(body, "");
        put_text(body, &sql);
        body.put_u16(0);
    });
    drop(sql);
    let mut encoded = Ok(());
    put_message(out, b'B', |body| {
        body.put_slice(&[0; 4]);
        encoded = json::put_parameters(body, fields.params);
        body.put_u16(0);
    });
    encoded
}

fn begin(headers: &HeaderMap) -> Result<String, ServerMessage> {
    let level = headers.get("neon-batch-isolation-level").map(|value| value.as_bytes().to_ascii_lowercase());
    let level = match level.as_deref() {
        None => "",
        Some(b"serializable") => " ISOLATION LEVEL SERIALIZABLE",
        Some(b"repeatableread") => " ISOLATION LEVEL REPEATABLE READ",
        Some(b"readcommitted") => " ISOLATION LEVEL READ COMMITTED",
        Some(b"readuncommitted") => " ISOLATION LEVEL READ UNCOMMITTED",
        Some(_) => {
            let text = "neon-batch-isolation-level is not a valid isolation level";
            return Err(ServerMessage::fatal(sqlstate::PROTOCOL_VIOLATION, text));
        }
    };
    let read_only = if is_set(headers, "neon-batch-read-only") { " READ ONLY" } else { "" };
    let deferrable = if is_set(headers, "neon-batch-deferrable") { " DEFERRABLE" } else { "" };
    Ok(format!("BEGIN{level}{read_only}{deferrable}"))
}

/// Where the database is, and who asks.
#[derive(Debug, PartialEq, Eq)]
pub struct Where {
    /// Its name may lead to the compute.
    pub host: String,
    /// In clear.
    pub password: String,
    /// Start-up parameters.
    pub parameters: BTreeMap<String, String>,
}

impl Where {
    /// Reads the connection string in the header.
    pub fn parse(headers: &HeaderMap) -> Result<Self, String> {
        let text = headers.get("neon-connection-string").and_then(|value| value.to_str().ok());
        let wrong =
            || "the header Neon-Connection-String must hold postgresql://ROLE:PASSWORD@HOST/DATABASE".to_owned();
        Self::of(text.ok_or_else(wrong)?).ok_or_else(wrong)
    }

    fn of(text: &str) -> Option<Self> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8().ok().map(|text| text.into_owned());
        let text = text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://"))?;
        let (text, options) = text.split_once('?').unwrap_or((text, ""));
        let (authority, database) = text.split_once('/')?;
        let (login, host) = authority.rsplit_once('@')?;
        let (role, password) = login.split_once(':')?;
        let host = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(host, _)| host);
        let mut parameters = BTreeMap::from([("client_encoding".to_owned(), "UTF8".to_owned())]);
        for (name, value) in options.split('&').filter_map(|option| option.split_once('=')) {
            if ["options", "application_name"].contains(&name) {
                parameters.insert(name.to_owned(), decode(value)?);
            }
        }
        parameters.extend([("user".to_owned(), decode(role)?), ("database".to_owned(), decode(database)?)]);
        Some(Self { host: host.to_owned(), password: decode(password)?, parameters })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_one_statement_or_several() {
        let statements = |body: &str| {
            let (is_batch, messages) = encode(body.as_bytes())?;
            let mut request = Request { begin: None, messages: messages.freeze() };
            Ok::<_, ServerMessage>((is_batch, Vec::from_iter(std::iter::from_fn(|| request.take_statement()))))
        };
        let one =
            Bytes::from_static(b"P\0\0\0\x09\0a\0\0\0B\0\0\0\x18\0\0\0\0\0\x02\0\0\0\x041.50\xff\xff\xff\xff\0\0");
        let query = r#"{"params": [1.50, null], "query": "a"}"#;
        assert_eq!(statements(query).expect("valid"), (false, vec![one.clone()]));
        assert_eq!(statements(&format!(r#"{{"queries": [{query}, {query}]}}"#)).expect("valid"), (true, vec![one; 2]));
        for wrong in ["", "{}", r#"{"query": 1}"#, r#"{"queries": [{}]}"#, r#"{"query": "a", "params": 1}"#] {
            assert!(statements(wrong).is_err_and(|error| error.message.contains("send {")), "{wrong}");
        }
    }

    #[test]
    fn a_connection_string_is_taken_apart() {
        let place = Where::of(
            "postgres://me%40x:p%3A%2Fw@ep-a.db.example.com:5432/my%20db?sslmode=require&options=endpoint%3Dep-a",
        );
        let place = place.expect("it is whole");
        assert_eq!((place.host.as_str(), place.password.as_str()), ("ep-a.db.example.com", "p:/w"));
        let parameters = place.parameters.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>();
        assert_eq!(parameters, ["client_encoding=UTF8", "database=my db", "options=endpoint=ep-a", "user=me@x"]);
        for wrong in
            ["", "postgres://", "http://a:b@c/d", "postgres://a@c/d", "postgres://a:b@c", "postgres://a:%ff@c/d"]
        {
            assert_eq!(Where::of(wrong), None, "{wrong}");
        }
    }
}
