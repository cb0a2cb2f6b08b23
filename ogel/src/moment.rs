//! Moments of the past as people write them.
//!
//! A time without a zone is this machine's, and the command says how it has read it: a restore to the wrong hour looks like one to the right hour. What can
//! mean several things all the same, or lacks the hour, is refused.

mod plain;

use std::{fmt, sync::Once};

use anyhow::{Context, bail};
use jiff::{
    SignedDuration, Span, Timestamp, ToSpan,
    civil::{Date, DateTime, Time},
    fmt::strtime,
    tz::{AmbiguousOffset, Offset, TimeZone},
};
use ogel_ids::Lsn;

use crate::progress::say;
use plain::{either_order, plain, span};

/// A position in a branch's past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// By its place in the WAL.
    Lsn(Lsn),
    /// By the commits' times.
    Time(Timestamp),
}

/// What `date` prints in its usual locales, `date -R` and `git log`; zones have become offsets.
const PRINTED: [&str; 4] =
    ["%a %b %e %H:%M:%S %z %Y", "%a %b %e %I:%M:%S %p %z %Y", "%a, %e %b %Y %H:%M:%S %z", "%a %b %e %H:%M:%S %Y %z"];

impl Moment {
    /// Reads an LSN, a time, or how long ago it was. Tells whether a time was read as one of this machine's, `here`.
    fn parse(text: &str, now: Timestamp, here: &TimeZone) -> anyhow::Result<(Moment, bool)> {
        let text = text.trim();
        if let Ok(lsn) = text.parse() {
            return Ok((Moment::Lsn(lsn), false));
        }
        let (time, is_local) = match relative(text, now)? {
            Some(time) => (time, false),
            None => absolute(text, now, here)?,
        };
        // PostgreSQL counts microseconds. A moment between two of them is the earlier one: what was committed after it stays out.
        Ok((Moment::Time(Timestamp::from_microsecond(time.as_microsecond())?), is_local))
    }

    /// As `ogel` is asked.
    pub fn parse_now(text: &str) -> anyhow::Result<Moment> {
        let here = TimeZone::system();
        let (moment, is_local) = Moment::parse(text, Timestamp::now(), &here)?;
        if let (Moment::Time(time), true) = (moment, is_local) {
            say(&format!(
                "interpreting {text:?} as {}",
                time.to_zoned_datetime(here).strftime("%Y-%m-%d %H:%M:%S %:z")
            ));
        }
        if matches!(moment, Moment::Lsn(_)) && text.trim().split('/').all(|part| matches!(part.parse(), Ok(1..=31u8))) {
            static HINT: Once = Once::new();
            HINT.call_once(|| say(&format!("{text:?} is read as an LSN; write a date as \"2026-11-21 10:59\"")));
        }
        Ok(moment)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Lsn(lsn) => lsn.fmt(f),
            Moment::Time(time) => time.fmt(f),
        }
    }
}

/// `5 minutes ago`, `-5m`, `now - 5 minutes`, `1h30m`, `half an hour ago`, `yesterday`: the past is meant, with the word or without.
fn relative(text: &str, now: Timestamp) -> anyhow::Result<Option<Timestamp>> {
    let text = span(text);
    let behind_now = text.strip_prefix("now").and_then(|rest| {
        let (sign, span) = rest.trim_start().split_at_checked(1).filter(|(sign, _)| ["-", "+"].contains(sign))?;
        Some(format!("{sign}{}", span.trim_start()))
    });
    let text = behind_now.unwrap_or(text);
    let span: Span = match text.as_str() {
        "now" => return Ok(Some(now)),
        "yesterday" => 1.day(),
        // Without a unit it is a time of day.
        text => match text.parse::<Span>() {
            Ok(span) if text.contains(char::is_alphabetic) => span,
            _ => return Ok(None),
        },
    };
    if text.starts_with('+') {
        bail!("{text:?} is in the future; hint: write {:?} for a time in the past", text.trim_start_matches('+'));
    }
    let then =
        now.to_zoned_datetime(TimeZone::UTC).checked_sub(span.abs()).context("the time is too far in the past")?;
    Ok(Some(then.timestamp()))
}

