//! What the person who starts a proxy can say.

use std::{num::NonZeroUsize, path::PathBuf};

use anyhow::{Context, ensure};
use clap::Parser;
use ogel_service::{
    RunAsArgs,
    auth::{ApiKeyArgs, TokenSource},
    config::ServiceArgs,
    listen::is_loopback,
};

use crate::certificate::Certificates;

/// It has no flag, because other users can see a command line.
const TLS_PEM: &str = "OGEL_TLS_PEM";

/// Serves all databases of a control plane on one port: authenticates clients, resumes suspended computes and pools
/// connections.
#[derive(Debug, Clone, Parser)]
#[command(name = "proxy", version)]
pub struct Config {
    /// Directory for the self-signed certificate that is created when none is configured
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Listen address for SQL clients
    #[arg(long, env = "OGEL_SQL_LISTEN", value_name = "ADDR:PORT", default_value = "[::]:5432")]
    pub sql_listen: String,
    /// Listen address for /healthz, /readyz and /metrics
    #[arg(long, env = "OGEL_HTTP_LISTEN", value_name = "ADDR:PORT", default_value = "127.0.0.1:7879")]
    pub http_listen: String,
    /// HTTP addresses of the control plane and its standby, separated by a comma
    #[arg(long, env = "OGEL_CONTROL_PLANE", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub control_plane: Vec<String>,
    /// The key for it.
    #[command(flatten)]
    pub api_key: ApiKeyArgs,
    /// TLS certificate chain in PEM format, reloaded within seconds of a change [default: the private key and the chain
    /// that OGEL_TLS_PEM contains, or else a self-signed certificate]
    #[arg(long, env = "OGEL_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the TLS certificate, in PEM format
    #[arg(long, env = "OGEL_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Require a PROXY protocol header (version 1 or 2) from a load balancer on every connection
    #[arg(long, env = "OGEL_PROXY_PROTOCOL")]
    pub proxy_protocol: bool,
    /// Allow remote clients to connect without TLS; use only on a private network
    #[arg(long, env = "OGEL_ALLOW_PLAINTEXT")]
    pub allow_plaintext: bool,
    /// Host address on which a container platform publishes this port. If it is a loopback address, clients do not need
    /// TLS
    #[arg(long, env = "OGEL_PUBLISHED_ON", value_name = "ADDR")]
    pub published_on: Option<String>,
    /// Number of server connections per compute at which transaction pooling begins [default: half of its
    /// `max_connections`, from 50 to 500]
    #[arg(long, env = "OGEL_POOL_SIZE", value_name = "N")]
    pub pool_size: Option<NonZeroUsize>,
    /// How long a client waits for a pooled connection before it receives an error
    #[arg(long, env = "OGEL_POOL_WAIT_S", value_name = "SECONDS", default_value = "60")]
    pub pool_wait_s: u64,
    /// Memory for the bodies of HTTP requests; one project can use a quarter of it
    #[arg(long, env = "OGEL_REQUEST_MEMORY_MB", value_name = "MB", default_value = "384")]
    #[arg(value_parser = clap::value_parser!(u32).range(256..))]
    pub request_memory_mb: u32,
    /// How long to keep serving existing clients after SIGTERM; new clients go to another proxy on the same port
    #[arg(long, env = "OGEL_DRAIN_S", value_name = "SECONDS", default_value = "0")]
    pub drain_s: u64,
    #[command(flatten)]
    pub service: ServiceArgs,
    #[command(flatten)]
    pub user: RunAsArgs,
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
    fn certificate_files(&self) -> anyhow::Result<Option<Certificates>> {
        let (Some(chain), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        Certificates::load(chain, key).context("OGEL_TLS_CERT and OGEL_TLS_KEY (--tls-cert, --tls-key)").map(Some)
    }

    /// The text of a key and a certificate, if one is given.
    fn certificate_text(&self) -> anyhow::Result<Option<String>> {
        let Some(pem) = std::env::var(TLS_PEM).ok().filter(|pem| !pem.is_empty()) else { return Ok(None) };
        ensure!(self.tls_cert.is_none(), "both {TLS_PEM} and OGEL_TLS_CERT (--tls-cert) are set; hint: remove one");
        ensure!(
            pem.contains("PRIVATE KEY-----") && pem.contains("CERTIFICATE-----"),
            "{TLS_PEM} must contain a private key and a certificate chain in PEM format"
        );
        Ok(Some(pem))
    }

    /// The configured certificate, or else the proxy's own. It may write to the data directory.
    pub fn certificates(&self) -> anyhow::Result<Certificates> {
        match self.certificate_text()? {
            Some(pem) => Certificates::from_text(&self.data_dir, &pem).context(TLS_PEM),
            None => self.certificate_files()?.map_or_else(|| Certificates::own(&self.data_dir), Ok),
        }
    }

    /// Whether all that is named can be used.
    pub fn check(&self) -> anyhow::Result<()> {
        self.key()?;
        self.certificate_text()?;
        self.certificate_files().map(drop)
    }
}
