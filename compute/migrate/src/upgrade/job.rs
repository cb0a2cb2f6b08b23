//! What a host tells the process of an upgrade, and what that answers.

use std::path::PathBuf;

use compute::postgres::run_user::RunUser;
use ogel_api::upgrade::{UpgradeSpec, Upgraded};
use ogel_ids::TimelineId;
use serde::{Deserialize, Serialize};

/// The error is a failure that another try may not have.
pub type Answer = Result<Upgraded, String>;

/// One try of an upgrade.
#[derive(Serialize, Deserialize)]
pub struct Job {
    pub spec: UpgradeSpec,
    /// The timeline to make.
    pub timeline: TimelineId,
    /// The pageserver's wire port.
    pub pageserver: String,
    /// The wire ports of the safekeepers.
    pub safekeepers: Vec<String>,
    /// The folder of this try, which does not exist yet.
    pub folder: PathBuf,
    /// The system user of the tenant's computes, if the host is root.
    pub uid: Option<u32>,
    /// The most memory of one process of PostgreSQL.
    pub memory_bytes: u64,
    /// All that the host has: the ancestor's version is known only once the pageserver has answered.
    pub installations: Vec<Postgres>,
    /// The file that names a failpoint. A release build never reads it.
    pub failpoint_file: PathBuf,
}

/// One installed major version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Postgres {
    pub major: u32,
    pub prefix: PathBuf,
    /// The folder of `ogel.so`, unless that lies among PostgreSQL's own libraries.
    pub ext_dir: Option<PathBuf>,
}

impl Postgres {
    /// Where a build has its libraries depends on the name of its folder.
    pub fn library_folders(&self) -> Vec<PathBuf> {
        let added = ogel_extensions::server::Server::of_link(&self.prefix).map(|server| server.libraries());
        self.ext_dir
            .iter()
            .cloned()
            .chain(added)
            .chain(["lib", "lib/postgresql"].map(|folder| self.prefix.join(folder)))
            .collect()
    }
}

/// Why the database cannot be upgraded as it is. Another try ends the same way.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

impl Job {
    pub fn user(&self) -> RunUser {
        self.uid.map_or(RunUser::Same, |uid| RunUser::Other { uid, gid: uid })
    }

    pub fn postgres(&self, major: u32) -> anyhow::Result<&Postgres> {
        let found = self.installations.iter().find(|postgres| postgres.major == major);
        found.ok_or_else(|| {
            anyhow::anyhow!(
                "an upgrade needs both versions, but this host lacks PostgreSQL {major}; hint: add it to the host's \
                 OGEL_PG_PREFIX (--pg-prefix)"
            )
        })
    }
}
