//! Refuses rules that cannot satisfy the types and constraints of their columns (M3).

use crate::{
    plan::{DatabasePlan, Findings, Ruled, TablePlan},
    rules::Rule,
    schema::{Column, ForeignKey, Kind, UniqueKey},
    select::{expression, select_list},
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
        Rule::Shift(_) | Rule::ShiftAlone(_) => kind == Kind::Date,
        Rule::Password(_) => kind.is_string() && kind != Kind::Citext,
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
            let is_conditional = table.table.base_columns(&key.columns).iter().any(|one| table.is_conditional(one));
            let is_certain = check_unique(table, key, problems) && !is_conditional;
            // Another foreign key can reference a column that becomes null.
            let is_nulled = |number| table.treatments.get(number).is_some_and(|one| one.null_when.is_some());
            if !is_certain && !key.is_immediate || key.columns.iter().any(is_nulled) {
                plan.unchecked_constraint = Some(key.name.clone());
            }
        }
    }
    for at in 0..plan.tables.len() {
        let table = plan.tables[at].table;
        for key in table.foreign_keys.iter().filter(|_| plan.tables[at].has_rows).collect::<Vec<_>>() {
            let parent = positions.get(&key.table).copied();
            match check_foreign_key(&plan.tables[at], key, parent.map(|parent| &plan.tables[parent])) {
                Ok(true) => {}
                Ok(false) => {
                    plan.unchecked_constraint = Some(key.name.clone());
                    let is_validated = !key.is_derived && !table.unvalidated.contains(&key.name);
                    plan.tables[at].doubtful_keys.extend(parent.filter(|_| is_validated).map(|parent| (key, parent)));
                }
                Err(reason) => problems.add(reason, format!("{} on {}", key.name, plan.tables[at].label)),
            }
        }
    }
    for link in plan.links.iter().filter(|link| link.is_declared) {
        let (child, parent, (from, to)) = (&plan.tables[link.child], &plan.tables[link.parent], link.columns[0]);
        if let (Some(own), Some(other)) = (child.rules.get(&from), parent.rules.get(&to))
            && child.has_rows
            && own != other
            && !matches!(own, Rule::Null | Rule::Constant(_) | Rule::Sql(_))
        {
            problems
                .add("the two sides of this reference have different rules", format!("{}.{}", child.label, link.name));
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
                let values = select_list(&plan.fields(&[(column, rule)]));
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
        columns
            .iter()
            .any(|(column, rule)| column.number == *number && column.is_not_null && plan.stays_distinct((column, rule)))
    };
    let contains_key = plan.table.unique_keys.iter().any(|one| one.is_plain && one.columns.iter().all(is_distinct));
    if contains_key || key.are_nulls_distinct && columns.iter().any(|(_, rule)| **rule == Rule::Null) {
        return true;
    }
    let object = format!("{} on {}", key.name, plan.label);
    let merges = |one: &Ruled<'_>| !plan.stays_distinct(*one) && !matches!(one.1, Rule::Sql(_) | Rule::Json(_));
    let erases = |(_, rule): &Ruled<'_>| matches!(rule, Rule::Null | Rule::Constant(_));
    if columns.iter().any(merges) || ruled(plan, &key.condition_columns).iter().any(erases) {
        problems.add(NOT_UNIQUE, object);
    } else if key.is_plain && columns.iter().any(|(_, rule)| matches!(rule, Rule::Sql(_))) {
        let names = (0..columns.len()).map(|at| format!("c{at}")).collect::<Vec<_>>().join(", ");
        let query = format!(
            "SELECT FROM (SELECT {} FROM {}) r ({names}) WHERE num_nulls({names}) = 0 OR NOT {}
             GROUP BY {names} HAVING count(*) > 1",
            Vec::from_iter(columns.iter().copied().map(expression)).join(", "),
            plan.rows(),
            key.are_nulls_distinct
        );
        plan.probes.push(Probe { query, reason: NOT_UNIQUE, object });
    }
    let is_kept = columns.iter().chain(&ruled(plan, &key.condition_columns)).all(|(_, rule)| **rule == Rule::Keep);
    is_kept || key.is_plain && columns.iter().all(|one| plan.stays_distinct(*one))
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
