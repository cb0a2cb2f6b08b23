//! What the values of one column show about its type and notation.

use std::fmt;

use crate::{
    date::{self, Date, NOTATIONS, Order, Time},
    json,
    number::{self, Decimal, Form},
    report::abbreviated,
};

/// Values that programs and people write for a missing value.
const NULL_MARKERS: [&str; 11] = ["NULL", "\\N", "NaN", "NA", "N/A", "#N/A", "None", "nil", "NaT", "-", "–"];

pub(crate) fn is_null_marker(value: &str) -> bool {
    value.len() <= 4 && NULL_MARKERS.iter().any(|marker| marker.eq_ignore_ascii_case(value))
}

pub(crate) fn is_uuid(value: &str) -> bool {
    let fits =
        |(at, byte): (usize, u8)| if [8, 13, 18, 23].contains(&at) { byte == b'-' } else { byte.is_ascii_hexdigit() };
    value.len() == 36 && value.bytes().enumerate().all(fits)
}

/// Whether PostgreSQL reads a value that [`date::parse`] rejects independently of `DateStyle` and of the current time.
fn is_special_date(value: &str) -> bool {
    let digits = value.bytes().take_while(u8::is_ascii_digit).count();
    ["infinity", "-infinity", "epoch"].iter().any(|word| value.eq_ignore_ascii_case(word))
        || (digits == 8 || digits >= 4 && value[digits..].starts_with('-')) && !date::has_posix_zone(value)
}

/// A value to cite in a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Example {
    pub line: u64,
    pub value: String,
}

impl fmt::Display for Example {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "\"{}\" in line {}", self.value.replace(char::is_control, " "), self.line)
    }
}

/// The evidence from the dates in one notation.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    /// For each order, the first date that is invalid in it.
    pub excluded_by: [Option<Example>; 3],
    /// For each order, the first date on which the two other orders disagree.
    pub others_differ: [Option<Example>; 3],
}

/// Each example is the first of its kind.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// The number of values, without blank ones and NULL markers.
    pub values: u64,
    pub null_markers: Vec<Example>,

    pub numbers: u64,
    /// Numbers with a currency symbol or a percent sign.
    pub amounts: u64,
    pub not_number: Option<Example>,
    /// A value that PostgreSQL's lenient parser for `money` could misread.
    pub not_money: Option<Example>,
    pub has_code: bool,
    /// A number that is not ambiguous has a fraction, an exponent or too many digits.
    exceeds_bigint: bool,
    /// A number that proves each [`Decimal`] separator.
    pub decimals: [Option<Example>; 2],
    pub ambiguous_number: Option<Example>,
    /// Whether an ambiguous number contains each [`Decimal`] separator.
    ambiguous_separators: [bool; 2],
    pub has_grouping: bool,

    pub dates: u64,
    pub not_date: Option<Example>,
    /// A value that PostgreSQL would reject as a date, or read by guessing.
    pub invalid_date: Option<Example>,
    pub orders: [Orders; NOTATIONS],
    pub short_year: Option<Example>,
    /// A date with each kind of [`Time`].
    pub times: [Option<Example>; 4],
    /// A time with more decimals than a timestamp stores.
    pub too_precise: Option<Example>,

    boolean_words: u64,
    /// The counts of `t` and of `f`.
    boolean_letters: [u64; 2],
    uuids: u64,
    json_documents: u64,
}

fn remember(slot: &mut Option<Example>, line: u64, value: &str) {
    slot.get_or_insert_with(|| Example { line, value: abbreviated(value) });
}

