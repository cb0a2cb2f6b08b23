//! What databases did of late, for charts. The job `series` has them sampled each minute while they are awake, and so
//! does whoever looks at a chart. Nobody is woken for it.
//!
//! - [`minutes`]: what is kept.
//! - [`activity`]: what sessions waited for.
//! - [`sample`]: what a compute says.
//! - [`losses`]: what people may want back.
//! - [`committed`]: whether such a deletion has committed.
//! - [`hosts`]: where computes run.
//! - [`unresponsive`]: which computes hang.
//! - [`gauges`]: what `/metrics` tells of the catalog.

mod activity;
pub mod collect;
mod committed;
pub mod gauges;
mod hosts;
mod losses;
mod minutes;
mod sample;
mod unresponsive;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{Branch, Endpoint, Record, Store, problem::Problem};
use control_plane_core::{config::Config, hosts::Hosts, storage::Storage};
use futures::{StreamExt, future::ready, stream};
use jiff::{SignedDuration, Timestamp};
use ogel_api::series;
use parking_lot::Mutex;
use tokio::time::timeout;

use self::{
    losses::{LEAST_ROWS, Usual},
    minutes::{Minutes, Seen},
    sample::{Counters, Sample},
    unresponsive::Unresponsive,
};

pub use self::hosts::{Place, Places};
pub use self::minutes::MAX_MINUTES;
pub use self::sample::start_phases;

/// What a compute did before it was first looked at counts for so long at most.
const FIRST_LOOK: SignedDuration = SignedDuration::from_mins(1);
/// A suspected loss stays marked if it cannot be checked within this time.
const LOSS_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Whoever looks at a chart has the compute asked again after this time.
const FRESH: Duration = Duration::from_secs(5);
/// How long a health request waits for an unresponsive compute.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// The last sample of a branch.
#[derive(Clone, Copy)]
struct Before {
    at: Timestamp,
    counters: Option<Counters>,
    size_bytes: Option<u64>,
    wraparound_age: Option<u64>,
    usual: Usual,
}

pub struct Series {
    store: Store,
    hosts: Arc<Hosts>,
    storage: Arc<Storage>,
    minutes: Minutes,
    pub places: Places,
    /// The last sample of each branch, asleep or not.
    before: Mutex<HashMap<String, Before>>,
    unresponsive: Mutex<Unresponsive>,
    collection: activity::Collection,
}

impl Series {
    pub fn open(config: &Config, store: &Store, hosts: &Arc<Hosts>, storage: &Arc<Storage>) -> anyhow::Result<Self> {
        let (minutes, places) = (Minutes::open(&config.data_dir.join("series.sqlite"))?, Places::new(config)?);
        let (store, hosts, storage) = (store.clone(), hosts.clone(), storage.clone());
        let (before, unresponsive, collection) = Default::default();
        Ok(Self { store, hosts, storage, minutes, places, before, unresponsive, collection })
    }

    /// The last minutes of a branch.
    pub async fn read(&self, branch: &str, minutes: u32) -> Result<series::Series, Problem> {
        self.minutes.read(branch.to_owned(), minutes).await
    }

    /// The moments of a time before which much was deleted.
    pub async fn losses(&self, branch: &str, from: Timestamp, to: Timestamp) -> Result<Vec<series::Mark>, Problem> {
        self.minutes.losses(branch.to_owned(), from, to).await
    }

    /// The age of a branch's oldest unfrozen transaction or multixact ID, when its compute was last sampled.
    pub fn wraparound_age(&self, branch: &str) -> Option<u64> {
        self.before.lock().get(branch)?.wraparound_age
    }

    /// The branches whose primary runs but does not respond. Each is tried again, so a past failure is not reported.
    pub async fn unresponsive_branches(&self) -> Result<HashSet<String>, Problem> {
        let suspected = self.unresponsive.lock().endpoints();
        if suspected.is_empty() {
            return Ok(suspected);
        }
        timeout(RETRY_TIMEOUT, self.sample(Some(suspected))).await.ok().transpose()?;
        let confirmed = self.unresponsive.lock().endpoints();
        let awake = self.store.with_late_copy(|tx| Endpoint::all(tx, "SELECT * FROM endpoint WHERE is_awake", []));
        Ok(awake.await?.into_iter().filter(|one| confirmed.contains(&one.id)).map(|one| one.branch).collect())
    }

    /// The size of all branches, as far as it is known.
    pub async fn size_bytes(&self) -> Result<u64, Problem> {
        self.minutes.size_bytes().await
    }

    /// Puts a mark with a text into a branch's charts.
    pub async fn mark(&self, branch: String, at: Timestamp, text: String) -> Result<(), Problem> {
        self.minutes.mark(branch, at, text).await
    }

    pub async fn mark_sleep(&self, Endpoint { branch, reason, since, .. }: Endpoint) -> Result<(), Problem> {
        self.minutes.mark(branch, since, format!("Asleep: {reason}")).await
    }

