//! Commits that a restore to a time leaves out although their own times are earlier.
//!
//! The pageserver handles clock steps itself (see `pageserver/src/timeline/clock_steps.rs`), but it has no record of
//! those in history that an earlier release ingested, and it disregards commits of a clock that was far behind. The
//! result does not show these, so the WAL after it is searched.

use std::{fmt, path::Path, process::Stdio, time::Duration};

use anyhow::anyhow;
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    client::http::Http,
    postgres::PgMajor,
    storage::pageserver::{Moment as Found, MomentKind, Timeline},
};
use ogel_ids::{Lsn, TimelineId};
use ogel_service::auth::TokenSource;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::{Instant, timeout_at},
};

use crate::{cluster::Cluster, install::Install, layout::Layout};

/// Concurrent commits are written in any order. A larger inversion means that clocks disagreed.
const DISAGREEMENT: SignedDuration = SignedDuration::from_secs(10);
/// How long the search may take: people wait for it.
const LIMIT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// WAL of one timeline, from a position to another, or to where it ends.
type Piece = (TimelineId, PgMajor, Lsn, Option<Lsn>);

/// Commits that a moment by the clock does not have, because one before them has a later time.
pub struct LeftOut {
    /// How many.
    pub commits: u64,
    /// The branch that has them.
    pub state: String,
    /// A position there that has them all, and nothing later.
    pub until: Lsn,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (s, are) = if self.commits == 1 { ("", "is") } else { ("s", "are") };
        write!(
            f,
            "{} commit{s} from before that time {are} excluded, because a preceding commit has a later timestamp (a \
             clock was ahead)",
            self.commits
        )
    }
}

/// A recovery target by time in the local project, whose WAL is on this machine.
pub struct TimeTarget<'a> {
    layout: &'a Layout,
    cluster: Cluster,
    http: Http,
    time: Timestamp,
    /// The timeline that the branch had at that time.
    timeline: TimelineId,
}

impl<'a> TimeTarget<'a> {
    /// Returns `None` unless `at` is a time. The search only gives advice, so its failures are ignored.
    pub fn new(layout: &'a Layout, branch: &str, at: Option<&str>) -> Option<Self> {
        let (time, cluster) = (at?.parse().ok()?, Cluster::load(layout).ok()??);
        let timeline = cluster.local.state_at(cluster.branch(branch).ok()?, time).timeline;
        let http = Http::new(&layout.token("admin").map_or(TokenSource::None, TokenSource::File)).ok()?;
        Some(Self { layout, cluster, http, time, timeline })
    }

    /// Finds the commits that an operation on `target` has left out, given the `lsn` of its result. If it has failed
    /// because of them, adds that to the error.
    pub async fn check<T>(
        target: Option<Self>,
        result: anyhow::Result<T>,
        lsn: impl Fn(&T) -> Option<Lsn>,
    ) -> anyhow::Result<(T, Option<LeftOut>)> {
        let left_out = match target {
            Some(target) => target.left_out(result.as_ref().ok().and_then(lsn)).await,
            None => None,
        };
        match (result, left_out) {
            (Err(error), Some(left_out)) => {
                Err(anyhow!("{error:#}; {left_out}; hint: specify the LSN {} instead", left_out.until))
            }
            (result, left_out) => Ok((result?, left_out)),
        }
    }

    async fn get<T: DeserializeOwned>(&self, timeline: TimelineId, rest: &str) -> Option<T> {
        let path = format!("/v1/tenant/{}/timeline/{timeline}{rest}", self.cluster.tenant);
        let address = format!("127.0.0.1:{}", self.cluster.pageserver.http_port);
        self.http.within(ANSWER_TIMEOUT).get(&address, &path).await.ok()
    }

    /// Searches after the position that was found, or from the beginning if all commits are later than the time. Only
    /// WAL on a safekeeper's disk is read.
    async fn left_out(&self, found: Option<Lsn>) -> Option<LeftOut> {
        let (cluster, time, timeline) = (&self.cluster, self.time, self.timeline);
        let by_time = format!("/lsn_by_time?at={time}");
        if found.is_none() && self.get::<Found>(timeline, &by_time).await?.kind != MomentKind::BeforeHistory {
            return None;
        }
        let mut search = Search { time, latest: Timestamp::MIN, commits: 0, until: None };
        let limit = Instant::now() + LIMIT;
        for (id, version, start, end) in self.pieces(found).await? {
            // Each version reads its own WAL only, and the way may lead through an upgrade.
            let program = Install::find().ok()?.postgres(version).ok()?.program("pg_waldump");
            for safekeeper in &cluster.safekeepers {
                let store = self.layout.data(&format!("safekeeper-{}", safekeeper.id));
                let folder = store.join(format!("tenants/{}/timelines/{id}", cluster.tenant));
                if search.read(&program, &folder, (start, end), limit).await.ok()? {
                    break;
                }
            }
        }
        let until = match search.until {
            _ if search.commits == 0 => return None,
            Some(until) => until,
            None if Instant::now() > limit => return None,
            None => self.get::<Timeline>(timeline, "").await?.last_record_lsn?,
        };
        // A reset has just given the state another name, or deleted it.
        let now = Cluster::load(self.layout).ok()??;
        let state = now.local.name_of(timeline).or(cluster.local.name_of(timeline))?.to_owned();
        Some(LeftOut { commits: search.commits, state, until })
    }

