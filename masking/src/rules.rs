//! Parses the rules file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Value;

use crate::schema::{Database, Table};

pub(crate) const DEFAULT_SHIFT_DAYS: u16 = 30;
const SYNTAX: &str = "use keep, null, email, name, first_name, last_name, address, text, scramble, uuid, shift, \
    shift_alone, json, { constant = VALUE }, { shift = DAYS }, { round = STEP }, { password = TEXT }, \
    { json = { PATH = RULE } } or { sql = EXPRESSION }";
/// bcrypt ignores the rest.
const MAX_PASSWORD_BYTES: usize = 72;

/// What replaces the values of a column, or of a path within JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Value")]
pub enum Rule {
    Keep,
    Null,
    Constant(serde_json::Value),
    Email,
    Name,
    FirstName,
    LastName,
    Address,
    Text,
    Scramble,
    Uuid,
    /// The maximum number of days.
    Shift(u16),
    /// Like `Shift`, but independent of the other dates of the row.
    ShiftAlone(u16),
    Round(f64),
    /// The test password.
    Password(String),
    Json(JsonRules),
    Sql(String),
}

/// The rules at and below one path.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct JsonRules {
    pub own: Option<Box<Rule>>,
    /// By key, or by `*` for all other keys.
    pub children: BTreeMap<String, JsonRules>,
}

impl JsonRules {
    fn parse(paths: toml::Table) -> Result<Self, String> {
        let mut root = Self::default();
        for (path, rule) in paths {
            let rule = Rule::try_from(rule).map_err(|error| format!("JSON path {path:?}: {error}"))?;
            if matches!(rule, Rule::Json(_) | Rule::Sql(_)) {
                return Err(format!("the rule {} cannot apply to the JSON path {path:?}", rule.label()));
            }
            if path.split('.').any(|key| key.is_empty() || key == "$" || key.ends_with(']')) {
                return Err(format!(
                    "invalid JSON path {path:?}; hint: join keys with dots, and omit array subscripts"
                ));
            }
            let node = path.split('.').fold(&mut root, |node, key| node.children.entry(key.into()).or_default());
            node.own = Some(Box::new(rule));
        }
        Ok(root)
    }
}

impl TryFrom<Value> for Rule {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        use Rule::*;
        let entry = match value {
            Value::String(name) => {
                let plain = [Keep, Null, Email, Name, FirstName, LastName, Address, Text, Scramble, Uuid];
                let shifts = [Shift(DEFAULT_SHIFT_DAYS), ShiftAlone(DEFAULT_SHIFT_DAYS)];
                let mut all = plain.into_iter().chain(shifts).chain([Json(JsonRules::default())]);
                return all.find(|rule| rule.label() == name).ok_or(format!("unknown rule {name:?}; hint: {SYNTAX}"));
            }
            Value::Table(table) if table.len() == 1 => table.into_iter().next(),
            _ => None,
        };
        let (name, argument) = entry.ok_or(format!("invalid rule; hint: {SYNTAX}"))?;
        Ok(match (name.as_str(), argument) {
            ("constant", Value::String(text)) => Constant(text.into()),
            ("constant", Value::Integer(number)) => Constant(number.into()),
            ("constant", Value::Float(number)) if number.is_finite() => Constant(number.into()),
            ("constant", Value::Boolean(value)) => Constant(value.into()),
            ("constant", Value::Datetime(time)) => Constant(time.to_string().into()),
            ("shift", Value::Integer(days @ 1..=30_000)) => Shift(days as u16),
            ("shift_alone", Value::Integer(days @ 1..=30_000)) => ShiftAlone(days as u16),
            ("password", Value::String(text)) if (1..=MAX_PASSWORD_BYTES).contains(&text.len()) => Password(text),
            ("round", Value::Integer(step @ 1..)) => Round(step as f64),
            ("round", Value::Float(step)) if step > 0.0 && step.is_finite() => Round(step),
            ("json", Value::Table(paths)) => Json(JsonRules::parse(paths)?),
            ("sql", Value::String(expression)) => Sql(expression),
            _ => return Err(format!("invalid rule or argument for {name:?}; hint: {SYNTAX}")),
        })
    }
}

