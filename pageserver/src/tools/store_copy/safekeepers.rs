//! What the copier asks of safekeepers: to store the ends of their logs, and to say where those are.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_service::auth::TokenSource;
use ogel_storage_api::restore::Tails;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A safekeeper uploads up to a segment for each timeline that was written to.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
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
    pub problems: Vec<String>,
}

impl Ends {
    /// From the answer of each safekeeper, or why there is none. One alone may lag behind: only a majority has each commit.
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
            let why = if silent.is_empty() { "none is named".to_owned() } else { silent.join("; ") };
            ends.problems
                .push(format!("the last commits may be missing: no majority of safekeepers has answered ({why})"));
        }
        for ((tenant, timeline), tails) in told {
            let stored: Vec<Lsn> = tails.iter().filter_map(|tail| tail.stored_lsn).collect();
            if tails.len() >= majority {
                ends.alive.insert((tenant, timeline));
                if let Some(why) = tails.iter().find_map(|tail| tail.error.as_ref()).filter(|_| stored.len() < majority)
                {
                    ends.problems
                        .push(format!("the last commits of timeline {tenant}/{timeline} may be missing: {why}"));
                }
            }
            ends.stored.insert((tenant, timeline), stored.into_iter().max());
        }
        ends
    }
}

/// Those of the cluster that is copied.
pub trait Safekeepers {
    /// Returns when the first store has what was committed before.
    async fn store_tails(&self) -> Ends;
}

/// For a restore, which takes a store as it is.
pub struct Gone;

impl Safekeepers for Gone {
    async fn store_tails(&self) -> Ends {
        Ends::default()
    }
}

/// By their HTTP ports.
pub struct OverHttp {
    pub addresses: Vec<String>,
    pub token: TokenSource,
}

impl OverHttp {
    async fn ask(&self, address: &str) -> anyhow::Result<Tails> {
        let client = reqwest::Client::builder().no_proxy().connect_timeout(CONNECT_TIMEOUT).timeout(ANSWER_TIMEOUT);
        let mut request = client.build()?.post(format!("http://{address}/v1/tails"));
        if let Some(token) = self.token.current()? {
            request = request.bearer_auth(token);
        }
        Ok(request.send().await?.error_for_status()?.json().await?)
    }
}

impl Safekeepers for OverHttp {
    async fn store_tails(&self) -> Ends {
        let ask = async |address| self.ask(address).await.map_err(|error| format!("{address}: {}", error.root_cause()));
        let mut asks: FuturesUnordered<_> = self.addresses.iter().map(String::as_str).map(ask).collect();
        let (asked, mut answers) = (asks.len(), Vec::<Result<Tails, String>>::new());
        loop {
            let is_enough = answers.iter().flatten().count() > asked / 2;
            match tokio::time::timeout(if is_enough { LAST_PATIENCE } else { ANSWER_TIMEOUT }, asks.next()).await {
                Ok(Some(answer)) => answers.push(answer),
                Ok(None) | Err(_) => break,
            }
        }
        answers.resize(asked, Err("no answer in time".into()));
        Ends::of(answers)
    }
}
