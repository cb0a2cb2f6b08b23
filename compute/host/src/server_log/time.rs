//! Reads the time of an entry from its `log_line_prefix`. Pure.

use jiff::{
    Timestamp,
    civil::DateTime,
    tz::{Offset, TimeZone},
};

/// What the escapes `%m` and `%t` begin with; 0 stands for a digit.
const PATTERN: &[u8] = b"0000-00-00 00:00:00";

/// The first time in the prefix. An abbreviation such as `CET` is understood only if it belongs to `log_timezone`.
pub fn of_prefix(prefix: &str, log_timezone: &TimeZone) -> Option<Timestamp> {
    let fits = |(byte, wanted): (&u8, &u8)| if *wanted == b'0' { byte.is_ascii_digit() } else { byte == wanted };
    let start = prefix.as_bytes().windows(PATTERN.len()).position(|text| text.iter().zip(PATTERN).all(fits))?;
    let end = start + PATTERN.len() + prefix[start + PATTERN.len()..].find(' ')?;
    let local: DateTime = prefix[start..end].parse().ok()?;
    let rest = &prefix[end + 1..];
    let is_numeric = rest.starts_with(['+', '-']);
    let ends_zone = |c: char| if is_numeric { !c.is_ascii_digit() } else { !c.is_ascii_alphabetic() };
    let zone = &rest[..rest.get(1..)?.find(ends_zone).map_or(rest.len(), |length| length + 1)];
    if is_numeric {
        return format!("{local}{zone}").parse().ok();
    }
    if ["UTC", "GMT"].contains(&zone) {
        return Offset::UTC.to_timestamp(local).ok();
    }
    let ambiguous = log_timezone.to_ambiguous_timestamp(local);
    let mut candidates = [ambiguous.earlier(), ambiguous.later()].into_iter().flatten();
    candidates.find(|time| log_timezone.to_offset_info(*time).abbreviation() == zone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_in_the_zone_of_the_log() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        for (prefix, expected) in [
            ("2026-10-25 02:30:00.250 UTC [7] a@b ", Some("2026-10-25T02:30:00.25Z")),
            ("[7] 2026-10-25 02:30:00 CEST:", Some("2026-10-25T00:30:00Z")),
            ("2026-10-25 02:30:00 CET", Some("2026-10-25T01:30:00Z")),
            ("2026-10-25 02:30:00 -0330 ", Some("2026-10-25T06:00:00Z")),
            ("2026-10-25 02:30:00 +03 ", Some("2026-10-24T23:30:00Z")),
            ("2026-10-25 02:30:00 EST ", None),
            ("2026-10-25 02:30:00 ö", None),
            ("[7] ", None),
        ] {
            assert_eq!(of_prefix(prefix, &berlin).map(|time| time.to_string()).as_deref(), expected, "{prefix}");
        }
    }
}
