//! What can stand for the parameters of a statement whose constants `pg_stat_statements` has taken out. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

/// The fields of a plan's node that compare its table's columns.
const CONDITIONS: [&str; 3] = ["Index Cond", "Recheck Cond", "Filter"];
const COMPARISONS: [&str; 7] = ["=", "<>", "<", "<=", ">", ">=", "~~"];
/// `INTERVAL '1 day'` is counted as `INTERVAL $1`, which is no SQL.
const TYPED_LITERALS: [&str; 5] = ["interval", "date", "time", "timestamp", "timestamptz"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub schema: String,
    pub table: String,
    pub name: String,
}

/// The statement with a cast in place of each typed literal.
pub fn with_casts(query: &str) -> String {
    let mut parts = query.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) = part.split_at(part.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(part.len()));
        let before = text.trim_end();
        let word = before.rsplit(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default();
        let name = TYPED_LITERALS.into_iter().find(|name| word.eq_ignore_ascii_case(name) && !digits.is_empty());
        match name {
            Some(name) => {
                text.truncate(before.len() - name.len());
                text += &format!("${digits}::{name}{rest}");
            }
            None => text += &format!("${part}"),
        }
    }
    text
}

/// The columns with which parameters are compared, by the parameter's number. `plan` is a node of
/// `EXPLAIN (GENERIC_PLAN, VERBOSE, FORMAT JSON)`.
pub fn compared_columns(plan: &Value) -> BTreeMap<usize, Column> {
    let below = plan["Plans"].as_array().into_iter().flatten();
    let mut found: BTreeMap<usize, Column> = below.flat_map(compared_columns).collect();
    let (Some(schema), Some(table)) = (plan["Schema"].as_str(), plan["Relation Name"].as_str()) else { return found };
    let own = format!("{}.", plan["Alias"].as_str().unwrap_or(table));
    for condition in CONDITIONS.iter().filter_map(|field| plan[field].as_str()) {
        // `((orders.state)::text = $1)` has the words `orders.state`, `=` and `$1`.
        let plain = condition.replace(['(', ')', '"'], "");
        let words: Vec<&str> = plain.split(' ').filter_map(|word| word.split("::").next()).collect();
        for three in words.windows(3).filter(|three| COMPARISONS.contains(&three[1])) {
            for (column, parameter) in [(three[0], three[2]), (three[2], three[0])] {
                if let Some(name) = column.strip_prefix(&own)
                    && let Some(number) = parameter.strip_prefix('$').and_then(|number| number.parse().ok())
                {
                    found.insert(number, Column { schema: schema.into(), table: table.into(), name: name.into() });
                }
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
pub fn for_type(name: &str) -> Option<&'static str> {
    Some(match name {
        "smallint" | "integer" | "bigint" | "numeric" | "real" | "double precision" => "10",
        "text" | "character varying" | "character" | "name" | "bytea" => "a",
        "boolean" => "true",
        "date" | "timestamp without time zone" | "timestamp with time zone" => "today",
        "time without time zone" | "time with time zone" | "interval" => "01:00",
        "uuid" => "00000000-0000-4000-8000-000000000000",
        "json" | "jsonb" => "{}",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn typed_literals_become_casts() {
        let query = "SELECT $1, $$a$$ WHERE at > now() - INTERVAL $2 AND due_date $3 AND day = date $10";
        let cast = "SELECT $1, $$a$$ WHERE at > now() - $2::interval AND due_date $3 AND day = $10::date";
        assert_eq!(with_casts(query), cast);
    }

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
