//! Maps the names in a header to column names.

use std::collections::HashSet;

/// PostgreSQL truncates longer identifiers.
const MAX_NAME_BYTES: usize = 63;
const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

/// A column of an existing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableColumn {
    /// The name of the column.
    pub name: String,
    /// The type as `format_type` prints it, without modifiers. For a domain, this is the base type.
    pub r#type: String,
    /// The column is an identity, serial or generated column.
    pub is_automatic: bool,
    /// The column is generated, and accepts no values.
    pub is_generated: bool,
}

/// Converts a name such as "First Name" to one that needs no quotes.
pub(crate) fn plain(name: &str) -> String {
    let name = name.to_lowercase();
    let words: Vec<&str> =
        name.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let name = words.join("_");
    let needs_prefix = name.starts_with(|first: char| first.is_ascii_digit()) || SYSTEM_COLUMNS.contains(&&*name);
    if needs_prefix { format!("_{name}") } else { name }
}

fn with_suffix(name: &str, suffix: &str) -> String {
    let end = (0..=MAX_NAME_BYTES - suffix.len()).rfind(|end| name.is_char_boundary(*end)).unwrap_or(0);
    format!("{}{suffix}", &name[..end])
}

/// The distinct column names of a new table.
pub(crate) fn for_new_table(names: &[&str]) -> Vec<String> {
    let mut taken = HashSet::new();
    let unique = |(position, name): (usize, &&str)| {
        let base = Some(plain(name)).filter(|name| !name.is_empty());
        let base = base.unwrap_or_else(|| format!("column_{}", position + 1));
        let (mut name, mut number) = (with_suffix(&base, ""), 1);
        while !taken.insert(name.clone()) {
            number += 1;
            name = with_suffix(&base, &format!("_{number}"));
        }
        name
    };
    names.iter().enumerate().map(unique).collect()
}

/// The column for each name: one that is spelled the same, or that an import of this file would have created.
pub(crate) fn matching<'a>(names: &[&str], table: &'a [TableColumn]) -> Vec<Option<&'a TableColumn>> {
    let find = |name: &str| table.iter().find(|column| column.name == name);
    let exact: Vec<_> = names.iter().map(|name| find(name)).collect();
    let created: Vec<_> = for_new_table(names).iter().map(|name| find(name)).collect();
    let is_distinct = || names.iter().collect::<HashSet<_>>().len() == names.len();
    if exact.iter().all(Option::is_some) && is_distinct() {
        return exact;
    }
    if created.iter().zip(names).all(|(column, name)| column.is_some() || name.is_empty()) {
        return created;
    }
    let ignoring_case = |name: &str| table.iter().find(|column| column.name.to_lowercase() == name.to_lowercase());
    (0..names.len()).map(|at| exact[at].or_else(|| ignoring_case(names[at])).or(created[at])).collect()
}

/// The columns for a file without a header. Automatic columns are included only if the file is too wide otherwise.
pub(crate) fn in_order(width: usize, table: &[TableColumn]) -> Vec<Option<&TableColumn>> {
    let ordinary = table.iter().filter(|column| !column.is_automatic).count();
    let writable = table.iter().filter(|column| !column.is_generated).count();
    let is_used = |column: &&TableColumn| {
        width > writable || if width > ordinary { !column.is_generated } else { !column.is_automatic }
    };
    table.iter().filter(is_used).map(Some).chain(std::iter::repeat(None)).take(width).collect()
}
