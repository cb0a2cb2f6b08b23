//! `endpoints.json`: the endpoints of a local cluster that have a direct port, as the catalog last had them.
//!
//! The control plane derives the file from the catalog. The host and `ogel` read it, so that direct ports work without
//! a control plane. `ogel` writes it only while no control plane runs, and says in [`Import`] what the catalog is to
//! take from it.
//!
//! Each write increments a generation number, which is also recorded in a file of its own. An older copy of the cache
//! that is put back has a lower number, and is ignored: it may name timelines that a reset has replaced (H38).

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use ogel_ids::TimelineId;
use serde::{Deserialize, Serialize};

use crate::{
    copies::{BRANCH_KEY, KEPT_STATE, REDACT_CREDENTIALS},
    doors::WantedDoor,
    postgres::PgMajor,
    slots::{KEEP_SIZE, add_publisher_settings},
};

/// The file's name in the cluster directory.
pub const FILE: &str = "endpoints.json";
/// The file that holds the generation number of the newest cache.
pub const GENERATION_FILE: &str = "endpoints.generation";
/// A second record of that number, for the case that both files are replaced by older copies.
const GENERATION_COPY: &str = "control-plane/endpoints.generation";
/// The warning for a catalog that was recreated from the cache.
pub const CATALOG_LOST: &str = "the catalog is missing from both the cluster directory and the object store, so the \
    branches and snapshots of main were recovered from endpoints.json. Any other projects, API keys, stored passwords, \
    replicas and deleted snapshots are no longer listed; hint: to recover the data of other projects, run `ogel \
    restore` from this cluster's object store into a new directory";
/// The name of the local project, and of its default branch.
pub const MAIN: &str = "main";
/// `creation_source` of the local project, which distinguishes it from another project named `main`.
pub const CREATION_SOURCE: &str = "ogel up";
/// Longest name that is its own folder's name, when it has plain characters only.
const MAX_PLAIN_BYTES: usize = 63;
/// How much of another name is seen in its folder's: a socket lies in there, and the path to it is limited.
const SHOWN: usize = 20;

/// What the control plane imports from the file at its next start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Import {
    /// Nothing, unless the catalog has no direct ports: it is new, or was written by an earlier release.
    #[default]
    Nothing,
    /// The ports and the project's settings, which `ogel up` has changed.
    Settings,
    /// Everything: a restore has reconciled the list with the restored timelines.
    Branches,
}

/// The content of the file. The version of `ogel.json` covers its format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointCache {
    /// What the catalog does not have yet.
    pub import: Import,
    /// The ID of the project, if the list was derived from a catalog.
    #[serde(default)]
    pub project: Option<String>,
    /// PostgreSQL settings of the project.
    pub settings: BTreeMap<String, String>,
    /// Whether logical replication is enabled for the project.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publishes: bool,
    /// The catalog lacks later timelines of the project, so no primary may run (H154).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rolled_back: bool,
    /// The enabled extensions.
    #[serde(default, skip_serializing_if = "crate::extensions::Enabled::is_empty")]
    pub extensions: crate::extensions::Enabled,
    /// The branches, in the order of their creation.
    pub branches: Vec<CachedBranch>,
    /// Soft-deleted branches, in the order of their deletion.
    pub deleted: Vec<DeletedBranch>,
    /// The snapshots, in case the catalog is lost.
    #[serde(default)]
    pub snapshots: Vec<CachedSnapshot>,
    /// For an import: the timelines whose deletion has begun.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfinished: Vec<TimelineId>,
}

#[derive(Serialize, Deserialize)]
struct Numbered<T> {
    #[serde(default)]
    generation: u64,
    #[serde(flatten)]
    cache: T,
}

/// A snapshot that is not deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedSnapshot {
    /// Its ID in the API.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The current timeline of its branch, if that still exists.
    pub branch: Option<TimelineId>,
    /// The timeline that holds its data.
    pub timeline: TimelineId,
    /// The major version of that timeline.
    pub pg_version: PgMajor,
    /// When it was created.
    pub created_at: Timestamp,
}

