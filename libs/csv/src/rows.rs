//! Selects the records that become rows.

use crate::{
    CsvOption, Error, Settings, dialect,
    reader::{Dialect, Field, Record},
    report::counted,
};

const TOTAL_WORDS: [&str; 10] =
    ["total", "totals", "grand total", "subtotal", "sum", "summe", "gesamt", "insgesamt", "totaal", "totale"];

/// A kind of record that may not be meant as a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Irregular {
    Empty,
    RepeatedHeader,
    Total,
    Short,
}

impl Irregular {
    pub const ALL: [Self; 4] = [Self::Empty, Self::RepeatedHeader, Self::Total, Self::Short];

    pub fn option(self) -> CsvOption {
        [CsvOption::EmptyRows, CsvOption::RepeatedHeaders, CsvOption::TotalRows, CsvOption::ShortRows][self as usize]
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A title, the header, or a blank line.
    Ignored,
    Regular,
    Irregular(Irregular),
}

/// Where the rows and fields of a file are.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub dialect: Dialect,
    pub header: Option<Record>,
    /// No row may have a value after this many fields.
    pub width: usize,
    /// A row with fewer fields is short.
    min_width: usize,
    /// A space follows each delimiter.
    is_spaced: bool,
    /// Whether each kind of irregular record is imported.
    keeps: [bool; 4],
}

impl Layout {
    pub fn new(dialect: Dialect, header: Option<Record>, sample: &[Record], settings: &Settings) -> Self {
        let records = header.as_ref().map_or(sample, std::slice::from_ref);
        let used = |record: &Record| (1..=record.width()).rfind(|end| !record.field(end - 1).text.trim().is_empty());
        let width = records.iter().map(Record::width).max().unwrap_or(0);
        let min_width = records.iter().filter_map(used).max().unwrap_or(0);
        let is_spaced = header.as_ref().is_some_and(|header| {
            header.width() > 1 && (1..header.width()).all(|position| header.field(position).text.starts_with(' '))
        });
        let keeps = Irregular::ALL.map(|kind| settings.of_file(kind.option()) == Some("keep"));
        Self { dialect, header, width, min_width, is_spaced, keeps }
    }

    pub fn classify(&self, record: &Record) -> Result<Class, Error> {
        let is_above = self.header.as_ref().is_some_and(|header| record.line <= header.line);
        if is_above || dialect::is_declaration(record) || self.width > 1 && record.width() == 1 && record.is_blank() {
            return Ok(Class::Ignored);
        }
        if record.width() > self.width && record.values().skip(self.width).any(|value| !value.is_empty()) {
            return Err(Error::Invalid(format!(
                "line {} has {}, but the file has {}; hint: check the delimiter and the header line, and quote values \
                 that contain the delimiter",
                record.line,
                counted(record.width() as u64, "field"),
                counted(self.width as u64, "column"),
            )));
        }
        let first = record.values().find(|value| !value.is_empty());
        let is_total =
            |value: &str| TOTAL_WORDS.iter().any(|word| word.eq_ignore_ascii_case(value.trim_end_matches(':')));
        // The second of two concatenated files can start with a byte-order mark.
        let repeats =
            |header: &Record| record.values().map(|value| value.trim_start_matches('\u{feff}')).eq(header.values());
        let is_explicit = || self.dialect.has_escapes || (0..record.width()).any(|at| record.field(at).is_literal);
        Ok(Class::Irregular(match first {
            None if !is_explicit() => Irregular::Empty,
            _ if self.header.as_ref().is_some_and(repeats) => Irregular::RepeatedHeader,
            _ if record.width() < self.min_width => Irregular::Short,
            Some(first) if self.width > 1 && is_total(first) => Irregular::Total,
            _ => return Ok(Class::Regular),
        }))
    }

    pub fn is_imported(&self, class: &Class) -> bool {
        match class {
            Class::Ignored => false,
            Class::Regular => true,
            Class::Irregular(kind) => self.keeps[*kind as usize],
        }
    }

    pub fn field<'a>(&self, record: &'a Record, position: usize) -> Field<'a> {
        let mut field = record.field(position);
        if self.is_spaced && position > 0 && !field.is_literal {
            field.text = field.text.strip_prefix(' ').unwrap_or(field.text);
        }
        field
    }
}
