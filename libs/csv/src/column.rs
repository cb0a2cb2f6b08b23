//! Decides the type and notation of one column, from that column's evidence and the settings.

use std::borrow::Cow;

use crate::{
    CsvChoice, CsvOption, CsvQuestion, CsvReport, CsvSetting, Settings,
    date::{self, NOTATIONS, Order, Time},
    evidence::{Evidence, Example, Orders},
    number::{self, Decimal, Form},
    reader::Field,
    scan::FileColumn,
};

/// How the values of a type are converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Integer,
    Fraction,
    Date,
    /// A type that has no empty value, and whose values PostgreSQL parses.
    Other,
}

impl Kind {
    fn of(r#type: &str) -> Self {
        match r#type {
            "text" | "character varying" | "character" | "name" | "citext" | "bytea" | "xml" | "tsvector" => Self::Text,
            "smallint" | "integer" | "bigint" => Self::Integer,
            "numeric" | "real" | "double precision" | "money" => Self::Fraction,
            "date" | "timestamp" | "timestamptz" | "timestamp without time zone" | "timestamp with time zone" => {
                Self::Date
            }
            _ => Self::Other,
        }
    }
}

/// How the fields at one position become values.
#[derive(Debug)]
pub(crate) struct Column {
    pub position: usize,
    pub name: String,
    pub r#type: String,
    kind: Kind,
    nulls: Vec<String>,
    decimal: Option<Decimal>,
    orders: [Option<Order>; NOTATIONS],
    first_year: Option<u16>,
}

impl Column {
    /// Adds the column's questions, notes and errors to the report.
    pub fn decide(file: &FileColumn, delimiter: u8, settings: &Settings, report: &mut CsvReport) -> Self {
        let (name, evidence) = (file.name.as_str(), &file.evidence);
        let chosen = settings.of_column(CsvOption::Type, name);
        let fixed = file.target.as_ref().map(|target| target.r#type.as_str());
        // A column that is kept as text keeps its questions, so that the user can change that answer.
        let examined = fixed.or(chosen.filter(|chosen| *chosen != "text")).unwrap_or(evidence.inferred_type(None));
        let mut decider = Decider { name, evidence, settings, is_new: fixed.is_none(), chosen, report };
        let nulls = settings.nulls(name);
        let (mut decimal, mut orders, mut first_year) = (None, [None; NOTATIONS], None);
        match Kind::of(examined) {
            Kind::Integer | Kind::Fraction => decimal = decider.decimal(examined, delimiter),
            Kind::Date => {
                decider.check_dates(examined);
                decider.precision(examined);
                orders = evidence.orders.each_ref().map(|orders| decider.order(orders));
                first_year = decider.first_year(&orders);
            }
            Kind::Text if decider.is_new && chosen.is_none() => decider.explain_text(),
            Kind::Text | Kind::Other => {}
        }
        match Kind::of(examined) {
            Kind::Text => decider.null_words(&nulls),
            // The values of other types, such as enums, may look like NULL markers.
            Kind::Other if fixed.is_some() && !["boolean", "uuid"].contains(&examined) => {}
            _ => decider.null_markers(examined, &nulls),
        }
        let r#type = fixed.or(chosen).unwrap_or(evidence.inferred_type(decimal));
        let (position, kind) = (file.position, Kind::of(r#type));
        Self { position, name: name.into(), r#type: r#type.into(), kind, nulls, decimal, orders, first_year }
    }

    /// The value for PostgreSQL. A value that is not understood, or whose question is open, is returned unchanged.
    pub fn convert<'a>(&self, field: Field<'a>) -> Option<Cow<'a, str>> {
        let value = field.text.trim();
        let is_marker = self.nulls.iter().any(|null| null == value);
        if self.kind == Kind::Text {
            // As in COPY, a quoted value is never NULL.
            return (field.is_literal || !field.text.is_empty() && !is_marker).then_some(field.text.into());
        }
        if value.is_empty() || is_marker {
            return None;
        }
        let converted = match self.kind {
            Kind::Integer | Kind::Fraction if !number::is_digits(value) => self.number(value),
            Kind::Date => date::parse(value).and_then(|date| date.plain(self.orders[date.notation]?, self.first_year)),
            Kind::Other if self.r#type == "time with time zone" => Some(date::with_iso_offset(value)),
            _ => None,
        };
        Some(converted.map_or(value.into(), Cow::Owned))
    }

    fn number(&self, value: &str) -> Option<String> {
        let number = number::parse(value)?;
        let mut plain = number.plain(self.decimal.or((number.form != Form::Ambiguous).then_some(Decimal::Point))?);
        // pandas writes the integers of a column with missing values as 1.0.
        if self.kind == Kind::Integer
            && let Some((whole, fraction)) = plain.split_once('.')
            && !whole.is_empty()
            && fraction.bytes().all(|digit| digit == b'0')
        {
            plain.truncate(whole.len());
        }
        Some(plain)
    }
}

struct Decider<'a> {
    name: &'a str,
    evidence: &'a Evidence,
    settings: &'a Settings,
    /// The import creates the column, so it can be text.
    is_new: bool,
    /// The type that a setting specifies.
    chosen: Option<&'a str>,
    report: &'a mut CsvReport,
}

impl Decider<'_> {
    fn choice(&self, option: CsvOption, value: impl ToString, label: impl ToString) -> CsvChoice {
        CsvChoice::new(CsvSetting { column: Some(self.name.to_owned()), ..option.set(value) }, label)
    }

