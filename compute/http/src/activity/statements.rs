//! Adds the differences of `pg_stat_statements` to the recording. It uses the session that reads the metrics.

use std::collections::HashMap;

use ogel_activity::{
    differences::{Differences, Key, MAX_ENTRIES, Totals},
    minute::{Calls, Statement},
    redact,
};
use ogel_pgwire::{Client, WireError};

use super::Recording;

const TIMES: &str = "SELECT (extract(epoch FROM now()) * 1e6)::int8 AS now,
    (extract(epoch FROM pg_postmaster_start_time()) * 1e6)::int8 AS started";

pub struct StatementReader {
    recording: Recording,
    differences: Differences,
    /// The texts and names of the last result, because reading a text reads the file of all texts.
    described: HashMap<Key, Calls>,
}

impl StatementReader {
    pub fn new(recording: Recording) -> Self {
        Self { recording, differences: Differences::default(), described: HashMap::new() }
    }

    /// `function` is the qualified name of `pg_stat_statements`. Repeated failures become a warning of the branch.
    pub async fn read(&mut self, client: &mut Client, function: &str) -> Result<(), WireError> {
        let read = self.add_changes(client, function).await;
        if let Err(error) = &read
            && self.recording.recorder.lock().skip_calls() == 1
        {
            // The message can contain bytes of a statement (G3).
            let sqlstate = if let WireError::Server(said) = error { said.sqlstate.as_str() } else { "none" };
            tracing::warn!(sqlstate, "could not read pg_stat_statements for the activity history");
        }
        read
    }

    async fn add_changes(&mut self, client: &mut Client, function: &str) -> Result<(), WireError> {
        let times = client.simple_query(TIMES).await?;
        let time = |name| times.value(0, name).and_then(|text| text.parse().ok());
        let (now_us, started_us) = time("now").zip(time("started")).ok_or(WireError::Malformed("invalid time"))?;
        let query = format!(
            "SELECT concat_ws(' ', dbid, userid, queryid, (extract(epoch FROM stats_since) * 1e6)::int8, calls,
                 total_exec_time, rows, shared_blks_hit + shared_blks_read)
             FROM {function}(false) WHERE toplevel AND calls > 0 ORDER BY total_exec_time DESC LIMIT {MAX_ENTRIES}"
        );
        let rows = client.simple_query(&query).await?.rows;
        let totals = rows.into_iter().flatten().flatten().filter_map(|row| parse_totals(&row)).collect();
        let changed = self.differences.changes(&totals, started_us);
        self.described.retain(|key, _| changed.iter().any(|(other, _)| other == key));
        let unknown: Vec<&Key> =
            changed.iter().map(|(key, _)| key).filter(|key| !self.described.contains_key(key)).collect();
        if !unknown.is_empty() {
            self.describe(client, function, &unknown).await?;
        }
        let named = changed.iter().filter_map(|(key, numbers)| {
            let mut calls = self.described.get(key)?.clone();
            calls.add(numbers);
            Some(calls)
        });
        self.recording.recorder.lock().add_calls(named.collect(), super::now_ms());
        // Only now, because the request can be cancelled at each query.
        self.differences.remember(totals, now_us);
        Ok(())
    }

    async fn describe(&mut self, client: &mut Client, function: &str, keys: &[&Key]) -> Result<(), WireError> {
        let keys: Vec<_> = keys.iter().map(|(database, role, id)| format!("'{database} {role} {id}'")).collect();
        // Comments and literals can make up most of a text, so more is read than is kept.
        let (keys, length) = (keys.join(", "), 4 * redact::MAX_BYTES);
        let query = format!(
            "SELECT key, (SELECT datname FROM pg_database WHERE oid = dbid),
                 (SELECT rolname FROM pg_roles WHERE oid = userid), left(query, {length}), length(query) > {length}
             FROM {function}(true), concat_ws(' ', dbid, userid, queryid) AS key WHERE toplevel AND key IN ({keys})"
        );
        for row in client.simple_query(&query).await?.rows {
            let row: Vec<String> = row.into_iter().map(Option::unwrap_or_default).collect();
            let Ok([key, database, role, text, is_cut]) = <[String; 5]>::try_from(row) else { continue };
            let Some(key) = parse_key(&mut key.split(' ')) else { continue };
            // `pg_stat_statements` keeps comments, and the literals of utility statements (G3).
            let text = redact::statement(&if is_cut == "t" { text + "…" } else { text });
            let statement = Statement { query_id: Some(key.2.to_string()), text };
            self.described.insert(key, Calls { statement, database, role, ..Calls::default() });
        }
        Ok(())
    }
}

fn parse_key<'a>(fields: &mut impl Iterator<Item = &'a str>) -> Option<Key> {
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

fn parse_totals(row: &str) -> Option<(Key, Totals)> {
    let fields = &mut row.split(' ');
    let key = parse_key(fields)?;
    let totals = Totals {
        since_us: fields.next()?.parse().ok()?,
        calls: fields.next()?.parse().ok()?,
        total_ms: fields.next()?.parse().ok()?,
        rows: fields.next()?.parse().ok()?,
        pages: fields.next()?.parse().ok()?,
    };
    Some((key, totals))
}
