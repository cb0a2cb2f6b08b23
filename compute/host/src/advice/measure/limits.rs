//! The limits of a measurement: time, disk space and the number of candidates (G8).

use std::time::{Duration, Instant};

use compute_http::sql::refused;
use compute_migrate::upgrade::care::role_session::TimeLimits;
use ogel_api::advice::MeasureSpec;
use ogel_pgwire::WireError;
use ogel_service::http::ApiError;

const MAX_CANDIDATES: usize = 200;
const MIN_STATEMENT_TIME: Duration = Duration::from_secs(30);
/// The rest of the time is reserved for the verification of what the search has found.
const SEARCH_SHARE: f64 = 0.75;

/// Why a measurement does not continue.
pub enum Stop {
    Limit(String),
    Compute(ApiError),
}

impl From<WireError> for Stop {
    fn from(error: WireError) -> Self {
        Self::Compute(refused(error))
    }
}

pub struct Limits {
    began: Instant,
    time: Duration,
    disk_mb: u32,
    /// The WAL position of the copy when the measurement began.
    first_position: Option<f64>,
    candidates: usize,
    pub is_verifying: bool,
    pub reached: Vec<String>,
}

impl Limits {
    pub fn new(spec: &MeasureSpec) -> Self {
        Self {
            began: Instant::now(),
            time: Duration::from_secs(spec.time_limit_s.into()),
            disk_mb: spec.disk_limit_mb,
            first_position: None,
            candidates: 0,
            is_verifying: false,
            reached: Vec::new(),
        }
    }

    pub fn note(&mut self, limit: String) {
        if !self.reached.contains(&limit) {
            self.reached.push(limit);
        }
    }

    pub fn remaining(&self) -> Result<Duration, Stop> {
        let allowed = self.time.mul_f64(if self.is_verifying { 1.0 } else { SEARCH_SHARE });
        let reached = || Stop::Limit(format!("the time limit of {} s was reached", self.time.as_secs()));
        allowed.checked_sub(self.began.elapsed()).ok_or_else(reached)
    }

    /// The time that one statement may use for each part of its search.
    pub fn share(&self) -> Duration {
        (self.time / 10).max(MIN_STATEMENT_TIME)
    }

    pub fn for_statements(&self) -> Result<TimeLimits, Stop> {
        Ok(TimeLimits { statement: self.share(), session: self.remaining()?.min(5 * self.share()) })
    }

    /// Checks that the copy, whose WAL ends at `position`, may write further bytes.
    pub fn check_disk(&mut self, position: f64, bytes: f64) -> Result<(), String> {
        let written = position - *self.first_position.get_or_insert(position);
        if written + bytes > f64::from(self.disk_mb) * 1_048_576.0 {
            return Err(format!("the disk limit of {} MiB does not allow all candidates", self.disk_mb));
        }
        Ok(())
    }

    pub fn count_candidate(&mut self) -> Result<(), Stop> {
        self.candidates += 1;
        if self.candidates > MAX_CANDIDATES {
            return Err(Stop::Limit(format!("the limit of {MAX_CANDIDATES} candidates was reached")));
        }
        Ok(())
    }
}
