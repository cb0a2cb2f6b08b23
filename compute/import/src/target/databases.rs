//! Creates the target's databases with the source's encoding and locale.

use anyhow::{bail, ensure};

use super::Target;
use crate::{
    sql::{identifier, literal, statement::Statement},
    wire,
};

const LOCALE_OPTIONS: [&str; 8] =
    ["encoding", "locale_provider", "locale", "lc_collate", "lc_ctype", "icu_locale", "icu_rules", "builtin_locale"];
const HAS_OBJECTS: &str = "
    SELECT FROM pg_class WHERE oid >= 16384 UNION ALL SELECT FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT FROM pg_type WHERE oid >= 16384 UNION ALL SELECT FROM pg_namespace WHERE oid >= 16384
    AND nspname !~ '^pg_' UNION ALL SELECT FROM pg_largeobject_metadata";

/// The options of `CREATE DATABASE` that determine the encoding and the sort order.
#[derive(Debug, Clone, Default)]
pub struct Locale(Vec<(&'static str, String)>);

impl Locale {
    pub fn parse(statement: &Statement) -> Self {
        let value = |index: usize| statement.value(index + if statement.has_at(index + 1, "=") { 2 } else { 1 });
        let option = |name| Some((name, value((3..statement.tokens.len()).find(|at| statement.has_at(*at, name))?)));
        Self(LOCALE_OPTIONS.into_iter().filter_map(option).collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(option, _)| *option == name).map(|(_, value)| value.as_str())
    }

    fn sql(&self) -> String {
        self.0.iter().map(|(name, value)| format!(" {name} {}", literal(value))).collect()
    }

    /// The locale itself, followed by substitutes for a host that does not have it.
    fn candidates(&self) -> Vec<Self> {
        let name = ["icu_locale", "lc_collate", "locale"].into_iter().find_map(|option| self.get(option));
        let language = name.and_then(|name| name.split('.').next()).unwrap_or("und").replace('_', "-");
        let with = |options: &[(&'static str, &str)]| {
            let encoding = ("encoding", self.get("encoding").unwrap_or("UTF8"));
            Self([encoding].iter().chain(options).map(|(name, value)| (*name, (*value).to_owned())).collect())
        };
        let icu = with(&[("locale_provider", "icu"), ("icu_locale", &language), ("locale", "C")]);
        let plain = with(&[("locale_provider", "libc"), ("locale", "C")]);
        // Before version 15, dumps name no provider, and that of the target's template is not libc.
        let mut exact = self.clone();
        if name.is_some() && self.get("locale_provider").is_none() {
            exact.0.push(("locale_provider", "libc".into()));
        }
        vec![exact, icu, plain]
    }
}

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
        for candidate in locale.candidates() {
            let sql = format!("CREATE DATABASE {database} OWNER {owner} TEMPLATE template0{}", candidate.sql());
            match self.supervisor().execute(sql) {
                Err(error) if wire::refusal(&error).is_some() => first_error = first_error.or(Some(error)),
                Err(error) => return Err(error),
                Ok(_) => {
                    if let Some(error) = first_error {
                        let used =
                            candidate.get("icu_locale").map_or("the locale C".into(), |icu| format!("ICU {icu}"));
                        self.report
                            .note(&format!("{error}; {used} is used instead, so the sort order can differ"), name);
                    }
                    return Ok(());
                }
            }
        }
        bail!(first_error.expect("there are candidates").context(format!("could not create database {name:?}")))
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
