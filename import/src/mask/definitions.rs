//! Copies roles and schemas without credentials, settings and statistics (M4, M5, M14).

use std::{collections::BTreeMap, io::BufRead};

use anyhow::Context;
use masking::{credentials::has_password, plan::Plan, record::hash};
use ogel_api::roles::SESSION_ROLE;
use ogel_import_api::{job::EXTENSION_GRANTS, masking_job::READER};

use super::sessions::Sessions;
use crate::{
    restore::{Restore, concerns_privileges},
    server::source::Source,
    sql::{
        identifier, literal,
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

/// TimescaleDB's triggers refuse writes to a table that is no longer a hypertable.
fn creates_hypertable_trigger(statement: &Statement) -> bool {
    statement.starts_with("CREATE TRIGGER")
        && ["ts_insert_blocker", "ts_cagg_invalidation_trigger"].contains(&statement.value(2).as_str())
}

fn names_temporary_role(statement: &Statement) -> bool {
    let is_temporary = |name: String| name == READER || name.starts_with(SESSION_ROLE);
    statement.starts_with_any(&["CREATE ROLE", "ALTER ROLE", "GRANT"])
        && (0..statement.tokens.len()).any(|at| is_temporary(statement.value(at)))
}

/// The definitions of one database.
pub struct Definitions<'a> {
    source: Source<'a>,
    plan: &'a Plan<'a>,
    /// The grants with which OgelBase has opened extensions to owners. It repeats them on the target.
    own_grants: Vec<String>,
}

pub struct Survey {
    /// Equal digests mean that a full copy would create the same objects, and mask with the same functions (M9).
    pub digest: String,
    /// The names of the definitions that contain a password, by their digest.
    pub credentials: BTreeMap<String, String>,
}

/// The name in a comment such as `Name: f(integer); Type: FUNCTION; Schema: public; Owner: app`.
fn dumped_name(comment: &str) -> Option<String> {
    let (name, rest) = comment.strip_prefix("Name: ")?.rsplit_once("; Type: ")?;
    let (name, schema) = (name.split('(').next()?, rest.split_once("; Schema: ")?.1.split("; Owner: ").next()?);
    Some(if schema == "-" { name.to_owned() } else { format!("{schema}.{name}") })
}

pub fn survey(sessions: &Sessions<'_>, plan: &Plan<'_>) -> anyhow::Result<Survey> {
    let (mut digest, mut credentials) = (sessions.masker().fingerprint(), BTreeMap::new());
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
            let mut object = "roles".to_owned();
            while let Some(item) = script.next()? {
                match item {
                    Item::Comment(comment) => object = dumped_name(&comment).unwrap_or(object),
                    Item::Statement(statement) if definitions.is_copied(&statement) => {
                        let own = hash(&hex::encode(&statement.text));
                        if has_password(&statement.text) {
                            credentials.insert(own.clone(), format!("{}/{object}", database.database.name));
                        }
                        digest = hash(&(digest, own));
                    }
                    _ => {}
                }
            }
        }
    }
    Ok(Survey { digest, credentials })
}

impl<'a> Definitions<'a> {
    pub fn open(sessions: &Sessions<'a>, plan: &'a Plan<'a>, database: &str) -> anyhow::Result<Self> {
        let source = sessions.server(&sessions.order.source, database)?;
        // The first connection determines the encoding of the dumps.
        let (mut session, mut own_grants) = (source.connect()?, Vec::new());
        for name in
            sessions.order.privileged_extensions.iter().chain(plan.rules.iter().flat_map(|one| &one.omit_extensions))
        {
            own_grants.extend(session.column(&EXTENSION_GRANTS.replace("{name}", &literal(name)))?);
        }
        Ok(Self { source, plan, own_grants })
    }

    fn is_copied(&self, statement: &Statement) -> bool {
        // Every project has these privileges, and every extension brings its comment.
        let is_built_in = statement.starts_with("GRANT SET ON PARAMETER") && statement.contains("TO pg_checkpoint")
            || statement.starts_with("COMMENT ON EXTENSION")
            || self.own_grants.iter().any(|grant| statement.text.trim_ascii().eq_ignore_ascii_case(grant.as_bytes()));
        let is_unnamed_setting = setting(statement).is_some_and(|name| !self.plan.settings.contains(&name));
        let is_omitted = statement.starts_with("CREATE EXTENSION IF NOT EXISTS")
            && self.plan.rules.is_some_and(|rules| rules.omit_extensions.contains(&statement.value(5)));
        !(is_built_in
            || is_unnamed_setting
            || is_omitted
            || statement.starts_with("CREATE USER MAPPING")
            || creates_hypertable_trigger(statement)
            || names_temporary_role(statement))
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
            self.is_copied(statement)
                && RoleDefinition::parse(statement).is_none_or(|role| role.name != *owner)
                && Membership::parse(statement).is_none_or(|membership| membership.role != "postgres")
        };
        let mut restore = Restore::new(target, &target.job.order.default_database, false)?;
        restore.run_filtered(self.source.roles(false)?, is_wanted).context("could not copy the roles")
    }

    pub fn create_tables(&self, target: &Target<'_>) -> anyhow::Result<()> {
        let script = self.dump(&["--create", "--section=pre-data", "--no-privileges"])?;
        let created = self.restore(target)?.run_filtered(script, |statement| self.is_copied(statement));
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
        self.restore(target)?.run_filtered(script, |statement| self.is_copied(statement))?;
        let is_wanted = |statement: &Statement| concerns_privileges(statement) && self.is_copied(statement);
        self.restore(target)?.run_filtered(self.dump(&["--create"])?, is_wanted)
    }
}
