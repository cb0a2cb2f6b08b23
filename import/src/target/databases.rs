//! Creates the target's databases with the source's encoding and locale.

use anyhow::{bail, ensure};

use super::Target;
use crate::{
    locale::Locale,
    sql::{identifier, literal},
    wire,
};

const HAS_OBJECTS: &str = "
    SELECT FROM pg_class WHERE oid >= 16384 UNION ALL SELECT FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT FROM pg_type WHERE oid >= 16384 UNION ALL SELECT FROM pg_namespace WHERE oid >= 16384
    AND nspname !~ '^pg_' UNION ALL SELECT FROM pg_largeobject_metadata";

/// The name under which a source's database is created. The built-in databases are reserved for the supervisor.
pub fn importable_name(name: &str) -> String {
    if ["postgres", "template0", "template1"].contains(&name) { format!("{name}_imported") } else { name.to_owned() }
}

impl Target<'_> {
    fn has_database(&self, name: &str, condition: &str) -> anyhow::Result<bool> {
        let query = format!("SELECT FROM pg_database WHERE datname = {}::name AND {condition}", literal(name));
        self.supervisor().exists(&query)
    }

    pub fn database_exists(&self, name: &str) -> anyhow::Result<bool> {
        self.has_database(name, "true")
    }

    /// Whether a database can be created under this name without losing anything.
    pub fn is_vacant(&self, name: &str) -> anyhow::Result<bool> {
        Ok(!self.database_exists(name)?
            || self.has_database(name, "oid >= 16384 AND NOT datistemplate AND datallowconn")?
                && !self.supervisor_in(name)?.exists(HAS_OBJECTS)?)
    }

    pub fn drop_database(&self, name: &str) -> anyhow::Result<()> {
        if self.has_database(name, "oid >= 16384")? {
            self.supervisor().execute(format!("DROP DATABASE {} WITH (FORCE)", identifier(name)))?;
        }
        Ok(())
    }

    /// Creates a database, or replaces an empty one.
    pub fn create_database(&self, name: &str, locale: &Locale) -> anyhow::Result<()> {
        ensure!(
            self.is_vacant(name)?,
            "database {name:?} already exists in the target and is not empty; hint: import into a new project"
        );
        self.drop_database(name)?;
        let (database, owner) = (identifier(name), identifier(&self.acting_owner));
        let mut first_error = None;
        let chosen = self.job.order.options.locale.as_deref();
        // By default, ICU accepts an unknown language. That is right only for a locale that the source has accepted.
        let level = if chosen.is_some() { "error" } else { "warning" };
        self.supervisor().execute(format!("SET icu_validation_level = {level}"))?;
        for candidate in chosen.map_or_else(|| locale.candidates(), |name| locale.candidates_named(name)) {
            let sql = format!("CREATE DATABASE {database} OWNER {owner} TEMPLATE template0{}", candidate.sql());
            match self.supervisor().execute(sql) {
                Err(error) if wire::refusal(&error).is_some() => first_error = first_error.or(Some(error)),
                Err(error) => return Err(error),
                Ok(_) => {
                    if let Some(error) = first_error {
                        self.report.note(&format!("{error}; {}", candidate.effects()), name);
                    }
                    return Ok(());
                }
            }
        }
        bail!(first_error.expect("there are candidates").context(format!("could not create database {name:?}")))
    }

    /// Prepares a database that a dump fills without creating it. Such a dump names no locale.
    pub fn choose_locale(&self, name: &str) -> anyhow::Result<()> {
        let is_vacant = self.is_vacant(name)?;
        if self.job.order.options.locale.is_some() {
            ensure!(
                is_vacant,
                "cannot change the locale of database {name:?}, which is not empty or is built in; hint: specify a new \
                 database with --database, or omit --locale"
            );
            return self.create_database(name, &Locale::default());
        }
        let [locale] = self.supervisor().row(&format!(
            "SELECT coalesce(datlocale, datcollate) FROM pg_database WHERE datname IN ({}, 'template0')
             ORDER BY datname = 'template0' LIMIT 1",
            literal(name)
        ))?;
        let reason = format!(
            "the dump names no locale, so text sorts by {locale}, which can differ from the source; hint: import \
             {} with --locale",
            if is_vacant { "again" } else { "into a new database" }
        );
        self.report.note(&reason, name);
        Ok(())
    }

    /// Whether the import has already written to a database.
    pub fn has_opened(&self, name: &str) -> bool {
        self.report.status().progress.databases.iter().any(|known| known == name)
    }

    /// Lets the import role create objects in a database, which is created if necessary.
    pub fn open_database(&self, name: &str) -> anyhow::Result<()> {
        if !self.database_exists(name)? {
            self.create_database(name, &Locale::default())?;
        }
        let is_allowed = format!("oid >= 16384 OR datname = {}", literal(&self.job.order.default_database));
        ensure!(
            self.has_database(name, &format!("({is_allowed})"))?,
            "cannot import into the built-in database {name:?}"
        );
        if !self.has_database(name, &format!("pg_has_role({}, datdba, 'USAGE')", literal(&self.name)))? {
            self.set_database_owner(name, &self.name)?;
        }
        self.report.change(|status| {
            if !status.progress.databases.iter().any(|known| known == name) {
                status.progress.databases.push(name.to_owned());
            }
        });
        Ok(())
    }

    /// Changes the owner to a role of which the import role is a member. Returns false for any other role.
    pub fn set_database_owner(&self, name: &str, owner: &str) -> anyhow::Result<bool> {
        let mut supervisor = self.supervisor();
        let is_member = supervisor.exists(&format!(
            "SELECT FROM pg_roles WHERE rolname = {}::name AND oid >= 16384 AND pg_has_role({}, oid, 'USAGE')",
            literal(owner),
            literal(&self.name)
        ))?;
        if is_member {
            supervisor.execute(format!("ALTER DATABASE {} OWNER TO {}", identifier(name), identifier(owner)))?;
        }
        Ok(is_member)
    }
}
