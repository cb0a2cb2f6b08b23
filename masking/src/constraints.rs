//! Refuses rules that cannot satisfy the types and constraints of their columns (M3).

use crate::{
    plan::{DatabasePlan, Findings, Ruled, TablePlan, select_list},
    rules::Rule,
    schema::{Column, ForeignKey, Kind, UniqueKey},
    transform::max_chars,
};

/// A query on the source that returns a row if an SQL expression violates a constraint.
pub struct Probe {
    pub query: String,
    pub reason: &'static str,
    pub object: String,
}

const NOT_NULL: &str = "the rule produces nulls, but the column is NOT NULL";
const TOO_LONG: &str = "the rule produces values that are too long for the column";
const NOT_UNIQUE: &str = "the rules do not keep this key unique, as scramble, email and uuid would";

pub fn constant_text(value: &serde_json::Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Why a rule cannot produce values for a column.
pub fn misfit(column: &Column, rule: &Rule) -> Option<&'static str> {
    let kind = column.kind;
    let fits = match rule {
        Rule::Null => return column.is_not_null.then_some(NOT_NULL),
        Rule::Keep | Rule::Constant(_) | Rule::Sql(_) => true,
        Rule::Email | Rule::Name | Rule::FirstName | Rule::LastName | Rule::Address | Rule::Text => kind.is_string(),
        Rule::Scramble => kind.is_string() || matches!(kind, Kind::Integer | Kind::Numeric | Kind::Inet),
        Rule::Uuid => kind.is_string() || kind == Kind::Uuid,
        Rule::Shift(_) => kind == Kind::Date,
        Rule::Round(_) => !column.is_array && matches!(kind, Kind::Integer | Kind::Numeric | Kind::Float),
        Rule::Json(_) => matches!(kind, Kind::Json | Kind::Text),
    };
    let length = match rule {
        Rule::Constant(value) if !column.is_array => constant_text(value).chars().count(),
        _ => max_chars(rule).unwrap_or(0),
    };
    match fits {
        true => column.max_chars.is_some_and(|limit| length > limit).then_some(TOO_LONG),
        false => Some("the rule does not apply to the type of the column"),
    }
}

pub fn check(plan: &mut DatabasePlan<'_>, problems: &mut Findings) {
    let positions = plan.positions();
    for table in plan.tables.iter_mut().filter(|table| table.has_rows) {
        check_columns(table, problems);
        for key in &table.table.unique_keys {
            if !check_unique(table, key, problems) && !key.is_immediate {
                plan.unchecked_constraint = Some(key.name.clone());
            }
        }
    }
    for table in plan.tables.iter().filter(|table| table.has_rows) {
        for key in &table.table.foreign_keys {
            let parent = positions.get(&key.table).map(|at| &plan.tables[*at]);
            match check_foreign_key(table, key, parent) {
                Ok(true) => {}
                Ok(false) => plan.unchecked_constraint = Some(key.name.clone()),
                Err(reason) => problems.add(reason, format!("{} on {}", key.name, table.label)),
            }
        }
    }
}

fn check_columns(plan: &mut TablePlan<'_>, problems: &mut Findings) {
    for (column, rule) in plan.columns() {
        let object = format!("{} ({})", plan.describe(column), rule.label());
        if let Some(reason) = misfit(column, rule) {
            problems.add(reason, &object);
        }
        if *rule != Rule::Keep && plan.table.partition_key.contains(&column.number) {
            problems.add("a partition key must be kept, or its rows would violate the partition bounds", &object);
        }
        if matches!(rule, Rule::Sql(_)) {
            let limit = column.max_chars.filter(|_| !column.is_array);
            let too_long = limit.map(|limit| (format!("length(v) > {limit}"), TOO_LONG));
            let is_null = column.is_not_null.then(|| ("num_nulls(v) = 1".to_owned(), NOT_NULL));
            for (condition, reason) in too_long.into_iter().chain(is_null) {
                let values = select_list(&[(column, rule)]);
                let query = format!("SELECT FROM (SELECT {values} FROM {}) r (v) WHERE {condition}", plan.rows());
                plan.probes.push(Probe { query, reason, object: object.clone() });
            }
        }
    }
}

