//! What can stand for the parameters of a statement whose constants `pg_stat_statements` has taken out. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    conditions::{self, Other},
    tokens::{self, Kind},
};

const COMPARISONS: [&str; 7] = ["=", "<>", "<", "<=", ">", ">=", "~~"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub schema: String,
    pub table: String,
    pub name: String,
}

/// The columns with which parameters are compared, by the parameter's number. `plan` is a node of
/// `EXPLAIN (GENERIC_PLAN, VERBOSE, FORMAT JSON)`.
pub fn compared_columns(plan: &Value) -> BTreeMap<usize, Column> {
    let mut found = BTreeMap::new();
    for scan in conditions::scans(plan) {
        for comparison in scan.comparisons.into_iter().filter(|one| COMPARISONS.contains(&one.operator.as_str())) {
            // Only a cast may follow the parameter.
            let other = tokens::scan(&comparison.other_sql);
            let is_plain = other.iter().find(|token| !token.is("(")).is_some_and(|token| token.kind == Kind::Parameter)
                && other.iter().all(|token| token.kind != Kind::Operator);
            if let (Other::Parameters(numbers), Some(name), true) =
                (comparison.other, comparison.operand.column, is_plain)
            {
                found.insert(numbers[0], Column { schema: scan.schema.clone(), table: scan.table.clone(), name });
            }
        }
    }
    found
}

/// Whether the plan reads or modifies a table.
pub fn uses_table(plan: &Value) -> bool {
    plan["Relation Name"].is_string() || plan["Plans"].as_array().into_iter().flatten().any(uses_table)
}

/// For a parameter that no column tells of, such as that of a `LIMIT`.
pub fn for_type(name: &str) -> Option<String> {
    if let Some(element) = name.strip_suffix("[]") {
        return Some(format!("{{\"{}\"}}", for_type(element)?));
    }
    let value = match name {
        "smallint" | "integer" | "bigint" | "numeric" | "real" | "double precision" => "10",
        "text" | "character varying" | "character" | "name" | "bytea" => "a",
        "boolean" => "true",
        "date" | "timestamp without time zone" | "timestamp with time zone" => "today",
        "time without time zone" | "time with time zone" | "interval" => "01:00",
        "uuid" => "00000000-0000-4000-8000-000000000000",
        "json" | "jsonb" => "{}",
        "regconfig" => "simple",
        _ => return None,
    };
    Some(value.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_find_their_columns() {
        let scan = json!({
            "Schema": "shop", "Relation Name": "orders", "Alias": "o",
            "Index Cond": "((o.id >= $1) AND (o.customer = c.id))",
            "Filter": "(($3 = (o.state)::text) AND (lower(o.note) = $4) AND (c.name = $5))",
        });
        let found = compared_columns(&json!({"Node Type": "Limit", "Plans": [scan]}));
        let names: Vec<_> = found.iter().map(|(number, column)| (*number, column.name.as_str())).collect();
        assert_eq!(names, [(1, "id"), (3, "state")]);
        assert_eq!((found[&1].schema.as_str(), found[&1].table.as_str()), ("shop", "orders"));
    }
}
