//! Sets of values for the parameters of a statement, drawn from the rows of its tables. Pure.
//!
//! The values for one table come from one row, so that they match together. The sets differ in their rows and in the
//! width of their ranges, and the caller keeps those that resemble the recorded executions.

use std::collections::HashMap;

use compute_http::sql::literal;
use compute_migrate::upgrade::care::{
    conditions::{Comparison, Other, Scan},
    tokens::{self, Token},
};

use super::{
    candidates::{LIKE, LOWER_BOUNDS, UPPER_BOUNDS},
    tables::Table,
};

pub const SAMPLE_ROWS: f64 = 4000.0;
const MAX_VALUE_BYTES: usize = 2000;
/// A column with at most this many values in the sample is searched for further ones.
const FEW_VALUES: usize = 30;
/// The part of a table that a range is assumed to select, if the recorded executions do not show it.
const ASSUMED_WIDTH: f64 = 0.01;

/// A value for each parameter. `None` is NULL.
pub type Values = Vec<Option<String>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    Equal,
    /// Several parameters, each from another row.
    List,
    /// One parameter with the values of several rows.
    Array,
    LowerBound,
    UpperBound,
    Prefix,
    /// `SET column = $1` gets the row's own value, which satisfies its constraints.
    Assignment,
}

/// Parameters that get their values from an expression over a table.
#[derive(Debug, Clone)]
struct Slot {
    parameters: Vec<usize>,
    usage: Use,
    expression: String,
    /// The parameter's value for a row. It differs from `expression` as in `expires < now() - $1`.
    value: String,
    is_optional: bool,
}

impl Slot {
    fn of(comparison: &Comparison, types: &[String]) -> Option<Self> {
        let Other::Parameters(parameters) = &comparison.other else { return None };
        let (operator, other) = (comparison.operator.as_str(), &comparison.other_sql);
        let (last, expression) = (*parameters.last()?, format!("({})", comparison.operand.sql));
        let type_name = types.get(last - 1)?.as_str();
        let usage = match operator {
            "=" if comparison.is_list && type_name.ends_with("[]") => Use::Array,
            "=" if comparison.is_list => Use::List,
            "@@" => Use::Equal,
            LIKE => Use::Prefix,
            _ if parameters.len() > 1 => return None,
            "=" | "@>" | "&&" => Use::Equal,
            _ if LOWER_BOUNDS.contains(&operator) => Use::LowerBound,
            _ if UPPER_BOUNDS.contains(&operator) => Use::UpperBound,
            _ => return None,
        };
        let is_relative = ["now()", "CURRENT_", "LOCALTIMESTAMP"].iter().any(|now| other.contains(now));
        let (later, earlier) = if other.contains(" - ") { ("now()", &*expression) } else { (&*expression, "now()") };
        let value = match type_name {
            _ if operator == "@@" => format!("(tsvector_to_array({expression}))[1]"),
            "interval" if is_relative => format!("({later} - {earlier})"),
            "integer" if is_relative => format!("({later}::date - {earlier}::date)"),
            _ => expression.clone(),
        };
        let parameters = if usage == Use::List { parameters.clone() } else { vec![last] };
        Some(Self { parameters, usage, expression, value, is_optional: comparison.is_alternative })
    }

    fn is_range(&self) -> bool {
        matches!(self.usage, Use::LowerBound | Use::UpperBound)
    }

    fn is_equality(&self) -> bool {
        matches!(self.usage, Use::Equal | Use::List | Use::Array)
    }
}

/// The rows of one scan's table, with a value for each slot.
#[derive(Debug, Default)]
pub struct Draw {
    table: String,
    predicates: Vec<String>,
    slots: Vec<Slot>,
    /// In random order. Each has the value and the rank of the first slot, then those of the second, and so on.
    pub rows: Vec<Values>,
    /// Rows with values that are rare, or missing from `rows`.
    pub rare_rows: Vec<Values>,
    /// The estimated number of rows that satisfy the predicates.
    pub population: f64,
}

