//! Objects from one store into another, each after those that it names.

use futures::{StreamExt, TryStreamExt, stream};
use ogel_object_store::{ObjectStore, StoreError, item::Item};
use parking_lot::Mutex;

use super::inventory::Objects;

/// Objects under way at once, each with up to 16 MiB of memory.
const PARALLEL: usize = 4;

/// What has been copied.
#[derive(Debug, Clone, Copy, Default, serde::Serialize)]
pub struct Carried {
    pub objects: u64,
    pub bytes: u64,
}

/// Creates objects, and nothing else (H53).
pub struct Carrier {
    pub from: ObjectStore,
    pub to: ObjectStore,
    /// What `to` is known to have.
    there: Mutex<Objects>,
    carried: Mutex<Carried>,
}

impl Carrier {
    /// Lists all that `to` has.
    pub async fn new(from: &ObjectStore, to: &ObjectStore) -> Result<Self, StoreError> {
        let there = to.list_all("").await?.into_iter().map(|object| (object.key, object.size_bytes)).collect();
        Ok(Self { from: from.clone(), to: to.clone(), there: Mutex::new(there), carried: Mutex::default() })
    }

    /// Since it was made.
    pub fn carried(&self) -> Carried {
        *self.carried.lock()
    }

    /// Whether all of these are there already.
    pub fn has(&self, objects: &Objects) -> bool {
        let there = self.there.lock();
        objects.iter().all(|(key, size)| there.get(key) == Some(size))
    }

    /// Forgets all objects but these: what no copy names may be pruned at any moment (H53).
    pub fn rely_only_on(&self, objects: Objects) {
        *self.there.lock() = objects;
    }

    /// Copies those that are missing. Logs come last and in their order, so that a manifest is never ahead of its layers, nor a log has a gap (H54).
    pub async fn carry(&self, objects: &Objects) -> Result<(), StoreError> {
        let is_log = |key: &str| matches!(Item::of(key), Some(Item::Manifest | Item::Catalog | Item::Claim));
        let (logs, others): (Vec<_>, Vec<_>) = objects.iter().partition(|(key, _)| is_log(key));
        let others = stream::iter(others).map(|(key, size)| self.carry_one(key, *size));
        others.buffer_unordered(PARALLEL).try_collect::<()>().await?;
        for (key, size) in logs {
            self.carry_one(key, *size).await?;
        }
        Ok(())
    }

    async fn carry_one(&self, key: &str, size_bytes: u64) -> Result<(), StoreError> {
        if self.there.lock().get(key) == Some(&size_bytes) {
            return Ok(());
        }
        match self.to.copy_from(&self.from, key, size_bytes).await {
            // A lock may answer so when the object is there already, made by an attempt whose reply was lost.
            Err(StoreError::Refused { .. })
                if self.to.head(key).await.is_ok_and(|found| found.size_bytes == size_bytes) => {}
            copied => copied?,
        }
        self.there.lock().insert(key.to_owned(), size_bytes);
        let mut carried = self.carried.lock();
        *carried = Carried { objects: carried.objects + 1, bytes: carried.bytes + size_bytes };
        Ok(())
    }
}
