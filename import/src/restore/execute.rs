//! Runs a statement as the import role.

use std::io::BufRead;

use anyhow::{Context, ensure};

use super::{EXISTS, Restore};
use crate::{
    sql::{identifier, split::Splitter, statement::Statement},
    target::Target,
    wire::{self, COPY_BYTES, Connection, Outcome},
};

/// The SQLSTATEs of warnings that a privilege was not granted or not revoked.
const NOT_GRANTED: [&str; 2] = ["01006", "01007"];

/// Runs SQL so that an error does not abort the script's open transaction.
pub fn attempt(session: &mut Connection, sql: &[u8]) -> anyhow::Result<Outcome> {
    if !session.is_in_transaction() {
        return session.execute(sql);
    }
    session.execute("SAVEPOINT ogel_import")?;
    let outcome = session.execute(sql);
    let end = if outcome.is_ok() { "RELEASE ogel_import" } else { "ROLLBACK TO ogel_import; RELEASE ogel_import" };
    session.execute(end).and(outcome)
}

/// Reports the failure of an optional statement, and returns any other error.
fn tolerate(target: &Target<'_>, statement: &Statement, error: anyhow::Error) -> anyhow::Result<()> {
    match wire::refusal(&error).filter(|refusal| statement.is_optional(&refusal.code)) {
        // The object itself was reported.
        Some(refusal) if statement.new_owner().is_some() && refusal.code != "42501" && target.report.has_left_out() => {
        }
        Some(refusal) => target.report.leave_out(&refusal.message, &statement.summary()),
        None => return Err(error),
    }
    Ok(())
}

pub fn run_optional(target: &Target<'_>, session: &mut Connection, statement: &Statement) -> anyhow::Result<()> {
    attempt(session, &statement.text).map(drop).or_else(|error| tolerate(target, statement, error))
}

