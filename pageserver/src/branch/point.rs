//! From what somebody asks for to the end of a record.

use std::time::Duration;

use ogel_ids::{Lsn, Term};

use super::{
    Timestamp,
    quorum_position::{NoMajority, acknowledged_bound},
};
use crate::{
    keyspace::RunningState,
    pageserver::Pageserver,
    timeline::{
        InUse, Timeline, WaitError,
        clock_steps::{Ambiguity, Found},
        commit_index::{Entry, Position},
    },
};

/// What was acknowledged is nearly always here already; an outage is reported instead of sat out.
const INGEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A moment of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    /// Everything that was acknowledged by now.
    Head,
    /// The newest commit that ends at or before this position.
    Lsn(Lsn),
    /// Every commit up to this time, see [`crate::timeline::commit_index`].
    Time(Timestamp),
}

/// A moment found: the end of a record in the timeline whose WAL holds that record.
#[derive(Clone)]
pub struct Origin {
    /// The timeline asked for, or one of its ancestors.
    pub timeline: InUse,
    /// End of the record.
    pub lsn: Lsn,
    /// State there.
    pub state: RunningState,
}

/// Why there is no such moment.
#[derive(Debug, thiserror::Error)]
pub enum PointError {
    /// Not written yet.
    #[error("{asked} is in the future: the acknowledged WAL ends at {newest}")]
    FutureLsn {
        /// As asked.
        asked: Lsn,
        /// The end.
        newest: Lsn,
    },
    /// Not come yet.
    #[error("{asked} is in the future: the current time is {now}")]
    FutureTime {
        /// As asked.
        asked: Timestamp,
        /// By this machine's clock.
        now: Timestamp,
    },
    /// Older than what is kept.
    #[error("{asked} is before the retained history, which begins {begins}")]
    BeforeHistory {
        /// As asked.
        asked: String,
        /// What is known of the beginning.
        begins: String,
    },
    /// The commit timestamps allow two answers.
    #[error(
        "cannot determine the state at {asked}, because a clock was wrong: a commit with the timestamp {} may have \
         been made before that time; {}to include it, specify the LSN {}",
        .other.timestamp,
        .before.map_or(String::new(), |lsn| format!("to exclude it, specify the LSN {lsn}; ")),
        .other.lsn
    )]
    AmbiguousTime {
        /// As asked.
        asked: Timestamp,
        /// The position if the timestamp is correct, unless that precedes the retained history.
        before: Option<Lsn>,
        /// The position if it is wrong.
        other: Ambiguity,
    },
    /// The safekeepers lack commits.
    #[error(
        "cannot read the current state of the branch, because its safekeepers were rolled back: WAL was committed up \
         to {committed_lsn}"
    )]
    RolledBack {
        /// A majority ends before this position.
        committed_lsn: Lsn,
    },
    /// The safekeepers do not tell what was acknowledged.
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
    /// What was acknowledged has not arrived.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// What is stored cannot be read.
    #[error("{0:#}")]
    Storage(anyhow::Error),
}

/// Finds the moment. Waits until everything that was acknowledged before the call is ingested, where it matters.
pub async fn resolve(pageserver: &Pageserver, timeline: InUse, point: Point) -> Result<Origin, PointError> {
    match point {
        Point::Head => {
            catch_up(pageserver, &timeline).await?;
            let head = timeline.head();
            Ok(owned(timeline, head.lsn, head.state))
        }
        Point::Lsn(asked) => {
            let asked = asked.record_end(u64::from(timeline.wal_segment_size));
            if asked > timeline.last_record_lsn() {
                let newest = catch_up(pageserver, &timeline).await?;
                if asked > newest {
                    return Err(PointError::FutureLsn { asked, newest });
                }
            }
            blocking(move || at_or_before(timeline, asked)).await
        }
        Point::Time(asked) => {
            let now = Timestamp::now();
            if asked > now {
                return Err(PointError::FutureTime { asked, now });
            }
            catch_up(pageserver, &timeline).await?;
            blocking(move || at_time(timeline, asked)).await
        }
    }
}

