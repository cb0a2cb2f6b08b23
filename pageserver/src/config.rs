//! Settings of a pageserver. Those that it shares with other services are in `ogel_service::config`,
//! `ogel_service::auth` and `ogel_object_store`.

use std::{net::Ipv6Addr, path::PathBuf, time::Duration};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use ogel_object_store::RemoteArgs;
use ogel_pgwire::{Address, Endpoint};
use ogel_service::{RunAsArgs, auth::AuthArgs, config::ServiceArgs};

use crate::timeline::CompactionLimits;

const TOOLS_HELP: &str = "Tools: pageserver layer dump FILE, pageserver layer check FILE, pageserver check --remote URL, pageserver store copy (each with --help)";

/// Serves every page of its timelines at every LSN, from the WAL that safekeepers hold.
#[derive(Debug, Clone, Parser)]
#[command(name = "pageserver", version, after_help = TOOLS_HELP)]
pub struct Config {
    /// Settings that every service has.
    #[command(flatten)]
    pub service: ServiceArgs,
    /// The operating system user.
    #[command(flatten)]
    pub user: RunAsArgs,
    /// Who may do what.
    #[command(flatten)]
    pub auth: AuthArgs,
    /// Node id, unique among pageservers
    #[arg(long, env = "OGEL_NODE_ID", default_value_t = 1)]
    pub node_id: u64,
    /// Data directory
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Share the data directory with other pageservers on this machine; each uses the lowest free node id, starting at
    /// --node-id
    #[arg(long, env = "OGEL_SHARE_DATA_DIR")]
    pub share_data_dir: bool,
    /// Listen address for computes (PostgreSQL wire protocol) [default: port 6400, on all interfaces with --auth-keys,
    /// otherwise on loopback]
    #[arg(long, env = "OGEL_LISTEN_PG", value_name = "HOST:PORT")]
    pub listen_pg: Option<String>,
    /// Listen address for HTTP [default: port 9898, on all interfaces with --auth-keys, otherwise on loopback]
    #[arg(long, env = "OGEL_LISTEN_HTTP", value_name = "HOST:PORT")]
    pub listen_http: Option<String>,
    /// Host name that computes use to reach this pageserver when there are several [default: the host that the control
    /// plane uses]
    #[arg(long, env = "OGEL_ADVERTISE", value_name = "HOST")]
    pub advertise: Option<String>,
    /// Safekeepers to stream WAL from
    #[arg(long, env = "OGEL_SAFEKEEPERS", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub safekeepers: Vec<String>,
    /// Where the object store is.
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Templates from which timelines are created, one for each major version of PostgreSQL (tar.zst, made by
    /// `pgxn/pg template`); may be repeated
    #[arg(long, env = "OGEL_TEMPLATE", value_name = "FILE,…", value_delimiter = ',')]
    pub template: Vec<PathBuf>,
    /// How long a request waits for WAL that has not arrived, seconds
    #[arg(long, env = "OGEL_WAIT_LSN_TIMEOUT_S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub wait_lsn_timeout_s: u64,
    /// Size at which a timeline's in-memory changes are flushed to a layer file, MiB
    #[arg(long, env = "OGEL_FREEZE_SIZE_MB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=4096))]
    pub freeze_size_mb: u64,
    /// Amount of WAL after which a timeline's in-memory changes are flushed to a layer file, MiB
    #[arg(long, env = "OGEL_FREEZE_WAL_MB", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=65536))]
    pub freeze_wal_mb: u64,
    /// Age at which a timeline's in-memory changes are flushed to a layer file, seconds
    #[arg(long, env = "OGEL_FREEZE_AGE_S", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86400))]
    pub freeze_age_s: u64,
    /// Memory limit for the unflushed changes of all timelines, MiB
    #[arg(long, env = "OGEL_OPEN_LAYERS_MB", default_value_t = 512, value_parser = clap::value_parser!(u64).range(16..=1_048_576))]
    pub open_layers_mb: u64,
    /// Memory limit for the large WAL records that all timelines are decoding, MiB; above it, such records wait
    #[arg(long, env = "OGEL_LARGE_RECORDS_MB", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    pub large_records_mb: u64,
    /// Cache for reconstructed pages, MiB
    #[arg(long, env = "OGEL_PAGE_CACHE_MB", default_value_t = 128, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    pub page_cache_mb: u64,
    /// Memory for blocks of layer files, MiB
    #[arg(long, env = "OGEL_BLOCK_CACHE_MB", default_value_t = 128, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    pub block_cache_mb: u64,
    /// Cache for the key indexes (locators) of layer files, MiB; about 0.1% of the data that is being read
    #[arg(long, env = "OGEL_LOCATOR_CACHE_MB", default_value_t = 2048, value_parser = clap::value_parser!(u64).range(1..=1_048_576))]
    pub locator_cache_mb: u64,
    /// Timeline size above which leveled compaction is used, MiB; earlier releases cannot read that format
    #[arg(long, env = "OGEL_LEVELS_FROM_MB", default_value_t = 256, value_parser = clap::value_parser!(u64).range(0..=1 << 30))]
    pub levels_from_mb: u64,
    /// Number of threads for leveled compaction [default: half the CPUs, at least 2]
    #[arg(long, env = "OGEL_COMPACTION_WORKERS", value_parser = clap::value_parser!(u8).range(1..=64))]
    pub compaction_workers: Option<u8>,
    /// Divides the size limits of flushes and compaction, so that a small test database behaves like a large one
    #[arg(long, env = "OGEL_COMPACTION_SCALE", hide = true, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=16_384))]
    pub compaction_scale: u64,
    /// Maximum size of a timeline's layers that await upload, MiB; above it, WAL ingestion pauses
    #[arg(long, env = "OGEL_UPLOAD_QUEUE_MB", default_value_t = 2048, value_parser = clap::value_parser!(u64).range(1..=1 << 30))]
    pub upload_queue_mb: u64,
    /// A timeline that is neither read nor written is closed after this many seconds
    #[arg(long, env = "OGEL_IDLE_TIMEOUT_S", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86400))]
    pub idle_timeout_s: u64,
    /// Release the kernel's page cache of a timeline's layer files after this many seconds without a compute, or ten
    /// times as long with an idle one; 0 leaves that to the kernel
    #[arg(long, env = "OGEL_KERNEL_CACHE_S", value_name = "SECONDS", default_value_t = 60)]
    pub kernel_cache_s: u32,
    /// Evict a timeline's layer files from the local disk after it has been closed for this many seconds; they remain
    /// in the object store
    #[arg(long, env = "OGEL_ARCHIVE_AFTER_S", default_value_t = 86_400, value_parser = clap::value_parser!(u64).range(0..=3_153_600_000))]
    pub archive_after_s: u64,
    /// Local disk limit for layer files, MiB; above it, the least recently read files are evicted (0 = no limit)
    #[arg(long, env = "OGEL_DISK_BUDGET_MB", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=1 << 30))]
    pub disk_budget_mb: u64,
    /// Local disk space to keep free by evicting layer files, MiB
    #[arg(long, env = "OGEL_DISK_FREE_MB", default_value_t = 1024, value_parser = clap::value_parser!(u64).range(0..=1 << 30))]
    pub disk_free_mb: u64,
    /// History retention period, seconds; branches and leases retain the older data that they need
    #[arg(long, env = "OGEL_RETENTION_S", default_value_t = 604_800, value_parser = clap::value_parser!(u64).range(0..=3_153_600_000))]
    pub retention_s: u64,
    /// Minimum history to retain regardless of age, in bytes of WAL
    #[arg(long, env = "OGEL_RETENTION_BYTES", default_value_t = 0)]
    pub retention_bytes: u64,
    /// Retain archived WAL that is no longer needed until it is this many seconds older than the newest archived WAL
    #[arg(long, env = "OGEL_WAL_MARGIN_S", default_value_t = 86_400, value_parser = clap::value_parser!(u64).range(0..=3_153_600_000))]
    pub wal_margin_s: u64,
    /// Retain all archived WAL until its timeline is deleted
    #[arg(long, env = "OGEL_KEEP_WAL")]
    pub keep_wal: bool,
    /// Read and verify each object in the object store once in this many seconds, and repair it if necessary; 0
    /// disables the scrub
    #[arg(long, env = "OGEL_SCRUB_EVERY_S", default_value_t = 2_592_000)]
    pub scrub_every_s: u32,
    /// Expect no new WAL: the cluster is a standby that follows another cluster's backups (`ogel up --follow`)
    #[arg(long, env = "OGEL_FOLLOWS_COPIES", hide = true)]
    pub follows_copies: bool,
    /// Write layer files without compression
    #[arg(long, env = "OGEL_NO_COMPRESSION")]
    pub no_compression: bool,
}

impl Config {
    /// Checks what single settings cannot tell.
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!(self.node_id >= 1, "OGEL_NODE_ID (--node-id) is 0: nodes are numbered from 1");
        for address in &self.safekeepers {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            ensure!(
                port.is_some_and(|port| port > 0),
                "invalid address {address:?} in OGEL_SAFEKEEPERS (--safekeepers): expected host:port, such as \
                 safekeeper-1:5454"
            );
        }
        let doubled = (1..self.safekeepers.len()).find(|&i| self.safekeepers[..i].contains(&self.safekeepers[i]));
        if let Some(index) = doubled {
            bail!(
                "OGEL_SAFEKEEPERS (--safekeepers) lists {} twice: list each safekeeper once",
                self.safekeepers[index]
            );
        }
        self.pg_port()?;
        if let Some(host) = &self.advertise {
            let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
            ensure!(
                is_name || host.parse::<Ipv6Addr>().is_ok(),
                "OGEL_ADVERTISE (--advertise) is {host:?}: specify a host name or an IP address without a port; the \
                 port is that of OGEL_LISTEN_PG"
            );
        }
        self.auth.verifier()?;
        self.auth.token.checked_source()?;
        self.remote.check()?;
        ensure!(
            !self.share_data_dir || self.remote.remote.is_some(),
            "OGEL_SHARE_DATA_DIR (--share-data-dir) requires OGEL_REMOTE (--remote), so that all pageservers use the \
             same object store"
        );
        for template in &self.template {
            ensure!(
                template.is_file(),
                "OGEL_TEMPLATE (--template): {} does not exist; build it with `pgxn/pg template`",
                template.display()
            );
        }
        Ok(())
    }