/// A branch with the endpoint of its primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedBranch {
    /// Unique among the branches that are not deleted.
    pub name: String,
    /// Its WAL history.
    pub timeline: TimelineId,
    /// The major version of that timeline.
    #[serde(default)]
    pub pg_version: PgMajor,
    /// The direct port, on loopback.
    pub sql_port: u16,
    /// The HTTP port of the compute's supervisor.
    pub http_port: u16,
    /// PostgreSQL settings that override those of the project.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The idle time after which the compute is suspended, if ever.
    pub sleeps_after_s: Option<u64>,
    /// The catalog may be giving the branch another timeline, so no compute may start (H37).
    #[serde(default)]
    pub is_paused: bool,
    /// The current timeline of the branch that a reset without a target copies.
    pub parent: Option<TimelineId>,
    /// When the timeline was created.
    pub made_at: Option<Timestamp>,
    /// Whether a reset created the timeline.
    #[serde(default)]
    pub was_reset: bool,
    /// For a state that a reset has kept: the current timeline of the branch that had it.
    pub kept_from: Option<TimelineId>,
    /// For such a state: the time of the reset.
    pub kept_until: Option<Timestamp>,
    /// A protected branch cannot be reset or deleted.
    #[serde(default)]
    pub is_protected: bool,
    /// When the branch is deleted automatically.
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
    /// The branch does not share passwords with its parent.
    #[serde(default)]
    pub has_own_passwords: bool,
    /// Such a branch nevertheless keeps the inherited credentials for other systems.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_credentials: bool,
}

/// A branch that can be undeleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedBranch {
    /// The branch as it was.
    pub branch: CachedBranch,
    /// When it was deleted.
    pub deleted_at: Timestamp,
    /// When it will be deleted permanently.
    pub kept_until: Timestamp,
}

impl EndpointCache {
    /// The file in a cluster directory.
    pub fn path(directory: &Path) -> PathBuf {
        directory.join(FILE)
    }

    /// The generation number of the newest cache; 0 if none was written.
    pub fn generation(directory: &Path) -> u64 {
        let read = |name| fs::read_to_string(directory.join(name)).ok()?.parse::<u64>().ok();
        read(GENERATION_FILE).max(read(GENERATION_COPY)).unwrap_or_default()
    }

    /// Returns `None` if the file is missing, corrupt or outdated. The control plane then writes it again.
    pub fn read(directory: &Path) -> Option<Self> {
        // In the opposite order of `write`, so that a concurrent write does not make the cache look outdated.
        let newest = Self::generation(directory);
        let file: Numbered<Self> = serde_json::from_slice(&fs::read(Self::path(directory)).ok()?).ok()?;
        (file.generation >= newest).then_some(file.cache)
    }

    /// Replaces the file atomically and durably.
    #[cfg(feature = "client")]
    pub fn write(&self, directory: &Path) -> anyhow::Result<()> {
        let replace = |path: PathBuf, bytes: &[u8]| {
            let written = ogel_service::durable_file::replace_secret(&path, bytes);
            anyhow::Context::with_context(written, || format!("could not write {}", path.display()))
        };
        // The clock keeps the numbers increasing after a crash between the two writes, or the loss of the second file.
        let now = Timestamp::now().as_microsecond().unsigned_abs();
        let generation = Self::generation(directory).saturating_add(1).max(now);
        replace(Self::path(directory), &serde_json::to_vec_pretty(&Numbered { generation, cache: self })?)?;
        replace(directory.join(GENERATION_FILE), generation.to_string().as_bytes())?;
        // The control plane may have no directory yet. It writes the cache again when it starts.
        let _optional = fs::write(directory.join(GENERATION_COPY), generation.to_string());
        Ok(())
    }

    /// The ID of the project that the cluster's catalog must contain, unless the catalog was lost.
    pub fn mirrored_project(&self) -> Option<&str> {
        self.project.as_deref().filter(|_| self.import != Import::Branches)
    }

    /// All branches, including the soft-deleted ones.
    pub fn all(&self) -> impl Iterator<Item = &CachedBranch> {
        self.branches.iter().chain(self.deleted.iter().map(|one| &one.branch))
    }

    /// The name of the branch with this timeline.
    pub fn name_of(&self, timeline: TimelineId) -> Option<&str> {
        self.branches.iter().find(|one| one.timeline == timeline).map(|one| one.name.as_str())
    }

    /// The state that a branch had at a time: one that a later reset has kept, or the branch itself.
    pub fn state_at<'a>(&'a self, branch: &'a CachedBranch, time: Timestamp) -> &'a CachedBranch {
        let kept = self.branches.iter().filter(|one| one.kept_from == Some(branch.timeline));
        kept.filter(|one| one.kept_until > Some(time)).min_by_key(|one| one.kept_until).unwrap_or(branch)
    }

