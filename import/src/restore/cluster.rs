//! Adapts the statements about roles, databases and other objects outside a database.

use std::mem;

use anyhow::{Context, ensure};
use ogel_import_api::job::EXTENSION_GRANTS;

use super::Restore;
use crate::{
    locale::Locale,
    sql::{
        databases::DatabaseOptions,
        identifier, literal,
        roles::{Membership, RoleDefinition},
        split::{Item, Splitter},
        statement::Statement,
    },
    target::importable_name,
    wire,
};

const REPLACED: &str = "the project's owner replaces this superuser, and keeps its own password";
/// Words that can stand where a statement has the name of a role.
const ROLE_KEYWORDS: [&str; 6] = ["all", "current_role", "current_user", "group", "public", "session_user"];

/// The database name in the arguments of `\connect`. A host or a user is never taken from them.
pub fn connect_argument(arguments: &str) -> anyhow::Result<String> {
    let unsupported = "\\connect must have only a database name";
    let text = arguments.trim().trim_start_matches("-reuse-previous=on");
    let Ok(Some(Item::Statement(name))) = Splitter::new(text.as_bytes()).next() else { anyhow::bail!(unsupported) };
    let is_quoted = name.tokens.len() == 1 && name.text.starts_with(b"\"");
    ensure!(name.text.trim_ascii_end() == text.trim().trim_end_matches(';').trim_end().as_bytes(), unsupported);
    let value = if is_quoted { name.value(0) } else { text.trim().trim_end_matches(';').to_owned() };
    let Some(quoted) = value.strip_prefix("dbname='") else {
        ensure!(!value.contains("://") && !value.contains('='), unsupported);
        ensure!(is_quoted || !value.contains(char::is_whitespace), unsupported);
        // psql would keep the database, substitute a variable, run a command or remove the quotes.
        let is_special = value == "-" || value.starts_with(':') || value.contains(['\'', '"', '`', '\\']);
        ensure!(is_quoted || !is_special, "{unsupported}, either plain or in double quotes");
        return Ok(value);
    };
    let (mut database, mut rest) = (String::new(), quoted.chars());
    loop {
        match rest.next().context(unsupported)? {
            '\\' => database.extend(rest.next()),
            '\'' => return rest.next().is_none().then_some(database).context(unsupported),
            other => database.push(other),
        }
    }
}

