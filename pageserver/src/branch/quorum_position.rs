//! How far a timeline's acknowledged WAL can reach, by what its safekeepers have on disk (H25).
//!
//! A commit is acknowledged when a majority has flushed it. This pageserver may not have heard of it yet, and each safekeeper may not
//! know either that the others have it: only the flush positions together tell.

use std::time::Duration;

use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_pgwire::{Client, ConnectOptions, Endpoint, WireError, sqlstate};
use tokio::{task::JoinSet, time::timeout};

/// For a majority to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// For the others, once a majority has: their answers can only lower the bound.
const GRACE: Duration = Duration::from_millis(50);

/// Fewer safekeepers than a majority have answered; asking again may help.
#[derive(Debug, thiserror::Error)]
#[error(
    "only {answered} of {asked} safekeepers reported the WAL position of timeline {timeline}; a majority is needed \
     to determine what was acknowledged ({reasons})"
)]
pub struct NoMajority {
    timeline: TimelineId,
    answered: usize,
    asked: usize,
    /// Of those, how many say that they do not have the timeline.
    without: usize,
    reasons: String,
}

impl NoMajority {
    /// Asking again does not help: too many safekeepers lack the timeline.
    pub fn is_lasting(&self) -> bool {
        self.asked - self.without < self.asked / 2 + 1
    }
}

/// A position that nothing acknowledged before the call lies behind. It becomes committed, unless it is above what a majority has
/// and was never acknowledged.
pub async fn acknowledged_bound(
    safekeepers: &[Endpoint],
    tenant: TenantId,
    timeline: TimelineId,
) -> Result<Lsn, NoMajority> {
    let Poll { positions, without, reasons } = poll(safekeepers, (tenant, timeline), GRACE, false).await;
    let flushed: Vec<Lsn> = positions.iter().map(|position| position.flush_lsn).collect();
    bound(&flushed, safekeepers.len()).ok_or_else(|| NoMajority {
        timeline,
        answered: positions.len(),
        asked: safekeepers.len(),
        without,
        reasons: reasons.join("; "),
    })
}

/// How far one safekeeper has a timeline.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub flush_lsn: Lsn,
    /// 0 unless it was requested.
    pub commit_lsn: Lsn,
}

/// What the safekeepers report about a timeline.
#[derive(Debug, Default)]
pub(crate) struct Poll {
    pub positions: Vec<Position>,
    /// How many responded that they do not have the timeline.
    pub without: usize,
    /// Why the others have reported no position.
    reasons: Vec<String>,
}

/// Asks all safekeepers. Once a majority has reported a position, each other one is awaited for `grace`.
pub(crate) async fn poll(
    safekeepers: &[Endpoint],
    (tenant, timeline): (TenantId, TimelineId),
    grace: Duration,
    with_commit: bool,
) -> Poll {
    let mut asks = JoinSet::new();
    for address in safekeepers {
        let options = ConnectOptions::new(address.clone())
            .parameter("replication", "true")
            .parameter("application_name", "pageserver")
            .setting("ogel.tenant", tenant)
            .setting("ogel.timeline", timeline);
        asks.spawn(async move {
            position(&options, with_commit)
                .await
                .map_err(|error| (lacks_timeline(&error), format!("{}: {error:#}", options.endpoint)))
        });
    }
    let mut poll = Poll::default();
    loop {
        let patience = if 2 * poll.positions.len() > safekeepers.len() { grace } else { ANSWER_TIMEOUT };
        match timeout(patience, asks.join_next()).await {
            Ok(Some(Ok(Ok(position)))) => poll.positions.push(position),
            Ok(Some(Ok(Err((lacks_timeline, reason))))) => {
                poll.without += usize::from(lacks_timeline);
                poll.reasons.push(reason);
            }
            Ok(Some(Err(failed))) => poll.reasons.push(failed.to_string()),
            Ok(None) => return poll,
            Err(_elapsed) => {
                poll.reasons.push("the other safekeepers did not respond".to_owned());
                return poll;
            }
        }
    }
}

fn lacks_timeline(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<WireError>();
    matches!(refusal, Some(WireError::Server(refusal)) if refusal.sqlstate == sqlstate::UNDEFINED_OBJECT)
}

async fn position(options: &ConnectOptions, with_commit: bool) -> anyhow::Result<Position> {
    let mut client = Client::connect(options).await?;
    let commit_lsn = if with_commit { commit_lsn(&mut client).await? } else { Lsn::INVALID };
    Ok(Position { commit_lsn, flush_lsn: lsn_of(&mut client, "SHOW ogel.flush_lsn", "setting").await? })
}

/// The position up to which a safekeeper knows its WAL to be committed.
pub(crate) async fn commit_lsn(client: &mut Client) -> anyhow::Result<Lsn> {
    lsn_of(client, "IDENTIFY_SYSTEM", "xlogpos").await
}

async fn lsn_of(client: &mut Client, query: &str, column: &str) -> anyhow::Result<Lsn> {
    let answer = client.simple_query(query).await?;
    let text =
        answer.value(0, column).ok_or_else(|| anyhow::anyhow!("the safekeeper did not report its WAL position"))?;
    Ok(text.parse()?)
}

/// The highest position that a majority of `members` may have, when these have answered and the others may have anything.
fn bound(answers: &[Lsn], members: usize) -> Option<Lsn> {
    let majority = members / 2 + 1;
    let silent = members.checked_sub(answers.len())?;
    let mut falling = answers.to_vec();
    falling.sort_unstable_by(|a, b| b.cmp(a));
    majority.checked_sub(silent + 1).and_then(|rank| falling.get(rank).copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_safekeepers_may_have_anything() {
        let bound = |answers: &[u64], members| {
            let answers: Vec<Lsn> = answers.iter().copied().map(Lsn).collect();
            super::bound(&answers, members).map(|lsn| lsn.0)
        };
        assert_eq!(bound(&[10, 30, 20], 3), Some(20));
        assert_eq!(bound(&[10, 30], 3), Some(30), "the third may have 30, too");
        assert_eq!(bound(&[30], 3), None);
        assert_eq!(bound(&[], 0), None);
        assert_eq!(bound(&[7], 1), Some(7));
        assert_eq!(bound(&[5, 4, 3, 2, 1], 5), Some(3));
        assert_eq!(bound(&[5, 4, 3], 5), Some(5));
    }
}