    pub fn compaction_limits(&self) -> CompactionLimits {
        let mut limits = CompactionLimits::scaled(self.compaction_scale);
        limits.levels.from_bytes = (self.levels_from_mb << 20) / self.compaction_scale;
        limits
    }

    pub fn compaction_workers(&self) -> usize {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        self.compaction_workers.map_or((cpus / 2).clamp(2, 64), usize::from)
    }

    /// Where to listen: wire protocol, HTTP.
    pub fn listen_addresses(&self) -> anyhow::Result<(String, String)> {
        Ok((
            self.auth.listen_address("OGEL_LISTEN_PG (--listen-pg)", self.listen_pg.as_deref(), 6400)?,
            self.auth.listen_address("OGEL_LISTEN_HTTP (--listen-http)", self.listen_http.as_deref(), 9898)?,
        ))
    }

    /// The port of the wire protocol.
    pub fn pg_port(&self) -> anyhow::Result<u16> {
        let (address, _) = self.listen_addresses()?;
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        port.with_context(|| {
            format!("OGEL_LISTEN_PG (--listen-pg) is {address:?}: specify host:port, such as 0.0.0.0:6400")
        })
    }

    /// Where the safekeepers listen.
    pub fn safekeeper_endpoints(&self) -> Vec<Endpoint> {
        let token = self.auth.token.source();
        let endpoint = |address: &String| {
            let token = token.clone();
            Endpoint::new(Address::Tcp(address.clone()), move || token.current())
        };
        self.safekeepers.iter().map(endpoint).collect()
    }

