//! When a stream that has let its server go comes back to a database that has not fallen asleep.
//!
//! The control plane calls a database sleepy when nobody uses it through a proxy. A job, or a client that is connected directly, may keep it awake and
//! write all the same. So a stream looks again, less and less often while it finds nothing.

use std::time::Duration;

use ogel_util::Backoff;

const LENGTH: Backoff = Backoff::from_millis(4_000, 32_000);
/// A stream that has found changes on such a look stays for so long: more may follow.
const STAY: Duration = Duration::from_secs(10);

/// Of one time in which a database is sleepy.
#[derive(Default)]
pub struct Absence {
    /// When the stream has last let go, and for how long.
    left: Option<(Duration, Duration)>,
}

impl Absence {
    /// The stream lets its server go. It has passed a change on last at `changed_at`.
    pub fn begin(&mut self, changed_at: Duration, now: Duration) {
        let in_vain = self.left.filter(|(at, _)| changed_at <= *at);
        self.left = Some((now, in_vain.map_or(LENGTH.min, |(_, length)| LENGTH.after(length))));
    }

    /// Whether it is time to look again.
    pub fn is_over(&self, now: Duration) -> bool {
        self.left.is_none_or(|(at, length)| now >= at + length)
    }

    /// Whether a stream that has come back may go again.
    pub fn may_begin(&self, changed_at: Duration, now: Duration) -> bool {
        self.left.is_none_or(|(at, _)| changed_at <= at || now >= changed_at + STAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_become_rare_until_one_finds_something() {
        let (mut absence, s) = (Absence::default(), Duration::from_secs);
        let mut looks = Vec::new();
        for second in 1..130 {
            if absence.is_over(s(second)) {
                assert!(absence.may_begin(s(0), s(second)));
                absence.begin(s(0), s(second));
                looks.push(second);
            }
        }
        assert_eq!(looks, [1, 5, 13, 29, 61, 93, 125]);
        assert!(!absence.may_begin(s(157), s(160)) && absence.may_begin(s(157), s(167)));
        absence.begin(s(157), s(167));
        assert!(absence.is_over(s(171)));
    }
}
