//! What the copier asks of safekeepers: to store the ends of their logs, and to say where those are.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use ogel_ids::{Lsn, ObjectStoreId, TenantId, TimelineId};
use ogel_service::auth::TokenSource;
use ogel_storage_api::{
    restore::{Tails, Writes},
    safekeeper::Status,
};
use reqwest::{Method, RequestBuilder};

use crate::inventory::Problem;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A safekeeper uploads up to a segment for each timeline that was written to.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
/// For what a safekeeper knows without work.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// For the others when a majority has answered: one that hangs does not make copies late.
const LAST_PATIENCE: Duration = Duration::from_secs(5);

/// What safekeepers have said together.
#[derive(Debug, Default)]
pub struct Ends {
    /// All timelines that any of them has, and up to where the first store has the log.
    pub stored: BTreeMap<(TenantId, TimelineId), Option<Lsn>>,
    /// Those that a majority has.
    pub alive: BTreeSet<(TenantId, TimelineId)>,
    /// Why commits may be missing in the first store.
    pub problems: Vec<Problem>,
    /// Of each timeline, a majority is stopped for good and has no WAL beyond `stored`. Any quorum has one of these
    /// nodes, so no later commit was acknowledged, or will be.
    pub are_final: bool,
}

impl Ends {
    /// From the answer of each safekeeper, or why there is none. One alone may lag behind: only a majority has each
    /// commit.
    pub fn of(answers: Vec<Result<Tails, String>>) -> Ends {
        let majority = answers.len() / 2 + 1;
        let (mut ends, mut silent) = (Ends::default(), Vec::new());
        let mut told = BTreeMap::<_, Vec<_>>::new();
        let asked = answers.len();
        for answer in answers {
            match answer {
                Ok(tails) => tails
                    .timelines
                    .into_iter()
                    .for_each(|one| told.entry((one.tenant, one.timeline)).or_default().push(one)),
                Err(why) => silent.push(why),
            }
        }
        if asked - silent.len() < majority {
            let why = if silent.is_empty() { "no safekeeper is configured".to_owned() } else { silent.join("; ") };
            ends.problems
                .push((None, format!("the last commits may be missing: no majority of safekeepers responded ({why})")));
        }
        ends.are_final = !told.is_empty();
        for ((tenant, timeline), tails) in told {
            let stored: Vec<Lsn> = tails.iter().filter_map(|tail| tail.stored_lsn).collect();
            let end = stored.iter().max().copied();
            let ended = tails.iter().filter(|tail| tail.stopped_at.is_some() && tail.stopped_at <= end).count();
            // A node that answers without the timeline acknowledges nothing of it either.
            ends.are_final &= ended + (asked - silent.len()).saturating_sub(tails.len()) >= majority;
            if tails.len() >= majority {
                ends.alive.insert((tenant, timeline));
                if let Some(why) = tails.iter().find_map(|tail| tail.error.as_ref()).filter(|_| stored.len() < majority)
                {
                    ends.problems.push((
                        Some(timeline),
                        format!("the last commits of timeline {tenant}/{timeline} may be missing: {why}"),
                    ));
                }
            }
            ends.stored.insert((tenant, timeline), end);
        }
        ends
    }
}

/// Those of the cluster that is copied.
pub trait Safekeepers {
    /// The pause before each check whether they have deleted a timeline that the store no longer has.
    const DELETION_DELAYS_MS: &[u64] = &[0, 200, 1000, 3000, 10_000];

    /// Returns when the first store has what was committed before.
    async fn store_tails(&self) -> Ends;

    /// The same for one timeline, whose last WAL the first store has lost after an earlier upload.
    async fn store_tail_again(&self, _timeline: TimelineId) -> Ends {
        self.store_tails().await
    }
}

/// For a restore, which takes a store as it is.
pub struct Gone;

impl Safekeepers for Gone {
    async fn store_tails(&self) -> Ends {
        Ends::default()
    }
}

/// By their HTTP ports.
#[derive(Clone)]
pub struct OverHttp {
    pub addresses: Vec<String>,
    pub token: TokenSource,
}

impl OverHttp {
    fn request(&self, method: Method, address: &str, path: &str, limit: Duration) -> anyhow::Result<RequestBuilder> {
        let client = ogel_service::http_client::internal().connect_timeout(CONNECT_TIMEOUT).timeout(limit);
        let request = client.build()?.request(method, ogel_service::http_client::url(address, path));
        Ok(match self.token.current()? {
            Some(token) => request.bearer_auth(token),
            None => request,
        })
    }

    async fn ask(&self, address: &str, path: &str) -> anyhow::Result<Tails> {
        let request = self.request(Method::POST, address, path, ANSWER_TIMEOUT)?;
        Ok(request.send().await?.error_for_status()?.json().await?)
    }

    async fn ask_all(&self, path: &str) -> Ends {
        let ask =
            async |address| self.ask(address, path).await.map_err(|error| format!("{address}: {}", error.root_cause()));
        let mut asks: FuturesUnordered<_> = self.addresses.iter().map(String::as_str).map(ask).collect();
        let (asked, mut answers) = (asks.len(), Vec::<Result<Tails, String>>::new());
        loop {
            let is_enough = answers.iter().flatten().count() > asked / 2;
            match tokio::time::timeout(if is_enough { LAST_PATIENCE } else { ANSWER_TIMEOUT }, asks.next()).await {
                Ok(Some(answer)) => answers.push(answer),
                Ok(None) | Err(_) => break,
            }
        }
        answers.resize(asked, Err("the request timed out".into()));
        Ends::of(answers)
    }

    /// Whether a safekeeper takes WAL, after it was told `wanted`.
    pub async fn writes(&self, address: &str, wanted: Option<&Writes>) -> anyhow::Result<Writes> {
        let request = match wanted {
            Some(wanted) => self.request(Method::POST, address, "/v1/writes", SHORT_TIMEOUT)?.json(wanted),
            None => self.request(Method::GET, address, "/v1/writes", SHORT_TIMEOUT)?,
        };
        Ok(request.send().await?.error_for_status()?.json().await?)
    }

    /// The first stores that those which answer archive to.
    pub async fn stores(&self) -> Vec<ObjectStoreId> {
        let ask = async |address: &String| {
            let request = self.request(Method::GET, address, "/v1/status", SHORT_TIMEOUT).ok()?;
            request.send().await.ok()?.json::<Status>().await.ok()?.object_store
        };
        join_all(self.addresses.iter().map(ask)).await.into_iter().flatten().collect()
    }
}

impl Safekeepers for OverHttp {
    async fn store_tails(&self) -> Ends {
        self.ask_all("/v1/tails").await
    }

    async fn store_tail_again(&self, timeline: TimelineId) -> Ends {
        self.ask_all(&format!("/v1/tails?recheck={timeline}")).await
    }
}