    /// The stored settings of a branch as NAME=VALUE. The last one of a name counts.
    pub fn settings_of(&self, branch: &CachedBranch) -> Vec<String> {
        let stored = || self.settings.iter().chain(&branch.settings);
        let merged: BTreeMap<_, _> = stored().map(|(name, value)| (name.clone(), value.clone())).collect();
        let mut added = merged.clone();
        self.extensions.apply(&mut added);
        added.retain(|name, value| merged.get(name) != Some(value));
        stored().chain(&added).map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// How the host serves a branch.
    pub fn door(&self, branch: &CachedBranch) -> WantedDoor {
        let kept = (branch.kept_until.is_some() && branch.name != MAIN).then(|| format!("{KEPT_STATE}=on"));
        let redacted =
            (branch.has_own_passwords && !branch.keeps_credentials).then(|| format!("{REDACT_CREDENTIALS}=on"));
        let key = (branch.name != MAIN).then(|| format!("{BRANCH_KEY}={}", branch.sql_port));
        let mut publisher = BTreeMap::new();
        if self.publishes {
            let limit = branch.settings.get(KEEP_SIZE).or(self.settings.get(KEEP_SIZE));
            publisher.extend(limit.map(|limit| (KEEP_SIZE.to_owned(), limit.clone())));
            add_publisher_settings(&mut publisher);
        }
        WantedDoor {
            branch: branch.name.clone(),
            timeline: branch.timeline,
            pg_version: branch.pg_version,
            sql_port: branch.sql_port,
            http_port: branch.http_port,
            settings: self
                .settings_of(branch)
                .into_iter()
                .chain(shell_settings())
                .chain(publisher.iter().map(|(name, value)| format!("{name}={value}")))
                .chain(kept)
                .chain(redacted)
                .chain(key)
                .collect(),
            sleeps_after_s: branch.sleeps_after_s,
            is_paused: branch.is_paused,
            is_rolled_back: self.is_rolled_back,
        }
    }

    /// The same for all branches, by the names of their computes.
    pub fn doors(&self) -> BTreeMap<String, WantedDoor> {
        self.branches.iter().map(|branch| (branch.node(), self.door(branch))).collect()
    }
}

impl CachedBranch {
    /// A branch without a parent or settings.
    pub fn new(name: &str, timeline: TimelineId, (sql_port, http_port): (u16, u16)) -> Self {
        Self {
            name: name.to_owned(),
            timeline,
            pg_version: PgMajor::default(),
            sql_port,
            http_port,
            settings: BTreeMap::new(),
            sleeps_after_s: None,
            is_paused: false,
            parent: None,
            made_at: None,
            was_reset: false,
            kept_from: None,
            kept_until: None,
            is_protected: false,
            expires_at: None,
            has_own_passwords: false,
            keeps_credentials: false,
        }
    }

    /// The superuser's connection string.
    pub fn url(&self) -> String {
        format!("postgresql://postgres@127.0.0.1:{}/postgres", self.sql_port)
    }

    /// The name of its compute, and of that compute's directory.
    pub fn node(&self) -> String {
        format!("compute-{}", folder(&self.name))
    }
}

/// Settings from the environment of `ogel up`, which all services inherit. They are not stored. A compute ignores its
/// own variable OGEL_PG_SETTING when it gets settings as arguments.
pub fn shell_settings() -> Vec<String> {
    let of = |name| std::env::var(name).unwrap_or_default();
    let (words, own) = (of("OGEL_PG_SETTINGS"), of("OGEL_PG_SETTING"));
    match words.split_whitespace().next() {
        Some(_) => words.split_whitespace().map(str::to_owned).collect(),
        None => own.split(';').filter(|setting| !setting.trim().is_empty()).map(str::to_owned).collect(),
    }
}

/// The name of a branch in names of files and processes. A plain name is used as it is. Any other is shortened, and
/// gets a checksum after a period, which no plain name contains.
fn folder(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    if name.len() <= MAX_PLAIN_BYTES && name.bytes().all(is_plain) {
        return name.to_owned();
    }
    let shown = name.chars().take(SHOWN).map(|character| match character.to_ascii_lowercase() {
        plain if u8::try_from(plain).is_ok_and(is_plain) => plain,
        _ => '-',
    });
    format!("{}.{:08x}", shown.collect::<String>(), checksum(name))
}

/// FNV-1a. Folders that exist depend on it: it must never change.
fn checksum(name: &str) -> u32 {
    name.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_names_keep_their_folders_and_others_have_one_of_their_own() {
        for name in ["main", "dev-before-1", "_1", &"x".repeat(63)] {
            assert_eq!(folder(name), name);
        }
        assert_eq!(folder("feature/login"), "feature-login.28ac1333", "it must never change");
        let names = ["feature/login", "feature-login", "feature/Login", "feature.login", "JIRA-12", "jira-12", "größe"];
        let folders: std::collections::BTreeSet<String> = names.iter().map(|name| folder(name)).collect();
        assert_eq!(folders.len(), names.len());
        assert!(folders.iter().all(|folder| folder.is_ascii() && !folder.contains('/')));
        assert!(folder(&"feature/".repeat(25)).len() < 30);
    }
}
