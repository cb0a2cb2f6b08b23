//! Runs an SQL script on the target, and adapts what a dump assumes about a superuser.
//!
//! - `cluster`: statements about roles and databases.
//! - `collations`: substitutes for missing locales.
//! - `omitted`: excluded schemas, and the objects of missing extensions.
//! - `execute`: all other statements.
//! - `indexes`: the order of index builds.

mod cluster;
mod collations;
mod execute;
mod indexes;
mod omitted;

use std::{io::BufRead, mem};

use anyhow::{Context, bail, ensure};

use crate::{
    parallel,
    sql::{
        split::{Item, Splitter},
        statement::Statement,
    },
    target::Target,
    wire::{self, Connection},
};
pub use omitted::EXCLUDED;

const TRUNCATED: &str = "the dump is truncated: its closing comment is missing; hint: create or copy the dump again, \
    or, if you have shortened it on purpose, end it with the line \"-- PostgreSQL database dump complete\"";
/// `COPY` does not validate text in the client encoding `SQL_ASCII`, whatever the database's encoding is.
const VALIDATE_TEXT: &str = "SELECT pg_catalog.set_config('client_encoding', pg_catalog.getdatabaseencoding(), false)";
const SQL_ASCII_HINT: &str = "the SQL_ASCII dump has text that is invalid in the target's encoding; hint: name the \
    text's encoding in the dump's SET client_encoding, or keep SQL_ASCII with pg_dump --create";
const INVALID_TEXT: &str = "22021";
/// The SQLSTATEs of an object that an interrupted run has already created.
const EXISTS: [&str; 3] = ["42P07", "42710", "42P16"];
/// Bounds the memory for index statements that wait to run in parallel.
const MAX_WAITING_INDEXES: usize = 10_000;

pub struct Restore<'a> {
    target: &'a Target<'a>,
    /// The current database.
    database: String,
    /// All databases of the script are mapped to `database`.
    is_fixed: bool,
    /// Whether to apply the script's statements about the database itself.
    pub configures_database: bool,
    /// Objects that exist are skipped.
    pub is_repeated: bool,
    /// The script was converted to UTF-8, so its `client_encoding` is wrong.
    pub is_transcoded: bool,
    /// An extension of the current database was left out.
    pub lacks_extension: bool,
    /// The last query that has found a relation.
    last_present: Vec<u8>,
    is_sql_ascii: bool,
    /// Statements about the built-in databases of a cluster dump, with the names under which those are imported.
    deferred: Vec<(String, Statement)>,
    /// Opened by the first statement that needs it, so that an empty `template1` creates no database.
    session: Option<Connection>,
    /// The `SET` statements that each new session must repeat.
    settings: Vec<Statement>,
    indexes: Vec<Statement>,
    superusers: Vec<String>,
    /// Headers of `pg_dump` and `pg_dumpall` whose closing comment has not been seen.
    open_dumps: u32,
    is_cluster_dump: bool,
    /// The owner in `pg_dump`'s comment above the current statement.
    owner: Option<String>,
    has_grant_options: bool,
    has_set_role: bool,
    pub statements: u64,
    /// The number of tables whose data `pg_dump` has announced.
    pub data_entries: usize,
}

/// The statements that the privileges pass of a restore needs.
pub fn concerns_privileges(statement: &Statement) -> bool {
    statement.starts_with_any(&["GRANT", "REVOKE", "ALTER DEFAULT PRIVILEGES", "SET", "RESET"]) || is_setting(statement)
}

fn is_setting(statement: &Statement) -> bool {
    let is_local = statement.starts_with_any(&["SET LOCAL", "SET TRANSACTION", "SET CONSTRAINTS"]);
    let is_role = statement.starts_with_any(&["SET ROLE", "SET SESSION AUTHORIZATION"]);
    statement.starts_with("SET") && !is_local && !is_role || statement.starts_with("SELECT pg_catalog . set_config")
}

impl<'a> Restore<'a> {
    /// If `is_fixed` is false, `CREATE DATABASE` and `\connect` select other databases.
    pub fn new(target: &'a Target<'a>, database: &str, is_fixed: bool) -> anyhow::Result<Self> {
        Ok(Self {
            target,
            database: database.to_owned(),
            is_fixed,
            configures_database: true,
            is_repeated: false,
            is_transcoded: false,
            lacks_extension: false,
            last_present: Vec::new(),
            is_sql_ascii: false,
            deferred: Vec::new(),
            session: None,
            settings: Vec::new(),
            indexes: Vec::new(),
            superusers: target.superusers()?,
            open_dumps: 0,
            is_cluster_dump: false,
            owner: None,
            has_grant_options: false,
            has_set_role: false,
            statements: 0,
            data_entries: 0,
        })
    }

