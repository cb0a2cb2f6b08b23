//! Requests to the storage services of a restored cluster, before any compute runs.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use futures::future::{Either, select};
use jiff::Timestamp;
use ogel_api::{
    client::{http::Http, timelines},
    storage::pageserver::{Moment, Timeline},
};
use ogel_ids::{Lsn, TenantId, TimelineId};

use crate::staged::Staged;

/// Longer than a pageserver waits for WAL before it says "later".
const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a pageserver may take to open a timeline.
const OPEN_LIMIT: Duration = Duration::from_secs(600);
/// How long its position in the WAL may stay the same. It may have to download or upload a layer meanwhile.
const STALL_LIMIT: Duration = Duration::from_secs(120);

/// How far the pageserver has ingested a timeline, and since when.
struct Progress {
    position: Option<Lsn>,
    since: Instant,
}

impl Progress {
    /// Returns the time without progress, if it exceeds the limit. Repeating WAL after a restart is no progress.
    fn observe(&mut self, position: Option<Lsn>, now: Instant) -> Option<Duration> {
        if position > self.position {
            *self = Self { position, since: now };
        }
        let limit = if self.position.is_some() { STALL_LIMIT } else { OPEN_LIMIT };
        Some(now - self.since).filter(|stall| *stall >= limit)
    }
}

/// The HTTP addresses of the services, and a client for them.
pub struct Storage<'a> {
    pub http: &'a Http,
    pub pageserver: String,
    pub safekeepers: Vec<String>,
    /// Receives progress messages.
    pub say: fn(&str),
}

impl Storage<'_> {
    /// The time of a timeline's last commit. It returns when the pageserver has all of it, and fails if the pageserver
    /// makes no progress.
    pub async fn last_commit(&self, (tenant, timeline): (TenantId, TimelineId)) -> anyhow::Result<Option<Timestamp>> {
        let path = format!("/v1/tenant/{tenant}/timeline/{timeline}");
        let (head, stall) = (pin!(self.head(&path)), pin!(self.await_stall(&path, timeline)));
        match select(head, stall).await {
            Either::Left((head, _)) => Ok(head?.newest_commit.map(|time| time.parse()).transpose()?),
            Either::Right((error, _)) => Err(error),
        }
    }

    /// The timelines whose last commit precedes the last change of their roles, each with the time of that commit.
    pub async fn with_outdated_roles(&self, staged: &Staged) -> Vec<(TimelineId, Timestamp)> {
        let mut outdated = Vec::new();
        for &(tenant, timeline, changed_at) in &staged.catalog.role_changes {
            match self.last_commit((tenant, timeline)).await {
                Ok(last) if last < Some(changed_at) => outdated.push((timeline, last.unwrap_or_default())),
                Ok(_) => {}
                Err(error) => (self.say)(&format!(
                    "warning: could not check the roles of timeline {timeline}: {error:#}; hint: if it becomes \
                     readable, repeat its latest role deletions and password changes"
                )),
            }
        }
        outdated
    }

    async fn head(&self, timeline_path: &str) -> anyhow::Result<Moment> {
        let (path, at) = (format!("{timeline_path}/lsn_by_time"), [("at", "9000-01-01T00:00:00Z")]);
        loop {
            match self.http.within(ANSWER_TIMEOUT).get_with_query(&self.pageserver, &path, &at).await {
                Err(refusal) if refusal.status.as_u16() == 503 => {
                    (self.say)(&format!("waiting for the pageserver: {}", refusal.error));
                }
                answer => return answer.map_err(|refusal| anyhow!("{}", refusal.error)),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns when the pageserver's position has stopped advancing.
    async fn await_stall(&self, path: &str, timeline: TimelineId) -> anyhow::Error {
        let mut progress = Progress { position: None, since: Instant::now() };
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let (position, cause) = match self.http.get::<Timeline>(&self.pageserver, path).await {
                Ok(state) => (state.last_record_lsn, state.error),
                Err(refusal) => (None, Some(refusal.error)),
            };
            if let Some(stall) = progress.observe(position, Instant::now()) {
                let place = progress.position.map_or("its start".to_owned(), |lsn| lsn.to_string());
                return anyhow!(
                    "could not replay the WAL of timeline {timeline}: the pageserver has made no progress at {place} \
                     for {} s{}; hint: see `ogel logs pageserver`, or restore an older backup with --at",
                    stall.as_secs(),
                    cause.map_or(String::new(), |cause| format!(" ({cause})"))
                );
            }
        }
    }

    /// A branch of which nothing can be read keeps its name and address, and begins where what is stored of its
    /// ancestor ends.
    pub async fn remake_orphans(&self, staged: &Staged) -> anyhow::Result<()> {
        for orphan in &staged.orphans {
            let wanted = timelines::Wanted {
                tenant: orphan.tenant,
                timeline: orphan.timeline,
                pageserver: self.pageserver.clone(),
                safekeepers: self.safekeepers.clone(),
                pg_version: None,
                source: timelines::branch_source(orphan.ancestor, None),
            };
            let _any_failure_shows_below = self.last_commit((orphan.tenant, orphan.ancestor)).await;
            let made = timelines::create_timeline(self.http, &wanted).await;
            made.with_context(|| format!("could not recreate timeline {}; hint: repeat the command", orphan.timeline))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_fails_when_it_stops_advancing_however_long_it_has_run() {
        let start = Instant::now();
        let mut progress = Progress { position: None, since: start };
        let mut is_stalled =
            |lsn: Option<u64>, at_s| progress.observe(lsn.map(Lsn), start + Duration::from_secs(at_s)).is_some();
        assert!(!is_stalled(None, 599) && is_stalled(None, 600));
        assert!((10..50).all(|step| !is_stalled(Some(step), 100 * step)));
        assert!(!is_stalled(Some(20), 4_950) && !is_stalled(Some(49), 5_019));
        assert!(is_stalled(Some(49), 5_020));
    }
}
