//! What is counted.

use ogel_service::metrics::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Default, Clone)]
pub struct Metrics {
    /// Clients that are logged in.
    pub clients: Gauge,
    /// Clients that have no server, because they do nothing.
    pub parked: Gauge,
    /// Streams of changes, and other connections for replication, that are kept without a server.
    pub kept_streams: Gauge,
    /// Clients that listen without a server.
    pub listeners: Gauge,
    /// Connections that such listeners share.
    pub feeds: Gauge,
    /// Listeners that were disconnected, because they may have missed notifications.
    pub listeners_cut: Counter,
    /// Connections to computes.
    pub servers: Gauge,
    /// Clients that wait for a connection to a compute.
    pub waiting: Gauge,
    /// Memory that HTTP requests have reserved.
    pub request_memory: Gauge,
    /// Logins that succeeded.
    pub logins: Counter,
    /// Connections that ended before a login.
    pub refused: Counter,
    /// Databases that were woken, or asked for while they started.
    pub wakes: Counter,
    /// Times that the proxy has answered a part of a probe itself.
    pub probes: Counter,
}

impl Metrics {
    /// Makes the metrics, and registers them under the names that `/metrics` shows.
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("ogel_proxy_clients", "Clients that are logged in", metrics.clients.clone());
        registry.register("ogel_proxy_parked", "Idle clients without a server connection", metrics.parked.clone());
        registry.register(
            "ogel_proxy_kept_streams",
            "Logical replication streams held open without a server connection",
            metrics.kept_streams.clone(),
        );
        registry.register(
            "ogel_proxy_listeners",
            "LISTEN clients without a server connection",
            metrics.listeners.clone(),
        );
        registry.register(
            "ogel_proxy_feeds",
            "Notification connections shared by LISTEN clients",
            metrics.feeds.clone(),
        );
        registry.register(
            "ogel_proxy_listeners_cut",
            "Listeners that were disconnected because they may have missed notifications",
            metrics.listeners_cut.clone(),
        );
        registry.register("ogel_proxy_servers", "Connections to computes", metrics.servers.clone());
        registry.register("ogel_proxy_waiting", "Clients that wait for a connection", metrics.waiting.clone());
        registry.register(
            "ogel_proxy_request_memory_bytes",
            "Memory that HTTP requests have reserved",
            metrics.request_memory.clone(),
        );
        registry.register("ogel_proxy_logins", "Logins that succeeded", metrics.logins.clone());
        registry.register("ogel_proxy_refused", "Connections that ended before a login", metrics.refused.clone());
        registry.register("ogel_proxy_wakes", "Requests to resume a suspended compute", metrics.wakes.clone());
        registry.register(
            "ogel_proxy_probes",
            "Debezium health checks answered without a server connection",
            metrics.probes.clone(),
        );
        metrics
    }
}
