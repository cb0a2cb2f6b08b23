//! Separates the dates that reveal the offset of their row from those that share it (M12).
//!
//! A creation time follows the serial ID and the order of the rows. Its distance from that trend is the row's offset,
//! which would decode the row's other dates. Dates with another maximum shift have an independent offset.
//! The rules also apply to later rows, so the schema counts too, and too small a sample is no evidence against a trend.

use ogel_util::quote::identifier;

use super::{Choice, MAX_CANDIDATES, Proposal, SAMPLE_ROWS, Sample, names, sampled, trial};
use crate::{
    rules::{DEFAULT_SHIFT_DAYS, Rule},
    schema::{Column, Kind, Table},
};

/// The days by which a date typically deviates from its neighbors, if it reveals the offset exactly, or in part.
const DEVIATIONS: [u16; 2] = [1, DEFAULT_SHIFT_DAYS];
const PREDICTABLE_LEVEL: u16 = DEVIATIONS.len() as u16;
const MIN_ROWS: u32 = 10;
const FEW_VALUES: &str = "it has too few values to show whether it follows the IDs, so it shares no offset; use shift \
    if it must keep its order with the row's other dates";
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

fn is_creation_time(date: &Column) -> bool {
    names::is_creation_time(&date.name, date.expression.as_deref())
}

impl<'a> Proposal<'a> {
    /// The dates of a table that may share an offset, and whether the sample is too small for one of them. Gives the
    /// others their own offsets.
    fn shared_dates(&mut self, table: &'a Table, sample: &mut dyn Sample) -> (Vec<&'a Column>, bool) {
        let is_shifted = |column: &&Column| {
            let choice = self.choices.get(&(table.oid, column.number));
            !column.is_array && choice.is_some_and(|choice| matches!(choice.rule, Some(Rule::Shift(_))))
        };
        let mut dates = Vec::from_iter(self.own_columns(table).into_iter().filter(is_shifted));
        if dates.len() < 2 {
            return (dates, false);
        }
        // The first and the last value have no deviation.
        let (has_enough, mut has_few_values) = (format!("count(*) >= {MIN_ROWS} + 2"), false);
        dates.retain(|date| {
            if sample.exists(self.database, &sampled((table, *date), &has_enough)) {
                return true;
            }
            let stays = is_creation_time(date) || self.is_constrained(table, date) || table.is_unique(date.number);
            if !stays {
                let choice = Choice::of(Rule::ShiftAlone(DEFAULT_SHIFT_DAYS), Some(FEW_VALUES));
                self.choices.insert((table.oid, date.number), choice);
            }
            has_few_values |= stays;
            stays
        });
        (dates, has_few_values)
    }

    fn is_constrained(&self, table: &Table, date: &Column) -> bool {
        let leaf = self.largest_leaf(table);
        leaf.is_some_and(|leaf| leaf.column_named(&date.name).is_some_and(|one| leaf.is_constrained(one)))
    }

    pub(super) fn separate_dates(&mut self, table: &'a Table, sample: &mut dyn Sample) {
        let (database, (dates, has_few_values)) = (self.database, self.shared_dates(table, sample));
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
        let levels = Vec::from_iter(
            dates.iter().map(|date| if is_creation_time(date) { PREDICTABLE_LEVEL } else { level_of(date) }),
        );
        if levels.iter().all(|level| *level == levels[0]) {
            return;
        }
        let rules = dates.iter().zip(&levels).map(|(date, level)| (*date, Rule::Shift(DEFAULT_SHIFT_DAYS + level)));
        let rules = Vec::from_iter(rules);
        let constrained = dates.iter().zip(&levels).filter(|(date, _)| self.is_constrained(table, date));
        let constrained = Vec::from_iter(constrained.map(|(_, level)| *level));
        let is_valid = match self.largest_leaf(table).filter(|_| !constrained.is_empty()) {
            None => true,
            // Later rows could violate a constraint that these few satisfy.
            Some(_) if has_few_values && constrained.iter().any(|level| *level != constrained[0]) => false,
            Some(leaf) => sample.accepts(database, &trial(database, (table, leaf), &rules)),
        };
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