impl Restore<'_> {
    pub(super) fn mapped_database(&self, name: &str) -> String {
        match name {
            _ if self.is_fixed => self.database.clone(),
            "postgres" if self.target.job.order.default_database == name => name.to_owned(),
            _ => importable_name(name),
        }
    }

    fn is_superuser(&self, name: &str) -> bool {
        self.superusers.iter().any(|superuser| superuser == name)
    }

    pub(super) fn mapped_owner(&self, name: &str) -> String {
        if self.is_superuser(name) { self.target.acting_owner.clone() } else { name.to_owned() }
    }

    /// Returns true if the statement needs no further processing. Otherwise it may have been rewritten.
    pub(super) fn cluster_statement(&mut self, statement: &mut Statement) -> anyhow::Result<bool> {
        let report = self.target.report;
        let is_subscription = statement.has_at(1, "SUBSCRIPTION") || statement.starts_with("COMMENT ON SUBSCRIPTION");
        if is_subscription {
            if statement.starts_with("CREATE") {
                report.leave_out("a subscription would consume the changes of the original", &statement.value(2));
            }
            return Ok(true);
        }
        let is_tablespace = statement.starts_with_any(&["CREATE", "ALTER", "DROP"])
            && statement.has_at(1, "TABLESPACE")
            || statement.starts_with_any(&["GRANT", "REVOKE", "COMMENT"]) && statement.contains("ON TABLESPACE");
        // `pg_dumpall --clean` removes what the source had, and the target has roles of its own.
        let is_cleanup =
            self.is_cluster_dump && statement.starts_with_any(&["DROP ROLE", "UPDATE pg_catalog . pg_database"]);
        if is_tablespace || is_cleanup || statement.starts_with("COMMENT ON EXTENSION plpgsql") {
            return Ok(true);
        }
        // A setting of the import role would be dropped with that role.
        let is_own = ["CURRENT_USER", "CURRENT_ROLE", "SESSION_USER"].iter().any(|word| statement.has_at(2, word));
        if statement.starts_with_any(&["ALTER ROLE", "ALTER USER"]) && is_own && !self.has_set_role {
            statement.replace_name(2, &self.target.job.order.owner);
        }
        if self.role_statement(statement)? || self.create_enabled_extension(statement)? {
            return Ok(true);
        }
        self.map_roles(statement);
        statement.database().map_or(Ok(false), |index| self.database_statement(statement, index))
    }

    /// A masked project inherits the extensions that an operator has enabled in its source.
    fn create_enabled_extension(&mut self, statement: &Statement) -> anyhow::Result<bool> {
        // This comes first, because `value` copies its token, which in another statement can have a gigabyte.
        if !statement.starts_with("CREATE EXTENSION IF NOT EXISTS") {
            return Ok(false);
        }
        let (name, schema) = (statement.value(5), statement.value(8));
        if !self.target.job.order.masking.iter().any(|order| order.privileged_extensions.contains(&name)) {
            return Ok(false);
        }
        let mut supervisor = self.target.supervisor_in(&self.database)?;
        supervisor.execute(format!(
            "CREATE EXTENSION IF NOT EXISTS {} SCHEMA {} CASCADE",
            identifier(&name),
            identifier(&schema)
        ))?;
        supervisor.execute_generated(&EXTENSION_GRANTS.replace("{name}", &literal(&name))).map(|()| true)
    }

    fn map_roles(&self, statement: &mut Statement) {
        for index in statement.role_tokens() {
            if self.is_superuser(&statement.value(index)) {
                let is_owner =
                    ["OWNER TO", "FOR ROLE"].iter().any(|words| statement.has_at(index.saturating_sub(2), words))
                        || statement.has_at(index - 1, "AUTHORIZATION");
                // Privileges of the import role are dropped with it, but its objects are transferred.
                let role = if is_owner { &self.target.acting_owner } else { &self.target.job.order.owner };
                self.target.report.note(REPLACED, &statement.value(index));
                statement.replace_name(index, role);
            }
        }
    }

    fn role_statement(&mut self, statement: &Statement) -> anyhow::Result<bool> {
        let target = self.target;
        // Within a transaction, the supervisor could wait for a lock that the script holds.
        let is_open = self.session.as_ref().is_some_and(|session| session.is_in_transaction());
        let done = if is_open || statement.has_at(2, "MAPPING FOR") {
            return Ok(false);
        } else if let Some(role) = RoleDefinition::parse(statement) {
            if self.is_superuser(&role.name) {
                target.report.note(REPLACED, &role.name);
                return Ok(true);
            }
            let is_new = statement.starts_with("CREATE");
            self.create_used_roles((!is_new).then_some(&role.name)).and_then(|()| target.define_role(&role, is_new))
        } else if let Some(membership) = Membership::parse(statement) {
            // The owner is a member of every imported role anyway.
            if self.is_superuser(&membership.member) {
                return Ok(true);
            }
            self.create_used_roles([&membership.role, &membership.member])
                .and_then(|()| target.grant_membership(&membership))
        } else if self.session.is_none() && statement.database().is_none() && is_about_role(statement) {
            self.execute_outside_database(statement)
        } else {
            return Ok(false);
        };
        match done {
            Err(error) if wire::refusal(&error).is_some() => {
                target.report.leave_out(&error.to_string(), &statement.summary())
            }
            done => done?,
        }
        Ok(true)
    }

    fn database_statement(&mut self, statement: &mut Statement, index: usize) -> anyhow::Result<bool> {
        let written = statement.value(index);
        ensure!(
            !(self.is_cluster_dump && self.is_fixed),
            "the output of pg_dumpall cannot be imported into one database"
        );
        let database = self.mapped_database(&written);
        if self.is_cluster_dump && importable_name(&written) != written {
            // The imported copy of a built-in database is an ordinary one, and the target keeps its own.
            if statement.contains("IS_TEMPLATE") || statement.starts_with("DROP") && database == written {
                return Ok(true);
            }
            // The properties of a built-in database are no reason to import it, so they wait for its first object.
            if !self.target.has_opened(&database) {
                self.deferred.push((database, statement.clone()));
                return Ok(true);
            }
        }
        self.configure_database(statement, index, &database)
    }

    /// Runs the statements that have waited for the first object of the current database.
    pub(super) fn run_deferred(&mut self) -> anyhow::Result<()> {
        let due: Vec<_>;
        (due, self.deferred) = mem::take(&mut self.deferred).into_iter().partition(|(name, _)| *name == self.database);
        for (database, mut statement) in due {
            let index = statement.database().expect("only statements about a database are deferred");
            if !self.configure_database(&mut statement, index, &database)? {
                self.execute(statement)?;
            }
        }
        Ok(())
    }

    pub(super) fn report_deferred(&self) {
        for (_, statement) in self.deferred.iter().filter(|(_, statement)| statement.contains("SET")) {
            let reason = "this built-in database has no objects, so it was not imported with its settings";
            self.target.report.note(reason, &statement.summary());
        }
    }

    fn configure_database(&mut self, statement: &mut Statement, index: usize, database: &str) -> anyhow::Result<bool> {
        let target = self.target;
        let note_kept = |statement: &Statement| {
            let reason = "the target database exists already, so it keeps its locale, settings and privileges";
            target.report.note(reason, &statement.summary());
        };
        if !self.configures_database {
            if statement.new_owner().is_none() {
                note_kept(statement);
            }
            return Ok(true);
        }
        if statement.starts_with_any(&["CREATE DATABASE", "DROP DATABASE"]) {
            if database == self.database {
                self.session = None;
            }
            if statement.starts_with("DROP") {
                // The target is a new branch, so its parent keeps the data.
                target.drop_database(database)?;
            } else if (self.is_fixed || database == "postgres") && !target.is_vacant(database)? {
                self.configures_database = !self.is_fixed;
                if self.is_fixed {
                    note_kept(statement);
                }
            } else {
                self.create_database(statement, database)?;
            }
        } else if let Some(owner) = statement.new_owner() {
            self.set_database_owner(statement, database, &statement.value(owner))?;
        } else {
            statement.replace_name(index, database);
            return Ok(false);
        }
        Ok(true)
    }

    fn create_database(&self, statement: &Statement, database: &str) -> anyhow::Result<()> {
        let (target, options) = (self.target, DatabaseOptions::parse(statement)?);
        // Only a template that has no imported objects equals the empty database that is created here.
        let template = options.template.as_deref().unwrap_or("template1");
        ensure!(
            template == "template0" || template == "template1",
            "cannot create database {database:?} from the template {template:?}; hint: import a dump of that database"
        );
        if template == "template1" && target.has_opened(&importable_name(template)) {
            target.report.leave_out("the objects of template1 are not copied to a new database", database);
        }
        target.create_database(database, &Locale::parse(statement))?;
        target.open_database(database)?;
        match options.owner {
            Some(owner) if self.is_superuser(&owner) => target.report.note(REPLACED, &owner),
            Some(owner) => self.set_database_owner(statement, database, &owner)?,
            None => {}
        }
        if options.refuses_connections {
            target.report.leave_out("ALLOW_CONNECTIONS false would lock out the import; set it afterward", database);
        }
        if options.connection_limit.is_some() || options.is_template {
            let (name, limit) = (identifier(database), options.connection_limit.unwrap_or(-1));
            let alter = format!("ALTER DATABASE {name} CONNECTION LIMIT {limit} IS_TEMPLATE {}", options.is_template);
            target.supervisor().execute(alter)?;
        }
        Ok(())
    }

    fn set_database_owner(&self, statement: &Statement, database: &str, owner: &str) -> anyhow::Result<()> {
        self.create_missing_role(owner)?;
        if !self.target.set_database_owner(database, owner)? {
            self.target.report.leave_out("the new owner is a privileged role", &statement.summary());
        }
        Ok(())
    }

    /// Only a file can use roles that it does not define.
    fn create_used_roles<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> anyhow::Result<()> {
        let mut names = names.into_iter().filter(|name| self.is_file() && !ROLE_KEYWORDS.contains(&name.as_str()));
        names.try_for_each(|name| self.create_missing_role(name).map(drop))
    }

    /// Returns false if the role exists, or is one that an import does not create.
    pub(super) fn create_missing_role(&self, name: &str) -> anyhow::Result<bool> {
        let is_new = !name.starts_with("pg_") && !self.is_superuser(name) && self.target.create_role(name)?;
        if is_new {
            self.target.report.note("the dump uses but does not define this role; it was created without login", name);
        }
        Ok(is_new)
    }
}

fn is_about_role(statement: &Statement) -> bool {
    statement.starts_with_any(&["ALTER ROLE", "COMMENT ON ROLE"]) && !statement.contains("RENAME")
        || statement.starts_with_any(&["GRANT", "REVOKE"]) && statement.contains("ON PARAMETER")
}

#[cfg(test)]
mod tests {
    use super::connect_argument;

    #[test]
    fn connect_takes_only_a_database_name() {
        assert_eq!(connect_argument("Shop").unwrap(), "Shop");
        assert_eq!(connect_argument(r#"-reuse-previous=on "dbname='a \'b\' ""c""'""#).unwrap(), r#"a 'b' "c""#);
        assert_eq!(connect_argument(r#"":it's""#).unwrap(), ":it's");
        let for_psql = ["a\rCOMMIT;", "\"a\"; SELECT 1", "'shop'", "-", ":DBNAME", "`pwd`", "a\"B\""];
        for other in
            ["shop postgres", "\"dbname='a' host='b'\"", "host=b", "postgres://b/a", ""].iter().chain(&for_psql)
        {
            assert!(connect_argument(other).is_err(), "{other}");
        }
    }
}
