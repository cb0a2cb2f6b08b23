//! Makes a timeline: from the template or as a branch on the pageserver, then on each safekeeper, bound to the stores
//! that these have now.
//!
//! Every step can be repeated. What must never happen is that a safekeeper that lost its store is handed an empty
//! timeline again: with its vote two of three could elect a log that lacks acknowledged commits. So as soon as one
//! safekeeper has the timeline, the members that it names are the only ones that may get it, and where nobody has it
//! while the pageserver has already ingested WAL, nobody gets it.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::future::join_all;
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_storage_api::{
    pageserver::{BranchSource, MadeTimeline, NewTimeline, Source, Timeline},
    safekeeper::{self, Member, Status},
};
use serde_json::Value;
use tokio::{sync::watch, time::sleep};

use super::http::Http;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Where a majority of the safekeepers is enough, the others are awaited for so long after it has answered.
const GRACE: Duration = Duration::from_secs(2);
/// The limit of a request that changes something on a storage node, which flushes several times for it.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// What to make, and where. Addresses are `host:port` of HTTP.
pub struct Wanted {
    /// Owner.
    pub tenant: TenantId,
    /// The timeline.
    pub timeline: TimelineId,
    /// The pageserver.
    pub pageserver: String,
    /// All safekeepers.
    pub safekeepers: Vec<String>,
    /// What it is made from.
    pub source: Source,
    /// Major version of a timeline from the template; `None` for the oldest that the pageserver has.
    pub pg_version: Option<u32>,
}

/// A safekeeper, its store, and whether it has the timeline.
type Store<'a> = (&'a String, Member, bool);

/// What the safekeepers have said that answer.
#[derive(Default)]
struct Answers<'a> {
    stores: Vec<Store<'a>>,
    /// The timeline's members, if one of them has it.
    named: Option<Vec<Member>>,
    /// Another timeline of each that has any: the safekeeper, and the path there.
    samples: Vec<(&'a String, String)>,
    /// Why the others have not answered.
    failures: Vec<anyhow::Error>,
}

/// Makes the timeline wherever it is missing. Returns the pageserver's description of it.
pub async fn create_timeline(http: &Http, wanted: &Wanted) -> anyhow::Result<MadeTimeline> {
    Ok(create(http, wanted, false).await?.0)
}

/// As [`create_timeline`], for an id that no safekeeper has ever been given: a majority is enough. Also returns whether
/// a safekeeper was left out. That one is a member all the same, and has to pull the timeline when it is back.
pub async fn create_new_timeline(http: &Http, wanted: &Wanted) -> anyhow::Result<(MadeTimeline, bool)> {
    create(http, wanted, true).await
}

/// Asks one safekeeper, and counts its answer. It is given up a moment after `enough` others have answered.
async fn ask_one(
    http: &Http,
    address: &str,
    path: &str,
    (answered, enough): (&watch::Sender<usize>, usize),
) -> anyhow::Result<(Status, Option<safekeeper::Timeline>)> {
    let ask = async {
        let status: Status = http.get(address, "/v1/status").await?;
        let existing = http.get_if_found::<safekeeper::Timeline>(address, path).await?;
        answered.send_modify(|count| *count += 1);
        anyhow::Ok((status, existing))
    };
    let late = async {
        let _is_enough = answered.subscribe().wait_for(|count| *count >= enough).await.is_ok();
        sleep(GRACE).await;
    };
    tokio::select! {
        answer = ask => answer,
        () = late => Err(anyhow!("the request timed out")),
    }
}

async fn ask_all<'a>(http: &Http, safekeepers: &'a [String], path: &str, enough: usize) -> Answers<'a> {
    let answered = watch::Sender::new(0);
    let asks: Vec<_> = safekeepers.iter().map(|address| ask_one(http, address, path, (&answered, enough))).collect();
    let mut answers = Answers::default();
    for (address, answer) in safekeepers.iter().zip(join_all(asks).await) {
        match answer {
            Ok((Status { node_id, store_uuid, timelines, .. }, existing)) => {
                answers.stores.push((address, Member { node_id, store_uuid }, existing.is_some()));
                answers.named = existing.map(|existing| existing.membership.members).or(answers.named.take());
                if let Some(other) = timelines.first() {
                    let path = format!("/v1/tenant/{}/timeline/{}", other.tenant, other.timeline);
                    answers.samples.push((address, path));
                }
            }
            Err(error) => answers.failures.push(error.context(format!("safekeeper {address}"))),
        }
    }
    answers
}

/// The stores of the safekeepers that do not answer, as another timeline names them. One that has been replaced since
/// does no harm: its successor is a new member, here as there.
async fn absent_members(http: &Http, answers: &Answers<'_>) -> Option<Vec<Member>> {
    let is_absent = |member: &Member| answers.stores.iter().all(|(_, there, _)| there.node_id != member.node_id);
    for (address, path) in &answers.samples {
        let Ok(other) = http.get::<safekeeper::Timeline>(address, path).await else { continue };
        let absent: Vec<Member> = other.membership.members.into_iter().filter(is_absent).collect();
        if absent.len() == answers.failures.len() {
            return Some(absent);
        }
    }
    None
}

