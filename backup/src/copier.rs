//! Copy after copy into a second store.

use anyhow::Context;
use ogel_object_store::{ObjectStore, StoreError};
use pageserver::keyspace::Timestamp;
use serde::Serialize;

use super::{
    carrier::{Carried, Carrier},
    inventory::{self, COPIES, Inventory, Objects},
    keys,
    numbers::{self, Numbered},
    pass::Pass,
    rollback::{self, Rollback},
    safekeepers::Safekeepers,
    scrub,
    survey::Depth,
    with_progress,
};

/// Both stores are listed, and the lock is tried, so often. In between, requests are made for timelines that were
/// written to only.
const LISTED_EVERY_US: i64 = 86_400 * 1_000_000;

/// What has happened to the repository since this copier last looked.
pub enum Change {
    /// Another process has completed this backup.
    Added(Box<Inventory>),
    /// The latest backup is gone, or its data.
    Lost,
}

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
    /// The objects of earlier backups that were read again.
    pub verified: Carried,
    /// Keys of missing or corrupt objects that were replaced.
    pub repaired: Vec<String>,
    /// Keys of missing or corrupt objects that could not be replaced, and that only earlier backups need.
    pub lost_in_earlier: Vec<String>,
    /// The cluster has stopped for good, and this copy has every commit that it has acknowledged.
    pub is_final: bool,
    /// The rollbacks of the primary store before this backup, oldest first.
    pub rollbacks: Vec<Rollback>,
    /// What needs attention, although it does not make the backup incomplete.
    pub warnings: Vec<String>,
}

pub struct Copier<S> {
    first: ObjectStore,
    second: ObjectStore,
    safekeepers: S,
    /// With what the second store had when it was listed last, and when that was.
    listed: Option<(Carrier, Timestamp)>,
    /// The newest finished copy that is known, unless a rollback has abandoned it.
    pub newest: Option<Inventory>,
    /// The known rollbacks of the primary store, oldest first.
    pub rollbacks: Vec<Rollback>,
    /// Why the last backup could not update its marker.
    marker_failure: Option<String>,
    /// Why the abandoned uploads in the repository could not be removed.
    sweep_failure: Option<String>,
    /// Whether the second store has refused a deletion, or why that is not known. None: not tried yet.
    pub lock: Option<Result<bool, String>>,
    /// The deadline that safekeepers keep to, as the next copy tells its readers.
    pub stops_after_s: Option<u64>,
    /// Each stored object is verified once in this many days; 0 disables that.
    pub verify_days: u32,
    /// Each backup verifies all stored objects.
    pub verifies_all: bool,
    /// The highest number that a copy was seen to have, or 0.
    number: u64,
    /// When the repository was last found without backups or objects that it had.
    lost_at: Option<Timestamp>,
    /// The stored name of an object of the latest backup, which is checked between backups.
    probe: Option<String>,
}

/// The stored name of the largest layer or WAL segment of a complete backup.
fn probe_of(backup: &Inventory) -> Option<String> {
    let timelines = backup.tenants.values().flat_map(|tenant| tenant.timelines.values());
    let (key, _) = timelines.flat_map(|timeline| &timeline.objects).max_by_key(|(_, size)| **size)?;
    backup.problems.is_empty().then(|| backup.stored_name(key))
}

