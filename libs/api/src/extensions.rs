//! Extensions that are added to a cluster, and enabled in projects.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::postgres::PgMajor;

/// The largest package or bundle.
pub const MAX_BYTES: usize = 1 << 30;
/// The magic number of a skippable zstd frame. Another format version gets the next one.
const MAGIC: [u8; 4] = [0x51, 0x2a, 0x4d, 0x18];

/// The default of `max_worker_processes` with pg_cron, which loses a run if it finds no free slot. It allows for 5
/// jobs, 8 parallel workers, 4 replication workers, the launchers and our own workers.
const WORKERS_WITH_CRON: &str = "24";

/// Whether the name can be part of a path.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    (1..=100).contains(&name.len()) && !name.starts_with('.') && name.chars().all(is_allowed)
}

/// The files of an extension for one major version and platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Bundle {
    /// The name under which it was added.
    pub name: String,
    /// The major version of PostgreSQL.
    pub pg_version: PgMajor,
    /// The distribution and architecture, such as `debian-12-x86_64`.
    pub platform: String,
    /// The file name of the package or the source archive.
    pub source: String,
    /// The names for `CREATE EXTENSION`, with their default versions.
    pub provides: BTreeMap<String, String>,
    /// The names of its loadable modules.
    pub modules: Vec<String>,
    /// The modules that it keeps from the versions that it has replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded_modules: Vec<String>,
    /// When it was created.
    pub created_at: Timestamp,
}

impl Bundle {
    /// Whether the other bundle is the same extension, for the same PostgreSQL and platform.
    pub fn replaces(&self, other: &Self) -> bool {
        (&other.name, other.pg_version, &other.platform) == (&self.name, self.pg_version, &self.platform)
    }

    /// The first bytes of its file.
    pub fn header(&self) -> Vec<u8> {
        let text = serde_json::to_vec(self).expect("all keys are strings");
        [&MAGIC[..], &(text.len() as u32).to_le_bytes(), &text].concat()
    }

    /// Reads the header of a file.
    pub fn of(content: &[u8]) -> Option<Self> {
        let (length, rest) = content.strip_prefix(&MAGIC)?.split_first_chunk()?;
        serde_json::from_slice(rest.get(..u32::from_le_bytes(*length) as usize)?)
            .ok()
            .filter(|bundle: &Self| is_name(&bundle.name))
    }
}

/// A list of bundles.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Bundles {
    /// Oldest first.
    pub bundles: Vec<Bundle>,
    /// By name of the extension: the projects that have enabled it.
    #[serde(default)]
    pub enabled_in: BTreeMap<String, Vec<String>>,
}

/// Which databases use which extensions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ExtensionUsers {
    /// By extension: the databases, with their branches.
    pub databases: BTreeMap<String, Vec<String>>,
    /// The branches and snapshots that accept no connections.
    pub unchecked: Vec<String>,
}

/// The query of a request that adds a package or a bundle.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct AddQuery {
    /// The major version of PostgreSQL.
    pub pg_version: PgMajor,
}

/// The bundles of a host.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct HostBundles {
    /// The host's distribution and architecture.
    pub platform: String,
    /// Its major versions of PostgreSQL.
    pub pg_versions: Vec<PgMajor>,
    /// The SHA-256 of each installed bundle.
    pub installed: Vec<String>,
}

/// An installed extension that lacks security fixes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct OutdatedExtension {
    /// The name for `ogel extension add`.
    pub name: String,
    /// The major version of PostgreSQL.
    pub pg_version: PgMajor,
    /// The installed version.
    pub version: String,
    /// The first version with the fixes.
    pub min_version: String,
}

/// What the computes of a project need for an extension.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Setup {
    /// Additions to `shared_preload_libraries`.
    pub libraries: Vec<String>,
    /// Additions to `output_plugin_libraries`.
    pub plugins: Vec<String>,
    /// Other settings. They override those of the project and its endpoints.
    pub settings: BTreeMap<String, String>,
}

/// The enabled extensions of a project, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enabled(pub BTreeMap<String, Setup>);

impl Enabled {
    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds their needs to the settings of a compute.
    pub fn apply(&self, settings: &mut BTreeMap<String, String>) {
        for Setup { libraries, plugins, settings: others } in self.0.values() {
            let lists = [
                ("shared_preload_libraries", "pg_stat_statements", libraries),
                ("output_plugin_libraries", "pgoutput,test_decoding", plugins),
            ];
            for (name, default, items) in lists {
                for item in items {
                    let list = settings.entry(name.into()).or_insert_with(|| default.into());
                    if !list.split(',').any(|listed| listed.trim() == item) {
                        *list = if list.trim().is_empty() { item.clone() } else { format!("{list},{item}") };
                    }
                }
            }
            if libraries.iter().any(|library| library == "pg_cron") {
                settings.entry("max_worker_processes".into()).or_insert_with(|| WORKERS_WITH_CRON.into());
            }
            settings.extend(others.clone());
        }
    }
}

/// What a host finds in the files of an extension.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Needs {
    /// The name for `CREATE EXTENSION`, or that of the library.
    pub name: String,
    /// Whether it has a control file.
    pub has_objects: bool,
    /// Whether owners can use it without gaining a superuser's privileges.
    pub is_reviewed: bool,
    /// The settings of computes.
    pub setup: Setup,
}

/// A request that enables an extension.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct EnableExtension {
    /// The ID of the branch on which the extension is created. Defaults to the default branch.
    pub branch: Option<String>,
    /// The database in which it is created. Defaults to the first one.
    pub database: Option<String>,
    /// Preloads the library of this name, even if it does not appear to need that.
    pub preload: bool,
}

/// A request to a host that runs `CREATE EXTENSION`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CreateExtension {
    /// The extension.
    pub needs: Needs,
    /// The database.
    pub database: String,
}

/// When pg_cron next needs a compute.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct NextJob {
    /// Seconds until the next job; 0 while one runs, and null if there is none.
    pub in_s: Option<u64>,
    /// Null if the runs could not be read, and in earlier releases.
    #[serde(default)]
    pub runs: Option<CronRuns>,
}

/// The active pg_cron jobs that are not known to succeed, by their IDs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct CronRuns {
    /// Their last run failed.
    pub failed: Vec<i64>,
    /// They have no completed run among the most recent runs of all jobs.
    pub without_run: Vec<i64>,
}
