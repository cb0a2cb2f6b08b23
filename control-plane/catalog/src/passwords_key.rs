//! An encrypted copy of `passwords.key`, for a control plane that has its secrets in variables and only one volume.

use std::{fs, path::Path};

use anyhow::{Context, anyhow};
use ogel_service::durable_file;
use rusqlite::OptionalExtension;

use crate::{Store, secrets::Vault};

/// Restores a missing key file from the catalog. Otherwise saves the file there, encrypted with `secret`.
pub async fn restore_or_save(store: &Store, path: &Path, secret: &str) -> anyhow::Result<()> {
    let read = store.with_late_copy(|tx| {
        Ok(tx.query_row("SELECT sealed FROM passwords_key", [], |row| row.get::<_, Vec<u8>>(0)).optional()?)
    });
    let (sealed, wrapper) = (read.await.map_err(|problem| anyhow!(problem.message))?, Vault::for_passwords_key(secret));
    let saved = sealed.and_then(|sealed| hex::decode(wrapper.reveal(&sealed)?).ok());
    if let Some(key) = saved.as_ref().filter(|_| !path.exists()) {
        durable_file::replace_secret(path, key).with_context(|| format!("could not write {}", path.display()))?;
        tracing::info!(path = %path.display(), "restored the key from the catalog");
    }
    // This creates a missing key, and refuses a corrupt one.
    Vault::open(path)?;
    let key = fs::read(path).with_context(|| format!("could not read {}", path.display()))?;
    if saved.as_ref() == Some(&key) {
        return Ok(());
    }
    // The catalog is copied in order, so this reaches the object store before any password that is stored later.
    let sealed = wrapper.close(&hex::encode(key));
    let written =
        store.with_late_copy(move |tx| Ok(tx.execute("INSERT OR REPLACE INTO passwords_key VALUES (1, ?)", [sealed])?));
    written.await.map(drop).map_err(|problem| anyhow!(problem.message))
}
