//! What an export tells when it is done.

use std::{fmt, path::PathBuf};

use compute::{basebackup::Manifest, postgres::run_user::RunUser};
use nix::unistd::{Uid, User};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_util::{quote, size};
use serde::Serialize;

use super::{
    Config, Inventory,
    needs::{Extension, Locale, Needs},
};

/// Our extension's views read a compute's memory: nothing of it can work elsewhere.
const OUR_EXTENSION: &str = "ogel";

/// The fields are those of `--json`.
#[derive(Debug, Serialize)]
pub struct Report {
    folder: PathBuf,
    tenant: TenantId,
    timeline: TimelineId,
    lsn: Lsn,
    newest_commit: Option<String>,
    follows: bool,
    size_bytes: u64,
    system_identifier: String,
    /// Who got the folder from root.
    owner: Option<String>,
    pg_version_num: u32,
    architecture: &'static str,
    /// None when the catalogs could not be read.
    needs: Option<Needs>,
    unlogged_relations: u64,
}

impl Report {
    pub(super) fn new(
        config: &Config,
        manifest: &Manifest,
        inventory: &Inventory,
        system_id: u64,
        needs: Option<Needs>,
    ) -> Self {
        let name = |uid| User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or(uid.to_string(), |user| user.name);
        Self {
            folder: config.folder.clone(),
            tenant: config.tenant,
            timeline: config.timeline,
            lsn: manifest.lsn,
            newest_commit: inventory.newest_commit.clone(),
            follows: config.follow,
            size_bytes: inventory.size_bytes(),
            system_identifier: system_id.to_string(),
            owner: match config.owner {
                RunUser::Same => None,
                RunUser::Other { uid, .. } => Some(name(uid)),
            },
            pg_version_num: manifest.pg_version_num,
            architecture: std::env::consts::ARCH,
            needs,
            unlogged_relations: inventory.unlogged_relations,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let folder = self.folder.display().to_string();
        write!(f, "Exported {} to {folder} as of {}", size(self.size_bytes), self.lsn)?;
        self.newest_commit.iter().try_for_each(|time| write!(f, ", with the commits up to {time}"))?;
        let (major, minor) = (self.pg_version_num / 10_000, self.pg_version_num % 10_000);
        writeln!(
            f,
            "\nRequirements:\n  PostgreSQL {major} on {}, preferably {major}.{minor} or later",
            self.architecture
        )?;
        let (ours, others): (Vec<_>, Vec<_>) =
            self.needs.iter().flat_map(|needs| &needs.extensions).partition(|one| one.name == OUR_EXTENSION);
        for extension in others {
            writeln!(f, "  the extension {} {}, for {}", extension.name, extension.version, databases(extension))?;
        }
        for Locale { provider, name, version } in self.needs.iter().flat_map(|needs| &needs.locales) {
            let whose = if *provider == "icu" { "ICU's" } else { "the system's" };
            let order = version.as_ref().map(|version| format!(", version {version} (REINDEX if the version differs)"));
            writeln!(f, "  {whose} locale {name}{}", order.unwrap_or_default())?;
        }
        for extension in ours {
            writeln!(
                f,
                "The extension ogel works only on OgelBase: run DROP EXTENSION ogel in {}",
                databases(extension)
            )?;
        }
        if self.unlogged_relations > 0 {
            writeln!(f, "Unlogged tables are exported empty")?;
        }
        let user = self.owner.as_ref().map_or(String::new(), |owner| format!(", as the user {owner}"));
        write!(f, "Start it{user}:\n  pg_ctl -D {} start", quote::shell(&folder))?;
        if self.follows {
            write!(
                f,
                "\nThe standby follows the branch until you run SELECT pg_promote(). If its machine loses power \
                 before promotion, export again"
            )?;
        }
        Ok(())
    }
}

fn databases(extension: &Extension) -> String {
    extension.databases.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
