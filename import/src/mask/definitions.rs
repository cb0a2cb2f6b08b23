//! Copies roles and schemas without credentials, settings and statistics (M4, M5).

use std::io::BufRead;

use anyhow::Context;
use masking::{plan::Plan, record::hash};
use ogel_api::roles::SESSION_ROLE;
use ogel_import_api::masking_job::READER;

use super::sessions::Sessions;
use crate::{
    restore::{Restore, concerns_privileges},
    server::source::Source,
    sql::{
        identifier,
        roles::{Membership, RoleDefinition},
        split::{Item, Splitter},
        statement::Statement,
    },
    target::{Target, importable_name},
};

const SCHEMA_ONLY: [&str; 5] =
    ["--schema-only", "--no-blobs", "--no-subscriptions", "--no-publications", "--exclude-schema=ogel_history"];

/// The name in `ALTER ROLE … SET` or `ALTER DATABASE … SET`.
fn setting(statement: &Statement) -> Option<String> {
    let at = if statement.has_at(3, "IN DATABASE") { 6 } else { 3 };
    let is_setting = statement.starts_with_any(&["ALTER ROLE", "ALTER DATABASE"]) && statement.has_at(at, "SET");
    is_setting.then(|| statement.value(at + 1).to_lowercase())
}

fn names_temporary_role(statement: &Statement) -> bool {
    let is_temporary = |name: String| name == READER || name.starts_with(SESSION_ROLE);
    statement.starts_with_any(&["CREATE ROLE", "ALTER ROLE", "GRANT"])
        && (0..statement.tokens.len()).any(|at| is_temporary(statement.value(at)))
}

fn is_copied(plan: &Plan<'_>, statement: &Statement) -> bool {
    // Every project has these privileges, and every extension brings its comment.
    let is_built_in = statement.starts_with("GRANT SET ON PARAMETER") && statement.contains("TO pg_checkpoint")
        || statement.starts_with("COMMENT ON EXTENSION");
    let is_unnamed_setting = setting(statement).is_some_and(|name| !plan.settings.contains(&name));
    !(is_built_in
        || is_unnamed_setting
        || statement.starts_with("CREATE USER MAPPING")
        || names_temporary_role(statement))
}

/// The definitions of one database.
pub struct Definitions<'a> {
    source: Source<'a>,
    plan: &'a Plan<'a>,
}

/// Equal digests mean that a full copy would create the same objects, and mask with the same functions (M9).
pub fn digest(sessions: &Sessions<'_>, plan: &Plan<'_>) -> anyhow::Result<String> {
    let mut digest = sessions.masker().fingerprint();
    for (at, database) in plan.databases.iter().enumerate() {
        let definitions = Definitions::open(sessions, plan, &database.database.name)?;
        let mut scripts: Vec<Box<dyn BufRead>> = vec![Box::new(definitions.dump(&["--create"])?)];
        if at == 0 {
            scripts.push(Box::new(definitions.source.roles(false)?));
        }
        let of_extensions = database.tables.iter().filter(|table| table.table.extension_filter.is_some());
        let named = Vec::from_iter(of_extensions.map(|table| table.has_rows));
        digest = hash(&(digest, database.database.oid, database.copies_large_objects, named));
        for mut script in scripts.into_iter().map(Splitter::new) {
            while let Some(item) = script.next()? {
                if let Item::Statement(statement) = item
                    && is_copied(plan, &statement)
                {
                    digest = hash(&(digest, hex::encode(statement.text)));
                }
            }
        }
    }
    Ok(digest)
}

impl<'a> Definitions<'a> {
    pub fn open(sessions: &Sessions<'a>, plan: &'a Plan<'a>, database: &str) -> anyhow::Result<Self> {
        let source = sessions.server(&sessions.order.source, database)?;
        // The first connection determines the encoding of the dumps.
        source.connect()?;
        Ok(Self { source, plan })
    }

    fn dump(&self, arguments: &[&str]) -> anyhow::Result<impl BufRead + use<>> {
        self.source.dump(&[&SCHEMA_ONLY, arguments].concat())
    }

    fn restore<'t>(&self, target: &'t Target<'t>) -> anyhow::Result<Restore<'t>> {
        Restore::new(target, &importable_name(&self.source.url.database), true)
    }

    /// The owner exists already, and keeps its attributes.
    pub fn copy_roles(&self, target: &Target<'_>) -> anyhow::Result<()> {
        let owner = &target.job.order.owner;
        target.supervisor().execute(format!("GRANT {} TO {} WITH ADMIN OPTION", identifier(owner), target.name))?;
        let is_wanted = |statement: &Statement| {
            is_copied(self.plan, statement)
                && RoleDefinition::parse(statement).is_none_or(|role| role.name != *owner)
                && Membership::parse(statement).is_none_or(|membership| membership.role != "postgres")
        };
        let mut restore = Restore::new(target, &target.job.order.default_database, false)?;
        restore.run_filtered(self.source.roles(false)?, is_wanted).context("could not copy the roles")
    }

    pub fn create_tables(&self, target: &Target<'_>) -> anyhow::Result<()> {
        let script = self.dump(&["--create", "--section=pre-data", "--no-privileges"])?;
        let created = self.restore(target)?.run_filtered(script, |statement| is_copied(self.plan, statement));
        created.context("could not copy the schema")
    }

    pub fn copy_large_objects(&self, target: &Target<'_>) -> anyhow::Result<()> {
        // The data of extensions' tables is excluded too, but a row must never depend on that.
        let script = self.source.dump(&["--data-only", "--blobs", "--exclude-table-data=*.*", "--inserts"])?;
        self.restore(target)?.run_filtered(script, |statement| !statement.starts_with("INSERT"))
    }

    /// Creates indexes, constraints and triggers. Privileges come last, because an owner may have revoked its own.
    pub fn complete(&self, target: &Target<'_>) -> anyhow::Result<()> {
        let script = self.dump(&["--section=post-data", "--no-privileges"])?;
        self.restore(target)?.run_filtered(script, |statement| is_copied(self.plan, statement))?;
        let is_wanted = |statement: &Statement| concerns_privileges(statement) && is_copied(self.plan, statement);
        self.restore(target)?.run_filtered(self.dump(&["--create"])?, is_wanted)
    }
}
