//! Copies objects from one store into another, and verifies each one on the way.
//!
//! A corrupt source object is copied as it is and recorded: most pages of a corrupt layer are still readable, and one
//! bad block must not end the backups of its timeline.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ogel_object_store::{ObjectStore, StoreError, item::Item};
use parking_lot::Mutex;

use super::{
    inventory::{Defects, Inventory, Objects},
    survey::SurveyError,
    variants::{self, Variants},
    verify::{self, Content, Expected},
};

/// Objects under way at once.
const PARALLEL: usize = 4;

/// What has been copied.
#[derive(Debug, Clone, Copy, Default, serde::Serialize)]
pub struct Carried {
    pub objects: u64,
    pub bytes: u64,
}

pub struct Carrier {
    pub from: ObjectStore,
    pub to: ObjectStore,
    /// In a backup repository, objects are only ever created (H53).
    is_backup: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The objects of `to` that need not be copied or verified again.
    there: Objects,
    /// The objects of `there` that are not intact.
    corrupt: Defects,
    /// Sizes and checksums from the inventory that is continued or restored.
    recorded: Objects,
    checksums: BTreeMap<String, u32>,
    /// The objects that have another name in the repository.
    variants: Variants,
    /// By key, the names of the objects that the repository had already, although that inventory does not name them.
    reused: BTreeMap<String, String>,
    /// Keys that were written since that inventory, and did not exist before.
    created: BTreeSet<String>,
    /// Keys whose missing or corrupt content was replaced since that inventory.
    repaired: Vec<String>,
    carried: Carried,
}

/// What the repository has under a name.
struct Occupant {
    exists: bool,
    is_intact: bool,
    /// `None` unless it has the expected size.
    digest: Option<String>,
    /// Where the intact content is, or can be stored.
    place: String,
}

impl Carrier {
    /// For the backup that follows `before`. Lists `to`.
    pub async fn for_backup(
        from: &ObjectStore,
        to: &ObjectStore,
        before: Option<&Inventory>,
    ) -> Result<Self, StoreError> {
        let carrier = Self { from: from.clone(), to: to.clone(), is_backup: true, state: Mutex::default() };
        let Some(before) = before else { return Ok(carrier) };
        let listed = to.list_all("").await?;
        let listed: BTreeSet<(&str, u64)> =
            listed.iter().map(|one| (verify::replaced_key(&one.key).unwrap_or(&one.key), one.size_bytes)).collect();
        carrier.rely_only_on(before);
        carrier.state.lock().there.retain(|key, size| listed.contains(&(before.stored_name(key).as_str(), *size)));
        Ok(carrier)
    }

    /// For a store that is not in use yet. Its objects other than `trusted` are verified, and overwritten if necessary.
    pub fn for_restore(from: &ObjectStore, to: &ObjectStore, copy: Option<&Inventory>, trusted: Objects) -> Self {
        let (recorded, checksums) = copy.map(|copy| (copy.sizes(), copy.checksums.clone())).unwrap_or_default();
        let variants = copy.map(|copy| copy.variants.clone()).unwrap_or_default();
        let state = State { there: trusted, recorded, checksums, variants, ..State::default() };
        Self { from: from.clone(), to: to.clone(), is_backup: false, state: Mutex::new(state) }
    }

    /// Since it was made.
    pub fn carried(&self) -> Carried {
        self.state.lock().carried
    }

    pub fn corrupt(&self) -> Defects {
        self.state.lock().corrupt.clone()
    }

    pub fn is_corrupt(&self, key: &str) -> bool {
        self.state.lock().corrupt.contains_key(key)
    }

    pub fn repaired(&self) -> Vec<String> {
        self.state.lock().repaired.clone()
    }

    /// The name of an object in the repository.
    pub fn stored_name(&self, key: &str) -> String {
        variants::stored_name(key, self.state.lock().variants.get(key))
    }

    /// Whether all of these are there already.
    pub fn has(&self, objects: &Objects) -> bool {
        let state = self.state.lock();
        objects.iter().all(|(key, size)| state.there.get(key) == Some(size))
    }

    /// How much of these objects has still to be copied.
    pub fn remaining_bytes(&self, objects: &Objects) -> u64 {
        let state = self.state.lock();
        objects.iter().filter(|(key, size)| state.there.get(*key) != Some(size)).map(|(_, size)| size).sum()
    }

    /// Whether each object of `copy` is either in the previous inventory or was created after it.
    pub fn is_extension(&self, copy: &Inventory) -> bool {
        let state = self.state.lock();
        copy.objects().all(|(key, _)| state.recorded.contains_key(key) || state.created.contains(key))
    }

