//! Creates HTTP clients. reqwest panics if a client is built before a TLS provider is installed.

use reqwest::{Client, ClientBuilder};

/// Must be called before a library builds a client of its own.
pub fn install_tls_provider() {
    let _is_already_installed = rustls::crypto::ring::default_provider().install_default();
}

/// For servers outside the cluster, with the system's certificates and proxy.
pub fn external() -> ClientBuilder {
    install_tls_provider();
    Client::builder()
}

/// For plain HTTP between services. It loads no certificates, which is slow and fails on a system without any.
pub fn internal() -> ClientBuilder {
    external().no_proxy().tls_certs_only([])
}
