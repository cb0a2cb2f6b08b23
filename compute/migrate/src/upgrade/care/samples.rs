//! What can stand for the parameters of a statement whose constants `pg_stat_statements` has taken out. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    conditions::{self, Other},
    tokens::{self, Kind},
};

const COMPARISONS: [&str; 7] = ["=", "<>", "<", "<=", ">", ">=", "~~"];
/// `INTERVAL '1 day'` is counted as `INTERVAL $1`, which is no SQL.
const TYPED_LITERALS: [&str; 5] = ["interval", "date", "time", "timestamp", "timestamptz"];
const SYNTAX_ERROR: &str = "42601";
const INDETERMINATE_DATATYPE: &str = "42P18";
/// An undefined or ambiguous function or operator, or a mismatch of data types.
const TYPE_MISMATCHES: [&str; 3] = ["42883", "42725", "42804"];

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

/// A statement that PostgreSQL may accept after this error. A literal has a type, but the parameter that replaces it
/// may not. Returns `None` if nothing is left to guess.
pub fn with_guessed_types(query: &str, sqlstate: &str, message: &str) -> Option<String> {
    let (words, named) = (tokens::scan(query), tokens::scan(message).iter().find_map(|word| word.parameter()));
    let is = |at: usize, texts: &[&str]| words.get(at).is_some_and(|word| word.is_any(texts));
    let is_extract =
        |at: usize| is(at, &["extract"]) && words.get(at + 2).is_some_and(|word| word.parameter().is_some());
    let replacement = |at: usize| {
        let follows = |distance: usize, texts: &[&str]| is(at.wrapping_sub(distance), texts);
        if sqlstate == SYNTAX_ERROR {
            let is_from = is(at, &["FROM"]) && at >= 3 && is_extract(at - 3);
            return is_extract(at).then(|| "date_part".to_owned()).or(is_from.then(|| ",".to_owned()));
        }
        let number = words[at].parameter().filter(|_| !is(at + 1, &["::"]))?;
        let is_offset = follows(1, &["+", "-"]);
        let name = match sqlstate {
            INDETERMINATE_DATATYPE => (named == Some(number)).then_some("text")?,
            _ if !TYPE_MISMATCHES.contains(&sqlstate) => return None,
            _ if follows(1, &["THEN", "ELSE"]) || is_offset && follows(2, &["current_date"]) => "integer",
            _ if is_offset && (follows(4, &["now"]) || follows(2, &["current_timestamp"])) => "interval",
            _ => return None,
        };
        Some(format!("${number}::{name}"))
    };
    (0..words.len()).any(|at| replacement(at).is_some()).then(|| tokens::rewrite(&words, replacement))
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
        "regconfig" => "simple",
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