    /// Forgets what is old, and branches that are gone.
    pub async fn tidy(&self) -> Result<(), Problem> {
        let all = self.store.with(|tx| {
            let mut names = tx.prepare_cached("SELECT id FROM branch")?;
            Ok(names.query_map([], |row| row.get(0))?.collect::<Result<HashSet<String>, _>>()?)
        });
        let all = all.await?;
        self.before.lock().retain(|branch, _| all.contains(branch));
        self.minutes.keep(move |branch| all.contains(branch)).await?;
        self.minutes.tidy().await
    }

    /// Looks at computes that are awake, all or some, and notes what they did since the last look. Returns what they
    /// said.
    pub async fn sample(&self, only: Option<HashSet<String>>) -> Result<Vec<(String, String)>, Problem> {
        let query = "SELECT * FROM endpoint WHERE is_awake AND NOT is_read_only";
        let awake = self.store.with(move |tx| Endpoint::all(tx, query, [])).await?;
        let is_meant = |id: &String| only.as_ref().is_none_or(|only| only.contains(id));
        let awake: HashMap<String, Endpoint> =
            awake.into_iter().filter(|one| is_meant(&one.id)).map(|one| (one.id.clone(), one)).collect();
        let places = &self.places;
        let mut running = if awake.is_empty() { Vec::new() } else { places.all(&self.hosts.known()).await };
        running.extend(Place::of_direct_ports(&self.hosts, awake.keys()));
        running.retain(|place| awake.contains_key(&place.compute));
        // Each look is a new session that reads catalogs and sizes, and waiting clients need the new pageserver more.
        let goes_on = |_: &Place| ready(only.is_some() || !self.storage.pageservers.is_in_takeover());
        let read = places.metrics(stream::iter(running).take_while(goes_on).boxed()).await;
        let failed = read.iter().filter(|(.., text)| sample::is_down(text)).map(|(id, ..)| id).collect();
        self.unresponsive.lock().record(is_meant, &failed, Instant::now());
        let seen = read.iter().filter_map(|(id, at, text)| {
            let Endpoint { branch, since: woken_at, .. } = awake.get(id)?;
            let (at, sample) = (*at, Sample::read(text));
            let mut all = self.before.lock();
            let before = all.get(branch).copied();
            let counters = sample.counters.or(before.and_then(|before| before.counters));
            let last = before.map_or(at.saturating_sub(FIRST_LOOK).unwrap_or(at), |before| before.at);
            let awake = since(at, last.max(*woken_at));
            // A compute's counters go on from where they were before it slept.
            let counted = sample.counters.zip(before.and_then(|before| before.counters));
            let counted = counted.map(|(now, before)| now.since(before));
            let awake_ms = i64::try_from(awake.as_millis()).unwrap_or_default();
            let (size_before, mut usual) =
                before.map_or_else(Default::default, |before| (before.size_bytes, before.usual));
            let deleted_rows = counted.map_or(0, |counted| counted.deleted_rows);
            let loss = usual.note_look(deleted_rows, [size_before, sample.size_bytes]);
            let size_bytes = sample.size_bytes.or(size_before);
            let wraparound_age = sample.wraparound_age.or(before.and_then(|before| before.wraparound_age));
            all.insert(branch.clone(), Before { at, counters, size_bytes, wraparound_age, usual });
            let loss = loss.map(|text| (last.max(*woken_at), text));
            Some(Seen { branch: branch.clone(), at, awake_ms, counted, sample, loss })
        });
        let mut seen: Vec<Seen> = seen.collect();
        for one in seen.iter_mut().filter(|one| one.counted.is_some_and(|counted| counted.deleted_rows >= LEAST_ROWS)) {
            let Some((since, _)) = one.loss else { continue };
            let check = committed::may_have_deleted(&self.store, &self.storage, &one.branch, since);
            if matches!(timeout(LOSS_CHECK_TIMEOUT, check).await, Ok(Ok(false))) {
                one.loss = None;
            }
        }
        self.minutes.add(seen).await?;
        Ok(read.into_iter().map(|(id, _, text)| (id, text)).collect())
    }

    /// Brings a chart up to date for somebody who looks at it: with a point of now, or with the reason why the branch
    /// sleeps.
    pub async fn sample_branch(&self, branch: &Branch) -> Result<(), Problem> {
        let id = branch.id.clone();
        let query = "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only";
        let Some(endpoint) = self.store.with(move |tx| Endpoint::one(tx, query, [id])).await? else { return Ok(()) };
        if !endpoint.is_awake {
            return self.mark_sleep(endpoint).await;
        }
        if self.is_sample_old(&branch.id) {
            self.sample(Some([endpoint.id].into())).await?;
        }
        Ok(())
    }

    fn is_sample_old(&self, branch: &str) -> bool {
        self.before.lock().get(branch).is_none_or(|before| since(Timestamp::now(), before.at) >= FRESH)
    }
}

/// The time between two moments; nothing when the clock was put back.
pub fn since(now: Timestamp, before: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(before)).unwrap_or_default()
}
