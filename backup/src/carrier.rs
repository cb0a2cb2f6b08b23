//! Copies objects from one store into another, and verifies each one on the way.
//!
//! A corrupt source object is copied as it is and recorded: most pages of a corrupt layer are still readable, and one
//! bad block must not end the backups of its timeline.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ogel_object_store::{
    ObjectStore, StoreError,
    item::Item,
    transfer::{PARALLEL_OBJECTS, reserve_memory},
};
use parking_lot::Mutex;

use super::{
    inventory::{Defects, Inventory, Objects},
    survey::SurveyError,
    variants::{self, Variants},
    verify::{self, Body, Content, Expected, Extras, IfTaken},
};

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
    pub is_backup: bool,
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

/// Manifest objects that were read before their layers are copied, by key.
pub struct Captured(BTreeMap<String, Content>);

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
        carrier.rely_only_on(before);
        // The repository has the objects of all backups, so only one page of its listing is held at a time.
        let (mut unseen, mut pages) = (std::mem::take(&mut carrier.state.lock().there), std::pin::pin!(to.list("")));
        while let Some(page) = pages.try_next().await? {
            for object in page {
                let name = verify::replaced_key(&object.key).unwrap_or(&object.key);
                let key = variants::key_of(name);
                if unseen.get(key) == Some(&object.size_bytes) && before.stored_name(key) == name {
                    carrier.state.lock().there.extend(unseen.remove_entry(key));
                }
            }
        }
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

    /// Those of these objects that have still to be copied.
    pub fn due(&self, objects: &Objects) -> Objects {
        let state = self.state.lock();
        let due = objects.iter().filter(|(key, size)| state.there.get(*key) != Some(size));
        due.map(|(key, size)| (key.clone(), *size)).collect()
    }

    /// Whether each object of `copy` is either in the previous inventory or was created after it.
    pub fn is_extension(&self, copy: &Inventory) -> bool {
        let state = self.state.lock();
        copy.objects().all(|(key, _)| state.recorded.contains_key(key) || state.created.contains(key))
    }

    /// Enters the checksums, defects and variants of its objects into an inventory.
    pub fn annotate(&self, copy: &mut Inventory) {
        let state = self.state.lock();
        let is_annotated = |key: &String| {
            state.checksums.contains_key(key) || state.corrupt.contains_key(key) || state.variants.contains_key(key)
        };
        let named = copy.sizes_of(is_annotated);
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
        checks.buffer_unordered(PARALLEL_OBJECTS).collect::<Vec<_>>().await.into_iter().collect()
    }

    /// Forgets all objects but those of `copy`: what no copy names may be pruned at any moment (H53).
    pub fn rely_only_on(&self, copy: &Inventory) {
        let mut state = self.state.lock();
        // The old maps are freed first: for a busy database, each has millions of names.
        *state = State { carried: state.carried, ..State::default() };
        let recorded = copy.sizes();
        let (there, corrupt, checksums) = (recorded.clone(), copy.corrupt.clone(), copy.checksums.clone());
        let (variants, carried) = (copy.variants.clone(), state.carried);
        *state = State { there, corrupt, recorded, checksums, variants, carried, ..State::default() };
    }

    /// Copies those that are missing.
    pub async fn carry(&self, objects: &Objects) -> Result<(), SurveyError> {
        let mut due = self.due(objects);
        let captured = self.capture(&mut due).await?;
        self.carry_rest(due, captured).await
    }

    /// Secures the objects that a busy timeline replaces within seconds: copies its tails and WAL floors and removes
    /// them from `due`, and reads its manifest.
    pub async fn capture(&self, due: &mut Objects) -> Result<Captured, SurveyError> {
        let short_lived = split_off(due, &[Item::Tail, Item::WalFloor]);
        let manifests: Objects = due
            .iter()
            .filter(|(key, _)| Item::of(key) == Some(Item::Manifest))
            .map(|(key, size)| (key.clone(), *size))
            .collect();
        let reads = stream::iter(manifests).map(|(key, size)| async move {
            let extras = Extras { in_memory: true, ..Extras::DIGEST };
            let (content, _) = self.expected(&key, size).read(&self.from, extras).await?;
            Ok::<_, StoreError>((key, content))
        });
        let reads = reads.buffer_unordered(PARALLEL_OBJECTS).try_collect::<BTreeMap<_, _>>();
        let (defects, read) = futures::try_join!(self.verify_and_repair(&short_lived), reads)?;
        require_none(defects)?;
        match read.iter().find(|(_, content)| matches!(content, Content::Missing)) {
            Some((key, _)) => Err(SurveyError::Gone(key.clone())),
            None => Ok(Captured(read)),
        }
    }

    /// Logs come last, so that a manifest is never ahead of its layers (H54).
    pub async fn carry_rest(&self, mut due: Objects, Captured(mut read): Captured) -> Result<(), SurveyError> {
        let logs = split_off(&mut due, &[Item::Manifest, Item::Catalog, Item::Claim]);
        require_none(self.verify_and_repair(&due).await?)?;
        require_none(self.transfer_all(&logs, &mut read).await?)
    }

    /// Copies in any order, and continues after a source object that is missing or has the wrong size. Returns those.
    pub async fn carry_available(&self, objects: &Objects) -> Result<Defects, StoreError> {
        self.verify_and_repair(&self.due(objects)).await
    }

    /// The same, but also reads the objects that are known to be there.
    pub async fn verify_and_repair(&self, objects: &Objects) -> Result<Defects, StoreError> {
        self.transfer_all(objects, &mut BTreeMap::new()).await
    }

    async fn transfer_all(
        &self,
        objects: &Objects,
        read: &mut BTreeMap<String, Content>,
    ) -> Result<Defects, StoreError> {
        let transfers = stream::iter(objects).map(|(key, size)| {
            let given = read.remove(key);
            async move { Ok(self.transfer(key, *size, given).await?.map(|defect| (key.clone(), defect))) }
        });
        transfers.buffer_unordered(PARALLEL_OBJECTS).try_filter_map(async |failed| Ok(failed)).try_collect().await
    }

    /// Stores an object that the source does not have in this form.
    pub async fn store(&self, key: &str, bytes: Bytes) -> Result<(), StoreError> {
        let size_bytes = bytes.len() as u64;
        let content = Expected { key, size_bytes, crc32c: None }.check(bytes.into(), Extras::DIGEST).await?;
        self.transfer(key, size_bytes, Some(content)).await.map(drop)
    }

    fn expected<'a>(&self, key: &'a str, size_bytes: u64) -> Expected<'a> {
        let state = self.state.lock();
        let crc32c = state.checksums.get(key).copied().filter(|_| state.recorded.get(key) == Some(&size_bytes));
        Expected { key, size_bytes, crc32c }
    }

    /// Returns the defect of the source object if `to` does not have the object afterwards. `given` has its digest.
    async fn transfer(&self, key: &str, size_bytes: u64, given: Option<Content>) -> Result<Option<String>, StoreError> {
        let is_recorded = self.state.lock().recorded.get(key) == Some(&size_bytes);
        let expected = self.expected(key, size_bytes);
        let _memory = reserve_memory(size_bytes).await;
        // The name of a wrapped key identifies the key, whose bytes differ each time that it is wrapped.
        if self.is_backup && !is_recorded && Item::of(key) != Some(Item::Key) {
            return self.add(expected, given).await;
        }
        let stored_name = self.stored_name(key);
        let (source_name, target_name) = if self.is_backup { (key, &*stored_name) } else { (&*stored_name, key) };
        let (existing, mut place) = expected.read_named(&self.to, target_name, Extras::NONE).await?;
        if let Content::Intact(body) = &existing {
            self.note_intact(key, body);
            return Ok(None);
        }
        let (mut exists, defect) = (!matches!(existing, Content::Missing), existing.defect());
        drop(existing);
        if exists && !self.is_backup {
            self.to.delete(key).await?;
            (exists, place) = (false, key.to_owned());
        }
        let extras = Extras { stage: Some((&self.to, &place)), ..Extras::NONE };
        let source = match given {
            Some(content) => content,
            None => expected.read_named(&self.from, source_name, extras).await?.0,
        };
        let source_defect = source.defect();
        match source {
            Content::Intact(mut body) => {
                self.write(expected, &place, &mut body).await?;
                self.note_intact(key, &body);
                let is_repair = defect.is_some() && (exists || is_recorded);
                self.state.lock().repaired.extend(is_repair.then(|| key.to_owned()));
            }
            Content::Corrupt(mut body) if !exists => {
                self.write(expected, &place, &mut body).await?;
                self.note(key, size_bytes, source_defect);
            }
            _ if exists => self.note(key, size_bytes, defect),
            _ => {
                self.state.lock().there.remove(key);
                return Ok(source_defect);
            }
        }
        self.state.lock().created.extend((!exists).then(|| key.to_owned()));
        Ok(None)
    }

    /// Backs up an object that the previous inventory does not name. What the repository has under its key may belong
    /// to another history, so it is reused only if the source has the same bytes (H56).
    async fn add(&self, expected: Expected<'_>, given: Option<Content>) -> Result<Option<String>, StoreError> {
        let key = expected.key;
        let occupant = self.occupant(expected, key).await?;
        // With an occupant, the name depends on the digest, so the upload cannot begin before the end of the read.
        let extras =
            if occupant.exists { Extras::DIGEST } else { Extras { stage: Some((&self.to, key)), ..Extras::NONE } };
        let source = match given {
            Some(content) => content,
            None => expected.read(&self.from, extras).await?.0,
        };
        let (defect, digest) = (source.defect(), source.digest().filter(|_| occupant.exists));
        let (Content::Intact(mut body) | Content::Corrupt(mut body)) = source else {
            self.state.lock().there.remove(key);
            return Ok(defect);
        };
        let variant = digest.clone().filter(|digest| occupant.digest.as_ref() != Some(digest));
        let name = variants::stored_name(key, variant.as_ref());
        let occupant = if variant.is_some() { self.occupant(expected, &name).await? } else { occupant };
        // A variant that has become corrupt in the repository gets a replacement.
        let is_reused = occupant.exists && occupant.digest == digest;
        let is_written = !is_reused && (!occupant.exists || defect.is_none() && !occupant.is_intact);
        if is_written {
            self.write(expected, &occupant.place, &mut body).await?;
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
        match defect {
            None => self.note_intact(key, &body),
            defect => self.note(key, expected.size_bytes, defect),
        }
        Ok(None)
    }

    async fn occupant(&self, expected: Expected<'_>, name: &str) -> Result<Occupant, StoreError> {
        let (content, place) = expected.read_named(&self.to, name, Extras::DIGEST).await?;
        let (exists, is_intact) = (!matches!(content, Content::Missing), matches!(content, Content::Intact(_)));
        Ok(Occupant { exists, is_intact, digest: content.digest(), place })
    }

    async fn write(&self, expected: Expected<'_>, place: &str, body: &mut Body) -> Result<(), StoreError> {
        Box::pin(expected.write(body, (&self.to, place), IfTaken::Keep)).await?;
        let carried = &mut self.state.lock().carried;
        *carried = Carried { objects: carried.objects + 1, bytes: carried.bytes + expected.size_bytes };
        Ok(())
    }

    fn note_intact(&self, key: &str, body: &Body) {
        self.note(key, body.source.size_bytes(), None);
        if let Some(crc32c) = body.sums.crc32c.filter(|_| verify::needs_recorded_checksum(key)) {
            self.state.lock().checksums.insert(key.to_owned(), crc32c);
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

/// Fails for the first of these source objects.
fn require_none(mut defects: Defects) -> Result<(), SurveyError> {
    match defects.pop_first() {
        None => Ok(()),
        Some((key, defect)) if Some(&defect) == Content::Missing.defect().as_ref() => Err(SurveyError::Gone(key)),
        Some((key, defect)) => Err(SurveyError::Damaged(format!("{key} {defect}"))),
    }
}

/// Removes and returns the objects of these kinds.
fn split_off(objects: &mut Objects, kinds: &[Item]) -> Objects {
    let mut removed = Objects::new();
    objects.retain(|key, size| {
        let is_removed = Item::of(key).is_some_and(|item| kinds.contains(&item));
        removed.extend(is_removed.then(|| (key.clone(), *size)));
        !is_removed
    });
    removed
}