impl<S: Safekeepers> Copier<S> {
    pub fn new(first: ObjectStore, second: ObjectStore, safekeepers: S) -> Self {
        Self {
            first,
            second,
            safekeepers,
            listed: None,
            newest: None,
            rollbacks: Vec::new(),
            marker_failure: None,
            sweep_failure: None,
            lock: None,
            stops_after_s: None,
            verify_days: scrub::PERIOD_DAYS,
            verifies_all: false,
            number: 0,
            lost_at: None,
            probe: None,
        }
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
                "could not back up {}: it is not the object store of a cluster, or its objects are missing; check \
                 OGEL_REMOTE",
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
            self.update_number().await?;
            self.newest = match self.read_newest().await? {
                Some(newest) if rollback::is_abandoned(&self.first, &newest).await? => {
                    tracing::warn!(last_abandoned_backup = newest.began_at, "the object store was rolled back");
                    self.rollbacks = rollback::after(newest, now);
                    None
                }
                newest => newest.inspect(|newest| self.rollbacks.clone_from(&newest.rollbacks)),
            };
        }
        Ok(())
    }

    pub fn warnings(&self, now: Timestamp) -> Vec<String> {
        let tenants = self.newest.iter().flat_map(|newest| &newest.tenants);
        let timelines = tenants.flat_map(|(id, tenant)| tenant.timelines.iter().map(move |timeline| (id, timeline)));
        let holes = timelines.filter_map(|(tenant, (timeline, entry))| {
            Some(format!(
                "timeline {tenant}/{timeline} lacks the WAL segment at {}: the backup has all its commits, but no \
                 branch or replication slot can start there, and a restore reports that",
                entry.wal_hole?
            ))
        });
        let lost = self.lost_at.filter(|at| now.0 - at.0 < rollback::REPORTED_FOR_US).map(|at| {
            format!(
                "the backup repository {} had lost backups or parts of them at {at}; hint: check that its volume is \
                 mounted and that nothing deletes its objects; the log of the backup service names missing objects",
                self.second.url()
            )
        });
        rollback::warning(&self.rollbacks, now)
            .into_iter()
            .chain(lost)
            .chain(holes)
            .chain(self.marker_failure.clone())
            .chain(self.sweep_failure.clone())
            .collect()
    }

    /// The rest of a copy, after [`Copier::prepare`].
    pub async fn finish(&mut self, shows_progress: bool) -> anyhow::Result<Made> {
        let (depth, (carrier, listed_at)) = match self.listed.take() {
            Some(listed) => (Depth::Changes, listed),
            None => (
                Depth::Everything,
                (Carrier::for_backup(&self.first, &self.second, self.newest.as_ref()).await?, Timestamp::now()),
            ),
        };
        let before = carrier.carried();
        let (began_at, newest) = (Timestamp::now(), self.newest.as_ref());
        let due = keys::without_erased(&self.first, self.due_for_verification(depth, began_at)).await?;
        let verified = with_progress(carrier.verify_and_repair(&due), &carrier, shows_progress).await;
        let pass = Pass { carrier: &carrier, safekeepers: &self.safekeepers, before: newest, depth, began_at };
        let mut copied = with_progress(pass.run(), &carrier, shows_progress).await;
        let (after, repaired, mut lost) = (carrier.carried(), carrier.repaired(), carrier.corrupt());
        if let Ok(copy) = &mut copied {
            match verified {
                Ok(missing) => lost.extend(missing),
                // An old object that cannot be read must not prevent the backup of new data.
                Err(error) => copy.problems.push(format!("could not verify the stored objects: {error}")),
            }
            copy.objects().for_each(|(key, _)| _ = lost.remove(key));
            if let Some(newest) = newest.filter(|_| carrier.is_extension(copy)) {
                copy.mark_as_extension_of(newest);
            }
        }
        let copied = async { self.seal(copied?).await }.await;
        // A pass that was to see everything is made again until it has.
        if copied.is_ok() || depth == Depth::Changes {
            self.listed = Some((carrier, listed_at));
        }
        let copy = copied?;
        self.second.put_new(&copy.key(), copy.encode()).await?;
        let is_whole = copy.problems.is_empty();
        let numbered = Numbered::new(&copy.began_at, is_whole && copy.has_last_ends, self.stops_after_s);
        self.number = numbers::give(&self.second, self.number, &numbered).await?;
        self.probe = probe_of(&copy);
        self.lost_at = (!lost.is_empty()).then(Timestamp::now).or(self.lost_at);
        self.listed.iter().for_each(|(carrier, _)| carrier.rely_only_on(&copy));
        if depth == Depth::Everything || self.sweep_failure.is_some() {
            let swept = self.second.remove_abandoned_uploads().await;
            self.sweep_failure = swept
                .err()
                .map(|error| format!("could not remove abandoned uploads from the backup repository: {error}"));
        }
        let made = Made {
            verified: Carried { objects: due.len() as u64, bytes: due.values().sum() },
            repaired,
            lost_in_earlier: lost.into_keys().collect(),
            is_final: numbered.is_final,
            rollbacks: copy.rollbacks.clone(),
            warnings: Vec::new(),
            began_at: copy.began_at.clone(),
            tenants: copy.tenants.len(),
            timelines: copy.tenants.values().map(|tenant| tenant.timelines.len()).sum(),
            bytes: copy.objects().map(|(_, size)| size).sum(),
            new: Carried { objects: after.objects - before.objects, bytes: after.bytes - before.bytes },
            problems: copy.problems.clone(),
        };
        self.newest = Some(copy);
        Ok(Made { warnings: self.warnings(Timestamp::now()), ..made })
    }

    /// Completes the inventory of a backup that has all its objects.
    async fn seal(&mut self, mut copy: Inventory) -> anyhow::Result<Inventory> {
        let abandoned = self.rollbacks.last().map(|rollback| &rollback.last_abandoned_backup);
        let previous = self.newest.as_ref().map(|newest| &newest.began_at).or(abandoned).map(|at| inventory::key(at));
        if let Some(ahead) = previous.filter(|key| inventory::time_of(key) > inventory::time_of(&copy.key())) {
            copy.problems.push(format!(
                "the current time is earlier than that of backup {ahead}, which a restore without --at would choose: \
                 correct the clock, or delete that file"
            ));
        }
        copy.rollbacks.clone_from(&self.rollbacks);
        self.marker_failure = rollback::mark(&self.first, self.newest.as_ref(), &mut copy).await?;
        Ok(copy)
    }

    fn due_for_verification(&self, depth: Depth, now: Timestamp) -> Objects {
        let Some(newest) = &self.newest else { return Objects::new() };
        let (since, period_s) = (newest.began_at.parse().unwrap_or(now), i64::from(self.verify_days) * 86_400);
        let mut due = newest.sizes_of(|key| {
            self.verifies_all || newest.corrupt.contains_key(key) || scrub::is_due(key, (since, now), period_s)
        });
        if depth == Depth::Everything && self.verify_days > 0 {
            due.extend(scrub::sample(&newest.sizes()));
        }
        due
    }

    /// Checks the repository between two backups.
    pub async fn find_change(&mut self) -> anyhow::Result<Option<Change>> {
        let known = self.number;
        self.update_number().await?;
        if self.number <= known {
            return Ok((self.number < known || self.has_lost_probe().await?).then_some(Change::Lost));
        }
        // The next call must find the backup again if it cannot be read now.
        let found = std::mem::replace(&mut self.number, known);
        let newest = match self.read_newest().await? {
            Some(newest) if rollback::is_abandoned(&self.first, &newest).await? => None,
            newest => newest,
        };
        (self.number, self.probe) = (found, newest.as_ref().and_then(probe_of));
        Ok(newest.map(|newest| Change::Added(newest.into())))
    }

    /// Detects that the data was deleted without the inventories, for example by a lifecycle rule.
    async fn has_lost_probe(&mut self) -> Result<bool, StoreError> {
        let Some(probe) = &self.probe else { return Ok(false) };
        match self.second.head(probe).await {
            Err(StoreError::NotFound { .. }) => {
                tracing::warn!(key = probe, "the latest backup has lost an object");
                (self.probe, self.lost_at) = (None, Some(Timestamp::now()));
                Ok(true)
            }
            found => found.map(|_| false),
        }
    }

    /// Pruning keeps the highest number, so a lower one proves a loss.
    async fn update_number(&mut self) -> Result<(), StoreError> {
        if self.number > 0 {
            let highest = numbers::highest(&self.second, self.number).await?;
            self.lost_at = (highest < self.number).then(Timestamp::now).or(self.lost_at);
            // Pruning may delete the objects of any backup except the latest.
            self.probe.take_if(|_| highest != self.number);
            self.number = highest;
        }
        Ok(())
    }

    /// Only the newest copy is safe from `prune`, so only that can be built upon.
    async fn knows_newest(&self) -> Result<bool, StoreError> {
        let Some(newest) = &self.newest else { return Ok(false) };
        // A lifecycle rule or an operator may delete a whole kind of object. Each backup probes for that.
        let largest = newest.objects().max_by_key(|(_, size)| **size).map(|(key, _)| key);
        let position = Timestamp::now().0.unsigned_abs() as usize % newest.objects().count().max(1);
        let arbitrary = newest.objects().nth(position).map(|(key, _)| key);
        for key in [Some(&newest.key()), largest, arbitrary].into_iter().flatten() {
            match self.second.head(&newest.stored_name(key)).await {
                Err(StoreError::NotFound { .. }) => return Ok(false),
                found => _ = found?,
            }
        }
        let is_newest = self.second.list_after(COPIES, &newest.key()).await?.is_empty();
        Ok(is_newest && !rollback::is_abandoned(&self.first, newest).await?)
    }

    async fn read_newest(&self) -> anyhow::Result<Option<Inventory>> {
        let Some((_, file)) = inventory::copies(&self.second).await?.pop() else { return Ok(None) };
        match Inventory::read(&self.second, &file.key).await {
            Err(error) if !error.is::<StoreError>() => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "could not read the previous backup; the next backup will not build on it"
                );
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}