impl Draw {
    /// Returns `None` if the scan has no parameter that is not in `taken`, to which it adds its own.
    pub fn of(
        scan: &Scan,
        table: &Table,
        assigned: &[Token],
        types: &[String],
        taken: &mut Vec<usize>,
    ) -> Option<Self> {
        let mut slots: Vec<Slot> = scan.comparisons.iter().filter_map(|one| Slot::of(one, types)).collect();
        let assignments = assigned.windows(4).filter(|four| four[0].is_any(&["SET", ","]) && four[2].is("="));
        slots.extend(assignments.filter_map(|four| {
            let (column, parameters) = (table.column(&four[1].name()?)?.sql.clone(), vec![four[3].parameter()?]);
            Some(Slot {
                parameters,
                usage: Use::Assignment,
                expression: column.clone(),
                value: column,
                is_optional: true,
            })
        }));
        slots.retain(|slot| {
            let is_new = !taken.contains(&slot.parameters[0]);
            taken.extend(&slot.parameters);
            is_new
        });
        let (table, predicates) = (table.name.clone(), scan.predicates.clone());
        (!slots.is_empty()).then(|| Self { table, predicates, slots, ..Self::default() })
    }

    /// The query for `rows`. `sampling` follows the table's name, and `condition` restricts the rows further.
    pub fn query(&self, sampling: &str, condition: Option<String>, limit: f64) -> String {
        let mut conditions: Vec<String> = self.predicates.iter().map(|one| format!("({one})")).collect();
        let (mut inner, mut outer) = (Vec::new(), Vec::new());
        for (at, slot) in self.slots.iter().enumerate() {
            let Slot { expression, value, .. } = slot;
            let if_null = if slot.is_optional { "true" } else { "false" };
            conditions.push(format!("coalesce(octet_length({value}::text) <= {MAX_VALUE_BYTES}, {if_null})"));
            inner.push(format!("{value}::text AS v{at}, {} AS e{at}", if slot.is_range() { expression } else { "0" }));
            outer.push(format!("v{at}, row_number() OVER (ORDER BY e{at})"));
        }
        conditions.extend(condition);
        format!(
            "SELECT {} FROM (SELECT {} FROM {} {sampling} WHERE {} LIMIT {limit}) AS sample ORDER BY random()",
            outer.join(", "),
            inner.join(", "),
            self.table,
            conditions.join(" AND ")
        )
    }

    /// If no row satisfies the conditions without parameters, any row is better than none.
    pub fn ignore_predicates(&mut self) {
        self.predicates.clear();
    }

    fn counts(&self, slot: usize) -> HashMap<&str, usize> {
        let mut counts = HashMap::new();
        self.rows
            .iter()
            .filter_map(|row| row[2 * slot].as_deref())
            .for_each(|one| *counts.entry(one).or_default() += 1);
        counts
    }

    /// A condition for rows with a value that the sample has missed, such as the few pending jobs of a queue.
    pub fn missed_values(&self) -> Option<String> {
        let slots = self.slots.iter().enumerate().filter(|(_, slot)| slot.is_equality());
        let conditions = slots.map(|(at, slot)| (slot, self.counts(at))).filter_map(|(slot, counts)| {
            let seen: Vec<String> = counts.keys().map(|value| literal(value)).collect();
            (1..=FEW_VALUES).contains(&seen.len()).then(|| format!("{}::text NOT IN ({})", slot.value, seen.join(", ")))
        });
        Some(format!("({})", conditions.collect::<Vec<_>>().join(" OR "))).filter(|text| text != "()")
    }

    /// Adds the row with the rarest value of each equality.
    pub fn add_rarest(&mut self) {
        for slot in (0..self.slots.len()).filter(|at| self.slots[*at].is_equality()) {
            let counts = self.counts(slot);
            let count = |row: &&Values| row[2 * slot].as_deref().map_or(usize::MAX, |value| counts[value]);
            let rarest = self.rows.iter().min_by_key(count).cloned();
            self.rare_rows.extend(rarest);
        }
    }

    fn fill(&self, choice: Choice, values: &mut Values) {
        let random = |at: usize| self.rows.get((choice.row + at) % self.rows.len().max(1));
        let rare = choice.rare_row.and_then(|at| self.rare_rows.get(at));
        let Some(row) = rare.or(random(0)) else { return };
        let has = |usage: Use| self.slots.iter().any(|slot| slot.usage == usage);
        let is_window = has(Use::LowerBound) && has(Use::UpperBound);
        for (at, slot) in self.slots.iter().enumerate() {
            let of_row = |offset: usize| match offset {
                _ if offset == 0 || rare.is_some() => row[2 * at].clone(),
                _ => random(offset)?[2 * at].clone(),
            };
            let position = if rare.is_some() { 0.5 } else { rank(row, at) / self.rows.len() as f64 };
            for (offset, number) in slot.parameters.iter().enumerate() {
                let value = match (slot.usage, is_window) {
                    (Use::LowerBound, true) => self.quantile(at, position - choice.width / 2.0),
                    (Use::UpperBound, true) => self.quantile(at, position + choice.width / 2.0),
                    (Use::LowerBound, false) => self.quantile(at, 1.0 - choice.width),
                    (Use::UpperBound, false) => self.quantile(at, choice.width),
                    (Use::Array, _) => Some(array((0..choice.length).filter_map(of_row))),
                    (Use::Prefix, _) if self.slots.len() > 1 => Some("%".into()),
                    (Use::Prefix, _) => of_row(0).map(|value| prefix_pattern(&value)),
                    _ => of_row(offset),
                };
                if let Some(target) = values.get_mut(number - 1) {
                    *target = value;
                }
            }
        }
    }

