//! What other clusters leave in a second store, and what they are told of it.
//!
//! ```text
//! followers/ID/TIME.json    a Note; TIME is when it was written, with `-` for `:`
//! taken-over.json           the marker of `ogel takeover`
//! ```
//!
//! Both name a copy, and `prune` spares that one and all later ones (H99). Nothing is overwritten, so a follower writes
//! another note each day.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, ensure};
use ogel_object_store::{ObjectInfo, ObjectStore, StoreError};
use ogel_service::observed_time::ObservedTime;
use ogel_storage_api::restore::{NewestCopy, TAKEN_OVER, TakenOver};
use pageserver::keyspace::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    age::is_older,
    inventory::{self, Inventory},
    numbers,
};

const FOLLOWERS: &str = "followers";
const VERSION: u32 = 1;
const MAX_BYTES: u64 = 64 << 10;
const RENEWED_AFTER_S: i64 = 86_400;
/// A follower may need days for its first copy, and writes no note meanwhile.
const HOLDS_S: i64 = 7 * 86_400;

#[derive(Serialize, Deserialize)]
struct Note {
    version: u32,
    /// When the oldest copy was begun that the follower may still read.
    copy: String,
}

pub fn unix_s(time: Timestamp) -> i64 {
    (time.0 - Timestamp::from_unix(UNIX_EPOCH).0) / 1_000_000
}

/// The marker. One that cannot be understood still says that somebody has taken over.
pub async fn marker(second: &ObjectStore) -> Result<Option<TakenOver>, StoreError> {
    let text = match second.get(TAKEN_OVER, MAX_BYTES).await {
        Err(StoreError::NotFound { .. }) => return Ok(None),
        text => text?,
    };
    let (id, copy) = (String::new(), String::new());
    let unknown = TakenOver { version: 0, id, at: "an unknown time".into(), by: "another cluster".into(), copy };
    Ok(Some(serde_json::from_slice(&text).unwrap_or(unknown)))
}

async fn leave_note(second: &ObjectStore, follower: &str, copy: &str, now: Timestamp) -> anyhow::Result<()> {
    let folder = format!("{FOLLOWERS}/{follower}");
    let notes = second.list_all(&folder).await?;
    if notes.iter().any(|note| note.modified_unix_s > unix_s(now) - RENEWED_AFTER_S) {
        return Ok(());
    }
    let note = serde_json::to_vec(&Note { version: VERSION, copy: copy.to_owned() })?;
    Ok(second.put_new(&format!("{folder}/{}.json", now.to_string().replace(':', "-")), note).await?)
}

/// What readers still need.
pub struct Needs {
    /// This copy and all later ones.
    pub oldest_copy: Option<Timestamp>,
    /// Notes that have run out, or have a newer one.
    pub spent_notes: Vec<String>,
}

pub async fn needs(second: &ObjectStore, observed: &ObservedTime) -> anyhow::Result<Needs> {
    let mut notes = second.list_all(FOLLOWERS).await?;
    notes.sort_by(|a, b| a.key.cmp(&b.key));
    let follower = |note: &ObjectInfo| note.key.split('/').nth(1).unwrap_or_default().to_owned();
    let mut holding: BTreeMap<String, &ObjectInfo> = notes.iter().map(|note| (follower(note), note)).collect();
    let written_at = |note: &ObjectInfo| UNIX_EPOCH + Duration::from_secs(note.modified_unix_s.max(0).unsigned_abs());
    holding.retain(|_, note| !is_older(observed, written_at(note), HOLDS_S));
    let mut copies: Vec<(&str, String)> = Vec::new();
    for note in holding.values() {
        let read = serde_json::from_slice::<Note>(&second.get(&note.key, MAX_BYTES).await?);
        copies.push((&note.key, read.map(|read| read.copy).unwrap_or_default()));
    }
    copies.extend(marker(second).await?.map(|marker| (TAKEN_OVER, marker.copy)));
    let times = copies.iter().map(|(key, copy)| {
        let unread = || {
            format!(
                "could not determine from {key} which backup is in use, and nothing was removed: delete that object \
                 if no backup is in use"
            )
        };
        copy.parse::<Timestamp>().ok().with_context(unread)
    });
    let oldest_copy = times.collect::<anyhow::Result<Vec<_>>>()?.into_iter().min();
    let spent = notes.iter().filter(|note| !holding.values().any(|holds| holds.key == note.key));
    Ok(Needs { oldest_copy, spent_notes: spent.map(|note| note.key.clone()).collect() })
}

/// Tells of the newest copy. A `follower` is about to read it, and leaves its note first. `known` is a number that was
/// seen before, or 0.
pub async fn newest(second: &ObjectStore, known: u64, follower: Option<&str>) -> anyhow::Result<NewestCopy> {
    let url = second.url();
    ensure!(
        inventory::original_of(second).await?.is_some(),
        "{url} is not a backup repository: specify the OGEL_SECOND_REMOTE of the original cluster; to create a \
         cluster from a primary object store, use `ogel restore`"
    );
    let found = numbers::newest(second, known).await?;
    let found = found.with_context(|| {
        format!("{url} contains no completed backup: run `ogel backup create` on the original cluster")
    })?;
    let copy = Inventory::read(second, &found.key).await?;
    let note = match follower {
        Some(follower) => leave_note(second, follower, &copy.began_at, Timestamp::now()).await,
        None => Ok(()),
    };
    let timelines = copy.tenants.values().flat_map(|tenant| tenant.timelines.keys().copied());
    Ok(NewestCopy {
        number: found.number,
        is_numbered: found.numbered.is_some(),
        began_at: copy.began_at.clone(),
        is_final: found.numbered.as_ref().is_some_and(|numbered| numbered.is_final),
        stops_after_s: found.numbered.and_then(|numbered| numbered.stops_after_s),
        problems: copy.problems.clone(),
        incomplete: timelines.filter(|id| copy.is_incomplete(*id)).collect(),
        fingerprint: copy.fingerprint(),
        taken_over: marker(second).await?,
        note_failure: note.err().map(|error| format!("{error:#}")),
    })
}