    /// The WAL on the way from a position, or from the beginning, to the present of a timeline.
    async fn pieces(&self, from: Option<Lsn>) -> Option<Vec<Piece>> {
        let (mut id, mut end, mut pieces) = (self.timeline, None, Vec::new());
        loop {
            let state: Timeline = self.get(id, "").await?;
            pieces.push((id, PgMajor::of_num(state.pg_version_num?), state.start_lsn.max(from)?, end));
            let Some(ancestor) = state.ancestor.filter(|_| from < state.start_lsn) else { break };
            (id, end) = (ancestor.timeline, Some(ancestor.lsn));
        }
        pieces.reverse();
        Some(pieces)
    }
}

struct Search {
    /// Up to when everything was wanted.
    time: Timestamp,
    /// The latest commit time so far.
    latest: Timestamp,
    /// How many commits are left out.
    commits: u64,
    /// A position between the last of them and what follows it.
    until: Option<Lsn>,
}

impl Search {
    /// A line of `pg_waldump --rmgr=Transaction` in UTC.
    fn see(&mut self, line: &str) {
        let Some(start) = after(line, "lsn: ").and_then(|rest| rest.split(',').next()?.parse::<Lsn>().ok()) else {
            return;
        };
        self.until = self.until.or((self.commits > 0).then_some(start));
        let Some(time) = after(line, "desc: COMMIT").and_then(commit_time) else { return };
        self.latest = self.latest.max(time);
        if time <= self.time && self.latest.duration_since(time) > DISAGREEMENT {
            self.commits += 1;
            self.until = None;
        }
    }

    /// Reads what a safekeeper's folder has of a piece. Tells whether that was anything.
    async fn read(
        &mut self,
        pg_waldump: &Path,
        folder: &Path,
        (start, end): (Lsn, Option<Lsn>),
        limit: Instant,
    ) -> std::io::Result<bool> {
        let mut command = Command::new(pg_waldump);
        command.arg("--path").arg(folder).args(["--rmgr=Transaction".to_owned(), format!("--start={start}")]);
        command.args(end.map(|end| format!("--end={end}"))).env("TZ", "UTC").env("LC_ALL", "C");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let Some(output) = child.stdout.take() else { return Ok(false) };
        let (mut lines, mut any) = (BufReader::new(output).lines(), false);
        while let Ok(line) = timeout_at(limit, lines.next_line()).await {
            let Some(line) = line? else { break };
            self.see(&line);
            any = true;
        }
        Ok(any)
    }
}

fn after<'a>(line: &'a str, mark: &str) -> Option<&'a str> {
    line.split_once(mark).map(|(_, rest)| rest)
}

/// ` 2026-12-20 08:10:42.123456 UTC; …`, with a transaction's number in front when it was prepared.
fn commit_time(rest: &str) -> Option<Timestamp> {
    let mut words = rest.split(';').next()?.split_whitespace().rev();
    let (_zone, time, date) = (words.next()?, words.next()?, words.next()?);
    format!("{date}T{time}Z").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(lsn: &str, time: &str) -> String {
        format!(
            "rmgr: Transaction len (rec/tot):     34/    34, tx:        748, lsn: {lsn}, prev 0/0152E5B8, desc: COMMIT 2026-12-20 {time} UTC; \
             inval msgs: catcache 51"
        )
    }

    /// How many commits are left out of a restore to that time, and a position behind them.
    fn left_out(time: &str, lines: &[String]) -> (u64, Option<String>) {
        let time = format!("2026-12-20T{time}Z").parse().expect("time");
        let mut search = Search { time, latest: Timestamp::MIN, commits: 0, until: None };
        lines.iter().for_each(|line| search.see(line));
        (search.commits, search.until.map(|lsn| lsn.to_string()))
    }

    #[test]
    fn commits_behind_a_clock_that_was_ahead_are_found() {
        let lines = [
            line("0/01", "10:00:00.5"),
            "a line that is none".to_owned(),
            line("0/11", "08:00:01"),
            line("0/21", "08:10:00"),
            line("0/31", "08:30:00"),
        ];
        assert_eq!(left_out("08:00:00", &lines), (0, None));
        assert_eq!(left_out("08:20:00", &lines), (2, Some("0/31".into())));
        assert_eq!(left_out("09:00:00", &lines), (3, None), "up to the newest");
        let prepared = lines.map(|line| line.replace("COMMIT 2026", "COMMIT_PREPARED 748: 2026"));
        assert_eq!(left_out("08:20:00", &prepared).0, 2);
    }

    #[test]
    fn commits_that_were_under_way_together_are_in_order() {
        let lines = [line("0/01", "08:00:02"), line("0/11", "08:00:00.9"), line("0/21", "08:00:03")];
        assert_eq!(left_out("08:00:01", &lines), (0, None));
    }
}
