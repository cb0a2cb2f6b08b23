//! Finds the losses that only the previous backup reveals: the end of a catalog's log, and an extension bundle together
//! with its reference. A control plane deletes neither without writing a new catalog object first.

use std::collections::BTreeMap;

use ogel_object_store::{ObjectStore, StoreError};

use super::{
    inventory::{Inventory, Objects},
    readers,
    survey::{self, SurveyError},
};

/// The directory and the number of an object in a catalog's log.
fn position(key: &str) -> Option<(&str, u32)> {
    let (directory, number) = key.strip_suffix(".base").or(key.strip_suffix(".wal"))?.rsplit_once('/')?;
    Some((directory, number.parse().ok()?))
}

/// The objects of `before` that the store must still have.
async fn expected(store: &ObjectStore, before: &Inventory, found: &Objects) -> Result<Vec<String>, StoreError> {
    let ends: BTreeMap<_, _> =
        found.keys().filter_map(|key| position(key).map(|(directory, number)| (directory, (number, key)))).collect();
    let is_known = |key: &String| before.control.get(key) == found.get(key);
    let (mut keys, is_unchanged) = (Vec::new(), !ends.is_empty() && ends.values().all(|(_, last)| is_known(last)));
    let began_s = before.began_at.parse().map_or(0, readers::unix_s);
    for (directory, (end, last)) in ends {
        let is_later = |key: &&String| position(key).is_some_and(|(other, number)| other == directory && number > end);
        let later: Vec<_> = before.control.keys().filter(is_later).cloned().collect();
        // A control plane that has uploaded its catalog again continues with the lower numbers.
        if !later.is_empty() && (is_known(last) || store.head(last).await?.modified_unix_s < began_s) {
            keys.extend(later);
        }
    }
    if is_unchanged || !keys.is_empty() {
        keys.extend(before.needed_bundles.iter().filter(|key| !found.contains_key(*key)).cloned());
    }
    Ok(keys)
}

/// Returns the keys of the lost objects. `found` is the result of [`survey::catalogs`].
pub async fn find(store: &ObjectStore, before: &Inventory, found: &Objects) -> Result<Vec<String>, SurveyError> {
    let mut lost = Vec::new();
    for key in expected(store, before, found).await? {
        match store.head(&key).await {
            Err(error) if error.is_not_found() => lost.push(key),
            listed_late => drop(listed_late?),
        }
    }
    match lost.first() {
        Some(key) if survey::catalogs(store).await?.objects != *found => Err(SurveyError::Gone(key.clone())),
        _ => Ok(lost),
    }
}
