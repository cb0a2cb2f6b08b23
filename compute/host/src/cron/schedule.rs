//! The schedules of pg_cron. Pure.
//!
//! Libraries for cron expressions lack its `$` for the last day of a month, and its rule for day fields that begin
//! with `*`. A schedule that is not understood here counts as always due, so no job is missed.

use jiff::{Timestamp, civil::Date, tz::TimeZone};

const MONTHS: &str = "jan feb mar apr may jun jul aug sep oct nov dec";
const WEEKDAYS: &str = "sun mon tue wed thu fri sat";
/// Includes a February 29.
const SEARCHED_DAYS: usize = 8 * 366;

/// Each field has a bit for each value.
struct Schedule {
    minutes: u64,
    hours: u64,
    /// Bit 0 is the last day of the month.
    days: u64,
    months: u64,
    weekdays: u64,
    needs_both_days: bool,
}

fn field(text: &str, (low, high): (usize, usize), names: &str) -> Option<u64> {
    let value = |word: &str| {
        let named = || Some(low + names.split_whitespace().position(|name| name.eq_ignore_ascii_case(word))?);
        word.parse().ok().or_else(named).filter(|value| (low..=high).contains(value))
    };
    text.split(',').try_fold(0, |bits, part| {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (value(first)?, value(last)?),
            None if range == "*" => (low, high),
            None => (value(part)?, value(part)?),
        };
        Some(
            (first..=last)
                .step_by(step.parse().ok().filter(|step| *step > 0)?)
                .fold(bits, |bits, value| bits | 1 << value),
        )
    })
}

impl Schedule {
    fn parse(text: &str) -> Option<Self> {
        let text = match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            other => other,
        };
        let [minutes, hours, days, months, weekdays, ..] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            minutes: field(minutes, (0, 59), "")?,
            hours: field(hours, (0, 23), "")?,
            days: if days == "$" { 1 } else { field(days, (1, 31), "")? },
            months: field(months, (1, 12), MONTHS)?,
            weekdays: field(weekdays, (0, 7), WEEKDAYS).map(|bits| bits | bits >> 7)?,
            needs_both_days: days.starts_with('*') || weekdays.starts_with('*'),
        })
    }

    fn includes(&self, date: Date) -> bool {
        let is_day = has(self.days, date.day()) || has(self.days, 0) && date == date.last_of_month();
        let is_weekday = has(self.weekdays, date.weekday().to_sunday_zero_offset());
        has(self.months, date.month()) && if self.needs_both_days { is_day && is_weekday } else { is_day || is_weekday }
    }

    /// A time that occurs twice when clocks change is due twice.
    fn times<'a>(&'a self, date: Date, zone: &'a TimeZone) -> impl Iterator<Item = Timestamp> + 'a {
        let hours = (0..24).filter(|hour| has(self.hours, *hour));
        let times = hours.flat_map(move |hour| {
            (0..60).filter(|minute| has(self.minutes, *minute)).map(move |minute| date.at(hour, minute, 0, 0))
        });
        times
            .flat_map(|time| [zone.to_ambiguous_timestamp(time).earlier(), zone.to_ambiguous_timestamp(time).later()])
            .flatten()
    }
}

fn has(bits: u64, value: i8) -> bool {
    bits >> value & 1 == 1
}

/// The first time from `from` on at which a job is due, if any.
pub fn next(schedule: &str, zone: &TimeZone, from: Timestamp) -> Option<Timestamp> {
    if ["@reboot", "@restart"].contains(&schedule.trim()) {
        return None;
    }
    let Some(schedule) = Schedule::parse(schedule.trim()) else { return Some(from) };
    let dates =
        std::iter::successors(Some(zone.to_datetime(from).date()), |date| date.tomorrow().ok()).take(SEARCHED_DAYS);
    dates
        .filter(|date| schedule.includes(*date))
        .find_map(|date| schedule.times(date, zone).filter(|time| *time >= from).min())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_run_follows_the_rules_of_pg_cron() {
        // A Sunday, during the first of two hours from 02:00 in Berlin
        let (zone, from) = (TimeZone::get("Europe/Berlin").unwrap(), "2026-10-25T00:40:30Z".parse().unwrap());
        for (schedule, expected) in [
            ("*/15 * * * *", "2026-10-25T00:45:00Z"),
            ("30 2 * * *", "2026-10-25T01:30:00Z"),
            ("0 12 $ * *", "2026-10-31T11:00:00Z"),
            ("0 0 1 * TUE", "2026-10-26T23:00:00Z"),
            ("0 0 */2 * mon", "2026-11-08T23:00:00Z"),
            ("5,10-20/5 9 * * 7", "2026-10-25T08:05:00Z"),
            ("0 1 29 feb *", "2028-02-29T00:00:00Z"),
            ("@monthly", "2026-10-31T23:00:00Z"),
            ("30 seconds", "2026-10-25T00:40:30Z"),
            ("0 0 30 2 *", "never"),
            ("@reboot", "never"),
        ] {
            assert_eq!(next(schedule, &zone, from), expected.parse().ok(), "{schedule}");
        }
    }
}
