//! Exponential backoff.

use std::time::Duration;

/// Delays that double after each failure.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The first delay.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// With both bounds in milliseconds.
    pub const fn from_millis(min: u64, max: u64) -> Self {
        Self { min: Duration::from_millis(min), max: Duration::from_millis(max) }
    }

    /// The delay that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).clamp(self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_within_their_bounds() {
        let after = |ms| Backoff::from_millis(50, 300).after(Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 50, 200, u64::MAX].map(after), [50, 100, 300, 300]);
    }
}
