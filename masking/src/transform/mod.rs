//! Applies keyed rules to rows in the text format of `COPY`. A result depends only on the key, the mapping, the rule
//! and the original row, so equal values stay equal across refreshes, and across the columns of one mapping (M2, M12).
//!
//! - `keyed`: pseudorandom numbers and permutations.
//! - `scramble`, `words`, `json`, `password`: the rules.
//! - `syntax`: the escapes of `COPY`, and arrays.

mod json;
mod keyed;
mod password;
mod scramble;
mod syntax;
#[cfg(test)]
mod tests;
mod words;

use std::collections::{HashMap, HashSet};

use jiff::{Span, civil::Date};
use memchr::memchr_iter;
pub(crate) use password::PREFIXES as PASSWORD_PREFIXES;
pub(crate) use words::max_chars;

use crate::{rules::Rule, schema::Kind, select::Field};

/// Increase this with any change of a rule's results, so that the next refresh is a full one.
pub const VERSION: u32 = 2;
/// Applications write the first and the last years for "never". Their masked form would reveal the offset of the row.
const ORDINARY_YEARS: std::ops::Range<i16> = 2..2900;

pub struct Masker {
    keyed: keyed::Keyed,
    alphabets: scramble::Alphabets,
    /// The hash of the current field's anchor.
    anchor: Option<u128>,
    passwords: HashMap<(password::Format, String), Option<String>>,
    /// The addresses of the rules that have matched a value, while that is of interest.
    matched: Option<HashSet<usize>>,
}

fn address(rule: &Rule) -> usize {
    std::ptr::from_ref(rule).addr()
}

impl Masker {
    pub fn new(key: &[u8]) -> Self {
        let (keyed, alphabets) = (keyed::Keyed::new(key), scramble::Alphabets::default());
        Self { keyed, alphabets, anchor: None, passwords: HashMap::new(), matched: None }
    }

    /// Differs between maskers whose results differ, and does not reveal the key.
    pub fn fingerprint(&self) -> String {
        format!("{VERSION} {:?} {:x}", char::UNICODE_VERSION, self.keyed.constant("fingerprint"))
    }

    /// A password that only readers of the rules know.
    pub fn test_password(&self) -> String {
        format!("test-{:016x}", self.keyed.constant("test password") as u64)
    }

    /// From now on, [`Self::matches`] can tell which rules have matched.
    pub fn watch_matches(&mut self) {
        self.matched.get_or_insert_default();
    }

    fn note_match(&mut self, rule: &Rule) {
        if let Some(matched) = &mut self.matched {
            matched.insert(address(rule));
        }
    }

    /// The parts of a rule that apply only to some values, and whether each has met one.
    pub fn matches(&self, rule: &Rule) -> Vec<(String, bool)> {
        let parts = match rule {
            Rule::Json(paths) => json::ruled_paths(paths),
            Rule::Password(_) => vec![(rule.label().to_owned(), rule)],
            _ => Vec::new(),
        };
        let has_matched = |rule| self.matched.as_ref().is_some_and(|matched| matched.contains(&address(rule)));
        parts.into_iter().map(|(name, rule)| (name, has_matched(rule))).collect()
    }