/// Waits until everything that was acknowledged before the call is ingested. Returns how far that is at least.
pub async fn catch_up(pageserver: &Pageserver, timeline: &Timeline) -> Result<Lsn, PointError> {
    pageserver.check_reader(timeline).await?;
    let bound = acknowledged_bound(pageserver.safekeepers(), timeline.tenant, timeline.id).await?;
    let deadline = tokio::time::Instant::now() + pageserver.wait_lsn_timeout;
    loop {
        let before = timeline.last_record_lsn();
        // Nobody's term: a compute's fence does not concern who asks here.
        match timeline.wait_for(bound, Term(u64::MAX), INGEST_TIMEOUT, &pageserver.shutdown).await {
            // A backlog that shrinks, as after a bulk write, is not an outage.
            Err(WaitError::TimedOut { reached, .. }) if reached > before && tokio::time::Instant::now() < deadline => {}
            waited => return Ok(waited.map(|()| timeline.last_record_lsn())?),
        }
    }
}

/// The position of a time in what is ingested. Blocks.
pub fn position(timeline: &Timeline, time: Timestamp) -> Result<Found, PointError> {
    let range = (timeline.history_start(), timeline.last_record_lsn());
    timeline.find_time(time, range, Timestamp::now()).map_err(PointError::Storage)
}

fn at_time(timeline: InUse, asked: Timestamp) -> Result<Origin, PointError> {
    let Found { position, ambiguity, .. } = position(&timeline, asked)?;
    match (position, ambiguity) {
        (Position::Exact(entry) | Position::Newest(entry), None) => at_or_before(timeline, entry.lsn),
        (Position::Exact(entry) | Position::Newest(entry), Some(other)) => {
            Err(PointError::AmbiguousTime { asked, before: Some(entry.lsn), other })
        }
        (Position::BeforeHistory(_), Some(other)) => Err(PointError::AmbiguousTime { asked, before: None, other }),
        (Position::BeforeHistory(first), None) => {
            Err(PointError::BeforeHistory { asked: asked.to_string(), begins: beginning(first) })
        }
    }
}

fn at_or_before(timeline: InUse, asked: Lsn) -> Result<Origin, PointError> {
    let begins = timeline.history_start();
    match timeline.newest_state(asked).map_err(PointError::Storage)? {
        Some((lsn, state)) if lsn >= begins => Ok(owned(timeline, lsn, state)),
        _ => Err(PointError::BeforeHistory { asked: asked.to_string(), begins: format!("at {begins}") }),
    }
}

/// Goes up to the timeline in whose WAL the record lies. A branch that begins there owns nothing of it.
fn owner(mut timeline: InUse, lsn: Lsn) -> InUse {
    while let Some(ancestor) = timeline.ancestor().filter(|ancestor| lsn <= ancestor.lsn) {
        timeline = ancestor.timeline.clone();
    }
    timeline
}

fn owned(timeline: InUse, lsn: Lsn, state: RunningState) -> Origin {
    Origin { timeline: owner(timeline, lsn), lsn, state }
}

/// The timeline whose WAL holds `lsn`, once it has ingested that: after a restart it may be behind.
pub async fn reach(pageserver: &Pageserver, timeline: InUse, lsn: Lsn) -> Result<InUse, WaitError> {
    let timeline = owner(timeline, lsn);
    timeline.wait_for(lsn, Term(u64::MAX), pageserver.wait_lsn_timeout, &pageserver.shutdown).await?;
    Ok(timeline)
}

/// When the kept history begins, for people.
pub fn beginning(first: Option<Entry>) -> String {
    match first.and_then(|entry| entry.newest_commit.map(|time| (entry.lsn, time))) {
        Some((lsn, time)) => format!("with the commit of {time} at {lsn}"),
        None => "with its first commit, which has not been made yet".to_owned(),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PointError> + Send + 'static,
) -> Result<T, PointError> {
    let failed = |error: tokio::task::JoinError| Err(PointError::Storage(error.into()));
    ogel_service::task::spawn_blocking(work).await.unwrap_or_else(failed)
}