/// A time, and whether it is one of this machine's.
fn absolute(text: &str, now: Timestamp, here: &TimeZone) -> anyhow::Result<(Timestamp, bool)> {
    if let Some(seconds) = text.strip_prefix('@').and_then(|seconds| seconds.parse().ok()) {
        return Ok((Timestamp::from_second(seconds)?, false));
    }
    if let Some((local, zone)) = text.rsplit_once(' ') {
        if zone.contains('/') && zone.starts_with(char::is_alphabetic) {
            let zone = TimeZone::get(zone).ok().with_context(|| format!("time zone {zone:?} is not recognized"))?;
            return Ok((absolute(local, now, &zone)?.0, false));
        }
        // PostgreSQL reads GMT+1 as west of Greenwich, and most other software as east.
        let offset = zone.strip_prefix("GMT").or(zone.strip_prefix("UTC"));
        if let Some(offset) = offset.filter(|offset| offset.starts_with(['+', '-'])) {
            bail!(
                "the sign of time zone {zone:?} is ambiguous; hint: write \"{local} {offset}\", where + is east of \
                 Greenwich"
            );
        }
    }
    let numeric = with_numeric_zone(text);
    if let Some(time) = PRINTED.iter().find_map(|format| strtime::parse(format, &numeric).ok()?.to_timestamp().ok()) {
        return Ok((time, false));
    }
    // The zone first: it decides which day is today.
    let (_, offset) = split_offset(&plain(&numeric, here.to_datetime(now).date()));
    let zone = offset.map_or_else(|| here.clone(), TimeZone::fixed);
    let today = zone.to_datetime(now).date();
    let plain = plain(&numeric, today);
    let (local, _) = split_offset(&plain);
    let whole = local.contains(':').then(|| local.parse::<DateTime>().ok()).flatten();
    let Some(time) = whole.or_else(|| Some(today.to_datetime(time_of_day(local)?))) else {
        bail!("{}", what_is_missing(text, &plain));
    };
    let found = match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset.to_timestamp(time)?,
        AmbiguousOffset::Gap { .. } => bail!("{text:?} does not exist in this time zone, because clocks went forward"),
        AmbiguousOffset::Fold { before, after } => {
            bail!(
                "{text:?} is ambiguous in this time zone, because clocks went back; hint: write {time}{before} or \
                 {time}{after}"
            )
        }
    };
    let names_year = text.contains(&today.year().to_string());
    if found > now && time.date() == today && !names_year {
        let day_before = found - SignedDuration::from_hours(24);
        bail!("{text:?} is later today; hint: write {day_before} for that time yesterday");
    }
    Ok((found, offset.is_none()))
}

