//! Finds the losses that only the previous backup reveals: the end of a catalog's log, and an extension bundle together
//! with its reference. A control plane deletes neither without writing a new catalog object first.

use ogel_object_store::ObjectStore;

use super::{
    inventory::{Inventory, Objects},
    survey::{self, SurveyError},
};

/// Whether `key` is a change that follows the last of `objects` in its catalog.
fn continues_log(key: &str, objects: &Objects) -> bool {
    let directory = key.trim_end_matches(|letter| letter != '/');
    let last = objects.keys().rfind(|other| other.starts_with(directory));
    let number = |key: &str| key[directory.len()..].split('.').next()?.parse::<u32>().ok();
    key.ends_with(".wal") && last.is_some_and(|last| number(last) < number(key))
}

/// Returns the keys of the lost objects. `found` is the result of [`survey::catalogs`].
pub async fn find(store: &ObjectStore, before: &Inventory, found: &Objects) -> Result<Vec<String>, SurveyError> {
    let mut lost = Vec::new();
    if found.is_empty() || found.iter().any(|(key, size)| before.control.get(key) != Some(size)) {
        return Ok(lost);
    }
    for key in before.control.keys().filter(|key| !found.contains_key(*key)) {
        if before.needed_bundles.contains(key) || continues_log(key, found) {
            match store.head(key).await {
                Err(error) if error.is_not_found() => lost.push(key.clone()),
                listed_late => drop(listed_late?),
            }
        }
    }
    match lost.first() {
        Some(key) if survey::catalogs(store).await?.objects != *found => Err(SurveyError::Gone(key.clone())),
        _ => Ok(lost),
    }
}
