//! Opens the sessions of a masking job, and moves masked rows between them.

use anyhow::Context;
use masking::{
    plan::TablePlan,
    select::{Field, name_list, select_list},
    transform::Masker,
};
use ogel_import_api::{job::Job, masking_job::MaskingOrder};
use serde::de::DeserializeOwned;

use crate::{
    relay::{self, Relay},
    report::Report,
    server::source::Source,
    sql::literal,
    target::{Target, importable_name},
    wire::Connection,
};

/// Expressions, and the functions that they call, may use unqualified names.
pub const USER_PATH: &str = "SET search_path = pg_catalog, public, pg_temp";

pub struct Sessions<'a> {
    pub job: &'a Job,
    pub order: &'a MaskingOrder,
    pub report: &'a Report,
}

/// Makes the text of a value exact, and the same in every refresh.
fn configure(mut session: Connection) -> anyhow::Result<Connection> {
    let settings = row_history::SETTINGS.map(|(name, value)| format!("SET {name} = {};", literal(value))).concat();
    session
        .execute(format!("{settings} SET idle_in_transaction_session_timeout = 0; SET client_min_messages = error"))?;
    if session.parameter("server_encoding") == "SQL_ASCII" {
        session.execute("SET client_encoding = SQL_ASCII")?;
    }
    Ok(session)
}

pub fn json<T: DeserializeOwned>(session: &mut Connection, query: &str) -> anyhow::Result<T> {
    let [text] = session.row(query)?;
    serde_json::from_str(&text).context("could not parse the description of the source")
}

impl<'a> Sessions<'a> {
    pub fn server(&self, url: &str, database: &str) -> anyhow::Result<Source<'a>> {
        let mut source = Source::resolve(self.job, url)?;
        source.url.database = database.to_owned();
        Ok(source)
    }

    pub fn source_at(&self, url: &str, database: &str) -> anyhow::Result<Connection> {
        let mut session = configure(self.server(url, database)?.connect()?)?;
        session.execute("SET synchronous_commit = off").map(|_| session)
    }

    pub fn source(&self, database: &str) -> anyhow::Result<Connection> {
        self.source_at(&self.order.source, database)
    }

    pub fn masker(&self) -> Masker {
        Masker::new(self.order.key.as_bytes())
    }

    /// A pipe from the source's database to another session.
    pub fn pipe(&self, database: &str, to: Connection) -> anyhow::Result<Pipe> {
        let mut from = self.source(database)?;
        from.execute(USER_PATH)?;
        Ok(Pipe { from, to, masker: self.masker() })
    }

    /// A pipe into temporary tables of the source.
    pub fn sample_pipe(&self, database: &str) -> anyhow::Result<Pipe> {
        self.pipe(database, self.source(database)?)
    }
}

/// A session in which triggers and foreign keys do not fire.
pub fn writer(target: &Target<'_>, database: &str) -> anyhow::Result<Connection> {
    let mut session = configure(target.connect(&importable_name(database))?)?;
    session.execute("SET session_replication_role = replica").map(|_| session)
}

pub struct Pipe {
    pub from: Connection,
    pub to: Connection,
    pub masker: Masker,
}

/// Rows to mask. `query` must return the [`select_list`] of `fields`.
pub struct Rows<'a> {
    pub fields: &'a [Field<'a>],
    pub query: &'a str,
    pub into: &'a str,
    pub freezes: bool,
    pub progress: Option<(&'a Report, u64)>,
}

impl Rows<'_> {
    /// All rows that reach a target pass through this function.
    pub fn relay(&self, from: &mut Connection, to: &mut Connection, masker: &mut Masker) -> anyhow::Result<u64> {
        let Self { fields, query, into: table, freezes, progress } = *self;
        let relay = Relay { query, table, columns: &name_list(fields), is_binary: false, freezes, progress };
        if !fields.iter().any(|field| field.rule.is_keyed()) {
            return relay.run(from, to, relay::unchanged);
        }
        relay.run(from, to, |row, data| masker.row(fields, row, data).context("a value does not match its type"))
    }
}

impl Pipe {
    pub fn relay(&mut self, rows: &Rows<'_>) -> anyhow::Result<u64> {
        rows.relay(&mut self.from, &mut self.to, &mut self.masker)
    }

    /// Replaces all rows of a table, and returns their number. Where possible they are frozen, so that no branch of
    /// the target has to rewrite their pages.
    pub fn replace(&mut self, plan: &TablePlan<'_>, report: &Report) -> anyhow::Result<u64> {
        let (name, fields) = (&plan.table.sql_name, &plan.fields(&plan.columns()));
        let oid = format!("{}::regclass", literal(name));
        let can_truncate = format!(
            "SELECT WHERE has_table_privilege({oid}, 'TRUNCATE') AND NOT EXISTS (
                 SELECT FROM pg_constraint WHERE confrelid = {oid} AND conrelid <> confrelid)"
        );
        let freezes = plan.table.extension_filter.is_none() && self.to.exists(&can_truncate)?;
        let empty =
            if freezes { format!("TRUNCATE ONLY {name}") } else { format!("DELETE FROM {}", plan.stored_rows()) };
        self.to.execute(format!("BEGIN; {empty}"))?;
        let query = &format!("SELECT {} FROM {}", select_list(fields), plan.rows());
        let rows = Rows { fields, query, into: name, freezes, progress: Some((report, plan.table.size_bytes)) };
        let count = if plan.has_rows { self.relay(&rows)? } else { 0 };
        self.to.execute("COMMIT").map(|_| count)
    }
}
