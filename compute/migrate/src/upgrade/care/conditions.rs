//! The conditions and the sort order of each table in a plan of `EXPLAIN (GENERIC_PLAN, VERBOSE, FORMAT JSON)`. Pure.
//!
//! In such a plan, each operator has its own parentheses, and each column of a condition has its table's alias.

use serde_json::Value;

use super::tokens::{self, Kind, Token};

const SCAN_CONDITIONS: [&str; 3] = ["Index Cond", "Recheck Cond", "Filter"];
const JOIN_CONDITIONS: [&str; 3] = ["Hash Cond", "Merge Cond", "Join Filter"];
const COMMUTATORS: [(&str, &str); 5] = [("<", ">"), ("<=", ">="), ("~<~", "~>~"), ("~<=~", "~>=~"), ("@>", "<@")];

/// An expression over the columns of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operand {
    /// Without the alias and without outer parentheses.
    pub sql: String,
    /// Set if the expression is a column, possibly with a cast.
    pub column: Option<String>,
}

/// What an operand is compared with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Other {
    /// An expression with these parameters.
    Parameters(Vec<usize>),
    Constant,
    /// A value from another table or from a subquery.
    Join,
}

#[derive(Debug, Clone)]
pub struct Comparison {
    pub operand: Operand,
    /// For the operand on its left side.
    pub operator: String,
    /// Whether the operator is followed by `ANY`.
    pub is_list: bool,
    pub other: Other,
    pub other_sql: String,
    /// Whether the comparison is part of an `OR`.
    pub is_alternative: bool,
}

#[derive(Debug, Clone)]
pub struct SortKey {
    pub operand: Operand,
    /// The words that follow it, such as `DESC NULLS LAST` or `USING ~<~`.
    pub options: String,
}

#[derive(Debug, Clone, Default)]
pub struct Scan {
    pub schema: String,
    pub table: String,
    pub comparisons: Vec<Comparison>,
    /// The conditions that need neither parameters nor other tables.
    pub predicates: Vec<String>,
    /// The first keys of each sort or grouping, as far as they belong to this table.
    pub orders: Vec<Vec<SortKey>>,
}

/// A node and all nodes below it.
pub fn nodes(plan: &Value) -> Vec<&Value> {
    [plan].into_iter().chain(plan["Plans"].as_array().into_iter().flatten().flat_map(nodes)).collect()
}

pub fn scans(plan: &Value) -> Vec<Scan> {
    let all = nodes(plan);
    all.iter().filter(|node| node["Node Type"] != "ModifyTable").filter_map(|node| scan(node, &all)).collect()
}

fn scan(node: &Value, all: &[&Value]) -> Option<Scan> {
    let (schema, table) = (node["Schema"].as_str()?, node["Relation Name"].as_str()?);
    let mut scan = Scan { schema: schema.into(), table: table.into(), ..Scan::default() };
    let own = node["Alias"].as_str().unwrap_or(table);
    for condition in SCAN_CONDITIONS.iter().filter_map(|field| node[field].as_str()) {
        scan.add(&tokens::scan(condition), own, false);
    }
    // Above an Append, the columns of the partition `orders_1` have the alias `orders`.
    let parent = own.rsplit_once('_').filter(|_| node["Parent Relationship"] == "Member").map(|(alias, _)| alias);
    for alias in [own].into_iter().chain(parent) {
        for node in all {
            for condition in JOIN_CONDITIONS.iter().filter_map(|field| node[field].as_str()) {
                scan.add(&tokens::scan(condition), alias, false);
            }
            for keys in ["Sort Key", "Group Key"].iter().filter_map(|field| node[field].as_array()) {
                scan.orders.push(keys.iter().map_while(|key| sort_key(key.as_str()?, alias)).collect());
            }
        }
    }
    scan.orders.retain(|keys| !keys.is_empty());
    Some(scan)
}

