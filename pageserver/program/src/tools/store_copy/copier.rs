//! Copy after copy into a second store.

use anyhow::Context;
use ogel_object_store::{ObjectStore, StoreError};
use pageserver::keyspace::Timestamp;
use serde::Serialize;

use super::{
    carrier::{Carried, Carrier},
    inventory::{self, COPIES, Inventory},
    numbers::{self, Numbered},
    pass::Pass,
    safekeepers::Safekeepers,
    survey::Depth,
    with_progress,
};

/// Both stores are listed, and the lock is tried, so often. In between, requests are made for timelines that were
/// written to only.
const LISTED_EVERY_US: i64 = 86_400 * 1_000_000;

/// A finished copy.
#[derive(Debug, Serialize)]
pub struct Made {
    pub began_at: String,
    pub tenants: usize,
    pub timelines: usize,
    pub bytes: u64,
    /// What the second store did not have before.
    pub new: Carried,
    pub problems: Vec<String>,
    /// The cluster has stopped for good, and this copy has every commit that it has acknowledged.
    pub is_final: bool,
}

pub struct Copier<S> {
    first: ObjectStore,
    second: ObjectStore,
    safekeepers: S,
    /// With what the second store had when it was listed last, and when that was.
    listed: Option<(Carrier, Timestamp)>,
    /// The newest finished copy that is known.
    pub newest: Option<Inventory>,
    /// Whether the second store has refused a deletion, or why that is not known. None: not tried yet.
    pub lock: Option<Result<bool, String>>,
    /// The deadline that safekeepers keep to, as the next copy tells its readers.
    pub stops_after_s: Option<u64>,
    /// The highest number that a copy was seen to have, or 0.
    number: u64,
}

impl<S: Safekeepers> Copier<S> {
    pub fn new(first: ObjectStore, second: ObjectStore, safekeepers: S) -> Self {
        Self { first, second, safekeepers, listed: None, newest: None, lock: None, stops_after_s: None, number: 0 }
    }

    /// Makes one. Whenever this is cut short, the copies before it stay whole, and the next one goes on with what is
    /// there.
    pub async fn copy(&mut self, shows_progress: bool) -> anyhow::Result<Made> {
        self.prepare().await?;
        self.finish(shows_progress).await
    }

    /// The part of a copy that takes a moment: afterwards the lock and the newest copy are known.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        let id = self.first.identity().await?.with_context(|| {
            format!(
                "{} is no cluster's store, or its objects are gone: nothing is copied; check OGEL_REMOTE",
                self.first.url()
            )
        })?;
        let is_bound = inventory::is_bound(&self.second, id).await?;
        let now = Timestamp::now();
        let is_recent = self.listed.as_ref().is_some_and(|(_, at)| (0..LISTED_EVERY_US).contains(&(now.0 - at.0)));
        let depth =
            if is_bound && is_recent && self.knows_newest().await? { Depth::Changes } else { Depth::Everything };
        if depth == Depth::Everything || matches!(self.lock, Some(Err(_))) {
            self.lock = Some(self.second.try_lock().await.map_err(|error| error.to_string()));
        }
        if !is_bound {
            inventory::bind(&self.second, id).await?;
        }
        if depth == Depth::Everything {
            self.listed = None;
            self.newest = self.read_newest().await?;
        }
        Ok(())
    }

    /// The rest of a copy, after [`Copier::prepare`].
    pub async fn finish(&mut self, shows_progress: bool) -> anyhow::Result<Made> {
        let (depth, (carrier, listed_at)) = match self.listed.take() {
            Some(listed) => (Depth::Changes, listed),
            None => (Depth::Everything, (Carrier::new(&self.first, &self.second).await?, Timestamp::now())),
        };
        let before = carrier.carried();
        let pass = Pass { carrier: &carrier, safekeepers: &self.safekeepers, before: self.newest.as_ref(), depth };
        let copied = with_progress(pass.run(), &carrier, shows_progress).await;
        let after = carrier.carried();
        if let Ok(copy) = &copied {
            carrier.rely_only_on(copy.objects().map(|(key, size)| (key.clone(), *size)).collect());
        }
        // A pass that was to see everything is made again until it has.
        if copied.is_ok() || depth == Depth::Changes {
            self.listed = Some((carrier, listed_at));
        }
        let copy = copied?;
        self.second.put_new(&copy.key(), copy.encode()).await?;
        let is_whole = copy.problems.is_empty();
        let numbered = Numbered::new(&copy.began_at, is_whole && copy.has_last_ends, self.stops_after_s);
        self.number = numbers::give(&self.second, self.number, &numbered).await?;
        let made = Made {
            is_final: numbered.is_final,
            began_at: copy.began_at.clone(),
            tenants: copy.tenants.len(),
            timelines: copy.tenants.values().map(|tenant| tenant.timelines.len()).sum(),
            bytes: copy.objects().map(|(_, size)| size).sum(),
            new: Carried { objects: after.objects - before.objects, bytes: after.bytes - before.bytes },
            problems: copy.problems.clone(),
        };
        self.newest = Some(copy);
        Ok(made)
    }

    /// Only the newest copy is safe from `prune`, so only that can be built upon.
    async fn knows_newest(&self) -> Result<bool, StoreError> {
        let Some(key) = self.newest.as_ref().map(Inventory::key) else { return Ok(false) };
        match self.second.head(&key).await {
            Err(StoreError::NotFound { .. }) => Ok(false),
            found => Ok(self.second.list_after(COPIES, &found?.key).await?.is_empty()),
        }
    }

    async fn read_newest(&self) -> anyhow::Result<Option<Inventory>> {
        let Some((_, file)) = inventory::copies(&self.second).await?.pop() else { return Ok(None) };
        match Inventory::read(&self.second, &file.key).await {
            Err(error) if !error.is::<StoreError>() => {
                tracing::warn!(error = format!("{error:#}"), "the next copy is made without the one before");
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}
