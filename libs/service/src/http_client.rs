//! Creates HTTP clients. reqwest panics if a client is built before a TLS provider is installed.

use reqwest::{Client, ClientBuilder};

/// Must be called before a library builds a client of its own.
pub fn install_tls_provider() {
    let _is_already_installed = ogel_tls::provider().install_default();
}

/// For servers outside the cluster, with the system's certificates and proxy.
pub fn external() -> ClientBuilder {
    install_tls_provider();
    Client::builder()
}

/// For HTTP between services. It loads no system certificates, which is slow and fails on a system without any.
pub fn internal() -> ClientBuilder {
    external().no_proxy().tls_backend_preconfigured(ogel_tls::http_client_config())
}

/// The URL of a path on the service at this `HOST:PORT`.
pub fn url(address: &str, path: &str) -> String {
    format!("{}://{address}{path}", if ogel_tls::is_used_for(address) { "https" } else { "http" })
}
