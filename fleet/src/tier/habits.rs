//! When a database was used: each hour of the last 28 days.

use jiff::{Timestamp, tz::TimeZone};

use super::rules::Rules;

/// Days that are remembered: four of each weekday.
pub const DAYS: i32 = 28;
/// The names of the days, as [`Hour::weekday`] counts them.
pub(super) const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const HOURS: i32 = 24;
const HOUR_S: i64 = 3600;

/// An hour, counted by the clocks on the project's walls since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hour(i32);

impl Hour {
    /// The hour of a moment, and the minute within it.
    pub fn of(at: Timestamp, zone: &TimeZone) -> (Hour, u8) {
        let local = at.as_second() + i64::from(zone.to_offset(at).seconds());
        // Years beyond 200,000 do not fit, and do not come.
        let hour = i32::try_from(local.div_euclid(HOUR_S)).unwrap_or(i32::MAX - DAYS * HOURS);
        (Hour(hour), (local.rem_euclid(HOUR_S) / 60) as u8)
    }

    /// The moment at which clocks show it. One that is skipped in spring is an hour later; of the two in autumn it is
    /// the first.
    pub fn at(self, minute: u8, zone: &TimeZone) -> Timestamp {
        let local = i64::from(self.0) * HOUR_S + i64::from(minute) * 60;
        let shown = Timestamp::from_second(local).map(|shown| TimeZone::UTC.to_datetime(shown));
        shown.and_then(|shown| zone.to_timestamp(shown)).unwrap_or(Timestamp::MAX)
    }

    pub fn plus(self, hours: i32) -> Hour {
        Hour(self.0.saturating_add(hours))
    }

    pub fn day(self) -> i32 {
        self.0.div_euclid(HOURS)
    }

    fn on(self, day: i32) -> Hour {
        Hour(day * HOURS + self.0.rem_euclid(HOURS))
    }

    /// 0 is Sunday.
    pub fn weekday(self) -> i32 {
        (self.day() + 4).rem_euclid(7) // 1970 began on a Thursday
    }
}

fn is_weekend(hour: Hour) -> bool {
    [0, 6].contains(&hour.weekday())
}

/// Use within an hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Use {
    first_minute: u8,
    /// 0: it was not used.
    statements: u16,
}

/// What is known of a database.
#[derive(Debug, Clone)]
pub struct Habits {
    newest: Hour,
    hours: Vec<Use>,
}

/// Which days make an hour a habit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Days {
    /// Monday to Friday.
    Workdays,
    /// Saturday and Sunday.
    Weekends,
    /// One of them; 0 is Sunday.
    Weekday(i32),
}

/// An hour in which the database is usually used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Habit {
    pub days: Days,
    /// The days with use, among the `of` days that were looked at.
    pub used: usize,
    pub of: usize,
    /// Earliest minute of the first use within the hour, on those days.
    pub earliest: u8,
    /// The latest such minute.
    pub latest: u8,
}

impl Default for Habits {
    fn default() -> Self {
        Self { newest: Hour(0), hours: vec![Use::default(); (DAYS * HOURS) as usize] }
    }
}

