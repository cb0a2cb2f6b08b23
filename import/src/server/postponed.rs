//! Runs the post-data section of the source's dump. Statements that would obstruct the copy or replication are
//! postponed.

use anyhow::Context;

use super::{Migration, publication};
use crate::{
    sql::{
        array, literal,
        split::{Item, Splitter},
        statement::Statement,
    },
    wire,
};

const FOREIGN_KEY_VIOLATION: &str = "23503";

/// Old rows may violate such a constraint, and so could not be copied while it exists.
fn adds_unvalidated_check(statement: &Statement) -> bool {
    statement.starts_with_any(&["ALTER TABLE", "ALTER DOMAIN"])
        && statement.has_at(statement.tokens.len().saturating_sub(2), "NOT VALID")
}

/// The table of `ALTER TABLE`, without quotes, because the server and `pg_dump` can quote different keywords.
fn altered_table(sql: &str) -> Option<String> {
    let Ok(Some(Item::Statement(statement))) = Splitter::new(sql.as_bytes()).next() else { return None };
    let at = 2 + usize::from(statement.has_at(2, "ONLY"));
    statement.starts_with("ALTER TABLE").then(|| statement.qualified_name(at).replace('"', ""))
}

impl Migration<'_> {
    pub(super) fn create_indexes(&mut self) -> anyhow::Result<()> {
        self.report.step("creating indexes", 0);
        let mut restore = self.restore()?;
        restore.is_repeated = true;
        let (state, name) = (&mut self.state, &self.target.name);
        (state.foreign_keys, state.refreshes, state.final_statements) = Default::default();
        let is_ours =
            |statement: &Statement| statement.find("PUBLICATION").is_some_and(|at| statement.value(at + 1) == *name);
        let filter = |statement: &Statement| {
            let postponed = match statement {
                _ if statement.adds_foreign_key() => &mut state.foreign_keys,
                _ if statement.starts_with("REFRESH") => &mut state.refreshes,
                // Triggers that always fire would run a second time for replicated rows.
                _ if statement.enables_on_replica()
                    || adds_unvalidated_check(statement)
                    || statement.starts_with("COMMENT ON CONSTRAINT") =>
                {
                    &mut state.final_statements
                }
                _ => return !is_ours(statement),
            };
            postponed.push(String::from_utf8_lossy(&statement.text).into_owned());
            false
        };
        restore.run_filtered(self.source.dump(&["--section=post-data", "--no-privileges", "--no-blobs"])?, filter)
    }

    /// The apply worker has an empty `search_path`, but the functions of constraints, generated columns and indexes
    /// often use unqualified names. They get the source's path until the cutover.
    pub(super) fn set_function_paths(&mut self) -> anyhow::Result<()> {
        let functions = self.control.query(&format!(
            "SELECT p.oid::regprocedure,
                 concat_ws(', ', (SELECT nullif(reset_val, '') FROM pg_settings WHERE name = 'search_path'),
                     quote_ident(nspname))
             FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang
             WHERE lanpltrusted AND prokind = 'f' AND {}
                 AND NOT EXISTS (SELECT FROM unnest(proconfig) AS setting WHERE setting LIKE 'search_path=%')
                 AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')
                 AND EXISTS (SELECT FROM pg_depend WHERE refclassid = p.tableoid AND refobjid = p.oid
                     AND classid = ANY ('{{pg_constraint,pg_attrdef,pg_class,pg_operator,pg_proc}}'::regclass[]))",
            self.source.is_imported("nspname")
        ))?;
        let mut session = self.session()?;
        for [function, path] in functions {
            let set = format!(
                "SELECT pg_catalog.set_config('search_path', {}, true);
                 ALTER FUNCTION {function} SET search_path FROM CURRENT",
                literal(&path)
            );
            match session.execute(set) {
                // The function was left out.
                Err(error) if wire::has_code(&error, &["42883", "42704"]) => continue,
                done => done.with_context(|| format!("could not set the search_path of {function}"))?,
            };
            self.state.final_statements.push(format!("ALTER FUNCTION {function} RESET search_path;"));
        }
        Ok(())
    }

    /// Validates foreign keys before the pause where that is possible.
    ///
    /// A replicated `TRUNCATE` names only published tables, and fails if another table refers to one of them. The keys
    /// of other tables therefore wait for the cutover. That includes partitioned tables, but their partitions get the
    /// key now, and PostgreSQL later attaches it without another scan.
    pub(super) fn add_published_foreign_keys(&mut self) -> anyhow::Result<()> {
        self.report.step("creating foreign keys", 0);
        let mut restore = self.restore()?;
        restore.is_repeated = true;
        // A key that refers to a table which is still empty is retried at the cutover.
        let mut add = |statement: &str| match restore.run_saved(statement) {
            Err(error) if wire::has_code(&error, &[FOREIGN_KEY_VIOLATION]) => Ok(false),
            done => done.map(|()| true),
        };
        let published: Vec<_> = self.state.published.iter().map(|name| name.replace('"', "")).collect();
        let mut remaining = Vec::new();
        for statement in &self.state.foreign_keys {
            if !altered_table(statement).is_some_and(|table| published.contains(&table)) || !add(statement)? {
                remaining.push(statement.clone());
            }
        }
        self.state.foreign_keys = remaining;
        for [table, constraint] in self.control.query(
            "SELECT k.conrelid::regclass, format('%I %s', k.conname, pg_get_constraintdef(k.oid))
             FROM pg_constraint k JOIN pg_constraint parent ON parent.oid = k.conparentid
             WHERE k.contype = 'f' AND parent.conrelid <> k.conrelid",
        )? {
            if self.state.published.contains(&table) {
                add(&format!("ALTER TABLE ONLY {table} ADD CONSTRAINT {constraint};"))?;
            }
        }
        Ok(())
    }

    /// Drops the keys of the tables that are not replicated, or no longer, until the next cutover.
    pub(super) fn postpone_foreign_keys(&mut self) -> anyhow::Result<()> {
        let mut supervisor = self.target.supervisor_in(&self.state.database)?;
        let keys = supervisor.query::<3>(&format!(
            "WITH published AS (SELECT unnest({})::regclass AS relid)
             SELECT conrelid::regclass, quote_ident(conname), pg_get_constraintdef(oid) FROM pg_constraint
             WHERE contype = 'f' AND conparentid = 0 AND conrelid NOT IN (TABLE published)
                 AND confrelid IN (TABLE published UNION SELECT pg_partition_ancestors(relid) FROM published)",
            array(&self.state.published)
        ))?;
        if keys.is_empty() {
            return Ok(());
        }
        let add = |[table, name, key]: &[String; 3]| format!("ALTER TABLE {table} ADD CONSTRAINT {name} {key};");
        self.state.foreign_keys.extend(keys.iter().map(add));
        self.state.save(self.target)?;
        keys.iter().try_for_each(|[table, name, _]| {
            publication::execute_briefly(&mut supervisor, &format!("ALTER TABLE {table} DROP CONSTRAINT {name}"))
        })
    }

    pub(super) fn add_remaining_foreign_keys(&mut self) -> anyhow::Result<()> {
        self.report.step("creating foreign keys", 0);
        let mut restore = self.restore()?;
        restore.is_repeated = true;
        self.state.foreign_keys.iter().try_for_each(|statement| restore.run_saved(statement))
    }
}
