//! Decides from the results of one job whether it is failing. Pure.

use std::{
    collections::BTreeMap,
    fmt::Display,
    time::{Duration, Instant},
};

use super::{JobBacklog, JobFailure, JobFailureKind};

/// A failure is persistent after this time, which outlasts the restart of another service.
const GRACE: Duration = Duration::from_secs(20);
/// A failure continues the previous one if it follows within this time, despite the successes between them.
const MEMORY: Duration = Duration::from_secs(15 * 60);
/// After this many failures with successes between them, the next gets no grace period.
const INTERMITTENT_EPISODES: u32 = 3;
/// An attempt that has not ended after this time counts as a persistent failure.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(3600);
/// Bounds the memory and the response when a job fails for every timeline.
const MAX_ERROR_CHARS: usize = 1000;

#[derive(Default)]
pub struct Tracker {
    pub backlog: Option<JobBacklog>,
    last_success: Option<Instant>,
    failures: BTreeMap<String, Failure>,
    /// The subject and the start of each running attempt, oldest first.
    attempts: BTreeMap<u64, (String, Instant)>,
}

struct Failure {
    error: String,
    /// When the current or last run of failed attempts began.
    since: Instant,
    /// When a success ended that run.
    ended: Option<Instant>,
    /// The number of such runs.
    episodes: u32,
}

impl Failure {
    fn is_forgotten(&self, now: Instant) -> bool {
        self.ended.is_some_and(|ended| now.duration_since(ended) > MEMORY)
    }

    fn kind(&self, now: Instant) -> Option<JobFailureKind> {
        let is_repeated = self.episodes > INTERMITTENT_EPISODES;
        match self.ended {
            Some(_) => (is_repeated && !self.is_forgotten(now)).then_some(JobFailureKind::Intermittent),
            None if is_repeated || now.duration_since(self.since) >= GRACE => Some(JobFailureKind::Persistent),
            None => Some(JobFailureKind::Recent),
        }
    }
}

impl Tracker {
    /// Returns the number to pass to [`Self::end`].
    pub fn begin(&mut self, subject: String, now: Instant) -> u64 {
        let number = self.attempts.last_key_value().map_or(0, |(last, _)| last + 1);
        self.attempts.insert(number, (subject, now));
        number
    }

    pub fn end(&mut self, attempt: u64) {
        self.attempts.remove(&attempt);
    }

    pub fn succeed(&mut self, subject: impl Display, now: Instant) {
        self.last_success = Some(now);
        if self.failures.is_empty() {
            return;
        }
        self.failures.retain(|_, failure| !failure.is_forgotten(now));
        if let Some(failure) = self.failures.get_mut(&subject.to_string()) {
            failure.ended.get_or_insert(now);
        }
    }

    pub fn fail(&mut self, subject: String, mut error: String, now: Instant) {
        error.truncate(error.char_indices().nth(MAX_ERROR_CHARS).map_or(error.len(), |(end, _)| end));
        let (since, episodes) = match self.failures.get(&subject).filter(|before| !before.is_forgotten(now)) {
            Some(before) if before.ended.is_none() => (before.since, before.episodes),
            Some(before) => (now, before.episodes.saturating_add(1)),
            None => (now, 1),
        };
        self.failures.insert(subject, Failure { error, since, ended: None, episodes });
    }

    pub fn replace(&mut self, failures: BTreeMap<String, String>, now: Instant) {
        self.failures.retain(|_, failure| !failure.is_forgotten(now));
        for (_, failure) in self.failures.iter_mut().filter(|(subject, _)| !failures.contains_key(*subject)) {
            failure.ended.get_or_insert(now);
        }
        if failures.is_empty() {
            self.last_success = Some(now);
        }
        failures.into_iter().for_each(|(subject, error)| self.fail(subject, error, now));
    }

