//! The scrub of the primary object store: it finds missing and corrupt objects, and replaces them from verified copies.
//!
//! | file | responsibility |
//! |---|---|
//! | `survey.rs` | which objects must exist |
//! | `sources.rs` | verified copies, from a pageserver's disk or the newest backup |
//! | `reports.rs` | the record of unrepaired objects, in the store |
//! | `periodic.rs` | the background jobs of the pageserver and the backup service |
//! | `command.rs` | `pageserver store scrub` |
//!
//! A pageserver has no credentials for the backup repository, and the backup service has no layer files. So the
//! pageserver records what it cannot repair, and the backup service continues from there.
//!
//! The scrub deletes no data, writes only bytes that pass verification, and stores no key of an erased tenant.

mod command;
mod periodic;
mod reports;
mod sources;
mod survey;

use std::{collections::BTreeSet, time::Instant};

use futures::{StreamExt, TryStreamExt, stream};
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{KeyName, Scope},
    item::Item,
    transfer::{PARALLEL_OBJECTS, reserve_memory},
};
use serde::Serialize;

use crate::{
    carrier::Carried,
    inventory::{Defects, Objects},
    verify::{Body, Content, Expected, Extras, IfTaken},
};
pub use command::ScrubArgs;
pub use periodic::{PeriodicScrub, repair_reported};
pub use sources::{Source, Sources};

/// A throttled scrub pauses this many times as long as it has worked.
const PAUSE_FACTOR: u32 = 3;
/// The objects that it reads concurrently between two pauses.
const THROTTLED_OBJECTS: usize = 4;

#[derive(Debug, Serialize)]
pub struct Repair {
    pub object: String,
    pub source: Source,
}

/// The result of a scrub.
#[derive(Debug, Default, Serialize)]
pub struct Outcome {
    /// The objects that were read and are intact.
    pub verified: Carried,
    pub repaired: Vec<Repair>,
    /// The defect of each object that remains missing or corrupt.
    pub damaged: Defects,
    /// What could not be checked or tried.
    pub failures: Vec<String>,
}

pub struct Scrubber<'a> {
    store: &'a ObjectStore,
    sources: Sources,
    is_throttled: bool,
    /// The objects that had a damage report when the scrub began.
    reported: BTreeSet<String>,
    pub outcome: Outcome,
}

/// Which objects of a scope are read, besides the reported ones.
#[derive(Clone, Copy)]
pub enum Selection<'a> {
    ReportedOnly,
    /// The layers that are not in this listing, or have another size in it.
    Unlisted(&'a Objects),
    /// Those with a greater name; all for the empty string.
    After(&'a str),
}

impl Selection<'_> {
    fn has(self, key: &str, size_bytes: u64) -> bool {
        match self {
            Self::ReportedOnly => false,
            Self::Unlisted(listed) => Item::of(key) == Some(Item::Layer) && listed.get(key) != Some(&size_bytes),
            Self::After(last) => key > last,
        }
    }
}

/// Is told the name of an object when that one and all before it are intact.
type Progress<'a> = &'a mut (dyn FnMut(&str) + Send);

impl<'a> Scrubber<'a> {
    pub async fn new(store: &'a ObjectStore, sources: Sources) -> Result<Self, StoreError> {
        let reported = reports::list(store).await?;
        Ok(Self { store, sources, is_throttled: false, reported, outcome: Outcome::default() })
    }

    /// Scrubs all objects of the store.
    pub async fn scrub_all(&mut self) -> Result<(), StoreError> {
        let mut scopes = survey::scopes(self.store).await?;
        scopes.extend(self.reported_scopes());
        for scope in scopes {
            self.scrub(scope, Selection::After(""), &mut |_| {}).await;
        }
        Ok(())
    }

    /// Scrubs the objects that have a damage report.
    pub async fn scrub_reported(&mut self) {
        for scope in self.reported_scopes() {
            self.scrub(scope, Selection::ReportedOnly, &mut |_| {}).await;
        }
    }

    fn reported_scopes(&self) -> BTreeSet<Scope> {
        self.reported.iter().map(|key| Scope::of(key)).collect()
    }

    /// Returns whether the scope was checked to its end. One that fails does not keep the others from being checked.
    async fn scrub(&mut self, scope: Scope, selection: Selection<'_>, progress: Progress<'_>) -> bool {
        let checked = async {
            let defects = self.check_and_repair(scope, selection, progress).await?;
            self.outcome.damaged.extend(defects.clone());
            Ok::<_, anyhow::Error>(reports::update(self.store, scope, &self.reported, &defects).await?)
        };
        let failure = checked.await.err().map(|error| format!("could not scrub {scope}: {error:#}"));
        let is_checked = failure.is_none();
        self.outcome.failures.extend(failure);
        is_checked
    }

