//! Applies keyed rules to rows in the text format of `COPY`. A result depends only on the key, the rule and the value,
//! so equal values stay equal across tables and refreshes (M2).
//!
//! - `keyed`: pseudorandom numbers and permutations.
//! - `scramble`, `words`, `json`: the rules.
//! - `syntax`: the escapes of `COPY`, and arrays.

mod json;
mod keyed;
mod scramble;
mod syntax;
#[cfg(test)]
mod tests;
mod words;

use jiff::{Span, civil::Date};
use memchr::memchr_iter;
pub(crate) use words::max_chars;

use crate::{plan::Ruled, rules::Rule, schema::Kind};

/// Increase this with any change of a rule's results, so that the next refresh is a full one.
const VERSION: u32 = 1;

pub struct Masker {
    keyed: keyed::Keyed,
    alphabets: scramble::Alphabets,
}

impl Masker {
    pub fn new(key: &[u8]) -> Self {
        Self { keyed: keyed::Keyed::new(key), alphabets: scramble::Alphabets::default() }
    }

    /// Differs between maskers whose results differ, and does not reveal the key.
    pub fn fingerprint(&self) -> String {
        format!("{VERSION} {:?} {:x}", char::UNICODE_VERSION, self.keyed.hash("fingerprint", b""))
    }

    /// Appends the masked row to `output`. Returns none if the row does not match the columns and their types.
    pub fn row(&mut self, columns: &[Ruled<'_>], row: &[u8], output: &mut Vec<u8>) -> Option<()> {
        let line = row.strip_suffix(b"\n")?;
        let (mut ends, mut start) = (memchr_iter(b'\t', line).chain([line.len()]), 0);
        for (column, rule) in columns {
            let end = ends.next()?;
            let field = &row[start..end];
            if rule.is_keyed() && field != br"\N" {
                let (value, mut mask) = (syntax::unescape(field), |value: &[u8]| self.value(rule, column.kind, value));
                let masked = if column.is_array { syntax::map_array(&value, mask) } else { mask(&value) };
                syntax::escape(&masked?, output);
            } else {
                output.extend_from_slice(field);
            }
            output.push(row[end]);
            start = end + 1;
        }
        output.extend(columns.is_empty().then_some(b'\n'));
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
            (Rule::Shift(_), _) if value.ends_with(b"infinity") => value.to_vec(),
            // The calendar supports the years 1 to 9999.
            (Rule::Shift(days), _) => self.shift(*days, value).unwrap_or_else(|| b"2000-01-01".to_vec()),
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
            Rule::Shift(days) => self.shift(*days, value),
            _ => words::generate(rule, value, self.keyed.numbers(self.keyed.hash(rule.label(), value))).map(Vec::from),
        };
        replaced.unwrap_or_else(|| self.scramble_text(value))
    }

    /// Moves the date by at least one day, and keeps the time of day.
    fn shift(&self, max_days: u16, value: &[u8]) -> Option<Vec<u8>> {
        let (date, time) = value.split_at_checked(10)?;
        let is_time = time.len() <= 25 && time.iter().all(|byte| b"0123456789:.+- TZ".contains(byte));
        let (parsed, hash) = (str::from_utf8(date).ok()?.parse::<Date>().ok()?, self.keyed.hash("shift", date));
        let days = (1 + (hash >> 1) % u128::from(max_days)) as i32 * if hash & 1 == 0 { 1 } else { -1 };
        let add = |days| parsed.checked_add(Span::new().days(days)).ok().filter(|date| date.year() > 0);
        is_time.then_some([add(days).or_else(|| add(-days))?.to_string().as_bytes(), time].concat())
    }
}