    pub fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.failures.retain(|subject, _| exists(subject));
    }

    pub fn last_success_s(&self, now: Instant) -> Option<u64> {
        self.last_success.map(|time| now.duration_since(time).as_secs())
    }

    /// The most important failure. A persistent error is preferred to a hung attempt, which it may explain.
    pub fn failure(&self, now: Instant) -> Option<JobFailure> {
        self.hung_attempt(now).into_iter().chain(self.failed_attempt(now)).max_by_key(|failure| failure.kind)
    }

    fn hung_attempt(&self, now: Instant) -> Option<JobFailure> {
        let mut hung = self.attempts.values().filter(|(_, began)| now.duration_since(*began) >= ATTEMPT_LIMIT);
        let (subject, began) = hung.next()?;
        let age_s = now.duration_since(*began).as_secs();
        Some(JobFailure {
            kind: JobFailureKind::Persistent,
            subject: subject.clone(),
            other_subjects: hung.count(),
            error: format!(
                "an attempt has been running for {} minutes; hint: check the service's disk and log",
                age_s / 60
            ),
            age_s,
        })
    }

    /// The oldest failure of the most important kind.
    fn failed_attempt(&self, now: Instant) -> Option<JobFailure> {
        let current =
            self.failures.iter().filter_map(|(subject, failure)| Some((failure.kind(now)?, subject, failure)));
        let (kind, subject, failure) =
            current.clone().max_by_key(|(kind, _, failure)| (*kind, now.duration_since(failure.since)))?;
        Some(JobFailure {
            kind,
            subject: subject.clone(),
            other_subjects: current.count() - 1,
            error: failure.error.clone(),
            age_s: now.duration_since(failure.since).as_secs(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{JobFailureKind::*, *};

    fn kind(tracker: &Tracker, now: Instant) -> Option<JobFailureKind> {
        tracker.failure(now).map(|failure| failure.kind)
    }

    #[test]
    fn the_success_of_one_subject_does_not_hide_the_failure_of_another() {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        tracker.fail("a".into(), "first".into(), start);
        assert_eq!((kind(&tracker, start), tracker.last_success_s(start)), (Some(Recent), None));
        let later = start + GRACE;
        tracker.succeed("b", later);
        tracker.fail("a".into(), "second".into(), later);
        tracker.fail("c".into(), "third".into(), later);
        let found = tracker.failure(later).unwrap();
        assert_eq!((found.kind, &*found.subject, &*found.error, found.other_subjects), (Persistent, "a", "second", 1));
        tracker.succeed("a", later);
        tracker.retain(|subject| subject != "c");
        assert_eq!(kind(&tracker, later), None);
    }

    #[test]
    fn an_attempt_that_never_ends_is_a_failure() {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        let [first, hung] = ["a", "b"].map(|subject| tracker.begin(subject.into(), start));
        tracker.end(first);
        assert_eq!(kind(&tracker, start + ATTEMPT_LIMIT / 2), None);
        let later = start + ATTEMPT_LIMIT;
        tracker.begin("c".into(), later);
        tracker.succeed("b", later);
        tracker.fail("a".into(), "error".into(), later);
        let found = tracker.failure(later).unwrap();
        assert_eq!((found.kind, &*found.subject, found.other_subjects), (Persistent, "b", 0));
        tracker.end(hung);
        assert_eq!(kind(&tracker, later), Some(Recent));
    }

    #[test]
    fn successes_between_repeated_failures_do_not_hide_them() {
        let (mut tracker, mut now) = (Tracker::default(), Instant::now());
        let mut round = |pause: Duration| {
            now += pause;
            tracker.replace([("a".to_owned(), "error".to_owned())].into(), now);
            let failing = kind(&tracker, now);
            tracker.replace(BTreeMap::new(), now);
            (failing, kind(&tracker, now))
        };
        assert_eq!([MEMORY; 3].map(&mut round), [(Some(Recent), None); 3]);
        assert_eq!(round(MEMORY), (Some(Persistent), Some(Intermittent)));
        assert_eq!(round(2 * MEMORY), (Some(Recent), None));
    }
}