    /// How long a request waits for WAL.
    pub fn wait_lsn_timeout(&self) -> Duration {
        Duration::from_secs(self.wait_lsn_timeout_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(arguments: &[&str]) -> anyhow::Result<Config> {
        let arguments = [&["pageserver", "--data-dir", "/nowhere"], arguments].concat();
        let config: Config = ogel_service::config::parse_from(arguments)?;
        config.check()?;
        Ok(config)
    }

    #[test]
    fn mistakes_are_found_before_anything_is_touched() {
        assert!(config(&["--safekeepers", "a:5454,b:5454"]).is_ok());
        assert!(config(&[]).is_err(), "no safekeepers");
        assert!(config(&["--safekeepers", "a"]).is_err(), "no port");
        assert!(config(&["--safekeepers", "a:0"]).is_err(), "port 0");
        assert!(config(&["--safekeepers", "a:1", "--template", "/nowhere/t"]).is_err(), "no template");
        assert!(config(&["--safekeepers", "a:1", "--freeze-size-mb", "0"]).is_err(), "no memory");
        assert!(config(&["--safekeepers", "a:1", "--share-data-dir"]).is_err(), "a store for each");
        for (host, is_taken) in [("pages-2.internal", true), ("fd00::2", true), ("pages:6400", false), ("", false)] {
            assert_eq!(config(&["--safekeepers", "a:1", "--advertise", host]).is_ok(), is_taken, "{host}");
        }
    }
}