impl Evidence {
    /// Adds a value that is not blank and has no surrounding white space.
    pub fn add(&mut self, line: u64, value: &str) {
        if is_null_marker(value) {
            if self.null_markers.iter().all(|known| known.value != value) {
                self.null_markers.push(Example { line, value: value.to_owned() });
            }
            return;
        }
        self.values += 1;
        let is_number = self.add_number(line, value);
        if let Some(date) = (!is_number).then(|| date::parse(value)).flatten() {
            return self.add_date(line, value, &date);
        }
        remember(&mut self.not_date, line, value);
        if self.invalid_date.is_none() && !is_special_date(value) {
            remember(&mut self.invalid_date, line, value);
        }
        match value {
            _ if is_number => {}
            "t" => self.boolean_letters[0] += 1,
            "f" => self.boolean_letters[1] += 1,
            _ if value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false") => self.boolean_words += 1,
            _ if is_uuid(value) => self.uuids += 1,
            _ if self.json_documents + 1 == self.values && json::fits_jsonb(value) => self.json_documents += 1,
            _ => {}
        }
    }

    fn add_number(&mut self, line: u64, value: &str) -> bool {
        let Some(number) = number::parse(value) else {
            remember(&mut self.not_number, line, value);
            let amount = value.trim_matches(['$', '€', '£', '¥', '%']);
            self.amounts += u64::from(amount.len() < value.len() && number::parse(amount.trim()).is_some());
            let is_dollars = || {
                let amount = value.trim_start_matches('-').strip_prefix('$').and_then(number::parse);
                amount.is_some_and(|amount| matches!(amount.form, Form::Whole | Form::Certain(Decimal::Point)))
            };
            if self.not_money.is_none() && !is_dollars() {
                remember(&mut self.not_money, line, value);
            }
            return false;
        };
        self.numbers += 1;
        self.has_code = self.has_code || number.is_code();
        self.exceeds_bigint = self.exceeds_bigint || number.form != Form::Ambiguous && !number.is_bigint();
        self.has_grouping |= number.is_grouped;
        match number.form {
            Form::Whole => {}
            Form::Certain(decimal) => remember(&mut self.decimals[decimal as usize], line, value),
            Form::Ambiguous => {
                remember(&mut self.ambiguous_number, line, value);
                self.ambiguous_separators[usize::from(value.contains(','))] = true;
            }
        }
        true
    }

    fn add_date(&mut self, line: u64, value: &str, date: &Date<'_>) {
        self.dates += 1;
        remember(&mut self.times[date.time as usize], line, value);
        if date.exceeds_microseconds() {
            remember(&mut self.too_precise, line, value);
        }
        if date.has_short_year {
            remember(&mut self.short_year, line, value);
        }
        let orders = &mut self.orders[date.notation];
        for order in 0..Order::ALL.len() {
            if date.readings[order].is_none() {
                remember(&mut orders.excluded_by[order], line, value);
            }
            if date.readings[(order + 1) % 3] != date.readings[(order + 2) % 3] {
                remember(&mut orders.others_differ[order], line, value);
            }
        }
    }

    pub fn time(&self, time: Time) -> Option<&Example> {
        self.times[time as usize].as_ref()
    }

    /// The type that preserves every value, apart from `too_precise`. `decimal` is the column's decimal separator, if
    /// that is known.
    pub fn inferred_type(&self, decimal: Option<Decimal>) -> &'static str {
        let is_all = |count: u64| count > 0 && count == self.values;
        let [trues, falses] = self.boolean_letters;
        if is_all(self.numbers) && !self.has_code {
            let [points, commas] = self.ambiguous_separators;
            let is_whole = decimal.map_or(!points && !commas, |decimal| !self.ambiguous_separators[decimal as usize]);
            return if is_whole && !self.exceeds_bigint { "bigint" } else { "numeric" };
        }
        match self.times.each_ref().map(Option::is_some) {
            [_, false, false, false] if is_all(self.dates) => "date",
            [_, true, false, false] if is_all(self.dates) => "timestamp",
            // If only some values had an offset, PostgreSQL would assume one for the others.
            [false, false, true, false] if is_all(self.dates) => "timestamptz",
            // A column that contains only "f" may as well mean "female".
            _ if is_all(self.boolean_words) || is_all(trues + falses) && trues > 0 && falses > 0 => "boolean",
            _ if is_all(self.uuids) => "uuid",
            _ if is_all(self.json_documents) => "jsonb",
            _ => "text",
        }
    }
}
