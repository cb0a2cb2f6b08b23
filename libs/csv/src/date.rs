//! Dates in numeric notations or with English month names, optionally followed by a time.

use std::ops::Range;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
/// PostgreSQL stores microseconds.
const FRACTION_DIGITS: usize = 6;
const SEPARATORS: [char; 3] = ['/', '.', '-'];
/// One notation with a fixed order, and each separator with four-digit and two-digit years.
pub(crate) const NOTATIONS: usize = 1 + 2 * SEPARATORS.len();

/// The order of day, month and year.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Dmy,
    Mdy,
    Ymd,
}

impl Order {
    pub const ALL: [Self; 3] = [Self::Dmy, Self::Mdy, Self::Ymd];

    pub fn name(self) -> &'static str {
        ["dmy", "mdy", "ymd"][self as usize]
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|order| order.name() == name)
    }
}

/// A valid day. Its year has two digits if the date's has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Day {
    pub year: u16,
    month: u16,
    day: u16,
}

impl Day {
    fn new(year: u16, month: u16, day: u16) -> Option<Self> {
        let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        let days = match month {
            2 => 28 + u16::from(is_leap),
            4 | 6 | 9 | 11 => 30,
            1..=12 => 31,
            _ => 0,
        };
        (1..=days).contains(&day).then_some(Self { year, month, day })
    }

    /// The day in words, such as "2 March".
    pub fn in_words(self) -> String {
        let month = MONTHS[usize::from(self.month) - 1];
        format!("{} {}{}", self.day, month[..1].to_uppercase(), &month[1..])
    }
}

/// What follows the date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Time {
    None,
    Local,
    WithOffset,
    /// A time with other text, such as the name of a time zone.
    Other,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Date<'a> {
    /// The day for each [`Order`] in which the date is valid.
    pub readings: [Option<Day>; 3],
    /// Only dates in the same notation are evidence for each other's order.
    pub notation: usize,
    pub has_short_year: bool,
    pub time: Time,
    time_text: &'a str,
}

/// The rest of a value that is being parsed.
struct Cursor<'a>(&'a str);

impl<'a> Cursor<'a> {
    fn take(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.0.split_at(self.0.find(|letter| !accepts(letter)).unwrap_or(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Reads a number of up to four digits, and returns it with the number of digits.
    fn number(&mut self) -> Option<(u16, usize)> {
        let digits = self.take(|letter| letter.is_ascii_digit());
        Some((digits.parse().ok().filter(|_| digits.len() <= 4)?, digits.len()))
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let is_next = self.0.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        self.0 = &self.0[if is_next { prefix.len() } else { 0 }..];
        is_next
    }

    fn month(&mut self) -> Option<u16> {
        let word = self.take(|letter| letter.is_ascii_alphabetic());
        let is_named = |month: &str| month.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
        (1..).zip(MONTHS).find(|(_, month)| word.len() >= 3 && is_named(month)).map(|(number, _)| number)
    }

    fn gap(&mut self) {
        self.take(|letter| " ,./-".contains(letter));
    }
}

/// Parses a value without surrounding white space.
pub(crate) fn parse(text: &str) -> Option<Date<'_>> {
    let (mut date, rest) = numeric(Cursor(text)).or_else(|| with_month_name(Cursor(text)))?;
    if !rest.is_empty() {
        date.time_text = rest.strip_prefix(['T', ' ', ','])?.trim_start();
        date.time = time(Cursor(date.time_text))?;
    }
    date.readings.iter().any(Option::is_some).then_some(date)
}

fn fixed(year: (u16, usize), month: u16, day: u16) -> Option<Date<'static>> {
    let day = Day::new(year.0, month, day).filter(|_| year.1 == 2 || year.1 == 4 && year.0 > 0)?;
    Some(Date { readings: [Some(day); 3], notation: 0, has_short_year: year.1 == 2, time: Time::None, time_text: "" })
}

fn numeric(mut text: Cursor<'_>) -> Option<(Date<'_>, &str)> {
    let first = text.number()?;
    let separator = SEPARATORS.iter().position(|separator| text.0.starts_with(*separator))?;
    text.0 = &text.0[1..];
    let second = text.number().filter(|(_, digits)| *digits <= 2)?;
    text.0 = text.0.strip_prefix(SEPARATORS[separator])?;
    let third = text.number()?;
    let has_short_year = match (first.1, third.1) {
        (4, 1..=2) => return Some((fixed(first, second.0, third.0)?, text.0)),
        (1..=2, 4) if third.0 > 0 => false,
        (1..=2, 2) => true,
        _ => return None,
    };
    let may_start_with_year = has_short_year && first.1 == 2 && second.1 == 2 && SEPARATORS[separator] != '.';
    let readings = [
        Day::new(third.0, second.0, first.0),
        Day::new(third.0, first.0, second.0),
        Day::new(first.0, second.0, third.0).filter(|_| may_start_with_year),
    ];
    let notation = 1 + 2 * separator + usize::from(has_short_year);
    Some((Date { readings, notation, has_short_year, time: Time::None, time_text: "" }, text.0))
}

fn with_month_name(mut text: Cursor<'_>) -> Option<(Date<'_>, &str)> {
    let leading = text.number();
    if leading.is_some() {
        text.gap();
    }
    let month = text.month()?;
    text.gap();
    let first = leading.or_else(|| text.number())?;
    text.gap();
    let last = text.number()?;
    let (year, day) = if leading.is_some() && first.1 == 4 { (first, last) } else { (last, first) };
    Some((fixed(year, month, day.0)?, text.0))
}

fn time(mut text: Cursor<'_>) -> Option<Time> {
    let (hour, _) = text.number().filter(|(hour, digits)| *hour <= 24 && *digits <= 2)?;
    let sixtieths = |text: &mut Cursor<'_>| text.number().filter(|(value, digits)| *value < 60 && *digits == 2);
    text.eat(":").then(|| sixtieths(&mut text))??;
    if text.eat(":") {
        sixtieths(&mut text)?;
        if text.eat(".") || text.eat(",") {
            text.take(|letter| letter.is_ascii_digit());
        }
    }
    text.take(char::is_whitespace);
    if (text.eat("am") || text.eat("pm")) && hour > 12 {
        return None;
    }
    let zone = text.0.trim_start();
    let is_offset = |digits: &str| {
        matches!(digits.len(), 1 | 2 | 4 | 5 | 8) && digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b':')
    };
    Some(match zone {
        "" => Time::Local,
        _ if ["z", "utc", "gmt"].iter().any(|name| zone.eq_ignore_ascii_case(name)) => Time::WithOffset,
        _ if zone.strip_prefix(['+', '-']).is_some_and(is_offset) => Time::WithOffset,
        // PostgreSQL would read EST-5 as a POSIX time zone, five hours east of Greenwich.
        _ if zone_before_offset(zone).is_some_and(|name| !is_utc(&zone[name])) => return None,
        _ => Time::Other,
    })
}