    fn is_text(&self) -> bool {
        self.is_new && self.chosen == Some("text")
    }

    /// Adds a question. `answer` is the value of the choice that the settings select.
    fn ask(&mut self, subject: &str, reason: String, mut choices: Vec<CsvChoice>, answer: Option<&str>) {
        let mut answer = choices.iter().position(|choice| Some(choice.setting.value.as_str()) == answer);
        if self.is_text() {
            answer = Some(choices.len());
        }
        choices.extend(self.is_new.then(|| self.choice(CsvOption::Type, "text", "Keep the column as text")));
        let label = format!("{subject} of column \"{}\"", self.name);
        self.report.questions.push(CsvQuestion { answer, ..CsvQuestion::open(label, reason, choices) });
    }

    /// Records an error. The report is still completed, so that the user can change the setting that caused it.
    fn refuse(&mut self, reason: &str) {
        if !self.is_text() {
            self.report.error.get_or_insert_with(|| format!("column \"{}\": {reason}", self.name));
        }
    }

    /// Reports two values that no single notation explains.
    fn contradiction(&mut self, subject: &str, mut examples: [&Example; 2]) {
        examples.sort_by_key(|example| example.line);
        let reason = format!("{} contradicts {}", examples[0], examples[1]);
        if !self.is_new {
            return self.refuse(&format!("the {} of {reason}; hint: correct the file", subject.to_lowercase()));
        }
        self.ask(subject, format!("{reason}; correct the file, or keep the column as text"), Vec::new(), None);
    }

    fn decimal(&mut self, r#type: &str, delimiter: u8) -> Option<Decimal> {
        const SUBJECT: &str = "Decimal separator";
        let evidence = self.evidence;
        if let Some(example) = evidence.not_money.as_ref().filter(|_| r#type == "money") {
            self.refuse(&format!("{example} is not a number; hint: remove the currency symbol"));
        }
        let specified = self.settings.of_column(CsvOption::Decimal, self.name);
        let (proven, example) = match &evidence.decimals {
            [Some(point), Some(comma)] => {
                self.contradiction(SUBJECT, [point, comma]);
                return None;
            }
            [Some(example), None] => (Decimal::Point, example),
            [None, Some(example)] => (Decimal::Comma, example),
            [None, None] => {
                let Some(example) = &evidence.ambiguous_number else { return None };
                let choices = Decimal::ALL.map(|decimal| self.decimal_choice(example, decimal));
                let reason = format!("{example} may have a decimal separator or a thousands separator");
                self.ask(SUBJECT, reason, choices.into(), specified);
                return specified.and_then(Decimal::named);
            }
        };
        if self.settings.exact(CsvOption::Decimal, Some(self.name)) == Some(proven.other().name()) {
            self.refuse(&format!("{example} contradicts the specified decimal {}", proven.other().name()));
        }
        let is_typed = !self.is_new || self.chosen.is_some() && !self.is_text();
        if proven == Decimal::Comma && delimiter == b',' && !evidence.has_grouping && !is_typed {
            let reason = format!("{example} may be a number or a list, because the file is comma-separated");
            self.ask(SUBJECT, reason, vec![self.decimal_choice(example, proven)], specified);
        }
        Some(proven)
    }

