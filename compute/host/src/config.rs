//! What the person who starts a host can say.

use std::{ops::RangeInclusive, path::PathBuf, str::FromStr, time::Duration};

use anyhow::Context;
use clap::Parser;
use compute::{
    config::SafekeeperAddress,
    limits::{LimitArgs, Limits},
};
use ogel_ids::TenantId;
use ogel_service::{
    auth::{ApiKeyArgs, AuthArgs, Verifier},
    config::ServiceArgs,
};

use super::{installations::Installations, registration::Registration};

/// The compute host: starts and supervises the computes of this machine, controlled through an HTTP API.
#[derive(Debug, Clone, Parser)]
#[command(name = "compute host", version)]
pub struct Args {
    /// Working directory of the host; it contains no durable data
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Listen address of the HTTP API [default: 127.0.0.1:7878; all addresses with --auth-keys]
    #[arg(long, env = "OGEL_HTTP_LISTEN", value_name = "ADDR:PORT")]
    pub http_listen: Option<String>,
    /// Address on which computes accept SQL connections, each on its own port [default: the advertised address if it is
    /// detected automatically, otherwise 127.0.0.1]
    #[arg(long, env = "OGEL_SQL_HOST", value_name = "ADDR")]
    pub sql_host: Option<String>,
    /// Safekeepers, by node id: 1=host:5454,2=host:5454,3=host:5454
    #[arg(long, env = "OGEL_SAFEKEEPERS", value_name = "ID=HOST:PORT,…", value_delimiter = ',', required = true)]
    pub safekeepers: Vec<SafekeeperAddress>,
    /// Address of the pageserver's page service
    #[arg(long, env = "OGEL_PAGESERVER", value_name = "HOST:PORT")]
    pub pageserver: String,
    /// Installation directories of the patched PostgreSQL (containing bin/postgres), one per major version
    #[arg(long, env = "OGEL_PG_PREFIX", value_name = "DIR,…", value_delimiter = ',', required = true)]
    pub pg_prefix: Vec<PathBuf>,
    /// Directories that contain ogel.so, one per --pg-prefix and in the same order [default: PostgreSQL's library
    /// directory]
    #[arg(long, env = "OGEL_EXT_DIR", value_name = "DIR,…", value_delimiter = ',')]
    pub ext_dir: Vec<PathBuf>,
    /// Tenant of the local project. Its branches have direct loopback ports that require no password, and directories
    /// next to the host's
    #[arg(long, env = "OGEL_OWN", value_name = "ID")]
    pub own: Option<TenantId>,
    /// Range of UIDs that computes run as when the host runs as root, one per tenant. The UIDs need no entry in
    /// /etc/passwd
    #[arg(long, env = "OGEL_RUN_UIDS", value_name = "FIRST-LAST", default_value = "200000-265535")]
    pub run_uids: Uids,
    /// HTTP address of the control plane to register with, optionally followed by a comma and its standby [default: do
    /// not register; list the host in the control plane's --host]
    #[arg(long, env = "OGEL_CONTROL_PLANE", value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub control_plane: Option<Vec<String>>,
    /// API key for registering with the control plane.
    #[command(flatten)]
    pub api_key: ApiKeyArgs,
    /// Address at which the control plane can reach this host [default: the listen address or, if that is a wildcard,
    /// the local address of the route to the control plane]
    #[arg(long, env = "OGEL_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Upper limit for the total size of the file caches that follow a tier [default: only the limits by free disk
    /// space and memory apply]
    #[arg(long, env = "OGEL_FILE_CACHE_BUDGET_MB", value_name = "MB")]
    pub file_cache_budget_mb: Option<u64>,
    /// How long the file cache of a suspended or restarting compute is kept, unencrypted; 0 keeps none
    #[arg(long, env = "OGEL_KEEP_CACHE_S", value_name = "SECONDS", default_value_t = 86400)]
    pub keep_cache_s: u64,
    /// Release the kernel's page cache of a kept file cache after this many seconds; 0 leaves that to the kernel
    #[arg(long, env = "OGEL_KERNEL_CACHE_S", value_name = "SECONDS", default_value_t = 60)]
    pub kernel_cache_s: u32,
    /// Disk space per project for the server logs of earlier runs of its computes; the host uses at most 16 times this
    #[arg(long, env = "OGEL_SERVER_LOG_MB", value_name = "MB", default_value_t = 128)]
    pub server_log_mb: u32,
    /// APT sources file (*.list or *.sources) from which `ogel extension add` downloads packages [default: the system's
    /// sources, then PostgreSQL's repository]
    #[arg(long, env = "OGEL_EXTENSION_APT_SOURCES", value_name = "FILE")]
    pub extension_apt_sources: Option<PathBuf>,
    /// Resource limits of each compute.
    #[command(flatten)]
    pub limits: LimitArgs,
    /// Authentication for the HTTP API.
    #[command(flatten)]
    pub access: AuthArgs,
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// Numbers of system users.
#[derive(Debug, Clone)]
pub struct Uids(pub RangeInclusive<u32>);

impl FromStr for Uids {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.trim().split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        match parsed {
            Some((first, last)) if 0 < first && first <= last => Ok(Self(first..=last)),
            _ => Err(format!("invalid UID range {text:?}; hint: use the form 200000-265535")),
        }
    }
}