fn ruled<'a>(plan: &TablePlan<'a>, numbers: &[i16]) -> Vec<Ruled<'a>> {
    plan.table.base_columns(numbers).into_iter().filter_map(|column| plan.ruled(column)).collect()
}

/// Returns whether the key holds for any data.
fn check_unique(plan: &mut TablePlan<'_>, key: &UniqueKey, problems: &mut Findings) -> bool {
    let columns = ruled(plan, &key.columns);
    let is_distinct = |number: &i16| {
        columns.iter().any(|(column, rule)| column.number == *number && column.is_not_null && rule.is_injective())
    };
    let contains_key = plan.table.unique_keys.iter().any(|one| one.is_plain && one.columns.iter().all(is_distinct));
    if contains_key || key.are_nulls_distinct && columns.iter().any(|(_, rule)| **rule == Rule::Null) {
        return true;
    }
    let object = format!("{} on {}", key.name, plan.label);
    let merges = |(_, rule): &Ruled<'_>| !rule.is_injective() && !matches!(rule, Rule::Sql(_) | Rule::Json(_));
    let erases = |(_, rule): &Ruled<'_>| matches!(rule, Rule::Null | Rule::Constant(_));
    if columns.iter().any(merges) || ruled(plan, &key.condition_columns).iter().any(erases) {
        problems.add(NOT_UNIQUE, object);
    } else if key.is_plain && columns.iter().any(|(_, rule)| matches!(rule, Rule::Sql(_))) {
        let names = (0..columns.len()).map(|at| format!("c{at}")).collect::<Vec<_>>().join(", ");
        let query = format!(
            "SELECT FROM (SELECT {} FROM {}) r ({names}) WHERE num_nulls({names}) = 0 OR NOT {}
             GROUP BY {names} HAVING count(*) > 1",
            select_list(&columns),
            plan.rows(),
            key.are_nulls_distinct
        );
        plan.probes.push(Probe { query, reason: NOT_UNIQUE, object });
    }
    let is_kept = columns.iter().chain(&ruled(plan, &key.condition_columns)).all(|(_, rule)| **rule == Rule::Keep);
    is_kept || key.is_plain && columns.iter().all(|(_, rule)| rule.is_injective())
}

/// Returns whether the key holds for any data. `parent` is absent if an extension fills that table.
fn check_foreign_key(
    child: &TablePlan<'_>,
    key: &ForeignKey,
    parent: Option<&TablePlan<'_>>,
) -> Result<bool, &'static str> {
    let own = ruled(child, &key.columns);
    if own.iter().any(|(_, rule)| **rule == Rule::Null) {
        return Ok(own.iter().all(|(_, rule)| **rule == Rule::Null));
    }
    let Some(parent) = parent.filter(|one| one.has_rows || one.table.extension_filter.is_none()) else {
        return Ok(false);
    };
    if !parent.has_rows {
        return Err("this foreign key references a table without rows, so omit its rows too or set it to null");
    }
    let mut is_certain = true;
    for (from, to) in key.columns.iter().zip(&key.referenced) {
        let (from_rules, to_rules) = (ruled(child, &[*from]), ruled(parent, &[*to]));
        match (child.rules.get(from), parent.rules.get(to)) {
            _ if from_rules.iter().chain(&to_rules).all(|(_, rule)| **rule == Rule::Keep) => {}
            (None | Some(Rule::Sql(_) | Rule::Constant(_)), _) | (_, None) => is_certain = false,
            (one, other) if one != other => return Err("the two sides of this foreign key have different rules"),
            // Equal numbers and documents can have different texts.
            _ => {
                let kind = from_rules[0].0.kind;
                is_certain &= kind == to_rules[0].0.kind && !matches!(kind, Kind::Numeric | Kind::Json);
            }
        }
    }
    Ok(is_certain)
}
