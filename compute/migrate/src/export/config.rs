//! What the person who exports can say.

use std::{collections::BTreeMap, fmt, path::PathBuf, str::FromStr};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use compute::{
    config::SafekeeperAddress,
    postgres::{run_user::RunUser, settings},
};
use nix::unistd::{Uid, User};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_service::auth::{TokenArgs, TokenSource};

/// Holds the token that a follower shows to the safekeepers. Without a flag, because others see those.
const FOLLOWER_TOKEN: &str = "OGEL_FOLLOWER_TOKEN";
/// Who gets the folder when root names nobody: the first of these that exists.
const USUAL_OWNERS: [&str; 2] = ["postgres", "ogel"];
/// More connections would take from the pageserver what its computes need.
const USUAL_JOBS: usize = 4;

/// Exports a branch as a data directory or a standby for stock PostgreSQL of the same major version.
#[derive(Debug, Clone, Parser)]
#[command(name = "compute export", version)]
pub struct Args {
    /// Target directory, which must be empty or not exist
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    /// Tenant that the branch belongs to: 32 hexadecimal digits
    #[arg(long, env = "OGEL_TENANT", value_name = "ID")]
    pub tenant: TenantId,
    /// Timeline of the branch: 32 hexadecimal digits
    #[arg(long, env = "OGEL_TIMELINE", value_name = "ID")]
    pub timeline: TimelineId,
    /// Page service addresses of all pageservers, separated by commas. A host name expands to all its IP addresses
    #[arg(long, env = "OGEL_PAGESERVER", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub pageserver: Vec<String>,
    /// Point in time to export: a time (2026-11-21T10:59:00Z) or an LSN [default: the latest acknowledged commit]
    #[arg(long, value_name = "TIME|LSN", conflicts_with = "follow")]
    pub at: Option<Moment>,
    /// Create a standby that replicates the branch. If the safekeepers require authentication, set OGEL_FOLLOWER_TOKEN
    /// to the standby's token
    #[arg(long, requires = "safekeepers")]
    pub follow: bool,
    /// Safekeepers of the branch, for --follow: 1=host:5454,2=host:5454,3=host:5454
    #[arg(long, env = "OGEL_SAFEKEEPERS", value_name = "ID=HOST:PORT,…", value_delimiter = ',')]
    pub safekeepers: Vec<SafekeeperAddress>,
    /// Name or UID of the user that owns the directory when root runs the export [default: postgres, otherwise ogel]
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
    /// PostgreSQL parameter for the exported postgresql.conf; can be repeated
    #[arg(long = "pg-setting", value_name = "NAME=VALUE")]
    pub pg_settings: Vec<String>,
    /// Number of parallel connections for fetching pages
    #[arg(long, value_name = "NUMBER", default_value_t = USUAL_JOBS as u8, value_parser = clap::value_parser!(u8).range(1..=32))]
    pub jobs: u8,
    /// Print JSON for scripts
    #[arg(long)]
    pub json: bool,
    /// Token for the pageserver and the safekeepers.
    #[command(flatten)]
    pub token: TokenArgs,
}

/// A position in a branch's past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The newest commit that ends at or before it.
    Lsn(Lsn),
    /// All commits up to it.
    Time(jiff::Timestamp),
}

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = || text.parse().map(Self::Time);
        text.parse()
            .map(Self::Lsn)
            .or_else(|_| time())
            .map_err(|_| "expected an LSN such as 0/16B3740, or a time such as 2026-11-21T10:59:00Z")
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lsn(lsn) => write!(f, "{lsn}"),
            Self::Time(time) => write!(f, "{time:.6}"),
        }
    }
}

/// Settings that have been checked.
pub struct Config {
    /// Absolute.
    pub folder: PathBuf,
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub pageservers: Vec<String>,
    pub at: Option<Moment>,
    pub follow: bool,
    /// `host:port` of each.
    pub safekeepers: Vec<String>,
    pub owner: RunUser,
    pub pg_settings: BTreeMap<String, String>,
    pub jobs: usize,
    pub token: TokenSource,
    /// Stays in the folder, so it is never this process' own token, which may open more than the branch.
    pub follower_token: Option<String>,
}

impl TryFrom<Args> for Config {
    type Error = anyhow::Error;

    fn try_from(args: Args) -> anyhow::Result<Self> {
        let token = args.token.checked_source()?;
        let follower_token = std::env::var(FOLLOWER_TOKEN).ok().map(|text| text.trim().to_owned());
        let follower_token = follower_token.filter(|text| args.follow && !text.is_empty());
        ensure!(
            !args.follow || follower_token.is_some() || matches!(token, TokenSource::None),
            "the standby needs its own token for the safekeepers; hint: set {FOLLOWER_TOKEN} to the output of `ogel \
             token --scope reader --tenant {} --timeline {}`",
            args.tenant,
            args.timeline
        );
        Ok(Self {
            folder: std::path::absolute(&args.folder).context("invalid export directory")?,
            tenant: args.tenant,
            timeline: args.timeline,
            pageservers: args.pageserver,
            at: args.at,
            follow: args.follow,
            safekeepers: args.safekeepers.into_iter().map(|safekeeper| safekeeper.address).collect(),
            owner: owner(args.owner.as_deref())?,
            pg_settings: settings::parse_user_settings(&args.pg_settings).context("--pg-setting")?,
            jobs: args.jobs.into(),
            token,
            follower_token,
        })
    }
}

/// PostgreSQL refuses to run as root, and on a folder that is not its user's.
fn owner(named: Option<&str>) -> anyhow::Result<RunUser> {
    let uid_of = |name: &str| name.parse().ok().map(Uid::from_raw).or_else(|| Some(User::from_name(name).ok()??.uid));
    if !Uid::effective().is_root() {
        let is_this_user = named.is_none_or(|name| uid_of(name) == Some(Uid::effective()));
        ensure!(is_this_user, "only root can export for another user; hint: omit --owner");
        return Ok(RunUser::Same);
    }
    let Some(name) = named.or_else(|| USUAL_OWNERS.into_iter().find(|name| uid_of(name).is_some())) else {
        bail!("PostgreSQL cannot run as root, and the user postgres does not exist; hint: specify a user with --owner")
    };
    match uid_of(name) {
        None => bail!("--owner {name}: there is no such user; hint: specify an existing user or a UID"),
        Some(uid) if uid.is_root() => {
            bail!("--owner {name}: PostgreSQL cannot run as root; hint: specify another user")
        }
        Some(_) => RunUser::find(name),
    }
}
