//! Writes a rules file from the types and names of the columns. It keeps only surrogate keys, booleans and enums.

use std::collections::BTreeSet;

use crate::{
    constraints::misfit,
    rules::Rule,
    schema::{Column, Database, Kind, Table},
};

const HEADER: &str = "\
# These rules were proposed from names and types. Review them, and keep the columns that the application interprets,
# such as states and version numbers. `ogel mask --help` lists the rules.
";
const HARMLESS_SETTINGS: [&str; 2] = ["search_path", "timezone"];
/// Ends cycles of foreign keys.
const MAX_REFERENCES: usize = 20;

/// JSON's string syntax is valid in TOML.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('\x7f', "\\u007f")
}

fn key(name: &str) -> String {
    if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') { name.to_owned() } else { quoted(name) }
}

/// The first database gets the top-level rules.
pub fn rules_file(databases: &[Database]) -> String {
    let mut text = HEADER.to_owned();
    let settings = databases.iter().flat_map(|database| &database.settings);
    let settings: BTreeSet<_> = settings.filter(|name| HARMLESS_SETTINGS.contains(&name.as_str())).collect();
    if !settings.is_empty() {
        text += &format!("settings = {:?}\n", Vec::from_iter(settings));
    }
    for (at, database) in databases.iter().enumerate() {
        let section = format!("databases.{}", key(&database.name));
        text += &if at == 0 { format!("database = {}\n", quoted(&database.name)) } else { format!("\n[{section}]\n") };
        let prefix = if at == 0 { "tables".to_owned() } else { format!("{section}.tables") };
        for table in database.tables.iter().filter(|table| table.kind != 'm' && table.extension_filter.is_none()) {
            let body = table_rules(database, table);
            if table.parents.is_empty() || !body.is_empty() {
                text += &format!("\n[{prefix}.{}]\n{body}", quoted(&table.name));
            }
        }
    }
    text
}

fn table_rules(database: &Database, table: &Table) -> String {
    let parents: Vec<_> = table.parents.iter().filter_map(|oid| database.table(*oid)).collect();
    let is_own = |column: &&Column| parents.iter().all(|parent| parent.column_named(&column.name).is_none());
    let (mut kept, mut masks) = (Vec::new(), String::new());
    for column in table.columns.iter().filter(|column| !column.is_generated).filter(is_own) {
        let name = key(&column.name);
        match propose(database, table, column, 0) {
            Ok(Rule::Keep) => kept.push(quoted(&column.name)),
            Ok(Rule::Constant(value)) => masks += &format!("mask.{name} = {{ constant = {value} }}\n"),
            Ok(rule) => masks += &format!("mask.{name} = \"{}\"\n", rule.label()),
            Err(reason) => masks += &format!("# mask.{name} = \"keep\"  # Decide: {reason}.\n"),
        }
    }
    if kept.is_empty() { masks } else { format!("keep = [{}]\n{masks}", kept.join(", ")) }
}

fn propose(database: &Database, table: &Table, column: &Column, depth: usize) -> Result<Rule, &'static str> {
    let referenced = table.foreign_keys.iter().filter(|_| depth < MAX_REFERENCES).find_map(|key| {
        let (parent, at) = (database.table(key.table)?, key.columns.iter().position(|one| *one == column.number)?);
        Some((parent, parent.column(key.referenced[at])?))
    });
    if let Some((parent, referenced)) = referenced {
        return propose(database, parent, referenced, depth + 1);
    }
    let is_in = |numbers: &[i16]| table.base_columns(numbers).iter().any(|one| one.number == column.number);
    let is_unique = table.unique_keys.iter().any(|key| is_in(&key.columns));
    // Many schemas declare no foreign keys, but name such a column after its table.
    let names_table = |stem: &str| {
        let ends = [format!(".{stem}"), format!(".{stem}s")];
        database.tables.iter().any(|one| ends.iter().any(|end| one.name.ends_with(end)))
    };
    let is_id = column.name == "id" || column.name.strip_suffix("_id").is_some_and(names_table);
    // A random UUID that is not an ID is often a token.
    let is_surrogate = match column.kind {
        Kind::Integer => is_id || column.has_generator,
        kind => kind == Kind::Uuid && is_id,
    };
    if is_surrogate || matches!(column.kind, Kind::Bool | Kind::Enum) {
        return Ok(Rule::Keep);
    }
    if table.partition_key.contains(&column.number) {
        return Err("a partition key can only be kept");
    }
    let zero = match column.type_name.split(' ').next() {
        _ if column.is_array => Some("{}"),
        Some("tsvector") => Some(""),
        Some("interval" | "money") => Some("0"),
        Some("time") => Some("00:00"),
        _ => (column.kind == Kind::Float).then_some("0"),
    };
    let by_type = [Rule::Scramble, Rule::Uuid, Rule::Shift(1), Rule::Json(Default::default()), Rule::Null];
    let candidates =
        by_name(&column.name).into_iter().chain(by_type).chain(zero.map(|text| Rule::Constant(text.into())));
    let mut fitting = candidates.filter(|rule| misfit(column, rule).is_none());
    fitting.find(|rule| !is_unique || rule.is_injective()).ok_or("no built-in rule fits its type and constraints")
}

fn by_name(name: &str) -> Option<Rule> {
    let name = name.to_lowercase().replace('_', "");
    let patterns = [
        ("email emailaddress mail", Rule::Email),
        ("username filename hostname ipaddress macaddress", Rule::Scramble),
        ("firstname givenname", Rule::FirstName),
        ("lastname surname familyname", Rule::LastName),
        ("name author", Rule::Name),
        ("address street", Rule::Address),
        ("bio body comment content description message note notes subject summary text title", Rule::Text),
    ];
    patterns.into_iter().find(|(ends, _)| ends.split(' ').any(|end| name.ends_with(end))).map(|(_, rule)| rule)
}