    /// Returns the remaining defects. A repaired manifest can reveal more objects, so each repair starts a new round.
    async fn check_and_repair(
        &mut self,
        scope: Scope,
        selection: Selection<'_>,
        progress: Progress<'_>,
    ) -> anyhow::Result<Defects> {
        let (mut intact, mut attempted) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let survey::Found { mut objects, absent: mut defects } = survey::of(self.store, scope).await?;
            objects.retain(|key, size| {
                !intact.contains(key) && (selection.has(key, *size) || self.reported.contains(key))
            });
            self.read_all(objects, |key, size_bytes, defect| match defect {
                Some(defect) => _ = defects.insert(key, defect),
                None => {
                    if selection.has(&key, size_bytes) && defects.is_empty() {
                        progress(&key);
                    }
                    intact.insert(key);
                }
            })
            .await?;
            if defects.is_empty() {
                return Ok(defects);
            }
            // Compaction or a deletion may have removed an object since the survey.
            let found = survey::of(self.store, scope).await?;
            defects.retain(|key, _| found.objects.contains_key(key) || found.absent.contains_key(key));
            let repaired_before = self.outcome.repaired.len();
            for key in defects.keys() {
                if attempted.insert(key.clone())
                    && let Err(error) = self.repair(key, found.objects.get(key).copied()).await
                {
                    self.outcome.failures.push(format!("could not repair {key}: {error:#}"));
                }
            }
            if self.outcome.repaired.len() == repaired_before {
                return Ok(defects);
            }
        }
    }

    /// Reads objects concurrently, and passes each to `report` with its defect, in the order of their names.
    async fn read_all(
        &mut self,
        objects: Objects,
        mut report: impl FnMut(String, u64, Option<String>),
    ) -> Result<(), StoreError> {
        let (store, mut objects) = (self.store, objects.into_iter());
        while objects.len() > 0 {
            let (began, count) = (Instant::now(), if self.is_throttled { THROTTLED_OBJECTS } else { usize::MAX });
            let reads =
                stream::iter(objects.by_ref().take(count)).map(|(key, size_bytes)| read(store, key, size_bytes));
            let mut reads = reads.buffered(PARALLEL_OBJECTS).boxed();
            while let Some((key, size_bytes, defect)) = reads.try_next().await? {
                // Only layers are known from a manifest. Any other object was listed, and has been deleted since.
                let is_deleted = defect == Content::Missing.defect() && Item::of(&key) != Some(Item::Layer);
                if defect.is_none() {
                    let verified = &mut self.outcome.verified;
                    *verified = Carried { objects: verified.objects + 1, bytes: verified.bytes + size_bytes };
                }
                report(key, size_bytes, defect.filter(|_| !is_deleted));
            }
            if self.is_throttled {
                tokio::time::sleep(PAUSE_FACTOR * began.elapsed()).await;
            }
        }
        Ok(())
    }

    /// `size_bytes` is `None` for an entry of [`survey::Found::absent`].
    async fn repair(&mut self, key: &str, size_bytes: Option<u64>) -> anyhow::Result<()> {
        let _memory = reserve_memory(size_bytes.unwrap_or(0)).await;
        for (object, body, source) in self.sources.copies(self.store, key, size_bytes).await? {
            if self.store_copy(&object, body).await? {
                self.outcome.repaired.push(Repair { object, source });
            }
        }
        Ok(())
    }

    /// Returns `false` if the store has these bytes already.
    async fn store_copy(&self, key: &str, mut body: Body) -> anyhow::Result<bool> {
        let expected = Expected { key, size_bytes: body.source.size_bytes(), crc32c: None };
        if expected.read_at(self.store, key, Extras::DIGEST).await?.digest() == body.sums.digest {
            return Ok(false);
        }
        let put = expected.write(&mut body, (self.store, key), IfTaken::Overwrite);
        match KeyName::parse(key) {
            Some(name) => self.store.put_unless_erased(name, put).await?,
            None => put.await?,
        }
        let stored = expected.read_at(self.store, key, Extras::DIGEST).await?;
        let defect = stored.defect().unwrap_or_else(|| "has other content".to_owned());
        anyhow::ensure!(stored.digest() == body.sums.digest, "after its upload, {key} {defect}");
        Ok(true)
    }
}

/// Returns the object with its defect.
async fn read(store: &ObjectStore, key: String, size_bytes: u64) -> Result<(String, u64, Option<String>), StoreError> {
    let _memory = reserve_memory(size_bytes).await;
    let defect = Expected { key: &key, size_bytes, crc32c: None }.read_at(store, &key, Extras::NONE).await?.defect();
    Ok((key, size_bytes, defect))
}
