//! The source and the destination of a restore: credentials, identity and preconditions.

use std::collections::BTreeMap;

use anyhow::ensure;
use futures::TryStreamExt;
use ogel_object_store::{ObjectStore, Opening, Provider, SECOND_CREDENTIALS, StoreMetrics, URL_FORMS, item::Item};

/// The environment variables with this prefix.
pub fn variables(prefix: &str) -> impl Iterator<Item = (String, String)> {
    let all = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    all.filter(move |(name, _)| name.starts_with(prefix))
}

/// Whether `url` is `other` or lies below it.
pub fn is_within(url: &str, other: &str) -> bool {
    url.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What opens the store that is read: the shell's keys of a second store if they are this one's, else those that were
/// `kept` for it, else the shell's keys of a first store.
pub fn opening_of(from: &str, kept: Option<&Opening>) -> anyhow::Result<Opening> {
    let provider = Provider::of_url(from);
    ensure!(
        provider.is_some() || from.starts_with("file://"),
        "invalid object store URL {from}; hint: use {URL_FORMS}"
    );
    let provider = provider.unwrap_or(Provider::S3);
    let (first_prefix, second_prefix) = (provider.prefix(), provider.second_prefix());
    let second = std::env::var("OGEL_SECOND_REMOTE").ok();
    let is_second = second.is_none_or(|second| second.trim().trim_end_matches('/') == from);
    let given: BTreeMap<_, _> = variables(&second_prefix).filter(|_| is_second).collect();
    let mut settings = match kept.filter(|kept| kept.url() == from) {
        Some(kept) => kept.0.clone(),
        None if given.is_empty() => variables(first_prefix)
            .map(|(name, value)| (name.replacen(first_prefix, &second_prefix, 1), value))
            .collect(),
        None => BTreeMap::new(),
    };
    let has_new_credentials = match provider {
        Provider::S3 => given.contains_key("OGEL_SECOND_S3_ACCESS_KEY_ID"),
        Provider::Gcs | Provider::Azure => SECOND_CREDENTIALS.iter().any(|name| given.contains_key(*name)),
    };
    if has_new_credentials {
        settings.retain(|name, _| name.ends_with("_ENDPOINT") || name.ends_with("_REGION"));
    }
    settings.extend(given);
    settings.insert("OGEL_SECOND_REMOTE".into(), from.to_owned());
    // A daemon reads it later, and from another folder.
    for (_, file) in settings.iter_mut().filter(|(name, file)| name.ends_with("_KEY_FILE") && !file.is_empty()) {
        *file = std::path::absolute(&*file)?.to_string_lossy().into_owned();
    }
    Ok(Opening(settings))
}

/// Whether a store has more than each has that was opened once.
pub async fn has_objects(store: &ObjectStore) -> anyhow::Result<bool> {
    let mut pages = std::pin::pin!(store.list(""));
    while let Some(page) = pages.try_next().await? {
        if page.iter().any(|object| !matches!(Item::of(&object.key), Some(Item::Identity | Item::Probe))) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Identifies the store whose backups a repository contains.
pub async fn original_of(opening: &Opening) -> anyhow::Result<String> {
    let text = opening.open(StoreMetrics::default())?.get("copy-of.json", 4096).await?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
