//! What the person who starts a proxy can say.

use std::{num::NonZeroUsize, path::PathBuf};

use anyhow::Context;
use clap::Parser;
use ogel_service::{
    auth::{ApiKeyArgs, TokenSource},
    config::ServiceArgs,
    listen::is_loopback,
};

use crate::certificate::Certificates;

/// One port for all databases of a control plane: logs clients in, wakes the database that they mean, and passes them
/// on.
#[derive(Debug, Clone, Parser)]
#[command(name = "proxy", version)]
pub struct Config {
    /// Folder for the certificate that is made when none is given
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Where clients connect
    #[arg(long, env = "OGEL_SQL_LISTEN", value_name = "ADDR:PORT", default_value = "[::]:5432")]
    pub sql_listen: String,
    /// Where /healthz, /readyz and /metrics are served
    #[arg(long, env = "OGEL_HTTP_LISTEN", value_name = "ADDR:PORT", default_value = "127.0.0.1:7879")]
    pub http_listen: String,
    /// The control plane's HTTP address, and its standby's behind a comma
    #[arg(long, env = "OGEL_CONTROL_PLANE", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub control_plane: Vec<String>,
    /// The key for it.
    #[command(flatten)]
    pub api_key: ApiKeyArgs,
    /// Certificate chain, PEM [default: one of our own, which encrypts and proves nothing]. A renewed one counts within
    /// seconds
    #[arg(long, env = "OGEL_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Its private key, PEM
    #[arg(long, env = "OGEL_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Connections come from a load balancer that says whose they are, by the PROXY protocol (1 or 2); others are
    /// refused
    #[arg(long, env = "OGEL_PROXY_PROTOCOL")]
    pub proxy_protocol: bool,
    /// Let clients of other machines connect without TLS: only on a private network
    #[arg(long, env = "OGEL_ALLOW_PLAINTEXT")]
    pub allow_plaintext: bool,
    /// Address of the machine on which a container platform publishes this port. When only that machine reaches it,
    /// clients need no TLS
    #[arg(long, env = "OGEL_PUBLISHED_ON", value_name = "ADDR")]
    pub published_on: Option<String>,
    /// Connections to a compute from which on its clients share them, each having one for a transaction at a time
    #[arg(long, env = "OGEL_POOL_SIZE", value_name = "N", default_value = "50")]
    pub pool_size: NonZeroUsize,
    /// A client that waits longer for a connection to its compute, because others have all, is told so
    #[arg(long, env = "OGEL_POOL_WAIT_S", value_name = "SECONDS", default_value = "60")]
    pub pool_wait_s: u64,
    /// After SIGTERM, serve the clients that are there for so long; new ones go to another proxy on the same port
    #[arg(long, env = "OGEL_DRAIN_S", value_name = "SECONDS", default_value = "0")]
    pub drain_s: u64,
    #[command(flatten)]
    pub service: ServiceArgs,
}

impl Config {
    /// The key for the control plane.
    pub fn key(&self) -> anyhow::Result<TokenSource> {
        self.api_key.checked_source()
    }

    /// Whether also clients that seem to be on other machines may come without TLS.
    pub fn allows_plaintext(&self) -> bool {
        self.allow_plaintext || self.published_on.as_deref().is_some_and(is_loopback)
    }

    /// The certificate, if one is given.
    pub fn certificates(&self) -> anyhow::Result<Option<Certificates>> {
        let (Some(chain), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        Certificates::load(chain, key).context("OGEL_TLS_CERT and OGEL_TLS_KEY (--tls-cert, --tls-key)").map(Some)
    }

    /// Whether all that is named can be used.
    pub fn check(&self) -> anyhow::Result<()> {
        self.key()?;
        self.certificates().map(drop)
    }
}
