//! TLS between services (`docs/security.md#tls-between-services`).
//!
//! The configuration belongs to the process and comes from its environment, so no client or listener can be created
//! without it. Addresses change with every pod, so all services present a certificate for [`SERVICE_NAME`].
//!
//! A tenant's superuser can read the key of its PostgreSQL. Each compute therefore has a self-signed certificate, which
//! its clients authenticate by SCRAM channel binding.

mod cluster;
pub mod issue;
mod reloaded;
mod stream;
mod trust_chain;
mod verify;
pub mod x509;

pub use cluster::{ClusterTls, Mode, SERVICE_NAME, VARIABLES, cluster, is_used_for};
pub use reloaded::{Reloaded, read_chain, server_config};
pub use stream::{Peer, SSL_REQUEST, Stream, accept, channel_binding, connect, is_forbidden, socket};
pub use verify::{Presented, TrustPolicy, http_client_config, trusting};

/// The ALPN name of PostgreSQL's protocol.
pub const POSTGRESQL: &[u8] = b"postgresql";

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but the alternative adds a large C library")]
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
