//! Names and values as SQL text.

pub use ogel_util::quote::{identifier, literal};

pub fn nullable(text: Option<&str>) -> String {
    text.map_or_else(|| "NULL".to_owned(), literal)
}

pub fn join(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// The text of a column of the table `t`, from the type's output function (R7). A cast to `text` would trim `char(n)`,
/// and `IS NULL` is true of `ROW(NULL)`. The functions are qualified, because writes use the role's search path.
pub fn text_of(column: &str) -> String {
    let column = identifier(column);
    format!("CASE pg_catalog.num_nulls(t.{column}) WHEN 0 THEN pg_catalog.format('%s', t.{column}) COLLATE \"C\" END")
}

pub fn text_array(values: impl IntoIterator<Item = impl ToString>) -> String {
    format!("ARRAY[{}]::text[]", join(values, ", "))
}
