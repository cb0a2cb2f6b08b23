//! Who sends the requests of one HTTP connection.

use std::{net::SocketAddr, sync::Arc};

use tokio_util::sync::CancellationToken;

use crate::shared::Proxy;

#[derive(Clone)]
pub struct Caller {
    pub proxy: Arc<Proxy>,
    pub peer: SocketAddr,
    pub is_encrypted: bool,
    /// Canceled when other requests need the memory that this connection has reserved.
    pub revoked: CancellationToken,
}