impl Habits {
    /// For [`Habits::read`].
    pub fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.newest.0.to_le_bytes());
        for hour in &self.hours {
            bytes.push(hour.first_minute);
            bytes.extend(hour.statements.to_le_bytes());
        }
    }

    /// What was written, and what follows it.
    pub fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (newest, rest) = bytes.split_first_chunk()?;
        let (hours, rest) = rest.split_at_checked((DAYS * HOURS) as usize * 3)?;
        let hours = hours.as_chunks::<3>().0.iter().map(|hour| {
            let statements = u16::from_le_bytes([hour[1], hour[2]]);
            Use { first_minute: hour[0].min(59), statements }
        });
        let newest = Hour(i32::from_le_bytes(*newest).clamp(0, i32::MAX - DAYS * HOURS));
        Some((Self { newest, hours: hours.collect() }, rest))
    }

    fn place(hour: Hour) -> usize {
        hour.0.rem_euclid(DAYS * HOURS) as usize
    }

    /// Remembers use. What is older than all that is kept, as after a clock was put back by weeks, is left out.
    pub fn note(&mut self, at: Timestamp, statements: u32, zone: &TimeZone) {
        let (hour, minute) = Hour::of(at, zone);
        self.pass(hour);
        if hour.0 <= self.newest.0 - DAYS * HOURS {
            return;
        }
        let used = &mut self.hours[Self::place(hour)];
        used.first_minute = if used.statements == 0 { minute } else { used.first_minute.min(minute) };
        let more = u16::try_from(statements.max(1)).unwrap_or(u16::MAX);
        used.statements = used.statements.saturating_add(more);
    }

    /// Forgets what lies four weeks before this hour.
    fn pass(&mut self, hour: Hour) {
        let passed = hour.0.saturating_sub(self.newest.0).clamp(0, DAYS * HOURS);
        for ago in 0..passed {
            self.hours[Self::place(Hour(hour.0 - ago))] = Use::default();
        }
        self.newest = self.newest.max(hour);
    }

    fn used(&self, hour: Hour) -> Option<Use> {
        let is_kept = hour <= self.newest && hour.0 > self.newest.0 - DAYS * HOURS;
        Some(self.hours[Self::place(hour)]).filter(|used| is_kept && used.statements > 0)
    }

    /// The hours in which it was used, in order: the first minute, and how many statements there were.
    pub fn uses(&self, zone: &TimeZone) -> Vec<(Timestamp, u32)> {
        let hours = (1 - DAYS * HOURS..=0).map(|ago| self.newest.plus(ago));
        let used = hours.filter_map(|hour| Some((hour, self.used(hour)?)));
        used.map(|(hour, used)| (hour.at(used.first_minute, zone), u32::from(used.statements))).collect()
    }

    /// Statements of each hour of a day.
    pub fn statements(&self, day: i32) -> [u32; HOURS as usize] {
        std::array::from_fn(|hour| {
            self.used(Hour(day * HOURS + hour as i32)).map_or(0, |used| u32::from(used.statements))
        })
    }

    /// Whether an hour, past or coming, is one in which the database is usually used. `now` is not over, so it is no
    /// evidence.
    pub fn habit(&self, hour: Hour, now: Hour, rules: &Rules) -> Option<Habit> {
        let days = (1..=DAYS).map(|ago| hour.on(hour.day() - ago)).filter(|past| *past < now);
        let same_kind = days.clone().filter(|past| is_weekend(*past) == is_weekend(hour)).take(rules.same_kind.1);
        let kind = if is_weekend(hour) { Days::Weekends } else { Days::Workdays };
        let same_weekday = days.filter(|past| past.weekday() == hour.weekday()).take(rules.same_weekday.1);
        self.evidence(kind, same_kind, rules.same_kind)
            .or_else(|| self.evidence(Days::Weekday(hour.weekday()), same_weekday, rules.same_weekday))
    }

    fn evidence(&self, days: Days, past: impl Iterator<Item = Hour>, (wanted, of): (usize, usize)) -> Option<Habit> {
        let first: Vec<u8> = past.filter_map(|hour| Some(self.used(hour)?.first_minute)).collect();
        let (earliest, latest) = (*first.iter().min()?, *first.iter().max()?);
        (first.len() >= wanted).then_some(Habit { days, used: first.len(), of, earliest, latest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone")
    }

    #[test]
    fn nine_oclock_stays_nine_oclock_when_the_clocks_change() {
        let (zone, mut habits) = (berlin(), Habits::default());
        // Monday 2026-03-23 to Friday, then the clocks go forward on Sunday the 29th.
        let monday: Timestamp = "2026-03-23T08:10:00Z".parse().expect("a time");
        for day in 0..5 {
            habits.note(monday + jiff::SignedDuration::from_hours(24 * day), 30, &zone);
        }
        let next = "2026-03-30T07:30:00Z".parse().expect("a time");
        let (hour, minute) = Hour::of(next, &zone);
        assert_eq!((hour.0.rem_euclid(24), minute), (9, 30));
        let habit = habits.habit(hour, hour, &Rules::DEFAULT).expect("a habit");
        assert_eq!((habit.days, habit.used, habit.earliest), (Days::Workdays, 5, 10));
        assert_eq!(hour.at(10, &zone), "2026-03-30T07:10:00Z".parse().expect("a time"));
        assert_eq!(habits.habit(hour.plus(-1), hour, &Rules::DEFAULT), None);
        assert_eq!(habits.habit(hour.plus(5 * 24), hour, &Rules::DEFAULT), None, "that is a Saturday");
    }

    #[test]
    fn four_weeks_are_remembered_and_odd_clocks_do_no_harm() {
        let (zone, mut habits) = (TimeZone::UTC, Habits::default());
        let at = |day: i64| Timestamp::from_second(1_760_000_000 + day * 86_400).expect("a time");
        habits.note(at(0), 7, &zone);
        habits.note(at(27), 1, &zone);
        let day = Hour::of(at(0), &zone).0.day();
        assert_eq!(habits.statements(day).iter().sum::<u32>(), 7);
        let uses = habits.uses(&zone);
        assert_eq!((uses.len(), uses[0].1, uses[0].0.as_second() / 60), (2, 7, at(0).as_second() / 60));
        habits.note(at(28), 1, &zone);
        assert_eq!(habits.statements(day).iter().sum::<u32>(), 0);
        habits.note(at(-400), 9, &zone);
        habits.note(at(40_000), 1, &zone);
        assert_eq!(habits.statements(Hour::of(at(28), &zone).0.day()).iter().sum::<u32>(), 0);
        habits.note(Timestamp::MAX, 1, &zone);
        habits.note(Timestamp::MIN, 1, &zone);
    }
}
