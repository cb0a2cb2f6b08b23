//! Skips the statements of a file that concern an excluded schema, or the objects of an extension that was left out.

use std::io::BufRead;

use anyhow::ensure;

use super::{Restore, execute::attempt};
use crate::{
    sql::{split::Splitter, statement::Statement},
    wire::{self, COPY_BYTES},
};

pub const EXCLUDED: &str = "this schema was excluded";
const OF_EXTENSION: &str = "this belongs to an extension that was left out, or depends on one";
/// The SQLSTATEs of a missing relation and a missing schema, followed by those of a missing type and function.
const MISSING: [&str; 4] = ["42P01", "3F000", "42704", "42883"];
/// The statements that `pg_dump` writes for the relations of an extension, and for materialized views.
const NEED_RELATION: [&str; 10] = [
    "COPY",
    "INSERT",
    "ALTER TABLE",
    "ALTER MATERIALIZED VIEW",
    "REFRESH",
    "CREATE INDEX",
    "CREATE UNIQUE INDEX",
    "CREATE POLICY",
    "CREATE RULE",
    "CREATE TRIGGER",
];

fn has_data(statement: &Statement) -> bool {
    statement.starts_with("COPY") && statement.contains("FROM stdin")
}

/// Discards the data that follows a statement, and returns the number of rows.
fn skip_data(statement: &Statement, script: &mut Splitter<impl BufRead>) -> anyhow::Result<u64> {
    let (mut total, mut has_ended) = (0, !has_data(statement));
    while !has_ended {
        let rows;
        (rows, has_ended) = script.copy_data(&mut Vec::new(), COPY_BYTES)?;
        total += rows;
    }
    Ok(total)
}

impl Restore<'_> {
    /// Returns true if the statement was skipped. For a server, `pg_dump` has already omitted the excluded schemas.
    pub(super) fn skip_excluded(
        &mut self,
        statement: &Statement,
        script: &mut Splitter<impl BufRead>,
    ) -> anyhow::Result<bool> {
        let excluded = &self.target.job.order.options.exclude_schemas;
        if excluded.is_empty() || !self.is_file() {
            return Ok(false);
        }
        ensure!(
            !(statement.starts_with("SET search_path") && excluded.contains(&statement.value(3))),
            "cannot exclude a schema that the script selects with search_path; hint: omit --exclude-schema, or create \
             the dump with a current pg_dump"
        );
        let Some(schema) = statement.schema().filter(|schema| excluded.contains(schema)) else { return Ok(false) };
        self.lacks_extension |= statement.starts_with("CREATE EXTENSION");
        self.target.report.note(EXCLUDED, &schema);
        skip_data(statement, script).map(|_| true)
    }

    /// Returns true if the statement was left out. A dump creates every table except those of extensions, and a table
    /// that cannot be created fails the import. A relation that is missing later has thus been left out (H116).
    pub(super) fn skip_for_extension(
        &mut self,
        statement: &Statement,
        script: &mut Splitter<impl BufRead>,
    ) -> anyhow::Result<bool> {
        let needs_relation = statement.sequence().is_some() || statement.starts_with_any(&NEED_RELATION);
        let is_cleanup = statement.starts_with("ALTER") && statement.contains("DROP");
        if !self.lacks_extension || !needs_relation || is_cleanup || !self.lacks_relation(statement)? {
            return Ok(false);
        }
        let rows = skip_data(statement, script)?;
        let object = match (statement.sequence(), statement.subject()) {
            (Some(name), _) => format!("the value of sequence {}", statement.value(name)),
            (_, Some(_)) if has_data(statement) && rows == 0 => return Ok(true),
            (_, Some(name)) if statement.starts_with("COPY") => {
                format!("{rows} rows of {}", statement.qualified_name(name))
            }
            (_, Some(name)) if statement.starts_with("INSERT") => format!("rows of {}", statement.qualified_name(name)),
            _ => statement.summary(),
        };
        self.target.report.leave_out(OF_EXTENSION, &object);
        Ok(true)
    }

    /// Whether a failure of the statement can be due to an extension that was left out, and loses no data.
    pub(super) fn may_need_extension(&self, statement: &Statement) -> bool {
        let kind = if statement.has_at(1, "OR REPLACE") { 3 } else { 1 };
        let kinds = ["VIEW", "MATERIALIZED VIEW", "FUNCTION", "PROCEDURE"];
        self.lacks_extension && statement.starts_with("CREATE") && kinds.iter().any(|one| statement.has_at(kind, one))
    }

    /// Returns true if the failed statement was left out. A view that exists is a placeholder, which must not remain.
    pub(super) fn leave_out_dependent(&mut self, statement: &Statement, error: &anyhow::Error) -> anyhow::Result<bool> {
        let is_left_out = self.may_need_extension(statement)
            && wire::has_code(error, &MISSING)
            && (!statement.starts_with("CREATE OR REPLACE VIEW") || self.lacks_relation(statement)?);
        if is_left_out {
            self.target.report.leave_out(OF_EXTENSION, &format!("{}: {error}", statement.summary()));
        }
        Ok(is_left_out)
    }

    fn lacks_relation(&mut self, statement: &Statement) -> anyhow::Result<bool> {
        let probe = match (statement.sequence(), statement.subject()) {
            (Some(name), _) => [&b"SELECT "[..], statement.token(name), b"::pg_catalog.regclass"].concat(),
            (_, Some(name)) => [&b"SELECT FROM "[..], &statement.encoded_name(name), b" LIMIT 0"].concat(),
            _ => return Ok(false),
        };
        // A dump can have one INSERT for each row.
        if probe == self.last_present {
            return Ok(false);
        }
        match attempt(self.session()?, &probe) {
            Err(error) if wire::has_code(&error, &MISSING[..2]) => return Ok(true),
            Err(error) if wire::refusal(&error).is_none() => return Err(error),
            _ => self.last_present = probe,
        }
        Ok(false)
    }
}
