//! The settings of a safekeeper.

use std::{collections::BTreeMap, path::PathBuf, str::FromStr};

use anyhow::{bail, ensure};
use clap::Parser;
use ogel_ids::NodeId;
use ogel_object_store::RemoteArgs;
use ogel_service::{RunAsArgs, auth::AuthArgs, config::ServiceArgs};

const REMOTE_HELP: &str = "Object store for the WAL archive: file:///directory, s3://bucket/prefix, \
     gs://bucket/prefix, az://account/container/prefix, or memory: (for tests). Without it, \
     all WAL stays on the local disk";

/// Keeps the WAL of many timelines: a commit is durable when a majority of safekeepers has fsynced it
///
/// Settings come from a TOML file (--config), the environment and flags, in rising order of precedence.
#[derive(Debug, Clone, Parser)]
#[command(name = "safekeeper", version)]
#[command(mut_arg("remote", |arg| arg.help(REMOTE_HELP)))]
#[command(after_help = "`safekeeper archive check --help`: checks the WAL in the object store")]
pub struct Config {
    /// Data directory for WAL and state; created with a new identity if it does not exist
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Node id, starting at 1 and unique among the safekeepers
    #[arg(long, env = "OGEL_NODE_ID", value_name = "NUMBER")]
    pub node_id: NodeId,
    /// Listen address for computes and WAL readers (PostgreSQL wire protocol) [default: port 5454, on all interfaces
    /// with --auth-keys, otherwise on loopback]
    #[arg(long, env = "OGEL_LISTEN_PG", value_name = "HOST:PORT")]
    pub listen_pg: Option<String>,
    /// Listen address for the HTTP API, health checks and metrics [default: port 7676, on all interfaces with
    /// --auth-keys, otherwise on loopback]
    #[arg(long, env = "OGEL_LISTEN_HTTP", value_name = "HOST:PORT")]
    pub listen_http: Option<String>,
    /// Wire protocol addresses of the other safekeepers, used to catch up and to exchange commit positions:
    /// 2=host:5454,3=host:5454
    #[arg(long, env = "OGEL_PEERS", value_name = "ID=HOST:PORT,…", value_delimiter = ',')]
    pub peers: Vec<Peer>,
    /// Recent WAL cached in memory per active timeline, in bytes; up to 8 times as much while a pageserver lags
    #[arg(long, env = "OGEL_WAL_TAIL_BYTES", value_name = "BYTES", default_value = "4194304")]
    pub wal_tail_bytes: usize,
    /// Memory limit for the WAL of all timelines, in bytes; above it, written WAL is read from disk and computes are
    /// throttled
    #[arg(long, env = "OGEL_WAL_MEMORY_BYTES", value_name = "BYTES", default_value = "1073741824")]
    pub wal_memory_bytes: usize,
    /// Disk quota for the WAL of one timeline, in bytes; commits wait while it is exhausted. 0 = no limit
    #[arg(long, env = "OGEL_TIMELINE_QUOTA_BYTES", value_name = "BYTES", default_value = "0")]
    pub timeline_quota_bytes: u64,
    /// Disk space reserved for votes and control files, in bytes; commits wait instead of using it. 0 = none
    #[arg(long, env = "OGEL_FREE_SPACE_FLOOR_BYTES", value_name = "BYTES", default_value = "67108864")]
    pub free_space_floor_bytes: u64,
    /// After this many seconds without a compute, upload a timeline's last partial segment and remove its local WAL
    #[arg(long, env = "OGEL_IDLE_AFTER_S", value_name = "SECONDS", default_value_t = 300)]
    pub idle_after_s: u64,
    /// Where finished WAL goes; without it all WAL is kept here.
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Do not flush anything to disk. ONLY FOR TESTS: a crash of the machine loses commits
    #[arg(long, env = "OGEL_NO_SYNC", hide_env = true)]
    pub no_sync: bool,
    /// Accept no WAL: the cluster is a standby that follows another cluster's backups (`ogel up --follow`)
    #[arg(long, env = "OGEL_FOLLOWS_COPIES", hide = true)]
    pub follows_copies: bool,
    /// Who may do what.
    #[command(flatten)]
    pub auth: AuthArgs,
    /// What all services have.
    #[command(flatten)]
    pub service: ServiceArgs,
    /// The operating system user.
    #[command(flatten)]
    pub user: RunAsArgs,
}

/// Another safekeeper.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its number.
    pub node_id: NodeId,
    /// Its PostgreSQL-wire port, `host:port`.
    pub address: String,
}

impl FromStr for Peer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || format!("{text:?} is not ID=HOST:PORT, such as 2=safekeeper-2:5454");
        let (node_id, address) = text.trim().split_once('=').ok_or_else(wrong)?;
        let port = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        match (node_id.parse(), port) {
            (Ok(node_id), Some((host, _))) if !host.is_empty() => Ok(Self { node_id, address: address.to_owned() }),
            _ => Err(wrong()),
        }
    }
}

impl Config {
    /// Checks what clap cannot: returns the peers by number, without this node itself.
    pub fn peers_by_id(&self) -> anyhow::Result<BTreeMap<NodeId, String>> {
        ensure!(self.node_id.0 >= 1, "OGEL_NODE_ID (--node-id) is 0: nodes are numbered from 1");
        let mut peers = BTreeMap::new();
        for peer in &self.peers {
            if peer.node_id == self.node_id {
                continue; // the same list may be given to all nodes
            }
            if let Some(other) = peers.insert(peer.node_id, peer.address.clone()) {
                bail!("OGEL_PEERS (--peers) names safekeeper {} twice: {other} and {}", peer.node_id, peer.address);
            }
        }
        Ok(peers)
    }

    /// Checks everything that can be checked without touching the data folder.
    pub fn check(&self) -> anyhow::Result<()> {
        self.peers_by_id()?;
        self.listen_addresses()?;
        self.auth.verifier()?;
        self.auth.token.checked_source()?;
        self.remote.check()?;
        Ok(())
    }

    /// Where to listen: wire protocol, HTTP.
    pub fn listen_addresses(&self) -> anyhow::Result<(String, String)> {
        Ok((
            self.auth.listen_address("OGEL_LISTEN_PG (--listen-pg)", self.listen_pg.as_deref(), 5454)?,
            self.auth.listen_address("OGEL_LISTEN_HTTP (--listen-http)", self.listen_http.as_deref(), 7676)?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_checked() {
        let peers = |list: &str| {
            let config = Config::try_parse_from(["safekeeper", "--data-dir=x", "--node-id=1", "--peers", list])?;
            config.peers_by_id()
        };
        assert_eq!(peers("1=a:1,2=b:2,3=[::1]:3").unwrap().len(), 2, "oneself is left out");
        for wrong in ["2", "2=b", "x=b:2", "2=b:99999", "2=:5", "2=b:1,2=c:1"] {
            assert!(peers(wrong).is_err(), "{wrong}");
        }
    }
}
