//! Finds the changes on the source that replication does not carry (H120).
//!
//! The cutover refuses a changed definition, applies changed roles, and copies a table whose rows were replaced.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};

use super::{
    Migration,
    definitions::{
        self, MEMBERSHIP, PASSWORD,
        compare::{self, Digests},
    },
    legacy, preflight,
    state::Storage,
};
use crate::{
    restore::Restore,
    sql::{array, identifier, literal, roles::Membership, statement::Statement},
    wire,
};

const MAX_SHOWN_CHANGES: usize = 10;

/// The role that a statement of `pg_dumpall` defines. None for the script's settings.
fn defined_role(statement: &Statement) -> Option<String> {
    match statement {
        _ if statement.starts_with_any(&["CREATE ROLE", "ALTER ROLE"]) => Some(statement.value(2)),
        _ if statement.starts_with("COMMENT ON ROLE") => Some(statement.value(3)),
        _ => Membership::parse(statement).map(|membership| membership.member),
    }
}

impl Migration<'_> {
    fn read_definitions(&mut self) -> anyhow::Result<Digests> {
        let version = definitions::catalog_version(&mut self.control)?;
        if self.known_objects.0 != version {
            self.known_objects = (version, compare::digests(self.reader.objects(&mut self.control)?));
        }
        let mut all = compare::digests(self.reader.database(&mut self.control)?);
        all.extend(self.known_objects.1.clone());
        Ok(all)
    }

    fn read_roles(&mut self) -> anyhow::Result<BTreeMap<String, Digests>> {
        let roles = self.reader.roles(&mut self.control)?;
        Ok(roles.into_iter().map(|(role, aspects)| (role, compare::digests(aspects))).collect())
    }

    fn read_storage(&mut self) -> anyhow::Result<BTreeMap<String, Storage>> {
        let rows = self.control.query(&format!(
            "SELECT format('%I.%I', nspname, relname), left(md5(c.oid || ' ' || r.oid || numbers::text), 12),
                 relfilenode, left(md5(versions::text), 12)
             FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
             LEFT JOIN pg_publication_rel r
                 ON prrelid = c.oid AND prpubid = (SELECT oid FROM pg_publication WHERE pubname = '{}'),
             LATERAL (SELECT array_agg(attnum ORDER BY attname) AS numbers,
                          array_agg(xmin::text ORDER BY attname) AS versions
                      FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a
             WHERE relkind = 'r' AND {}",
            self.target.name,
            self.source.is_imported("nspname")
        ))?;
        let published = rows.into_iter().filter(|[name, ..]: &[String; 4]| self.state.published.contains(name));
        Ok(published.map(|[name, identity, file, columns]| (name, Storage { identity, file, columns })).collect())
    }

    /// Must precede the dump of the schema.
    pub(super) fn record_definitions(&mut self) -> anyhow::Result<()> {
        (self.state.definitions, self.state.roles) = (self.read_definitions()?, self.read_roles()?);
        self.state.fingerprint.clear();
        Ok(())
    }

    /// Must precede the snapshot of the copy.
    pub(super) fn record_storage(&mut self) -> anyhow::Result<()> {
        self.state.storage = self.read_storage()?;
        Ok(())
    }

    /// Describes how the source's schema has changed since it was copied.
    pub(super) fn schema_changes(&mut self) -> anyhow::Result<Option<String>> {
        let mut changes = if self.state.fingerprint.is_empty() {
            let now = self.read_definitions()?;
            compare::changes(&self.state.definitions, &now)
        } else {
            compare::changes(&self.state.fingerprint, &legacy::fingerprint(self.source, &mut self.control)?)
        };
        if changes.is_empty() && !self.state.fingerprint.is_empty() {
            self.record_definitions()?;
            self.record_storage()?;
            self.state.save(self.target)?;
        }
        changes.truncate(MAX_SHOWN_CHANGES);
        Ok((!changes.is_empty()).then(|| {
            let changes = changes.join(", ");
            format!("the source's schema has changed ({changes}); hint: undo the change, or abort the import")
        }))
    }

    /// Stops replicating the tables that were dropped and created again, swapped, or rewritten by `ALTER TABLE`.
    pub(super) fn exclude_replaced_tables(&mut self) -> anyhow::Result<()> {
        let mut now = self.read_storage()?;
        now.retain(|name, storage| self.state.storage.get(name).is_some_and(|old| storage.replaces(old)));
        let reason = "the cutover copies this table, because it was replaced or rewritten on the source";
        self.exclude_tables(&now.into_keys().collect::<Vec<_>>(), reason)
    }

    /// Leaves published tables to the cutover.
    pub(super) fn exclude_tables(&mut self, tables: &[String], reason: &str) -> anyhow::Result<()> {
        if tables.is_empty() {
            return Ok(());
        }
        for table in tables {
            self.state.published.remove(table);
            self.report.note(reason, table);
        }
        self.state.save(self.target)?;
        // A change that does not fit the old rows makes the apply worker restart, and it then skips these tables.
        let unsubscribe = format!(
            "DELETE FROM pg_subscription_rel WHERE srsubid = (SELECT oid FROM pg_subscription WHERE subname = '{}')
             AND srrelid IN (SELECT to_regclass(unnest({})))",
            self.target.name,
            array(tables)
        );
        self.target.supervisor_in(&self.state.database)?.execute(unsubscribe)?;
        self.postpone_foreign_keys()
    }

    fn changed_roles(&self, now: &BTreeMap<String, Digests>) -> BTreeSet<String> {
        let before = &self.state.roles;
        before.keys().chain(now.keys()).filter(|role| before.get(*role) != now.get(*role)).cloned().collect()
    }

    pub(super) fn check_roles(&mut self) -> anyhow::Result<()> {
        let now = self.read_roles()?;
        let changed = Vec::from_iter(self.changed_roles(&now));
        ensure!(
            changed.is_empty(),
            "role {} has just changed on the source; hint: repeat the cutover",
            changed.join(", ")
        );
        Ok(())
    }

    /// Gives the target the source's current roles.
    pub(super) fn apply_role_changes(&mut self) -> anyhow::Result<()> {
        let now = self.read_roles()?;
        let changed = self.changed_roles(&now);
        if changed.is_empty() {
            return Ok(());
        }
        for role in &changed {
            self.reset_role(role, now.get(role)).with_context(|| format!("could not change role {role}"))?;
            self.report.note("this role was created, changed or dropped on the source during the import", role);
        }
        let script = self.source.roles(preflight::can_read_passwords(&mut self.control)?)?;
        let is_changed = |statement: &Statement| defined_role(statement).is_none_or(|role| changed.contains(&role));
        let mut restore = Restore::new(self.target, &self.state.database, false)?;
        restore.run_filtered(script, is_changed).context("could not import the changed roles")?;
        self.state.roles = now;
        self.state.save(self.target)
    }

    /// Removes what the statements of `pg_dumpall` would not replace. `now` is none if the role was dropped.
    fn reset_role(&self, name: &str, now: Option<&Digests>) -> anyhow::Result<()> {
        let Some(before) = self.state.roles.get(name) else { return Ok(()) };
        let (target, role) = (self.target, identifier(name));
        let is_imported = target.has_imported(name)?;
        for granted in before.keys().filter_map(|aspect| aspect.strip_prefix(MEMBERSHIP)) {
            // The target's own memberships stay, and the owner is a member of every imported role.
            if (is_imported || target.has_imported(granted)?) && name != target.job.order.owner {
                target.supervisor().execute_generated(&format!(
                    "SELECT format('REVOKE %s FROM %s GRANTED BY %s CASCADE', roleid::regrole, member::regrole,
                         grantor::regrole)
                     FROM pg_auth_members WHERE pg_get_userbyid(roleid) = {} AND pg_get_userbyid(member) = {}",
                    literal(granted),
                    literal(name)
                ))?;
            }
        }
        if !is_imported {
            return Ok(());
        }
        let keeps_password = now.is_some_and(|now| now.get(PASSWORD) == before.get(PASSWORD));
        let password = if keeps_password { "" } else { "PASSWORD NULL" };
        target.supervisor().execute(format!(
            "ALTER ROLE {role} NOLOGIN CONNECTION LIMIT -1 {password}; ALTER ROLE {role} RESET ALL;
             COMMENT ON ROLE {role} IS NULL"
        ))?;
        if now.is_some() {
            return Ok(());
        }
        let dropped = target.supervisor().execute(format!("DROP ROLE {role}"));
        match dropped {
            Err(error) if wire::refusal(&error).is_some() => {
                self.report.leave_out("the role was dropped on the source, but is in use and was only locked", name);
                Ok(())
            }
            dropped => dropped.map(drop),
        }
    }
}