async fn create(http: &Http, wanted: &Wanted, is_new: bool) -> anyhow::Result<(MadeTimeline, bool)> {
    let path = format!("/v1/tenant/{}/timeline/{}", wanted.tenant, wanted.timeline);
    let http = &http.within(WRITE_TIMEOUT);
    let new = NewTimeline { source: wanted.source.clone(), pg_version: wanted.pg_version };
    let made: MadeTimeline = http.put(&wanted.pageserver, &path, &new).await.context("pageserver")?;
    let enough = if is_new { wanted.safekeepers.len() / 2 + 1 } else { wanted.safekeepers.len() };
    let mut answers = ask_all(&http.within(TIMEOUT), &wanted.safekeepers, &path, enough).await;
    let absent = match answers.failures.len() {
        0 => Some(Vec::new()),
        _ if answers.stores.len() >= enough => absent_members(&http.within(TIMEOUT), &answers).await,
        _ => None,
    };
    let Some(absent) = absent else { return Err(answers.failures.swap_remove(0)) };
    let Answers { stores, named, .. } = answers;
    check_distinct(&stores)?;
    if stores.iter().all(|(_, _, exists)| *exists) {
        return Ok((made, !absent.is_empty()));
    }
    let members = match named {
        Some(members) => members,
        None => {
            let state: Timeline = http.within(TIMEOUT).get(&wanted.pageserver, &path).await.context("pageserver")?;
            if state.last_record_lsn != Some(made.start_lsn) {
                bail!(
                    "no safekeeper has timeline {}, but the pageserver has ingested its WAL: all safekeeper data \
                     directories were lost or replaced; restore the safekeepers' volumes",
                    wanted.timeline
                );
            }
            stores.iter().map(|(_, member, _)| *member).chain(absent.iter().copied()).collect()
        }
    };
    let prefix = http.get_bytes(&wanted.pageserver, &format!("{path}/wal_prefix")).await.context("pageserver")?;
    let query = format!(
        "system_identifier={}&pg_version_num={}&wal_segment_size={}&start_lsn={}&generation=1&members={}",
        made.system_identifier,
        made.pg_version_num,
        made.wal_segment_size,
        made.start_lsn,
        members.iter().map(named_as).collect::<Vec<_>>().join(",")
    );
    let (missing, strangers): (Vec<_>, Vec<_>) =
        stores.into_iter().filter(|(_, _, exists)| !exists).partition(|(_, member, _)| members.contains(member));
    for (address, member, _) in strangers {
        eprintln!(
            "ogel: safekeeper {address} has a new data directory ({}) and is not a voting member of timeline {}",
            named_as(&member),
            wanted.timeline
        );
    }
    // Together: each waits for several flushes.
    let target = format!("{path}?{query}");
    let puts = missing.iter().map(async |(address, _, _)| {
        let put = http.put_bytes::<Value>(address, &target, prefix.clone()).await;
        put.map(drop).with_context(|| format!("safekeeper {address}"))
    });
    join_all(puts).await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok((made, !absent.is_empty()))
}

/// The pageserver's description of the timeline, if it and a majority of the safekeepers have it.
pub async fn find_timeline(http: &Http, wanted: &Wanted) -> Option<Value> {
    let path = format!("/v1/tenant/{}/timeline/{}", wanted.tenant, wanted.timeline);
    let path = path.as_str();
    let asks = wanted
        .safekeepers
        .iter()
        .map(async |address| matches!(http.within(TIMEOUT).get_if_found::<Value>(address, path).await, Ok(Some(_))));
    let found = join_all(asks).await;
    if found.iter().filter(|is_found| **is_found).count() * 2 <= found.len() {
        return None;
    }
    http.within(TIMEOUT).get_if_found(&wanted.pageserver, path).await.ok().flatten()
}

/// As safekeepers read it.
fn named_as(Member { node_id, store_uuid }: &Member) -> String {
    format!("{node_id}:{store_uuid}")
}

/// Two processes with one number would be two votes of one node.
fn check_distinct(stores: &[Store<'_>]) -> anyhow::Result<()> {
    for (position, (address, member, _)) in stores.iter().enumerate() {
        if let Some((other, ..)) = stores[..position].iter().find(|(_, other, _)| other.node_id == member.node_id) {
            bail!(
                "the safekeepers at {other} and {address} both have OGEL_NODE_ID {}: give each its own node id and \
                 volume, and list each once in OGEL_SAFEKEEPERS_HTTP",
                member.node_id
            );
        }
    }
    Ok(())
}

/// The source of a branch. `at` is an LSN or a time, none is the head.
pub fn branch_source(ancestor: TimelineId, at: Option<&str>) -> Source {
    Source::Branch(branch_point(ancestor, at))
}

/// [`branch_source`] for a branch that is deleted after any crash.
pub fn temporary_source(ancestor: TimelineId, at: Option<&str>) -> Source {
    Source::Branch(BranchSource { is_temporary: true, ..branch_point(ancestor, at) })
}

fn branch_point(ancestor: TimelineId, at: Option<&str>) -> BranchSource {
    let lsn = at.and_then(|text| text.parse::<Lsn>().ok());
    let time = at.filter(|_| lsn.is_none()).map(str::to_owned);
    BranchSource { ancestor, lsn, time, is_temporary: false }
}