impl Scan {
    fn add(&mut self, condition: &[Token], alias: &str, is_alternative: bool) {
        let condition = tokens::unwrap(condition);
        let parts = tokens::split(condition, "AND");
        if parts.len() > 1 {
            return parts.into_iter().for_each(|part| self.add(part, alias, is_alternative));
        }
        if let Some(predicate) = operand(condition, alias).filter(|_| !is_alternative) {
            self.predicates.push(predicate.sql);
        }
        let parts = tokens::split(condition, "OR");
        if parts.len() > 1 {
            return parts.into_iter().for_each(|part| self.add(part, alias, true));
        }
        let is_operator = |token: &Token| token.kind == Kind::Operator && token.depth == condition[0].depth;
        let Some(at) = condition.iter().position(is_operator) else { return };
        let operator = condition[at].text;
        for (left, right) in row_fields(&condition[..at]).into_iter().zip(row_fields(&condition[at + 1..])) {
            let found = comparison(left, operator, right, alias)
                .or_else(|| comparison(right, commutator(operator)?, left, alias));
            self.comparisons.extend(found.map(|found| Comparison { is_alternative, ..found }));
        }
    }
}

fn commutator(operator: &str) -> Option<&str> {
    let mut pairs = COMMUTATORS.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]);
    let symmetric = ["=", "<>", "&&", "@@"].contains(&operator).then_some(operator);
    pairs.find(|(one, _)| *one == operator).map(|(_, other)| other).or(symmetric)
}

/// The fields of `ROW(…)`, or else the expression itself.
fn row_fields<'a, 'b>(expression: &'a [Token<'b>]) -> Vec<&'a [Token<'b>]> {
    match expression {
        [row, _, fields @ .., _] if row.is("ROW") => tokens::split(fields, ","),
        _ => vec![expression],
    }
}

fn comparison(own: &[Token], operator: &str, other: &[Token], alias: &str) -> Option<Comparison> {
    let operand = operand(own, alias)?;
    let tables = aliases(other);
    if tables.iter().any(|(_, table)| table == alias) || other.first()?.is("ALL") {
        return None;
    }
    let parameters: Vec<usize> = other.iter().filter_map(Token::parameter).collect();
    let kind = match (tables.is_empty() && !has_subquery(other), parameters.is_empty()) {
        (false, _) => Other::Join,
        (true, true) => Other::Constant,
        (true, false) => Other::Parameters(parameters),
    };
    Some(Comparison {
        operand,
        operator: operator.to_owned(),
        is_list: other[0].is("ANY"),
        other: kind,
        other_sql: tokens::rewrite(other, |_| None),
        is_alternative: false,
    })
}

fn has_subquery(expression: &[Token]) -> bool {
    expression.iter().any(|token| ["SubPlan", "InitPlan"].contains(&token.text))
}

/// The position and the alias of each column reference. Qualified functions, types and collations are not columns.
fn aliases(expression: &[Token]) -> Vec<(usize, String)> {
    let is_at = |at: usize, texts: &[&str]| expression.get(at).is_some_and(|token| token.is_any(texts));
    let is_column = |at: &usize| {
        is_at(at + 1, &["."]) && !is_at(at + 3, &["("]) && !is_at(at.wrapping_sub(1), &["::", "COLLATE", "."])
    };
    (0..expression.len()).filter(is_column).filter_map(|at| Some((at, expression[at].name()?))).collect()
}

fn operand(expression: &[Token], alias: &str) -> Option<Operand> {
    let expression = tokens::unwrap(expression);
    let columns = aliases(expression);
    let is_own = !columns.is_empty() && columns.iter().all(|(_, table)| table == alias);
    if !is_own || has_subquery(expression) || expression.iter().any(|token| token.kind == Kind::Parameter) {
        return None;
    }
    let is_prefix = |at: usize| columns.iter().any(|(start, _)| at == *start || at == start + 1);
    let column = match tokens::split(expression, "::").as_slice() {
        [value] | [value, _] => Some(tokens::unwrap(value)).filter(|value| value.len() == 3 && value[1].is(".")),
        _ => None,
    };
    let sql = tokens::rewrite(expression, |at| is_prefix(at).then(String::new));
    Some(Operand { sql, column: column.and_then(|value| value[2].name()) })
}

fn sort_key(key: &str, alias: &str) -> Option<SortKey> {
    let key = tokens::scan(key);
    let is_option = |token: &Token| token.depth == 0 && ["DESC", "NULLS", "USING"].contains(&token.text);
    let (expression, options) = key.split_at(key.iter().position(is_option).unwrap_or(key.len()));
    Some(SortKey { operand: operand(expression, alias)?, options: tokens::rewrite(options, |_| None) })
}
