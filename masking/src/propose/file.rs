//! Writes a proposal as TOML. It contains only names and literals of the schema, never a value of a row.

use std::collections::BTreeSet;

use super::{Choice, Proposal, Sample};
use crate::{
    rules::{DEFAULT_SHIFT_DAYS, Rule},
    schema::{Database, Table},
};

const HEADER: &str = "\
# These rules were proposed from names, types, constraints and a sample of the rows. Read every `keep`: it copies the
# originals. IDs, booleans and enums are kept, and can be personal data too. \"Review\" explains a doubtful rule, and
# \"Decide\" marks a column that still needs one. `ogel mask --help` lists the rules.
version = 2
";
const HARMLESS_SETTINGS: [&str; 2] = ["search_path", "timezone"];

/// JSON's string syntax is valid in TOML.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('\x7f', "\\u007f")
}

fn key(name: &str) -> String {
    if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') { name.to_owned() } else { quoted(name) }
}

fn rule_text(rule: &Rule) -> String {
    match rule {
        Rule::Constant(value) => {
            format!("{{ constant = {} }}", value.as_str().map_or_else(|| value.to_string(), quoted))
        }
        Rule::Sql(text) | Rule::Password(text) => format!("{{ {} = {} }}", rule.label(), quoted(text)),
        Rule::Shift(days) if *days != DEFAULT_SHIFT_DAYS => format!("{{ shift = {days} }}"),
        _ => quoted(rule.label()),
    }
}

/// The first database gets the top-level rules. `password` is proposed as that of all accounts.
pub fn rules_file(databases: &[Database], sample: &mut dyn Sample, password: &str) -> String {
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
        let proposal = Proposal::new(database, sample, password);
        for table in database.tables.iter().filter(|table| Proposal::covers(table)) {
            let body = table_rules(&proposal, table);
            if table.parents.is_empty() || !body.is_empty() {
                text += &format!("\n[{prefix}.{}]\n{body}", quoted(&table.name));
            }
        }
    }
    text
}

fn table_rules(proposal: &Proposal<'_>, table: &Table) -> String {
    if proposal.is_omitted(table) {
        return "rows = \"none\"  # Review: this looks like sessions or a cache, which masking would corrupt.\n".into();
    }
    let (mut kept, mut comments, mut lines) = (Vec::new(), String::new(), String::new());
    if let Some(content) = super::names::framework_table(table) {
        comments += &format!("# Review: this table is kept, because it lists {content}.\n");
    }
    for column in proposal.own_columns(table) {
        let (name, Choice { rule, reason }) = (key(&column.name), proposal.choice(table, column));
        let review = reason.map(|reason| format!("  # Review: {reason}.")).unwrap_or_default();
        match rule {
            Some(Rule::Keep) => {
                kept.push(quoted(&column.name));
                comments.extend(reason.map(|reason| format!("# Review: {name} is kept; {reason}.\n")));
            }
            Some(rule) => lines += &format!("mask.{name} = {}{review}\n", rule_text(&rule)),
            None => lines += &format!("# mask.{name} = ?  # Decide: {}.\n", reason.unwrap_or_default()),
        }
        if let Some((parent, key)) = proposal.inferred.get(&(table.oid, column.number)) {
            let target = quoted(&format!("{}.{}", parent.name, key.name));
            lines += &format!("references.{name} = {target}  # Review: no foreign key, but name and values agree.\n");
        }
    }
    if kept.is_empty() { lines } else { format!("{comments}keep = [{}]\n{lines}", kept.join(", ")) }
}