    /// Appends the masked row to `output`. Returns none if the row does not match the fields and their types.
    pub fn row(&mut self, fields: &[Field<'_>], row: &[u8], output: &mut Vec<u8>) -> Option<()> {
        let line = row.strip_suffix(b"\n")?;
        let (mut ends, mut start) = (memchr_iter(b'\t', line).chain([line.len()]), 0);
        let mut next = || ends.next().map(|end| (&row[std::mem::replace(&mut start, end + 1)..end], row[end]));
        for Field { column, rule, treatment, scope } in fields {
            let mut is_masked = rule.is_keyed();
            if is_masked {
                self.keyed.scope = *scope;
                is_masked = treatment.kept_when.is_none() || next()?.0 != b"t";
                self.anchor =
                    if treatment.anchor.is_some() { Some(self.keyed.hash("anchor", next()?.0)) } else { None };
            }
            let (field, separator) = next()?;
            if is_masked && field != br"\N" {
                let (value, mut mask) = (syntax::unescape(field), |value: &[u8]| self.value(rule, column.kind, value));
                let masked = if column.is_array { syntax::map_array(&value, mask) } else { mask(&value) };
                syntax::escape(&masked?, output);
            } else {
                output.extend_from_slice(field);
            }
            output.push(separator);
        }
        output.extend(fields.is_empty().then_some(b'\n'));
        (start == row.len() || line.is_empty()).then_some(())
    }

    fn value(&mut self, rule: &Rule, kind: Kind, value: &[u8]) -> Option<Vec<u8>> {
        Some(match (rule, kind) {
            (_, Kind::Bytea) => {
                let bytes = hex::decode(value.strip_prefix(br"\x")?).ok()?;
                let masked =
                    if *rule == Rule::Scramble { self.scramble_bytes(&bytes) } else { self.text(rule, &bytes) };
                format!(r"\x{}", hex::encode(masked)).into()
            }
            // Values that these two types consider equal must stay equal.
            (_, Kind::Citext) => self.text(rule, String::from_utf8_lossy(value).to_lowercase().as_bytes()),
            (_, Kind::Bpchar) => {
                self.text(rule, &value[..value.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)])
            }
            (_, Kind::Integer | Kind::Numeric) => self.scramble_number(str::from_utf8(value).ok()?).into(),
            (_, Kind::Inet) => self.scramble_address(str::from_utf8(value).ok()?)?.into(),
            (Rule::Shift(_) | Rule::ShiftAlone(_), _) if value.ends_with(b"infinity") => value.to_vec(),
            // The calendar supports the years 1 to 9999.
            (Rule::Shift(days) | Rule::ShiftAlone(days), _) => {
                self.shift(*days, value).unwrap_or_else(|| b"2000-01-01".to_vec())
            }
            (Rule::Json(paths), _) => match self.json(paths, &String::from_utf8_lossy(value)) {
                None if kind == Kind::Text => self.scramble_text(value),
                masked => masked?.into(),
            },
            _ => self.text(rule, value),
        })
    }

    /// An empty string stays empty, because applications use it like a null.
    fn text(&mut self, rule: &Rule, value: &[u8]) -> Vec<u8> {
        let replaced = match rule {
            _ if value.is_empty() => Some(Vec::new()),
            Rule::Scramble => None,
            Rule::Shift(days) | Rule::ShiftAlone(days) => self.shift(*days, value),
            Rule::Password(text) => self.password(rule, text, value).map(Vec::from),
            _ => words::generate(rule, value, self.keyed.numbers(self.keyed.hash(rule.label(), value))).map(Vec::from),
        };
        replaced.unwrap_or_else(|| self.scramble_text(value))
    }

    /// Returns none for a hash of an unknown format.
    fn password(&mut self, rule: &Rule, text: &str, original: &[u8]) -> Option<String> {
        let format = password::Format::of(original)?;
        self.note_match(rule);
        let hash = || format.hash(text, self.keyed.constant("salt"));
        self.passwords.entry((format, text.to_owned())).or_insert_with(hash).clone()
    }

    /// Moves the date by at least one day, and keeps the time of day.
    fn shift(&self, max_days: u16, value: &[u8]) -> Option<Vec<u8>> {
        let (date, time) = value.split_at_checked(10)?;
        let is_time = time.len() <= 25 && time.iter().all(|byte| b"0123456789:.+- TZ".contains(byte));
        let parsed = str::from_utf8(date).ok()?.parse::<Date>().ok()?;
        let hash = match self.anchor {
            Some(_) if is_time && !ORDINARY_YEARS.contains(&parsed.year()) => return Some(value.to_vec()),
            Some(anchor) => self.keyed.hash("offset", [anchor, max_days.into()].map(u128::to_be_bytes).as_flattened()),
            None => self.keyed.hash("shift", date),
        };
        let days = (1 + (hash >> 1) % u128::from(max_days)) as i32 * if hash & 1 == 0 { 1 } else { -1 };
        let add = |days| parsed.checked_add(Span::new().days(days)).ok().filter(|date| date.year() > 0);
        is_time.then_some([add(days).or_else(|| add(-days))?.to_string().as_bytes(), time].concat())
    }
}
