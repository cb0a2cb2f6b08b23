//! Keeps objects apart that have the same key and different content (H56).
//!
//! ```text
//! variants/KEY.DIGEST    the content of KEY, if the repository had other content under that name
//! ```
//!
//! A store that was rolled back reuses keys. An inventory lists the objects that are stored as variants, and both
//! histories share the objects that are equal.

use std::{collections::BTreeMap, fs, io::ErrorKind, path::Path};

use anyhow::Context;
use ogel_object_store::{ObjectStore, item::Item};
use ogel_service::durable_file;
use serde::{Deserialize, Serialize};

use crate::inventory::Inventory;

const VARIANTS: &str = "variants";
const ORIGIN_FILE: &str = "origin.json";

/// By key, [`crate::formats::Sums::digest`].
pub type Variants = BTreeMap<String, String>;

/// The name of an object in the repository.
pub fn stored_name(key: &str, digest: Option<&String>) -> String {
    digest.map_or_else(|| key.to_owned(), |digest| format!("{VARIANTS}/{key}.{digest}"))
}

/// The inverse of [`stored_name`].
pub fn key_of(name: &str) -> &str {
    let variant = name.strip_prefix(VARIANTS).and_then(|rest| rest.strip_prefix('/')?.rsplit_once('.'));
    variant.map_or(name, |(key, _)| key)
}

/// Which content the keys stand for, in a store that holds objects of a backup: a follower's mirror, or the target of
/// an unfinished restore.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Identifies the last rollback. Once the abandoned history is pruned, a name can be reused without a variant.
    history: Option<String>,
    variants: Variants,
}

impl Origin {
    pub fn of(backup: &Inventory) -> Self {
        let history = backup.rollbacks.last().map(|rollback| rollback.last_abandoned_backup.clone());
        Self { history, variants: backup.variants.clone() }
    }

    /// The one that is recorded in this directory.
    pub fn load(directory: &Path) -> anyhow::Result<Self> {
        let file = directory.join(ORIGIN_FILE);
        match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            read => {
                let text = read.with_context(|| format!("could not read {}", file.display()))?;
                let unknown = Self { history: Some("unknown".into()), variants: Variants::new() };
                Ok(serde_json::from_slice(&text).unwrap_or(unknown))
            }
        }
    }

    /// Whether the key stands for the same content in both.
    pub fn agrees_with(&self, other: &Self, key: &str) -> bool {
        self.history == other.history && self.variants.get(key) == other.variants.get(key)
    }

    /// Deletes the objects of `store` that may have other content, and then records this origin in `directory`.
    pub async fn switch_to(&self, store: &ObjectStore, directory: &Path) -> anyhow::Result<()> {
        let previous = Self::load(directory)?;
        if previous == *self {
            return Ok(());
        }
        let mut stale: Vec<String> = store.list_all("").await?.into_iter().map(|object| object.key).collect();
        stale.retain(|key| {
            Item::of(key).is_some_and(|item| item != Item::Identity) && !self.agrees_with(&previous, key)
        });
        store.delete_all(stale).await?;
        Ok(durable_file::replace(&directory.join(ORIGIN_FILE), &serde_json::to_vec(self)?)?)
    }
}
