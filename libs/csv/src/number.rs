//! Numbers with a decimal point or comma, and with digit grouping.

/// Group separators that are never a decimal separator.
const GAPS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// A decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

impl Decimal {
    pub const ALL: [Self; 2] = [Self::Point, Self::Comma];

    pub fn name(self) -> &'static str {
        ["point", "comma"][self as usize]
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|decimal| decimal.name() == name)
    }

    pub fn other(self) -> Self {
        Self::ALL[1 - self as usize]
    }

    fn sign(self) -> char {
        ['.', ','][self as usize]
    }
}

/// What a number shows about the decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// The number has no point and no comma.
    Whole,
    Certain(Decimal),
    /// The only separator may also group thousands, as in 1.234.
    Ambiguous,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Number<'a> {
    text: &'a str,
    pub form: Form,
    pub is_grouped: bool,
}

pub(crate) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_grouped(text: &str, separator: char) -> bool {
    let Some((first, rest)) = text.split_once(separator) else { return false };
    is_first_group(first) && rest.split(separator).all(|group| group.len() == 3 && is_digits(group))
}

fn is_first_group(text: &str) -> bool {
    is_digits(text) && text.len() <= 3 && !text.starts_with('0')
}

fn unsigned(text: &str) -> &str {
    text.strip_prefix(['+', '-', '−']).unwrap_or(text)
}

/// Parses a value without surrounding white space.
pub(crate) fn parse(text: &str) -> Option<Number<'_>> {
    let number = |form, is_grouped| Some(Number { text, form, is_grouped });
    let digits = unsigned(text);
    if is_digits(digits) {
        return number(Form::Whole, false);
    }
    if !digits.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return None;
    }
    let (mantissa, has_exponent) = match digits.split_once(['e', 'E']) {
        Some((mantissa, exponent)) if is_digits(unsigned(exponent)) && unsigned(exponent).len() <= 3 => {
            (mantissa, true)
        }
        Some(_) => return None,
        None => (digits, false),
    };
    let has_gaps = |text: &str| GAPS.iter().any(|gap| is_grouped(text, *gap));
    let Some(last) = mantissa.rfind(['.', ',']) else {
        return if is_digits(mantissa) || has_gaps(mantissa) {
            number(Form::Whole, !is_digits(mantissa))
        } else {
            None
        };
    };
    let (whole, fraction) = (&mantissa[..last], &mantissa[last + 1..]);
    let decimal = if mantissa[last..].starts_with('.') { Decimal::Point } else { Decimal::Comma };
    match () {
        () if !is_digits(fraction) => None,
        () if fraction.len() == 3 && is_first_group(whole) && !has_exponent => number(Form::Ambiguous, false),
        () if whole.is_empty() || is_digits(whole) => number(Form::Certain(decimal), false),
        () if is_grouped(whole, decimal.other().sign()) || has_gaps(whole) => number(Form::Certain(decimal), true),
        () if is_grouped(mantissa, decimal.sign()) => number(Form::Certain(decimal.other()), true),
        () => None,
    }
}

impl Number<'_> {
    /// Whether this may be a postal code, telephone number, article number or IP address, which conversion would alter.
    pub fn is_code(&self) -> bool {
        let (text, digits) = (self.text, unsigned(self.text));
        let is_whole = self.form == Form::Whole;
        matches!(digits.as_bytes(), [b'0', b'0'..=b'9', ..])
            || is_whole && text.starts_with('+') && digits.len() >= 6
            || is_whole && text.contains(' ')
            || is_whole && text.split_once(['e', 'E']).is_some_and(|(_, exponent)| is_digits(exponent))
            || self.is_grouped && text.parse::<std::net::Ipv4Addr>().is_ok()
    }

    pub fn is_bigint(&self) -> bool {
        self.text.parse::<i64>().is_ok() || self.is_grouped && self.plain(Decimal::Point).parse::<i64>().is_ok()
    }

    /// The number in PostgreSQL's notation. `decimal` applies only to an ambiguous number.
    pub fn plain(&self, decimal: Decimal) -> String {
        let sign = if let Form::Certain(own) = self.form { own.sign() } else { decimal.sign() };
        let convert = |letter: char| match letter {
            '0'..='9' | '+' | '-' | 'e' | 'E' => Some(letter),
            '−' => Some('-'),
            _ => (letter == sign).then_some('.'),
        };
        self.text.chars().filter_map(convert).collect()
    }
}