impl Restore<'_> {
    pub(super) fn execute(&mut self, mut statement: Statement) -> anyhow::Result<()> {
        self.translate(&mut statement);
        let target = self.target;
        // Only the repairs below and optional statements need a savepoint.
        let can_recover = !statement.role_tokens().is_empty()
            || statement.is_optional("42501")
            || self.has_set_role
            || statement.starts_with("REFRESH")
            || self.may_need_extension(&statement);
        let outcome = match can_recover && !statement.starts_with_any(&["COMMIT", "END", "ROLLBACK", "SAVEPOINT"]) {
            true => self.execute_with_repairs(&statement),
            false => self.session()?.execute(&statement.text),
        };
        let outcome = match outcome {
            Err(error) if self.is_repeated && wire::has_code(&error, &EXISTS) => return Ok(()),
            // `pg_dump --clean` drops objects that a new target does not have, or that it must keep.
            Err(error) if self.is_needless(&statement, &error) => return Ok(()),
            Err(error) if self.leave_out_dependent(&statement, &error)? => return Ok(()),
            Err(error) => {
                self.lacks_extension |= self.is_file() && statement.starts_with("CREATE EXTENSION");
                return tolerate(target, &statement, error);
            }
            Ok(outcome) => outcome,
        };
        ensure!(!outcome.wants_data, "COPY must be a statement of its own");
        for warning in outcome.warnings.iter().filter(|warning| NOT_GRANTED.contains(&warning.code.as_str())) {
            target.report.leave_out(&warning.message, &statement.summary());
        }
        if outcome.tag.starts_with("INSERT") {
            target.report.advance(statement.text.len() as u64, outcome.rows());
        }
        Ok(())
    }

    fn is_needless(&self, statement: &Statement, error: &anyhow::Error) -> bool {
        let drops = statement.starts_with_any(&["DROP", "SELECT pg_catalog . lo_unlink"])
            || statement.starts_with("ALTER") && statement.contains("DROP");
        let is_cleanup = drops && wire::has_code(error, &["42704", "42P01", "42883", "3F000"]);
        let is_public = statement.starts_with("CREATE SCHEMA") && statement.value(2) == "public";
        let is_open = self.session.as_ref().is_some_and(Connection::is_in_transaction);
        !is_open && (self.open_dumps > 0 && is_cleanup || is_public && wire::has_code(error, &["42P06"]))
    }

    /// Replaces statements that need a superuser with equivalents that do not.
    fn translate(&mut self, statement: &mut Statement) {
        let sets_triggers = |verb: &str| {
            statement.starts_with("ALTER TABLE") && statement.has_at(statement.tokens.len().saturating_sub(3), verb)
        };
        let text = if statement.starts_with_any(&["RESET SESSION AUTHORIZATION", "SET SESSION AUTHORIZATION DEFAULT"]) {
            "RESET ROLE".to_owned()
        } else if statement.starts_with("SET SESSION AUTHORIZATION") {
            format!("SET ROLE {}", identifier(&self.mapped_owner(&statement.value(3))))
        } else if statement.starts_with("SET ROLE") && !statement.has_at(2, "NONE") && statement.tokens.len() == 3 {
            format!("SET ROLE {}", identifier(&self.mapped_owner(&statement.value(2))))
        } else if sets_triggers("DISABLE TRIGGER ALL") {
            "SET session_replication_role = replica".to_owned()
        } else if sets_triggers("ENABLE TRIGGER ALL") {
            "RESET session_replication_role".to_owned()
        } else {
            return;
        };
        if text.contains(" ROLE") {
            self.has_set_role = text.starts_with("SET");
        }
        if let Some(translated) = Statement::parse(&text) {
            *statement = translated;
        }
    }

    fn execute_with_repairs(&mut self, statement: &Statement) -> anyhow::Result<Outcome> {
        if let Some(outcome) = self.grant_as_owner(statement)? {
            return Ok(outcome);
        }
        loop {
            let error = match attempt(self.session()?, &statement.text) {
                Err(error) => error,
                done => return done,
            };
            if self.create_role_for(&error)? {
                continue;
            }
            let message = wire::refusal(&error).map(|refusal| refusal.message.as_str()).unwrap_or_default();
            // A dump turns policies off, which PostgreSQL refuses for a view whose owner must obey them.
            if statement.starts_with("REFRESH") && message.starts_with("query would be affected by row-level") {
                let note = "this materialized view has only the rows that the policies show to its owner";
                self.target.report.note(note, &statement.summary());
                let parts: [&[u8]; 3] = [b"SET row_security = on;", &statement.text, b"\n; SET row_security = off"];
                return attempt(self.session()?, &parts.concat());
            }
            return match message.strip_prefix("permission denied for ") {
                Some(container) => self.execute_with_create_privilege(statement, container).unwrap_or(Err(error)),
                None => Err(error),
            };
        }
    }

    /// Returns true if the error was that a role does not exist, and that role exists now.
    fn create_role_for(&self, error: &anyhow::Error) -> anyhow::Result<bool> {
        let message = wire::refusal(error).map(|refusal| refusal.message.as_str()).unwrap_or_default();
        let missing = message.strip_prefix("role \"").and_then(|rest| rest.strip_suffix("\" does not exist"));
        missing.map_or(Ok(false), |role| self.create_missing_role(role))
    }

    /// Runs an optional statement about roles. It needs a session, but is no reason to create the current database.
    pub(super) fn execute_outside_database(&self, statement: &Statement) -> anyhow::Result<()> {
        let mut session = Self::connect(self.target, &self.target.job.order.default_database, &self.settings)?;
        loop {
            match attempt(&mut session, &statement.text) {
                Err(error) if self.create_role_for(&error)? => {}
                Err(error) => return tolerate(self.target, statement, error),
                Ok(_) => return Ok(()),
            }
        }
    }

    /// A superuser can give an object to any role. Other roles can only if the new owner could have created it, so that
    /// privilege is granted for the duration of the statement.
    fn execute_with_create_privilege(
        &mut self,
        statement: &Statement,
        container: &str,
    ) -> Option<anyhow::Result<Outcome>> {
        let (kind, name) = container.split_once(' ').filter(|(kind, _)| ["schema", "database"].contains(kind))?;
        let session = self.session.as_mut()?;
        let (role, leave, enter) = match statement.new_owner() {
            Some(owner) => (statement.value(owner), String::new(), String::new()),
            None if self.has_set_role && statement.starts_with_any(&["CREATE", "ALTER TABLE"]) => {
                let [role] = session.row("SELECT current_user").ok()?;
                let enter = format!("SET ROLE {};", identifier(&role));
                (role, "RESET ROLE;".to_owned(), enter)
            }
            None => return None,
        };
        let (privilege, role) = (format!("CREATE ON {kind} {}", identifier(name)), identifier(&role));
        let grant = format!("{leave} GRANT {privilege} TO {role}; {enter}");
        let revoke = format!("\n; {leave} REVOKE {privilege} FROM {role}; {enter}");
        Some(attempt(session, &[grant.as_bytes(), &statement.text, revoke.as_bytes()].concat()))
    }

    /// The import role is a member of every role, so PostgreSQL could record any role with a grant option as the
    /// grantor. A superuser's grants are recorded as the owner's.
    fn grant_as_owner(&mut self, statement: &Statement) -> anyhow::Result<Option<Outcome>> {
        if !statement.starts_with("GRANT") || self.has_set_role {
            return Ok(None);
        }
        let owner = self.owner.as_deref().filter(|_| self.has_grant_options).map(|owner| self.mapped_owner(owner));
        self.has_grant_options |= statement.contains("WITH GRANT OPTION");
        let Some(owner) = owner else { return Ok(None) };
        let enter = format!("SET ROLE {};", identifier(&owner));
        match attempt(self.session()?, &[enter.as_bytes(), &statement.text, b"\n; RESET ROLE"].concat()) {
            Err(error) if wire::refusal(&error).is_some() => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    pub(super) fn copy(&mut self, statement: &Statement, script: &mut Splitter<impl BufRead>) -> anyhow::Result<()> {
        let report = self.target.report;
        let session = self.session()?;
        // Messages are not read while data is sent, so warnings of a trigger could block both sides.
        session.execute("SET client_min_messages = error")?;
        if session.execute(&statement.text)?.wants_data {
            let (mut data, mut sent_rows, mut has_ended) = (Vec::new(), 0, false);
            while !has_ended {
                let rows;
                data.clear();
                (rows, has_ended) = script.copy_data(&mut data, COPY_BYTES)?;
                session.send_copy_data(&data)?;
                report.advance(data.len() as u64, 0);
                sent_rows += rows;
            }
            let stored_rows = session.finish_copy().context("could not load the data")?.rows();
            report.advance(0, stored_rows);
            // With options such as CSV, a line is not necessarily a row.
            if statement.has_at(statement.tokens.len().saturating_sub(2), "FROM stdin") {
                report.compare_rows(&statement.qualified_name(1), sent_rows, stored_rows);
            }
        }
        session.execute("SET client_min_messages = warning").map(drop)
    }
}
