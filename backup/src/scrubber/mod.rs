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

use bytes::Bytes;
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{KeyName, Scope},
    item::Item,
};
use serde::Serialize;

use crate::{
    carrier::Carried,
    inventory::{Defects, Objects},
    verify::{Content, Expected},
};
pub use command::ScrubArgs;
pub use periodic::{PeriodicScrub, repair_reported};
pub use sources::{Source, Sources};

/// A throttled scrub pauses this many times as long as it has worked.
const PAUSE_FACTOR: u32 = 3;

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
            let survey::Found { objects, absent: mut defects } = survey::of(self.store, scope).await?;
            for (key, size_bytes) in objects {
                let is_selected = match selection {
                    Selection::ReportedOnly => false,
                    Selection::Unlisted(listed) => {
                        Item::of(&key) == Some(Item::Layer) && listed.get(&key) != Some(&size_bytes)
                    }
                    Selection::After(last) => key.as_str() > last,
                };
                if intact.contains(&key) || !(is_selected || self.reported.contains(&key)) {
                    continue;
                }
                if let Some(defect) = self.read(&key, size_bytes).await? {
                    defects.insert(key, defect);
                    continue;
                }
                if is_selected && defects.is_empty() {
                    progress(&key);
                }
                intact.insert(key);
            }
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

    /// Returns the defect of an object.
    async fn read(&mut self, key: &str, size_bytes: u64) -> Result<Option<String>, StoreError> {
        let (began, expected) = (Instant::now(), Expected { key, size_bytes, crc32c: None });
        let defect = match expected.read_at(self.store, key).await? {
            // Only layers are known from a manifest. Any other object was listed, and has been deleted since.
            Content::Missing if Item::of(key) != Some(Item::Layer) => return Ok(None),
            content => content.defect(),
        };
        if defect.is_none() {
            let verified = &mut self.outcome.verified;
            *verified = Carried { objects: verified.objects + 1, bytes: verified.bytes + size_bytes };
        }
        if self.is_throttled {
            tokio::time::sleep(PAUSE_FACTOR * began.elapsed()).await;
        }
        Ok(defect)
    }

    /// `size_bytes` is `None` for an entry of [`survey::Found::absent`].
    async fn repair(&mut self, key: &str, size_bytes: Option<u64>) -> anyhow::Result<()> {
        for (object, bytes, source) in self.sources.copies(self.store, key, size_bytes).await? {
            if self.store_copy(&object, bytes).await? {
                self.outcome.repaired.push(Repair { object, source });
            }
        }
        Ok(())
    }

    /// Returns `false` if the store has these bytes already.
    async fn store_copy(&self, key: &str, bytes: Bytes) -> anyhow::Result<bool> {
        let expected = Expected { key, size_bytes: bytes.len() as u64, crc32c: Some(crc32c::crc32c(&bytes)) };
        if expected.read_at(self.store, key).await?.defect().is_none() {
            return Ok(false);
        }
        let put = self.store.overwrite(key, bytes);
        match KeyName::parse(key) {
            Some(name) => self.store.put_unless_erased(name, put).await?,
            None => put.await?,
        }
        match expected.read_at(self.store, key).await?.defect() {
            Some(defect) => anyhow::bail!("after its upload, {key} {defect}"),
            None => Ok(true),
        }
    }
}