    /// Enters the checksums, defects and variants of its objects into an inventory.
    pub fn annotate(&self, copy: &mut Inventory) {
        let (state, named) = (self.state.lock(), copy.sizes());
        (copy.checksums, copy.corrupt) = (state.checksums.clone(), state.corrupt.clone());
        copy.checksums.retain(|key, _| named.contains_key(key));
        copy.corrupt.retain(|key, _| named.contains_key(key));
        copy.set_variants(state.variants.clone().into_iter().filter(|(key, _)| named.contains_key(key)).collect());
    }

    /// Fails if a reused object is gone. Until an inventory names it, it is not safe from pruning.
    pub async fn confirm_reused(&self) -> Result<(), StoreError> {
        let reused = self.state.lock().reused.clone();
        let checks = stream::iter(reused).map(|(key, name)| async move {
            let found = self.to.head(&name).await;
            if found.as_ref().is_err_and(StoreError::is_not_found) {
                let mut state = self.state.lock();
                state.there.remove(&key);
                state.reused.remove(&key);
            }
            found.map(drop)
        });
        checks.buffer_unordered(PARALLEL).collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Forgets all objects but those of `copy`: what no copy names may be pruned at any moment (H53).
    pub fn rely_only_on(&self, copy: &Inventory) {
        let (mut state, recorded) = (self.state.lock(), copy.sizes());
        let (there, corrupt, checksums) = (recorded.clone(), copy.corrupt.clone(), copy.checksums.clone());
        let (variants, carried) = (copy.variants.clone(), state.carried);
        *state = State { there, corrupt, recorded, checksums, variants, carried, ..State::default() };
    }

    /// Copies those that are missing. Logs come last and in their order, so that a manifest is never ahead of its
    /// layers, nor a log has a gap (H54).
    pub async fn carry(&self, objects: &Objects) -> Result<(), SurveyError> {
        let is_log = |key: &str| matches!(Item::of(key), Some(Item::Manifest | Item::Catalog | Item::Claim));
        let (logs, others): (Objects, Objects) = objects.clone().into_iter().partition(|(key, _)| is_log(key));
        for batch in std::iter::once(others).chain(logs.into_iter().map(|log| Objects::from([log]))) {
            match self.carry_available(&batch).await?.pop_first() {
                None => {}
                Some((key, defect)) if Some(&defect) == Content::Missing.defect().as_ref() => {
                    return Err(SurveyError::Gone(key));
                }
                Some((key, defect)) => return Err(SurveyError::Damaged(format!("{key} {defect}"))),
            }
        }
        Ok(())
    }

    /// Copies in any order, and continues after a source object that is missing or has the wrong size. Returns those.
    pub async fn carry_available(&self, objects: &Objects) -> Result<Defects, StoreError> {
        let mut due = objects.clone();
        due.retain(|key, size| self.state.lock().there.get(key) != Some(size));
        self.verify_and_repair(&due).await
    }

    /// The same, but also reads the objects that are known to be there.
    pub async fn verify_and_repair(&self, objects: &Objects) -> Result<Defects, StoreError> {
        let transfers = stream::iter(objects).map(|(key, size)| async move {
            Ok(self.transfer(key, *size, None).await?.map(|defect| (key.clone(), defect)))
        });
        transfers.buffer_unordered(PARALLEL).try_filter_map(async |failed| Ok(failed)).try_collect().await
    }

    /// Stores an object that the source does not have in this form.
    pub async fn store(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.transfer(key, bytes.len() as u64, Some(bytes)).await.map(drop)
    }

    /// Returns the defect of the source object if `to` does not have the object afterwards.
    async fn transfer(&self, key: &str, size_bytes: u64, given: Option<Bytes>) -> Result<Option<String>, StoreError> {
        let is_recorded = self.state.lock().recorded.get(key) == Some(&size_bytes);
        let crc32c = self.state.lock().checksums.get(key).copied().filter(|_| is_recorded);
        let expected = Expected { key, size_bytes, crc32c };
        let _memory = expected.reserve_memory().await;
        // The name of a wrapped key identifies the key, whose bytes differ each time that it is wrapped.
        if self.is_backup && !is_recorded && Item::of(key) != Some(Item::Key) {
            return self.add(expected, given).await;
        }
        let stored_name = self.stored_name(key);
        let (source_name, target_name) = if self.is_backup { (key, &*stored_name) } else { (&*stored_name, key) };
        let (existing, mut place) = expected.read_named(&self.to, target_name).await?;
        if let Content::Intact(bytes) = &existing {
            self.note_intact(key, bytes);
            return Ok(None);
        }
        let (mut exists, defect) = (!matches!(existing, Content::Missing), existing.defect());
        drop(existing);
        if exists && !self.is_backup {
            self.to.delete(key).await?;
            (exists, place) = (false, key.to_owned());
        }
        let source = match given {
            Some(bytes) => Content::Intact(bytes),
            None => expected.read_named(&self.from, source_name).await?.0,
        };
        match &source {
            Content::Intact(bytes) => {
                self.write(&place, bytes).await?;
                self.note_intact(key, bytes);
                let is_repair = defect.is_some() && (exists || is_recorded);
                self.state.lock().repaired.extend(is_repair.then(|| key.to_owned()));
            }
            Content::Corrupt(bytes, _) if !exists => {
                self.write(&place, bytes).await?;
                self.note(key, size_bytes, source.defect());
            }
            _ if exists => self.note(key, size_bytes, defect),
            _ => {
                self.state.lock().there.remove(key);
                return Ok(source.defect());
            }
        }
        self.state.lock().created.extend((!exists).then(|| key.to_owned()));
        Ok(None)
    }

    /// Backs up an object that the previous inventory does not name. What the repository has under its key may belong
    /// to another history, so it is reused only if the source has the same bytes (H56).
    async fn add(&self, expected: Expected<'_>, given: Option<Bytes>) -> Result<Option<String>, StoreError> {
        let key = expected.key;
        let occupant = self.occupant(expected, key).await?;
        let source = match given {
            Some(bytes) => Content::Intact(bytes),
            None => expected.read(&self.from).await?.0,
        };
        let (Content::Intact(bytes) | Content::Corrupt(bytes, _)) = &source else {
            self.state.lock().there.remove(key);
            return Ok(source.defect());
        };
        let digest = occupant.exists.then(|| variants::digest(bytes));
        let variant = digest.clone().filter(|digest| occupant.digest.as_ref() != Some(digest));
        let name = variants::stored_name(key, variant.as_ref());
        let occupant = if variant.is_some() { self.occupant(expected, &name).await? } else { occupant };
        // A variant that has become corrupt in the repository gets a replacement.
        let is_reused = occupant.exists && occupant.digest == digest;
        let is_written = !is_reused && (!occupant.exists || source.defect().is_none() && !occupant.is_intact);
        if is_written {
            self.write(&occupant.place, bytes).await?;
        }
        {
            let mut state = self.state.lock();
            state.recorded.remove(key);
            state.checksums.remove(key);
            state.variants.remove(key);
            state.variants.extend(variant.map(|digest| (key.to_owned(), digest)));
            if occupant.exists {
                state.created.remove(key);
                state.reused.insert(key.to_owned(), if occupant.is_intact { occupant.place } else { name });
            } else {
                state.created.insert(key.to_owned());
            }
        }
        match source.defect() {
            None => self.note_intact(key, bytes),
            defect => self.note(key, expected.size_bytes, defect),
        }
        Ok(None)
    }

    async fn occupant(&self, expected: Expected<'_>, name: &str) -> Result<Occupant, StoreError> {
        let (content, place) = expected.read_named(&self.to, name).await?;
        let digest = match &content {
            Content::Intact(bytes) | Content::Corrupt(bytes, _) => Some(variants::digest(bytes)),
            Content::WrongSize(_) | Content::Missing => None,
        };
        let (exists, is_intact) = (!matches!(content, Content::Missing), matches!(content, Content::Intact(_)));
        Ok(Occupant { exists, is_intact, digest, place })
    }

    async fn write(&self, place: &str, bytes: &Bytes) -> Result<(), StoreError> {
        let size_bytes = bytes.len() as u64;
        match self.to.upload_bytes(place, bytes.clone()).await {
            // A lock may answer so when the object is there already, made by an attempt whose reply was lost.
            Err(StoreError::Refused { .. })
                if self.to.get(place, size_bytes).await.is_ok_and(|found| found == bytes) => {}
            written => written?,
        }
        let carried = &mut self.state.lock().carried;
        *carried = Carried { objects: carried.objects + 1, bytes: carried.bytes + size_bytes };
        Ok(())
    }

    fn note_intact(&self, key: &str, bytes: &[u8]) {
        self.note(key, bytes.len() as u64, None);
        if verify::needs_recorded_checksum(key) {
            self.state.lock().checksums.insert(key.to_owned(), crc32c::crc32c(bytes));
        }
    }

    fn note(&self, key: &str, size_bytes: u64, defect: Option<String>) {
        let mut state = self.state.lock();
        state.there.insert(key.to_owned(), size_bytes);
        match defect {
            Some(defect) => state.corrupt.insert(key.to_owned(), defect),
            None => state.corrupt.remove(key),
        };
    }
}