impl Rule {
    /// The name without the argument, which can quote values of the source (M6).
    pub fn label(&self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Null => "null",
            Self::Constant(_) => "constant",
            Self::Email => "email",
            Self::Name => "name",
            Self::FirstName => "first_name",
            Self::LastName => "last_name",
            Self::Address => "address",
            Self::Text => "text",
            Self::Scramble => "scramble",
            Self::Uuid => "uuid",
            Self::Shift(_) => "shift",
            Self::ShiftAlone(_) => "shift_alone",
            Self::Password(_) => "password",
            Self::Round(_) => "round",
            Self::Json(_) => "json",
            Self::Sql(_) => "sql",
        }
    }

    /// Whether different values remain different.
    pub fn is_injective(&self) -> bool {
        matches!(self, Self::Keep | Self::Email | Self::Scramble | Self::Uuid)
    }

    /// Whether the rule needs the key, and is therefore applied outside PostgreSQL (M2).
    pub fn is_keyed(&self) -> bool {
        !matches!(self, Self::Keep | Self::Null | Self::Constant(_) | Self::Round(_) | Self::Sql(_))
    }

    /// Whether the result can contain or approximate the original value.
    pub fn reveals(&self) -> bool {
        match self {
            Self::Json(paths) => !paths.children.is_empty(),
            _ => matches!(self, Self::Keep | Self::Shift(_) | Self::ShiftAlone(_) | Self::Round(_) | Self::Sql(_)),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rows {
    All,
    None,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TableRules {
    pub rows: Option<Rows>,
    pub keep: Vec<String>,
    pub mask: BTreeMap<String, Rule>,
    /// Columns with the same name here share their mapping, also across databases.
    pub domain: BTreeMap<String, String>,
    /// The `SCHEMA.TABLE.COLUMN` that a column references without a foreign key.
    pub references: BTreeMap<String, String>,
    /// A condition for the rows that are not copied.
    pub omit_where: Option<String>,
    /// A condition for the rows that are copied without masking.
    pub keep_where: Option<String>,
    /// Accepts that a hypertable becomes an ordinary table.
    pub as_plain_table: bool,
}

impl TableRules {
    pub fn of(&self, column: &str) -> Option<&Rule> {
        self.mask.get(column).or_else(|| self.keep.iter().any(|kept| kept == column).then_some(&Rule::Keep))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseRules {
    pub skip: bool,
    pub large_objects: bool,
    /// By `SCHEMA.TABLE`, without quotes.
    pub tables: BTreeMap<String, TableRules>,
}

impl DatabaseRules {
    /// The entries of a table's ancestors from the top, followed by its own.
    pub fn entries<'a>(&'a self, database: &'a Database, table: &'a Table) -> impl Iterator<Item = &'a TableRules> {
        database.lineage(table).into_iter().filter_map(|one| self.tables.get(&one.name))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rules {
    version: Option<u8>,
    /// The database of the top-level rules.
    database: Option<String>,
    large_objects: bool,
    tables: BTreeMap<String, TableRules>,
    /// The settings of roles and databases that are copied.
    pub settings: Vec<String>,
    /// The extensions that the masked project does not get.
    pub omit_extensions: Vec<String>,
    /// Includes the top-level rules after parsing.
    pub databases: BTreeMap<String, DatabaseRules>,
}

impl Rules {
    /// Whether only the columns that must stay equal share a mapping (M12).
    pub fn has_own_mappings(&self) -> bool {
        self.version == Some(2)
    }

    /// The top-level rules apply to `first_database`, unless the file names another one.
    pub fn parse(text: &str, first_database: &str) -> Result<Self, String> {
        let mut rules: Self = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            format!("line {} of the rules: {}", before.matches('\n').count() + 1, error.message())
        })?;
        if let Some(version) = rules.version.filter(|version| !(1..=2).contains(version)) {
            return Err(format!("version {version} of the rules is not supported; hint: write version = 2"));
        }
        let name = rules.database.take().unwrap_or_else(|| first_database.to_owned());
        let (large_objects, tables) = (rules.large_objects, std::mem::take(&mut rules.tables));
        if rules.databases.contains_key(&name) && (large_objects || !tables.is_empty()) {
            return Err(format!("database {name} has rules both at the top level and in [databases]"));
        }
        rules.databases.entry(name).or_insert(DatabaseRules { skip: false, large_objects, tables });
        for (table, entry) in rules.databases.values().flat_map(|database| &database.tables) {
            if !table.contains('.') {
                return Err(format!("table {table} has no schema; hint: write [tables.\"public.{table}\"]"));
            }
            if !entry.domain.is_empty() && !rules.has_own_mappings() {
                return Err(format!("the domains of {table} have no effect; hint: add version = 2 as the first line"));
            }
            if entry.rows == Some(Rows::None) && (entry.omit_where.is_some() || entry.keep_where.is_some()) {
                return Err(format!(
                    "table {table} has both rows = \"none\" and a condition; hint: remove one of them"
                ));
            }
            if let Some(column) = entry.keep.iter().find(|column| entry.mask.contains_key(*column)) {
                return Err(format!("column {table}.{column} is both kept and masked"));
            }
        }
        Ok(rules)
    }
}