    fn quantile(&self, slot: usize, share: f64) -> Option<String> {
        let wanted = (share * self.rows.len() as f64).round().min(self.rows.len() as f64).max(1.0);
        self.rows.iter().find(|row| rank(row, slot) == wanted)?[2 * slot].clone()
    }
}

fn rank(row: &Values, slot: usize) -> f64 {
    row[2 * slot + 1].as_deref().and_then(|rank| rank.parse().ok()).unwrap_or_default()
}

fn array(values: impl Iterator<Item = String>) -> String {
    let quoted: Vec<String> =
        values.map(|value| format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))).collect();
    format!("{{{}}}", quoted.join(","))
}

fn prefix_pattern(value: &str) -> String {
    let prefix: String = value.chars().take(value.chars().count().saturating_sub(1).max(1)).collect();
    prefix.replace('\\', "\\\\").replace('%', "\\%").replace('_', "\\_") + "%"
}

#[derive(Debug, Clone, Copy)]
struct Choice {
    row: usize,
    rare_row: Option<usize>,
    /// The part of the rows that a range selects.
    width: f64,
    /// The number of elements of an array.
    length: usize,
}

/// Sets the parameters whose place in the statement determines a suitable value.
pub fn by_syntax(query: &str, mean_rows: f64, values: &mut Values) {
    let words = tokens::scan(query);
    for (at, number) in words.iter().enumerate().filter_map(|(at, word)| Some((at, word.parameter()?))) {
        let Some(before) = words[..at].iter().rev().find(|word| !word.is("(")) else { continue };
        let value = match () {
            () if before.is_any(&["LIMIT", "FIRST", "NEXT"]) => mean_rows.ceil().max(1.0).to_string(),
            () if before.is("OFFSET") => "0".into(),
            () if before.is_any(&["date_trunc", "date_part"]) => "day".into(),
            () if before.is("ZONE") => "UTC".into(),
            () => continue,
        };
        if let Some(target) = values.get_mut(number - 1) {
            *target = Some(value);
        }
    }
}

/// Whether the result depends on the width of a range, which the number of returned rows may not show.
pub fn has_range(draws: &[Draw]) -> bool {
    draws.iter().flat_map(|draw| &draw.slots).any(Slot::is_range)
}

/// The most likely set comes first. The first draw must be that of the largest table.
pub fn sets(defaults: &Values, draws: &[Draw], mean_rows: f64, is_write: bool) -> Vec<Values> {
    let Some(main) = draws.first() else { return vec![defaults.clone()] };
    let recorded_width = mean_rows / main.population.max(1.0);
    let is_narrowed = main.slots.iter().any(Slot::is_equality);
    let width = match () {
        () if is_narrowed => 0.5,
        () if is_write || mean_rows > 1.0 => recorded_width,
        () => ASSUMED_WIDTH,
    };
    let first = Choice { row: 0, rare_row: None, width, length: 5 };
    let mut choices: Vec<Choice> = (0..3).map(|row| Choice { row: 7 * row, ..first }).collect();
    let rare_rows = draws.iter().map(|draw| draw.rare_rows.len()).max().unwrap_or_default();
    choices.extend((0..rare_rows.min(4)).map(|row| Choice { rare_row: Some(row), width: 1.0, ..first }));
    // A wide write would leave many dead rows on the copy, and distort the later measurements.
    let widths = [0.0, 0.001, 0.01, 0.1, 0.5, 1.0].into_iter();
    let widths = widths.filter(|width| is_narrowed || !is_write || *width <= 4.0 * recorded_width);
    choices.extend(widths.map(|width| Choice { width, ..first }));
    choices.extend([1, 20, 100].map(|length| Choice { length, ..first }));
    choices.extend((3..6).map(|row| Choice { row: 7 * row, ..first }));
    let mut sets = Vec::new();
    for choice in choices {
        let mut values = defaults.clone();
        draws.iter().for_each(|draw| draw.fill(choice, &mut values));
        if !sets.contains(&values) {
            sets.push(values);
        }
    }
    sets
}
