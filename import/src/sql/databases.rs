//! Parses the options of `CREATE DATABASE`, except those of the locale.

use anyhow::{Context, bail};

use super::statement::Statement;
use crate::locale;

/// Options that have no effect on the contents or the behavior of the imported database.
const IGNORED: [&str; 5] = ["tablespace", "strategy", "oid", "collation_version", "location"];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct DatabaseOptions {
    pub owner: Option<String>,
    pub template: Option<String>,
    pub connection_limit: Option<i32>,
    pub is_template: bool,
    pub refuses_connections: bool,
}

impl DatabaseOptions {
    pub fn parse(statement: &Statement) -> anyhow::Result<Self> {
        let mut options = Self::default();
        let mut index = 3 + usize::from(statement.has_at(3, "WITH"));
        while index < statement.tokens.len() {
            let is_limit = statement.has_at(index, "CONNECTION LIMIT");
            let name = if is_limit { "connection_limit".into() } else { statement.value(index) };
            index += 1 + usize::from(is_limit);
            index += usize::from(statement.has_at(index, "="));
            let is_signed = statement.has_at(index, "-") || statement.has_at(index, "+");
            let end = index + 1 + usize::from(is_signed);
            if !statement.has_at(index, "DEFAULT") {
                let value: String = (index..end).map(|at| statement.value(at)).collect();
                options.set(&name, value).with_context(|| format!("invalid option {name} of CREATE DATABASE"))?;
            }
            index = end;
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: String) -> anyhow::Result<()> {
        let boolean = || match value.to_ascii_lowercase().as_str() {
            "true" | "on" | "1" => Ok(true),
            "false" | "off" | "0" => Ok(false),
            _ => bail!("expected true or false"),
        };
        match name {
            _ if value.is_empty() && !locale::OPTIONS.contains(&name) => bail!("it has no value"),
            "owner" => self.owner = Some(value),
            "template" => self.template = Some(value),
            "connection_limit" => self.connection_limit = Some(value.parse()?),
            "is_template" => self.is_template = boolean()?,
            "allow_connections" => self.refuses_connections = !boolean()?,
            _ if IGNORED.contains(&name) || locale::OPTIONS.contains(&name) => {}
            _ => bail!("PostgreSQL has no such option"),
        }
        Ok(())
    }
}