    fn is_file(&self) -> bool {
        self.target.job.order.source.is_none() && self.target.job.order.masking.is_none()
    }

    pub fn run(&mut self, input: impl BufRead) -> anyhow::Result<()> {
        self.run_filtered(input, |_| true)
    }

    /// Runs statements that were taken from the output of `pg_dump`.
    pub fn run_saved(&mut self, statement: &str) -> anyhow::Result<()> {
        self.run(format!("SET search_path = ''; SET row_security = off; {statement}").as_bytes())
    }

    /// Runs the statements for which `filter` returns true.
    pub fn run_filtered(
        &mut self,
        input: impl BufRead,
        mut filter: impl FnMut(&Statement) -> bool,
    ) -> anyhow::Result<()> {
        let mut script = Splitter::new(input);
        while let Some(item) = script.next()? {
            match item {
                Item::Comment(comment) => self.note_comment(&comment),
                Item::Meta(command) => self.meta_command(&command).with_context(|| format!("line {}", script.line))?,
                Item::Statement(statement) if !filter(&statement) => {}
                Item::Statement(statement) => {
                    self.statements += 1;
                    if !is_setting(&statement) && !statement.builds_index() {
                        self.build_indexes()?;
                    }
                    let description = describe(&statement);
                    let mut done = self.statement(statement, &mut script);
                    if self.is_sql_ascii && done.as_ref().is_err_and(|error| wire::has_code(error, &[INVALID_TEXT])) {
                        done = done.context(SQL_ASCII_HINT);
                    }
                    // The last statement of a truncated file is incomplete, and its syntax error would mislead.
                    if done.as_ref().is_err_and(|error| wire::has_code(error, &["42601"])) && self.open_dumps > 0 {
                        ensure!(!matches!(script.next(), Ok(None)), TRUNCATED);
                    }
                    done.context(description)?;
                }
            }
        }
        ensure!(self.open_dumps == 0, TRUNCATED);
        self.report_deferred();
        self.build_indexes()?;
        self.check_committed()
    }

    fn check_committed(&self) -> anyhow::Result<()> {
        let is_open = self.session.as_ref().is_some_and(Connection::is_in_transaction);
        ensure!(!is_open, "the script does not commit its last transaction; it is probably truncated");
        Ok(())
    }

    fn note_comment(&mut self, comment: &str) {
        match comment {
            "PostgreSQL database dump" => self.open_dumps += 1,
            "PostgreSQL database cluster dump" => (self.open_dumps, self.is_cluster_dump) = (self.open_dumps + 1, true),
            "PostgreSQL database dump complete" | "PostgreSQL database cluster dump complete" => {
                self.open_dumps = self.open_dumps.saturating_sub(1);
            }
            _ if comment.starts_with("Data for Name: ") => self.data_entries += 1,
            _ if comment.starts_with("Name: ") => {
                self.owner = comment.rsplit_once("; Owner: ").map(|(_, owner)| owner.to_owned());
            }
            _ => {}
        }
    }

    fn meta_command(&mut self, command: &str) -> anyhow::Result<()> {
        let (name, arguments) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
        match name {
            "restrict" | "unrestrict" | "set" if has_more_after(command, if name == "set" { 3 } else { 2 }) => {
                bail!("the psql command \\{name} must be on a line of its own, which ends with a line feed")
            }
            "restrict" | "unrestrict" => Ok(()),
            "encoding" if arguments == "SQL_ASCII" => Ok(()),
            "set" if arguments.starts_with("ON_ERROR_STOP") => Ok(()),
            "connect" | "c" => {
                self.build_indexes()?;
                self.check_committed()?;
                self.database = self.mapped_database(&cluster::connect_argument(arguments)?);
                (self.session, self.has_set_role) = (None, false);
                self.settings.clear();
                self.last_present.clear();
                self.lacks_extension &= self.is_fixed;
                Ok(())
            }
            _ => bail!("the psql command \\{name} is not supported; hint: remove it from the file"),
        }
    }

    fn statement(&mut self, mut statement: Statement, script: &mut Splitter<impl BufRead>) -> anyhow::Result<()> {
        if self.skip_excluded(&statement, script)? {
            return Ok(());
        }
        if is_setting(&statement) {
            if statement.starts_with("SET standard_conforming_strings") {
                script.has_standard_strings = statement.value(3) != "off";
            }
            return self.set(statement);
        }
        if self.cluster_statement(&mut statement)?
            || self.skip_for_extension(&statement, script)?
            || self.define_collation(&statement)?
        {
            return Ok(());
        }
        self.supply_collations(&mut statement)?;
        let is_alone = !self.session()?.is_in_transaction() && !self.has_set_role;
        if self.open_dumps > 0 && is_alone && statement.builds_index() {
            self.indexes.push(statement);
            return if self.indexes.len() < MAX_WAITING_INDEXES { Ok(()) } else { self.build_indexes() };
        }
        if statement.starts_with("COPY") { self.copy(&statement, script) } else { self.execute(statement) }
    }