/// `UTC`, `GMT` and `Z` as offsets; no other abbreviation has one meaning.
fn with_numeric_zone(text: &str) -> String {
    let words = text.split_whitespace().map(|word| match word.to_uppercase().as_str() {
        "UTC" | "GMT" | "Z" => "+0000",
        _ => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Takes the offset from the end of a text in which a time with colons stands. The signs before the first colon belong to the date.
fn split_offset(text: &str) -> (&str, Option<Offset>) {
    let Some(colon) = text.find(':') else { return (text, None) };
    if let Some(local) = text.strip_suffix(['Z', 'z']) {
        return (local, Some(Offset::UTC));
    }
    let Some(sign) = text[colon..].find(['+', '-']).map(|at| colon + at) else { return (text, None) };
    let digits = text[sign + 1..].replacen(':', "", 1);
    let seconds = match (digits.len(), digits.parse::<i32>()) {
        (1 | 2, Ok(hours)) => hours * 3600,
        (4, Ok(both)) if both % 100 < 60 => both / 100 * 3600 + both % 100 * 60,
        _ => return (text, None),
    };
    let seconds = if text[sign..].starts_with('-') { -seconds } else { seconds };
    match Offset::from_seconds(seconds) {
        Ok(offset) => (text[..sign].trim_end(), Some(offset)),
        Err(_) => (text, None),
    }
}

/// `06:00`, also as `6:00`.
fn time_of_day(text: &str) -> Option<Time> {
    let padded = if text.find(':') == Some(1) { format!("0{text}") } else { text.to_owned() };
    padded.parse().ok().filter(|_| text.contains(':') && !text.contains(['-', ' ']))
}

/// Why a text is no moment, and how it becomes one. `plain` is what was understood of it.
fn what_is_missing(text: &str, plain: &str) -> String {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let shown: String = text.chars().take(60).collect();
    let reason = if plain.parse::<DateTime>().is_ok() && plain.contains('-') {
        format!("has no time of day; hint: write \"{plain} 00:00\", for example")
    } else if is_number(text) {
        format!("is a number; hint: write @{text} if it is a Unix timestamp")
    } else if let Some((day_first, month_first)) = both_readings(plain) {
        format!("has an ambiguous order of day and month; hint: write \"{day_first}\" or \"{month_first}\"")
    } else if text.contains(':') && text.split(' ').any(is_ambiguous_zone) {
        "has an ambiguous time zone abbreviation; hint: use an offset, such as +01:00, or UTC".to_owned()
    } else {
        "is not a time; hint: write \"5 minutes ago\", \"yesterday 9am\", \"2026-11-21 10:59\", or an LSN such as \
         0/16B3740"
            .to_owned()
    };
    format!("{shown:?} {reason}")
}

/// A text whose date can be two days, with each of them.
fn both_readings(plain: &str) -> Option<(String, String)> {
    let (word, [day_first, month_first]) = plain.split(' ').find_map(|word| match either_order(word) {
        [Some(day_first), Some(month_first)] => Some((word, [day_first, month_first])),
        _ => None,
    })?;
    let time = if plain.contains(':') { "" } else { " 00:00" };
    let with = |day: Date| plain.replacen(word, &day.to_string(), 1) + time;
    Some((with(day_first), with(month_first)))
}

fn is_ambiguous_zone(word: &str) -> bool {
    matches!(word.len(), 3..=5) && word.bytes().all(|byte| byte.is_ascii_uppercase()) && !["UTC", "GMT"].contains(&word)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A Sunday, 05:30 in UTC.
    const NOW: &str = "2026-12-20T05:30:00Z";

    fn read(text: &str) -> anyhow::Result<String> {
        read_in(text, &TimeZone::UTC)
    }

    fn read_in(text: &str, here: &TimeZone) -> anyhow::Result<String> {
        Moment::parse(text, NOW.parse().expect("now"), here).map(|(moment, _)| moment.to_string())
    }

    #[test]
    fn what_people_and_programs_write_is_read() {
        let six = "2026-12-19T06:00:00Z";
        let cases = [
            // how long ago
            ("5 minutes ago", "2026-12-20T05:25:00Z"),
            (" 5  Minutes ago ", "2026-12-20T05:25:00Z"),
            ("-5m", "2026-12-20T05:25:00Z"),
            ("5m", "2026-12-20T05:25:00Z"),
            ("1m", "2026-12-20T05:29:00Z"),
            ("a minute ago", "2026-12-20T05:29:00Z"),
            ("an hour ago", "2026-12-20T04:30:00Z"),
            ("1h30m", "2026-12-20T04:00:00Z"),
            ("2 days ago", "2026-12-18T05:30:00Z"),
            ("yesterday", "2026-12-19T05:30:00Z"),
            ("now", NOW),
            ("now - 5 minutes", "2026-12-20T05:25:00Z"),
            ("now-5m", "2026-12-20T05:25:00Z"),
            ("half an hour ago", "2026-12-20T05:00:00Z"),
            ("a quarter of an hour ago", "2026-12-20T05:15:00Z"),
            ("two hours and five minutes ago", "2026-12-20T03:25:00Z"),
            ("an hour and a minute ago", "2026-12-20T04:29:00Z"),
            ("an hour and a half ago", "2026-12-20T04:00:00Z"),
            // as people say it
            ("yesterday 6am UTC", six),
            ("yesterday 6:00 AM +0000", six),
            ("19 Dec 2026 06:00Z", six),
            ("December 19, 2026 07:00 +01:00", six),
            ("19.12.2026 06:00Z", six),
            ("12/19/2026 6 am GMT", six),
            ("12 am UTC", "2026-12-20T00:00:00Z"),
            ("6am yesterday UTC", six),
            ("6:00 on Saturday UTC", six),
            ("on 19. December at 6am UTC", six),
            ("2026-12-19 07:00 Europe/Berlin", six),
            ("2026-12-19 07:00 +1", six),
            // what ogel took before
            ("2026-12-19T06:00:00Z", six),
            ("2026-12-19t06:00:00z", six),
            ("2026-12-19 06:00:00+00", six),
            ("2026-12-19 06:00:00+0000", six),
            ("2026-12-19 11:45:00+05:45", six),
            ("2026-12-19 00:30:00-0530", six),
            ("2026-12-19 06:00:00.123456+00", "2026-12-19T06:00:00.123456Z"),
            // what programs print
            ("2026-12-19 06:00:00.119 UTC", "2026-12-19T06:00:00.119Z"),
            ("2026-12-19 06:00 gmt", six),
            ("2026-12-19 06:00:00 +0000", six),
            ("2026-12-19T07:00:00,999999999+01:00", "2026-12-19T06:00:00.999999Z"),
            ("Sat Dec 19 06:00:00 UTC 2026", six),
            ("Sat Dec  5 06:00:00 UTC 2026", "2026-12-05T06:00:00Z"),
            ("Sat Dec 19 06:00:00 AM UTC 2026", six),
            ("Sat, 19 Dec 2026 07:00:00 +0100", six),
            ("Sat Dec 19 07:00:00 2026 +0100", six),
            ("@1797660000", six),
            // with less than everything, where that is enough
            ("2026-12-19 06:00Z", six),
            ("05:00Z", "2026-12-20T05:00:00Z"),
            ("5:00 UTC", "2026-12-20T05:00:00Z"),
            ("06:00+01:00", "2026-12-20T05:00:00Z"),
            ("yesterday 06:00Z", six),
            ("today 05:00 UTC", "2026-12-20T05:00:00Z"),
            // positions
            (" 0/203a028 ", "0/203A028"),
        ];
        for (text, expected) in cases {
            assert_eq!(read(text).unwrap_or_else(|error| panic!("{text}: {error}")), expected, "{text}");
        }
    }

    #[test]
    fn what_can_mean_several_things_is_refused_with_what_is_missing() {
        let cases = [
            ("6am", "later today; hint: write 2026-12-19T06:00:00Z"),
            ("20 Dec 6am", "later today"),
            ("Mon 19 Dec 06:00", "not a time"),
            ("06:00Z", "later today; hint: write 2026-12-19T06:00:00Z"),
            ("2026-12-19", "no time of day; hint: write \"2026-12-19 00:00\""),
            ("1797660000", "write @1797660000"),
            ("10.12.2026 9am", "write \"2026-12-10 09:00\" or \"2026-10-12 09:00\""),
            ("12/10/2026", "write \"2026-10-12 00:00\" or \"2026-12-10 00:00\""),
            ("12/19/2026", "no time of day; hint: write \"2026-12-19 00:00\""),
            ("yesterday at", "no time of day"),
            ("2026-12-19 07:00 GMT+1", "\"2026-12-19 07:00 +1\""),
            ("2026-12-19 07:00 Europe/Nowhere", "\"Europe/Nowhere\""),
            ("now + 5m", "future"),
            ("Sat Dec 19 07:00:00 CET 2026", "offset"),
            ("2026-12-19 07:00 CET", "offset"),
            ("+5m", "future; hint: write \"5m\""),
            ("Mon Dec 19 06:00:00 UTC 2026", "not a time"),
            ("2026-13-01T00:00:00Z", "not a time"),
            ("2023-02-29T00:00:00Z", "not a time"),
            ("2026-12-19T24:00:00Z", "not a time"),
            ("2026-12-19T06:00:00+99:00", "not a time"),
            ("the day before", "not a time"),
            ("-", "not a time"),
            ("", "not a time"),
            ("２０２６-11-21T10:59:00Z", "not a time"),
        ];
        for (text, expected) in cases {
            let error = read(text).map_or_else(|error| error.to_string(), |time| format!("taken as {time}"));
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_time_without_a_zone_is_this_machines() {
        let here = TimeZone::get("Europe/Vienna").expect("it is built in, or the system's");
        for (text, expected) in [
            ("2026-07-19 06:00", "2026-07-19T04:00:00Z"),
            ("2026-12-19T06:00:00", "2026-12-19T05:00:00Z"),
            ("06:00", "2026-12-20T05:00:00Z"),
            ("yesterday 9am", "2026-12-19T08:00:00Z"),
            ("Yesterday at 9:30 PM", "2026-12-19T20:30:00Z"),
            ("today 6am", "2026-12-20T05:00:00Z"),
            ("19 Dec 15:08", "2026-12-19T14:08:00Z"),
            ("Dec 19th, 3pm", "2026-12-19T14:00:00Z"),
            ("Sat 19 Dec 15:08:30", "2026-12-19T14:08:30Z"),
            ("22 Dec 15:08", "2025-12-22T14:08:00Z"),
            ("22 Dec 2025 15:08", "2025-12-22T14:08:00Z"),
            ("monday noon", "2026-12-14T11:00:00Z"),
            ("last friday 17:00", "2026-12-18T16:00:00Z"),
            ("29 Feb 12:00", "2024-02-29T11:00:00Z"),
        ] {
            let read = read_in(text, &here).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(read, expected, "{text}");
        }
        // Where clocks were changed, there may be two such moments, or none.
        let twice = read_in("2026-10-25 02:30", &here).expect_err("it came twice").to_string();
        assert!(twice.contains("write 2026-10-25T02:30:00+02 or 2026-10-25T02:30:00+01"), "{twice}");
        assert!(read_in("2026-03-29 02:30", &here).is_err_and(|error| error.to_string().contains("does not exist")));
        // Late in the evening it is the next day in UTC already.
        let now = "2026-12-20T23:30:00Z".parse().expect("now");
        let yesterday = |text| Moment::parse(text, now, &here).expect("a time");
        assert_eq!(yesterday("yesterday 9am").0.to_string(), "2026-12-20T08:00:00Z");
        assert_eq!(yesterday("yesterday 9am UTC").0.to_string(), "2026-12-19T09:00:00Z");
        assert!(yesterday("yesterday 9am").1 && !yesterday("yesterday 9am UTC").1 && !yesterday("5m").1);
    }
}
