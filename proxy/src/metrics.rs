//! What is counted.

use ogel_service::metrics::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

/// All of it.
#[derive(Default, Clone)]
pub struct Metrics {
    /// Clients that are logged in.
    pub clients: Gauge,
    /// Those of them that have no server, because they do nothing.
    pub parked: Gauge,
    /// Streams of changes, and other connections for replication, that are kept without a server.
    pub kept_streams: Gauge,
    /// Those of them that listen.
    pub listeners: Gauge,
    /// Connections by which they do.
    pub feeds: Gauge,
    /// Listeners that were disconnected, because they may have missed notifications.
    pub listeners_cut: Counter,
    /// Connections to computes.
    pub servers: Gauge,
    /// Clients that wait for one.
    pub waiting: Gauge,
    /// Logins that succeeded.
    pub logins: Counter,
    /// Connections that ended before that.
    pub refused: Counter,
    /// Databases that were woken, or asked for while they started.
    pub wakes: Counter,
}

impl Metrics {
    /// Registered under the names that `/metrics` shows.
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("ogel_proxy_clients", "Clients that are logged in", metrics.clients.clone());
        registry.register("ogel_proxy_parked", "Clients that do nothing and have no server", metrics.parked.clone());
        registry.register(
            "ogel_proxy_kept_streams",
            "Streams of changes without a server",
            metrics.kept_streams.clone(),
        );
        registry.register("ogel_proxy_listeners", "Clients that listen without a server", metrics.listeners.clone());
        registry.register("ogel_proxy_feeds", "Connections that listeners share", metrics.feeds.clone());
        registry.register(
            "ogel_proxy_listeners_cut",
            "Listeners that were disconnected because they may have missed notifications",
            metrics.listeners_cut.clone(),
        );
        registry.register("ogel_proxy_servers", "Connections to computes", metrics.servers.clone());
        registry.register("ogel_proxy_waiting", "Clients that wait for a connection", metrics.waiting.clone());
        registry.register("ogel_proxy_logins", "Logins that succeeded", metrics.logins.clone());
        registry.register("ogel_proxy_refused", "Connections that ended before a login", metrics.refused.clone());
        registry.register("ogel_proxy_wakes", "Databases that were asked to wake", metrics.wakes.clone());
        metrics
    }
}