/// Joins again what was split at a comma that is part of a folder's name: such a part is relative, and names nothing.
fn whole_paths(parts: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = Vec::new();
    for part in parts {
        match paths.last_mut().filter(|_| part.is_relative() && !part.exists()) {
            Some(before) => before.as_mut_os_string().extend([",".as_ref(), part.as_os_str()]),
            None => paths.push(part),
        }
    }
    paths
}

/// Settings that have been checked.
#[derive(Debug, Clone)]
pub struct Config {
    pub data_dir: PathBuf,
    pub listen: String,
    pub sql_host: Option<String>,
    pub safekeepers: String,
    /// The same without their numbers.
    pub safekeeper_addresses: Vec<String>,
    pub pageserver: String,
    pub installations: Installations,
    pub own: Option<TenantId>,
    pub run_uids: RangeInclusive<u32>,
    pub registration: Option<Registration>,
    pub verifier: Verifier,
    pub limits: Limits,
    pub file_cache_budget_mb: Option<u64>,
    pub keep_cache_for: Duration,
    pub kernel_cache_for: Duration,
    pub server_log_bytes: u64,
    pub extension_apt_sources: Option<PathBuf>,
}

impl TryFrom<Args> for Config {
    type Error = anyhow::Error;

    fn try_from(args: Args) -> anyhow::Result<Self> {
        let listen =
            args.access.listen_address("OGEL_HTTP_LISTEN (--http-listen)", args.http_listen.as_deref(), 7878)?;
        let registration = match args.control_plane.clone() {
            // Its control plane was told of it.
            None => None,
            Some(control_planes) => {
                let address = args.advertise.clone().unwrap_or_else(|| listen.clone());
                Some(Registration { control_planes, key: args.api_key.checked_source()?, address })
            }
        };
        let safekeepers = args.safekeepers.iter().map(|node| format!("{}={}", node.node_id, node.address));
        Ok(Self {
            data_dir: std::path::absolute(&args.data_dir).context("OGEL_DATA_DIR (--data-dir)")?,
            listen,
            sql_host: args.sql_host,
            safekeepers: safekeepers.collect::<Vec<_>>().join(","),
            safekeeper_addresses: args.safekeepers.iter().map(|node| node.address.to_string()).collect(),
            pageserver: args.pageserver,
            installations: Installations::find(&whole_paths(args.pg_prefix), &whole_paths(args.ext_dir))?,
            own: args.own,
            run_uids: args.run_uids.0,
            registration,
            verifier: args.access.verifier()?,
            limits: args.limits.into(),
            file_cache_budget_mb: args.file_cache_budget_mb,
            extension_apt_sources: args.extension_apt_sources.map(std::path::absolute).transpose()?,
            keep_cache_for: Duration::from_secs(args.keep_cache_s),
            kernel_cache_for: Duration::from_secs(args.kernel_cache_s.into()),
            server_log_bytes: u64::from(args.server_log_mb) << 20,
        })
    }
}