fn is_utc(name: &str) -> bool {
    ["gmt", "utc", "ut", "z"].iter().any(|known| name.trim_end().eq_ignore_ascii_case(known))
}

/// The position of the name in a time zone such as `GMT+2`. Names such as `Etc/GMT+2` are not of this kind.
fn zone_before_offset(time: &str) -> Option<Range<usize>> {
    let sign = time.find(['+', '-']).filter(|sign| time[sign + 1..].starts_with(|next: char| next.is_ascii_digit()))?;
    let before = time[..sign].trim_end();
    let start = before.trim_end_matches(|letter: char| letter.is_ascii_alphabetic()).len();
    let is_meridiem = ["am", "pm"].iter().any(|word| before[start..].eq_ignore_ascii_case(word));
    (start < before.len() && !is_meridiem && !before.contains('/')).then_some(start..sign)
}

/// Whether a date has a time with a zone such as `GMT+2` or `EST-5`.
pub(crate) fn has_posix_zone(value: &str) -> bool {
    value.find(':').is_some_and(|colon| zone_before_offset(&value[colon..]).is_some())
}

/// Removes the name from `GMT+2`. PostgreSQL would read that as a POSIX time zone, with the opposite sign.
pub(crate) fn with_iso_offset(time: &str) -> String {
    let mut time = time.to_owned();
    if let Some(name) = zone_before_offset(&time).filter(|name| is_utc(&time[name.clone()])) {
        time.replace_range(name, "");
    }
    time
}

/// The year that ends in two given digits, among the 100 years that start at `first_year`.
pub(crate) fn full_year(short_year: u16, first_year: u16) -> u16 {
    first_year + (short_year + 100 - first_year % 100) % 100
}

impl Date<'_> {
    /// The position in `time_text` of the decimals that a timestamp cannot store.
    fn surplus_digits(&self) -> Range<usize> {
        let clock = self.time_text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ':');
        let Some(fraction) = clock.strip_prefix(['.', ',']) else { return 0..0 };
        let (start, digits) =
            (self.time_text.len() - fraction.len(), fraction.bytes().take_while(u8::is_ascii_digit).count());
        start + digits.min(FRACTION_DIGITS)..start + digits
    }

    pub fn exceeds_microseconds(&self) -> bool {
        self.time_text[self.surplus_digits()].bytes().any(|digit| digit != b'0')
    }

    /// The date in ISO notation, unless it is invalid in this order, or its century is unknown. The time is truncated
    /// to microseconds, because PostgreSQL would round 23:59:59.9999999 to the next day.
    pub fn plain(&self, order: Order, first_year: Option<u16>) -> Option<String> {
        let Day { year, month, day } = self.readings[order as usize]?;
        let year = if self.has_short_year { full_year(year, first_year?) } else { year };
        let mut text = format!("{year:04}-{month:02}-{day:02}");
        if self.time != Time::None {
            text.push(' ');
            let Range { start, end } = self.surplus_digits();
            let time = match start == end {
                true => with_iso_offset(self.time_text),
                false => with_iso_offset(&[&self.time_text[..start], &self.time_text[end..]].concat()),
            };
            text.push_str(&time.replace(',', ".").replace(char::is_whitespace, " "));
        }
        Some(text)
    }
}
