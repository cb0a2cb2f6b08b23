//! Separates the dates that reveal the offset of their row from those that share it (M12).
//!
//! A creation time follows the serial ID and the order of the rows. Its distance from that trend is the row's offset,
//! which would decode the row's other dates. Dates with another maximum shift have an independent offset.

use ogel_util::quote::identifier;

use super::{Choice, MAX_CANDIDATES, Proposal, SAMPLE_ROWS, Sample, trial};
use crate::{
    rules::{DEFAULT_SHIFT_DAYS, Rule},
    schema::{Column, Kind, Table},
};

/// The days by which a date typically deviates from its neighbors, if it reveals the offset exactly, or in part.
const DEVIATIONS: [u16; 2] = [1, DEFAULT_SHIFT_DAYS];
const MIN_ROWS: u32 = 10;
const PREDICTABLE: &str = "it follows the IDs or the order of the rows, so it must not share the other dates' offset";
const REVEALED: &str = "a constraint ties it to a date that follows the IDs, so shift would reveal it; use an \
    expression, or accept that with shift";

/// Returns a row if a date is usually within `days` of where its neighbors in the order of `key` suggest.
fn follows(table: &Table, date: &Column, key: &str, days: u16) -> String {
    let (name, table) = (identifier(&date.name), &table.sql_name);
    format!(
        "SELECT FROM (
             SELECT abs(2 * v - lag(v) OVER w - lead(v) OVER w)
             FROM (SELECT extract(epoch FROM {name}) / 86400, {key} FROM {table} WHERE {name} IS NOT NULL
                   LIMIT {SAMPLE_ROWS}) s (v, k)
             WINDOW w AS (ORDER BY k)) s (deviation)
         HAVING count(deviation) >= {MIN_ROWS} AND percentile_disc(0.5) WITHIN GROUP (ORDER BY deviation) <= {days}"
    )
}

impl<'a> Proposal<'a> {
    pub(super) fn separate_dates(&mut self, table: &'a Table, sample: &mut dyn Sample) {
        let (database, columns) = (self.database, self.own_columns(table));
        let is_shifted = |column: &&Column| {
            let choice = self.choices.get(&(table.oid, column.number));
            !column.is_array && choice.is_some_and(|choice| matches!(choice.rule, Some(Rule::Shift(_))))
        };
        let dates = Vec::from_iter(columns.iter().copied().filter(is_shifted));
        if dates.len() < 2 {
            return;
        }
        let ids = table.columns.iter().filter(|one| matches!(one.kind, Kind::Integer | Kind::Uuid) && !one.is_array);
        let mut ids = Vec::from_iter(ids.filter(|one| self.may_be_kept(table, one)));
        ids.sort_by_key(|one| !table.is_unique(one.number));
        // A copy keeps the physical order of the rows.
        let ids = ids.iter().take(MAX_CANDIDATES).map(|one| identifier(&one.name));
        let keys = Vec::from_iter(ids.chain(["(tableoid, ctid)".to_owned()]));
        let mut level_of = |date: &Column| {
            let mut is_within =
                |days: &&u16| keys.iter().any(|key| sample.exists(database, &follows(table, date, key, **days)));
            DEVIATIONS.iter().rev().take_while(&mut is_within).map(|_| 1).sum::<u16>()
        };
        let levels = Vec::from_iter(dates.iter().map(|date| level_of(date)));
        if levels.iter().all(|level| *level == levels[0]) {
            return;
        }
        let rules = dates.iter().zip(&levels).map(|(date, level)| (*date, Rule::Shift(DEFAULT_SHIFT_DAYS + level)));
        let rules = Vec::from_iter(rules);
        let constrained = self.largest_leaf(table).filter(|leaf| {
            dates.iter().any(|date| leaf.column_named(&date.name).is_some_and(|one| leaf.is_constrained(one)))
        });
        let is_valid = constrained.is_none_or(|leaf| sample.accepts(database, &trial(database, (table, leaf), &rules)));
        for ((date, rule), level) in rules.into_iter().zip(&levels) {
            let choice = match is_valid {
                true => Choice::of(rule, (*level > 0).then_some(PREDICTABLE)),
                false if levels.iter().all(|other| other <= level) => continue,
                false => Choice { rule: None, reason: Some(REVEALED) },
            };
            self.choices.insert((table.oid, date.number), choice);
        }
    }

    /// The rule of a referenced column may not have been chosen yet.
    fn may_be_kept(&self, table: &Table, column: &Column) -> bool {
        self.choices.get(&(table.oid, column.number)).is_none_or(|choice| choice.rule == Some(Rule::Keep))
    }
}
