//! The encryption settings of a local cluster.
//!
//! `encryption.json` remembers a `file:` or `command:` key, so that the cluster starts from any shell. It never holds a
//! key itself: one that is given in base64 must be in the environment at every start.

use std::{fs, io, path::Path};

use anyhow::{Context, anyhow, bail, ensure};
use ogel_object_store::{ObjectStore, StoreError, StoreMetrics, encryption::KeySettings};
use ogel_service::durable_file;
use ogel_util::quote;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    cluster::{Cluster, stored},
    layout::Layout,
    progress::say,
    tools,
};

pub const FILE: &str = "encryption.json";

#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    key: Option<String>,
    old_key: Option<String>,
    mode: Option<String>,
    /// Of the current and the old operator key; empty without encryption.
    pub fingerprints: Vec<String>,
    /// The fingerprint of the key of which the operator has confirmed having a copy.
    confirmed: Option<String>,
}

fn is_reference(key: &str) -> bool {
    key.starts_with("file:") || key.starts_with("command:")
}

/// The next start may come from another directory.
fn with_absolute_path(key: String) -> String {
    let absolute = match key.split_once(':') {
        Some(("file", path)) => match path.strip_prefix("~/") {
            Some(rest) => std::env::home_dir().map(|home| home.join(rest)),
            None => std::path::absolute(Path::new(path)).ok(),
        }
        .map(|path| format!("file:{}", path.display())),
        Some(("command", text)) if text.starts_with("./") || text.starts_with("../") => {
            let directory = std::env::current_dir().ok().map(|path| path.display().to_string());
            directory.map(|directory| format!("command:{}/{text}", quote::shell(&directory)))
        }
        _ => None,
    };
    absolute.unwrap_or(key)
}

impl Saved {
    pub fn load(layout: &Layout) -> anyhow::Result<Self> {
        let path = layout.root().join(FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            text => text.map_err(anyhow::Error::from).and_then(|text| Ok(serde_json::from_slice(&text)?)).with_context(
                || format!("could not read {} (you can delete it, and set OGEL_KEY again)", path.display()),
            ),
        }
    }

    pub fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        if *self != Self::load(layout)? {
            durable_file::replace_secret(&layout.root().join(FILE), &serde_json::to_vec_pretty(self)?)?;
        }
        Ok(())
    }

    /// Whether the settings work without the environment.
    pub fn is_self_contained(&self) -> bool {
        [&self.key, &self.old_key].into_iter().flatten().count() == self.fingerprints.len()
    }

    pub fn is_confirmed(&self) -> bool {
        self.confirmed.as_ref() == self.fingerprints.first()
    }

    pub fn confirm(&mut self) {
        self.confirmed = self.fingerprints.first().cloned();
    }

    pub fn warn_unless_confirmed(&self) {
        if let Some(fingerprint) = self.fingerprints.first().filter(|_| !self.is_confirmed()) {
            say(&format!(
                "without the encryption key {fingerprint}, no data or backup can be read; hint: keep a copy of it on \
                 another machine, then run `ogel encryption confirm`"
            ));
        }
    }
}

/// The settings of a command: those of the shell, or else the saved ones.
pub fn of_shell(layout: &Layout) -> anyhow::Result<KeySettings> {
    let (shell, saved) = (KeySettings::from_environment(), Saved::load(layout)?);
    let (key, old_key) = match shell.key {
        Some(key) => (Some(key), shell.old_key),
        None => (saved.key, shell.old_key.or(saved.old_key)),
    };
    let (key, old_key) = (key.map(with_absolute_path), old_key.map(with_absolute_path));
    Ok(KeySettings { key, old_key, mode: shell.mode.or(saved.mode) })
}

/// The settings of the services. The saved ones may be newer than the daemon's environment.
pub fn of_services(layout: &Layout) -> KeySettings {
    match Saved::load(layout).unwrap_or_default() {
        saved if saved.key.is_some() && saved.is_self_contained() => {
            KeySettings { key: saved.key, old_key: saved.old_key, mode: saved.mode }
        }
        _ => of_shell(layout).unwrap_or_else(|_| KeySettings::from_environment()),
    }
}

fn is_required(mode: &Option<String>) -> bool {
    mode.as_deref() == Some("required")
}

/// Services that refuse unencrypted objects could neither serve nor rewrite them.
async fn refuse_unencrypted_objects(layout: &Layout, cluster: &Cluster) -> anyhow::Result<()> {
    if crate::restore::is_unfinished(layout) {
        return Ok(()); // the restore has just read them with this setting
    }
    let mut command = tools::tool(layout, cluster, "pageserver", &["encryption"])?;
    ogel_process::node::give(&mut command, &KeySettings::default().variables());
    let output = command.env_remove("OGEL_SECOND_REMOTE").args(["status", "--json"]).output().await?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| String::from_utf8_lossy(&output.stderr).trim().to_owned())?;
    ensure!(
        report["is_enabled"] == true && report["unencrypted"]["objects"] == 0,
        "OGEL_ENCRYPTION is required, but some objects are not encrypted yet; nothing was changed; hint: unset it, \
         run `ogel encryption enable` and `ogel encryption wait`, and then set it again"
    );
    Ok(())
}

/// For a fault of the key alone. A new cluster has no store that the message could name.
fn without_store(error: StoreError) -> anyhow::Error {
    match error {
        StoreError::Refused { cause, remedy, .. } => anyhow!("{cause}; hint: {remedy}"),
        other => other.into(),
    }
}

/// What to save for the shell's settings. Refuses a missing key, and another one than the stored data needs.
pub async fn plan(layout: &Layout, cluster: &Cluster) -> anyhow::Result<Saved> {
    let (settings, before) = (of_shell(layout)?, Saved::load(layout)?);
    if let (None, Some(fingerprint)) = (&settings.key, before.fingerprints.first()) {
        bail!(
            "the cluster is encrypted, but OGEL_KEY is not set; hint: set it to the key with the fingerprint {fingerprint}"
        );
    }
    if settings == KeySettings::default() {
        return Ok(before);
    }
    let store = match cluster.created {
        true => stored::open_with_keys(layout, &cluster.environment(), &settings)?,
        false => ObjectStore::memory(StoreMetrics::default()).with_keys(&settings).map_err(without_store)?,
    };
    let fingerprints = store.key_fingerprints();
    // With unchanged keys, the cluster starts during an outage of its store or its KMS.
    if fingerprints != before.fingerprints {
        store.check_operator_key().await?;
        store.check_wrappers(&store.all_key_names().await?).await?;
        store.try_operator_keys().await.map_err(without_store)?;
    }
    if is_required(&settings.mode) && !is_required(&before.mode) && cluster.created && cluster.follows.is_none() {
        refuse_unencrypted_objects(layout, cluster).await?;
    }
    let [key, old_key] = [settings.key, settings.old_key].map(|key| key.filter(|key| is_reference(key)));
    let old_key = old_key.filter(|_| fingerprints.len() > 1);
    Ok(Saved { key, old_key, mode: settings.mode, fingerprints, confirmed: before.confirmed })
}
