//! The numbers of copies, by which the newest one is found although listings may be late (H100).
//!
//! ```text
//! numbered/NNNNNNNNNN.json    a Numbered; from 1 without gaps, each written after the inventory that it names
//! ```
//!
//! Copiers of earlier releases number nothing. So an inventory that came later than the highest number counts, too.

use anyhow::Context;
use ogel_object_store::{ObjectInfo, ObjectStore, StoreError};
use ogel_storage_api::restore::numbered_key;
use pageserver::{keyspace::Timestamp, stored_version};
use serde::{Deserialize, Serialize};

use super::inventory::{self, COPIES};

const VERSION: u32 = 1;
const FOLDER: &str = "numbered";
const MAX_BYTES: u64 = 64 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbered {
    version: u32,
    /// That of its inventory.
    pub began_at: String,
    /// The cluster had stopped for good, and the copy has every commit that was acknowledged.
    pub is_final: bool,
    /// Safekeepers take no WAL later than so long after the beginning of the newest whole copy.
    pub stops_after_s: Option<u64>,
}

impl Numbered {
    pub fn new(began_at: &str, is_final: bool, stops_after_s: Option<u64>) -> Self {
        Self { version: VERSION, began_at: began_at.to_owned(), is_final, stops_after_s }
    }

    pub async fn read(second: &ObjectStore, number: u64) -> anyhow::Result<Self> {
        let key = numbered_key(number);
        let text = second.get(&key, MAX_BYTES).await?;
        let unread = || format!("could not read {key} of {}", second.url());
        stored_version::of_json(&text, VERSION..=VERSION).with_context(unread)?;
        serde_json::from_slice(&text).with_context(unread)
    }

    fn time(&self) -> Option<Timestamp> {
        self.began_at.parse().ok()
    }
}

async fn find(second: &ObjectStore, key: &str) -> Result<Option<ObjectInfo>, StoreError> {
    match second.head(key).await {
        Err(StoreError::NotFound { .. }) => Ok(None),
        found => found.map(Some),
    }
}

/// The numbers that a listing shows, the lowest first.
pub async fn listed(second: &ObjectStore) -> Result<Vec<u64>, StoreError> {
    let number = |key: &str| key.rsplit('/').next()?.strip_suffix(".json")?.parse::<u64>().ok();
    let mut numbers: Vec<u64> = second.list_all(FOLDER).await?.iter().filter_map(|one| number(&one.key)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The highest number, or 0. `known` is one that was seen before, or 0; while that is there, nothing is listed.
pub async fn highest(second: &ObjectStore, known: u64) -> Result<u64, StoreError> {
    let is_there = known > 0 && find(second, &numbered_key(known)).await?.is_some();
    let mut number = if is_there { known } else { listed(second).await?.pop().unwrap_or(0) };
    while find(second, &numbered_key(number + 1)).await?.is_some() {
        number += 1;
    }
    Ok(number)
}

/// Gives a finished copy the next number, and returns the highest one then.
pub async fn give(second: &ObjectStore, mut known: u64, copy: &Numbered) -> anyhow::Result<u64> {
    loop {
        known = highest(second, known).await?;
        // A copy by hand may have overtaken this one. One that is dated in the future has not.
        let last = if known > 0 { Numbered::read(second, known).await.ok() } else { None };
        if last.is_some_and(|last| last.time() > copy.time() && last.time() <= Some(Timestamp::now())) {
            return Ok(known);
        }
        match second.put_new(&numbered_key(known + 1), serde_json::to_vec(copy)?).await {
            Err(StoreError::AlreadyExists { .. }) => {}
            given => return Ok(given.map(|()| known + 1)?),
        }
    }
}

/// The newest finished copy.
pub struct Newest {
    /// The highest number, or 0.
    pub number: u64,
    /// What that number says, if it is this copy's.
    pub numbered: Option<Numbered>,
    /// Of its inventory.
    pub key: String,
}

/// None: no copy was finished. `known` is as for [`highest`].
pub async fn newest(second: &ObjectStore, known: u64) -> anyhow::Result<Option<Newest>> {
    let number = highest(second, known).await?;
    let numbered = if number > 0 { Some(Numbered::read(second, number).await?) } else { None };
    let file = match &numbered {
        Some(numbered) => find(second, &inventory::key(&numbered.began_at)).await?,
        None => None,
    };
    let Some(file) = file else {
        let last = inventory::copies(second).await?.pop();
        return Ok(last.map(|(_, file)| Newest { number, numbered: None, key: file.key }));
    };
    // By the store's clock: a copy with a later name may be an old one, made while the copier's clock was ahead.
    let mut later = second.list_after(COPIES, &file.key).await?;
    later.retain(|other| inventory::time_of(&other.key).is_some() && other.modified_unix_s >= file.modified_unix_s);
    Ok(Some(match later.into_iter().map(|other| other.key).max() {
        Some(key) => Newest { number, numbered: None, key },
        None => Newest { number, numbered, key: file.key },
    }))
}