    fn decimal_choice(&self, example: &Example, decimal: Decimal) -> CsvChoice {
        let plain = number::parse(&example.value).map(|number| number.plain(decimal)).unwrap_or_default();
        self.choice(CsvOption::Decimal, decimal.name(), format!("{plain} (decimal {})", decimal.name()))
    }

    /// Refuses values that PostgreSQL would read by guessing, and notes what the column's type discards or assumes.
    fn check_dates(&mut self, r#type: &str) {
        let evidence = self.evidence;
        if let Some(example) = &evidence.invalid_date {
            self.refuse(&format!("{example} is not a valid date; hint: write it as YYYY-MM-DD"));
        }
        let (local, zoned) =
            (evidence.time(Time::Local), evidence.time(Time::WithOffset).or(evidence.time(Time::Other)));
        let (example, effect) = match r#type {
            "date" => (local.or(zoned), "discards the time"),
            "timestamp" | "timestamp without time zone" => (zoned, "discards the time zone"),
            _ => (local.or(evidence.time(Time::None)), "assumes the database's time zone"),
        };
        let note = example.map(|example| format!("column \"{}\" {effect} for values such as {example}", self.name));
        self.report.notes.extend(note);
    }

    /// An inferred type must not shorten a time unless the user agrees.
    fn precision(&mut self, r#type: &str) {
        let Some(example) = self.evidence.too_precise.as_ref().filter(|_| r#type != "date") else { return };
        if self.is_new {
            let choice = self.choice(CsvOption::Type, r#type, "Truncate to microseconds");
            let reason = format!("{example} has more than the six decimals that a timestamp stores");
            self.ask("Precision", reason, vec![choice], self.chosen);
        }
        if !self.is_new || self.chosen == Some(r#type) {
            let note = format!("column \"{}\" truncates values such as {example} to microseconds", self.name);
            self.report.notes.push(note);
        }
    }

    /// Decides the order of the dates in one notation.
    fn order(&mut self, orders: &Orders) -> Option<Order> {
        const SUBJECT: &str = "Date order";
        if let [Some(not_dmy), Some(not_mdy), Some(not_ymd)] = &orders.excluded_by {
            let other = if not_dmy == not_mdy { not_ymd } else { not_mdy };
            self.contradiction(SUBJECT, [not_dmy, other]);
            return None;
        }
        let is_possible = |order: usize| orders.excluded_by[order % 3].is_none();
        let possible = || Order::ALL.into_iter().filter(|order| is_possible(*order as usize));
        let specified = self.settings.of_column(CsvOption::DateOrder, self.name);
        if let Some(order) = self.settings.exact(CsvOption::DateOrder, Some(self.name)).and_then(Order::named)
            && let Some(example) = &orders.excluded_by[order as usize]
            // The setting may be meant for another notation in the same column.
            && self.evidence.orders.iter().filter(|orders| orders.excluded_by.iter().any(Option::is_some)).count() == 1
        {
            self.refuse(&format!("{example} contradicts the specified date order {}", order.name()));
        }
        let undecided = (0..3).filter(|order| is_possible(order + 1) && is_possible(order + 2));
        let Some(example) =
            undecided.filter_map(|order| orders.others_differ[order].as_ref()).min_by_key(|example| example.line)
        else {
            return possible().next();
        };
        let date = date::parse(&example.value);
        let choices = possible().map(|order| {
            let day = date.and_then(|date| date.readings[order as usize]);
            let label =
                day.map_or_else(|| order.name().to_owned(), |day| format!("{} {:02}", day.in_words(), day.year));
            self.choice(CsvOption::DateOrder, order.name(), label)
        });
        self.ask(SUBJECT, format!("{example} is a valid date in several orders"), choices.collect(), specified);
        possible().find(|order| Some(order.name()) == specified)
    }

    fn first_year(&mut self, orders: &[Option<Order>; NOTATIONS]) -> Option<u16> {
        let example = self.evidence.short_year.as_ref()?;
        let specified = self.settings.of_column(CsvOption::YearsFrom, self.name).and_then(|year| year.parse().ok());
        let day = date::parse(&example.value).and_then(|date| date.readings[orders[date.notation]? as usize]);
        // Spreadsheets start at 1930, and PostgreSQL at 1970.
        let mut years = vec![1900, 1930, 1970, 2000];
        years.extend(specified.filter(|year| !years.contains(year)));
        let choices = years.into_iter().map(|first: u16| {
            let effect = day.map(|day| format!(": {} {}", day.in_words(), date::full_year(day.year, first)));
            self.choice(CsvOption::YearsFrom, first, format!("{first} to {}{}", first + 99, effect.unwrap_or_default()))
        });
        let answer = specified.map(|year| year.to_string());
        self.ask("Century", format!("{example} has a two-digit year"), choices.collect(), answer.as_deref());
        specified
    }

    fn null_markers(&mut self, r#type: &str, nulls: &[String]) {
        for marker in &self.evidence.null_markers {
            let is_null = nulls.contains(&marker.value);
            let mut choices =
                vec![self.choice(CsvOption::Null, &marker.value, format!("Import {} as NULL", marker.value))];
            let mut answer = is_null.then_some(marker.value.as_str());
            if marker.value.eq_ignore_ascii_case("nan") && matches!(Kind::of(r#type), Kind::Integer | Kind::Fraction) {
                let stores_nan = Kind::of(r#type) == Kind::Fraction && r#type != "money";
                if self.is_new {
                    let chosen = self.chosen.filter(|_| stores_nan && !self.is_text());
                    choices.push(self.choice(CsvOption::Type, chosen.unwrap_or("numeric"), "Store the number NaN"));
                    answer = answer.or(chosen);
                } else if stores_nan {
                    let note = format!("column \"{}\" stores {marker} as a number, not as NULL", self.name);
                    self.report.notes.extend((!is_null).then_some(note));
                    continue;
                }
            }
            self.ask("Missing values", format!("{marker} may mean NULL"), choices, answer);
        }
    }

    /// Offers to import `NULL` and `\N` in a text column as NULL. By default they are text, which loses nothing.
    fn null_words(&mut self, nulls: &[String]) {
        for marker in self.evidence.null_markers.iter().filter(|marker| ["NULL", "\\N"].contains(&&*marker.value)) {
            let is_null = nulls.contains(&marker.value);
            let choices = vec![
                self.choice(CsvOption::Null, "", format!("Keep {} as text", marker.value)),
                self.choice(CsvOption::Null, &marker.value, format!("Import {} as NULL", marker.value)),
            ];
            let label = format!("Missing values of column \"{}\"", self.name);
            self.report.questions.push(CsvQuestion::decided(
                &label,
                choices.clone(),
                choices[usize::from(is_null)].clone(),
            ));
            if !is_null {
                self.report.notes.push(format!("column \"{}\" stores {marker} as text, not as NULL", self.name));
            }
        }
    }

    /// Explains why a column that consists mostly of numbers or dates is text.
    fn explain_text(&mut self) {
        let Evidence { values, numbers, amounts, dates, not_number, not_date, .. } = self.evidence;
        for (count, exception, noun) in [(numbers + amounts, not_number, "number"), (*dates, not_date, "date")] {
            if let Some(example) = exception.as_ref().filter(|_| count * 2 > *values) {
                self.report.notes.push(format!("column \"{}\" is text, because {example} is not a {noun}", self.name));
            }
        }
    }
}
