//! Orders index builds so that those of one table run at the same time.
//!
//! PostgreSQL synchronizes concurrent scans, so a table that exceeds the caches is then fetched from the pageserver
//! once, and not once for each index. `ADD CONSTRAINT` would lock the other builds out, so a key is built as a unique
//! index, and becomes a constraint afterward.

use std::cmp::Reverse;

use crate::{
    sql::{literal, statement::Statement},
    wire::Connection,
};

/// SQL, and the statement of the script for which it stands.
pub type Step<'a> = (Vec<u8>, &'a Statement);

/// Returns two phases. The steps within each are independent.
pub fn plan<'a>(session: &mut Connection, indexes: &'a [Statement]) -> anyhow::Result<[Vec<Step<'a>>; 2]> {
    let (mut builds, mut constraints) = (Vec::new(), Vec::new());
    for index in indexes {
        // Other names can be in an encoding that these queries do not have.
        let table = table_of(index).filter(|_| index.text.is_ascii()).unwrap_or_default();
        let key = split_key(index, &table);
        let found = session.query(&format!(
            "SELECT pg_catalog.pg_relation_size(c.oid), relkind = 'r' AND NOT EXISTS (
                 SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND conname = {})
             FROM pg_catalog.pg_class c WHERE c.oid = pg_catalog.to_regclass(NULLIF({}, ''))",
            literal(key.as_ref().map_or("", |key| &key.name)),
            literal(&table)
        ))?;
        let [size, can_split] = found.into_iter().next().unwrap_or_default();
        let sql = match key.filter(|_| can_split == "t") {
            Some(key) => {
                constraints.push((key.add_constraint.into_bytes(), index));
                key.create_index.into_bytes()
            }
            None => index.text.clone(),
        };
        builds.push((Reverse(size.parse::<u64>().unwrap_or(0)), table, (sql, index)));
    }
    builds.sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    Ok([builds.into_iter().map(|(.., step)| step).collect(), constraints])
}

fn table_of(index: &Statement) -> Option<String> {
    let at = if index.starts_with("ALTER TABLE") { 2 } else { index.find("ON")? + 1 };
    Some(index.qualified_name(at + usize::from(index.has_at(at, "ONLY"))))
}

struct Key {
    name: String,
    create_index: String,
    add_constraint: String,
}

/// Accepts only a primary key or unique constraint that has nothing but a list of columns.
fn split_key(statement: &Statement, table: &str) -> Option<Key> {
    let name_at = statement.find("ADD CONSTRAINT").filter(|_| !table.is_empty())? + 2;
    let kind = ["PRIMARY KEY", "UNIQUE"].into_iter().find(|kind| statement.has_at(name_at + 1, kind))?;
    let list_at = name_at + 1 + kind.split(' ').count();
    let is_plain = statement.has_at(list_at, "(") && statement.find(")")? + 1 == statement.tokens.len();
    if !is_plain || statement.contains("WITHOUT OVERLAPS") {
        return None;
    }
    let name = String::from_utf8_lossy(statement.token(name_at));
    let columns = String::from_utf8_lossy(&statement.text[statement.tokens[list_at].start..]);
    Some(Key {
        name: statement.value(name_at),
        create_index: format!("CREATE UNIQUE INDEX {name} ON {table} {columns}"),
        add_constraint: format!("ALTER TABLE ONLY {table} ADD CONSTRAINT {name} {kind} USING INDEX {name}"),
    })
}
