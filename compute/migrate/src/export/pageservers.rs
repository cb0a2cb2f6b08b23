//! Finds the pageserver that serves a tenant. A handover or a failover can move the tenant at any time.

use std::collections::BTreeSet;

use compute::config::endpoint;
use ogel_pgwire::{Client, ConnectOptions, WireError, sqlstate};
use ogel_service::auth::TokenSource;
use parking_lot::Mutex;
use tokio::net::lookup_host;

pub struct Pageservers {
    /// `HOST:PORT`. A host name can have the addresses of several pageservers.
    names: Vec<String>,
    token: TokenSource,
    last_successful: Mutex<Option<String>>,
}

/// Whether a request can succeed later, or on another pageserver.
pub fn is_transient(error: &WireError) -> bool {
    match error {
        WireError::Io(_) | WireError::Closed | WireError::TimedOut(_) => true,
        WireError::Server(refusal) => {
            [sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, sqlstate::ADMIN_SHUTDOWN].contains(&refusal.sqlstate.as_str())
        }
        _ => false,
    }
}

impl Pageservers {
    pub fn new(names: Vec<String>, token: TokenSource) -> Self {
        Self { names, token, last_successful: Mutex::default() }
    }

    /// Tries each pageserver once. The error has each address with its failure, and wraps the last [`WireError`].
    pub async fn request<T, F>(&self, send: impl Fn(Client) -> F) -> anyhow::Result<T>
    where
        F: Future<Output = Result<T, WireError>>,
    {
        let (mut earlier, mut last) = (String::new(), anyhow::anyhow!("no pageserver was specified"));
        for address in self.addresses().await {
            let options = ConnectOptions::new(endpoint(&address, &self.token));
            let error = match async { send(Client::connect(&options).await?).await }.await {
                Ok(response) => {
                    *self.last_successful.lock() = Some(address);
                    return Ok(response);
                }
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error.into()),
            };
            last = anyhow::Error::from(error).context(format!("{earlier}request to pageserver {address} failed"));
            earlier = format!("{last:#}; ");
        }
        Err(last)
    }

    /// A name without several addresses is kept, so that errors mention it.
    async fn addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for name in &self.names {
            let found: BTreeSet<_> = lookup_host(name).await.into_iter().flatten().collect();
            match found.len() {
                0 | 1 => addresses.push(name.clone()),
                _ => addresses.extend(found.iter().map(ToString::to_string)),
            }
        }
        let preferred = self.last_successful.lock();
        addresses.sort_by_key(|address| Some(address) != preferred.as_ref());
        addresses
    }
}