    fn set(&mut self, mut statement: Statement) -> anyhow::Result<()> {
        if statement.starts_with("SET default_tablespace") {
            let name = statement.value(3);
            if !name.is_empty() {
                self.target.report.note("tablespaces are not supported; their tables are in the default one", &name);
            }
            return Ok(());
        }
        let is_obsolete = statement.starts_with("SET default_with_oids = false");
        if is_obsolete || self.is_transcoded && statement.starts_with("SET client_encoding") {
            return Ok(());
        }
        if statement.starts_with("SET client_encoding") {
            self.is_sql_ascii = statement.value(3).replace(['_', '-'], "").eq_ignore_ascii_case("sqlascii");
            if self.is_sql_ascii {
                statement = Statement::parse(VALIDATE_TEXT).expect("it is a statement");
            }
        }
        // Waiting indexes must be built with the settings that preceded them.
        if self.settings.iter().all(|known| known.text != statement.text) {
            self.build_indexes()?;
        }
        if let Some(session) = &mut self.session {
            execute::run_optional(self.target, session, &statement)?;
        }
        self.settings.retain(|known| known.text != statement.text);
        self.settings.push(statement);
        Ok(())
    }

    fn connect(target: &Target<'_>, database: &str, settings: &[Statement]) -> anyhow::Result<Connection> {
        let mut session = target.connect(database)?;
        for setting in settings {
            execute::run_optional(target, &mut session, setting)?;
        }
        Ok(session)
    }

    fn session(&mut self) -> anyhow::Result<&mut Connection> {
        if self.session.is_none() {
            self.run_deferred()?;
        }
        if self.session.is_none() {
            if self.is_file() && !self.target.has_opened(&self.database) {
                self.target.choose_locale(&self.database)?;
            }
            self.target.open_database(&self.database)?;
            self.session = Some(Self::connect(self.target, &self.database, &self.settings)?);
        }
        Ok(self.session.as_mut().expect("it was just opened"))
    }

    fn build_indexes(&mut self) -> anyhow::Result<()> {
        let waiting = mem::take(&mut self.indexes);
        if waiting.is_empty() {
            return Ok(());
        }
        let phases = indexes::plan(self.session()?, &waiting)?;
        let (target, database, settings, is_repeated) = (self.target, &self.database, &self.settings, self.is_repeated);
        let build = |session: &mut Connection, (sql, index): &indexes::Step<'_>| match session.execute(sql) {
            Err(error) if is_repeated && wire::has_code(&error, &EXISTS) => Ok(()),
            built => built.map(drop).with_context(|| describe(index)),
        };
        phases.iter().try_for_each(|steps| match (&steps[..], &mut self.session) {
            ([step], Some(session)) => build(session, step),
            _ => {
                let jobs = target.job.order.options.jobs;
                parallel::for_each(steps, jobs, || Self::connect(target, database, settings), build)
            }
        })
    }
}

/// Whether SQL or another command can follow the first `words` of a psql command.
fn has_more_after(command: &str, words: usize) -> bool {
    let is_separator = |letter: char| letter.is_whitespace() || matches!(letter, '=' | ';');
    let next = command.split(is_separator).filter(|word| !word.is_empty()).nth(words);
    command.contains(['\\', '\r']) || next.is_some_and(|word| !word.starts_with("--"))
}

fn describe(statement: &Statement) -> String {
    format!("line {} of the SQL: {}", statement.line, statement.summary())
}

#[cfg(test)]
mod tests {
    use super::has_more_after;

    #[test]
    fn a_setting_may_have_punctuation_or_a_comment_but_no_sql() {
        let has_more = |rest: &str| has_more_after(&format!("set ON_ERROR_STOP{rest}"), 3);
        for rest in ["", " on", " = 1", "=1", " 'on';", " on ;", " on -- stop; at once"] {
            assert!(!has_more(rest), "{rest}");
        }
        for rest in [" on; COMMIT;", " on;COMMIT;", "=1 COMMIT;", " on\rCOMMIT;", r" on \\ COMMIT;"] {
            assert!(has_more(rest), "{rest}");
        }
    }
}
