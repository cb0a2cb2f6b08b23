//! Changes as text for people, and as SQL.

use ogel_api::history::{RowChange, TableChanges, TableColumns};

use crate::quote::{identifier, join, nullable, text_of};

const MAX_SHOWN_CHARS: usize = 60;

/// A qualified name without the schema `public`.
pub fn short_name(name: &str) -> &str {
    name.strip_prefix("public.").unwrap_or(name)
}

/// Escapes the characters that a terminal would interpret.
pub fn printable(text: &str) -> String {
    text.chars().map(|char| if char.is_control() { char.escape_default().to_string() } else { char.into() }).collect()
}

/// A value on one line. Anything but a number is quoted, and a long value is abbreviated.
pub fn show(value: Option<&str>) -> String {
    let Some(value) = value else { return "NULL".to_owned() };
    let shown = printable(&value.chars().take(MAX_SHOWN_CHARS).collect::<String>());
    let rest = if value.chars().nth(MAX_SHOWN_CHARS).is_some() { "…" } else { "" };
    let is_number = !value.is_empty() && value.chars().all(|char| char.is_ascii_digit() || ".-".contains(char));
    if is_number { format!("{shown}{rest}") } else { format!("'{shown}{rest}'") }
}

/// Such as `+3 ~120 -1`.
pub fn counts(inserted: u64, updated: u64, deleted: u64) -> String {
    let all = [('+', inserted), ('~', updated), ('-', deleted)];
    join(all.into_iter().filter(|(_, count)| *count > 0).map(|(sign, count)| format!("{sign}{count}")), " ")
}

/// One aligned line per table.
pub fn summary(tables: &[TableChanges]) -> Vec<String> {
    let name = |table: &TableChanges| printable(short_name(&table.table));
    let width = tables.iter().map(|table| name(table).chars().count()).max().unwrap_or(0);
    let line = |one: &TableChanges| format!("{:width$}  {}", name(one), counts(one.inserted, one.updated, one.deleted));
    tables.iter().map(line).collect()
}

type Cell<'a> = (&'a String, Option<&'a str>);

fn cells<'a>(table: &'a TableColumns, row: &'a [Option<String>]) -> impl Iterator<Item = Cell<'a>> {
    table.columns.iter().zip(row.iter().map(Option::as_deref))
}

/// One line for a changed row. An update shows the key and the changed columns.
pub fn row_text(table: &TableColumns, change: &RowChange) -> String {
    let assigned = |(column, value): Cell<'_>| format!("{}={}", printable(column), show(value));
    let name = printable(short_name(&table.table));
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => {
            let key = join(cells(table, old).filter(|(column, _)| table.key.contains(column)).map(assigned), ", ");
            let changed = cells(table, old).zip(new).filter(|((_, old), new)| *old != new.as_deref());
            let changed = changed.map(|((column, old), new)| {
                format!("{}: {} -> {}", printable(column), show(old), show(new.as_deref()))
            });
            format!("~ {name} ({key}) {}", join(changed, ", "))
        }
        (Some(old), None) => format!("- {name} ({})", join(cells(table, old).map(assigned), ", ")),
        (None, new) => format!("+ {name} ({})", join(cells(table, new.as_deref().unwrap_or(&[])).map(assigned), ", ")),
    }
}

/// A statement that makes the change.
pub fn row_sql(table: &TableColumns, change: &RowChange) -> String {
    let name = &table.table;
    let assigned = |(column, value): Cell<'_>| format!("{} = {}", identifier(column), nullable(value));
    let condition = |old| match table.key.is_empty() {
        false => join(cells(table, old).filter(|(column, _)| table.key.contains(column)).map(assigned), " AND "),
        true => {
            let same = |(column, value): Cell<'_>| {
                format!(" AND {} IS NOT DISTINCT FROM {}", text_of(column), nullable(value))
            };
            format!(
                "ctid = (SELECT t.ctid FROM ONLY {name} t WHERE true{} LIMIT 1)",
                join(cells(table, old).map(same), "")
            )
        }
    };
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => {
            let changed = cells(table, new).zip(old).filter(|((_, new), old)| *new != old.as_deref());
            let changed = join(changed.map(|(cell, _)| assigned(cell)), ", ");
            format!("UPDATE ONLY {name} SET {changed} WHERE {};", condition(old))
        }
        (Some(old), None) => format!("DELETE FROM ONLY {name} WHERE {};", condition(old)),
        (None, Some(new)) if !new.is_empty() => format!(
            "INSERT INTO {name} ({}) OVERRIDING SYSTEM VALUE VALUES ({});",
            join(table.columns.iter().map(|column| identifier(column)), ", "),
            join(new.iter().map(|value| nullable(value.as_deref())), ", ")
        ),
        (None, _) => format!("INSERT INTO {name} DEFAULT VALUES;"),
    }
}

/// The statements that precede those of [`row_sql`], so that the values are read as they were written.
pub const SQL_PREAMBLE: &str = "SET client_encoding = UTF8; SET standard_conforming_strings = on; SET DateStyle = ISO;
SET IntervalStyle = postgres; SET TimeZone = UTC; SET extra_float_digits = 3; SET bytea_output = hex; SET lc_monetary = 'C';";
