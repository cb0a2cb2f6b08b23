//! Holds back the orders of a control plane that may have been replaced (H97).
//!
//! The mandate belongs to the process and not to a client, so that no client can be made without it.

use std::{sync::OnceLock, time::Duration};

use futures::future::BoxFuture;
use reqwest::ClientBuilder;

/// An order that the other machine has not acknowledged for so long is given up. The kernel would otherwise deliver it
/// when a broken link is mended, long after its sender has been replaced.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

type UntilSure = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

static MANDATE: OnceLock<UntilSure> = OnceLock::new();

/// From now on each request of this process but a GET waits for `until_sure` first. Call it once, before any client is
/// made.
pub fn require(until_sure: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) {
    MANDATE.get_or_init(|| Box::new(until_sure));
}

pub(super) fn bound_delivery(client: ClientBuilder) -> ClientBuilder {
    #[cfg(target_os = "linux")]
    if MANDATE.get().is_some() {
        return client.tcp_user_timeout(DELIVERY_TIMEOUT);
    }
    client
}

/// Waits as an order does. It is for orders that go another way than through `Http`.
pub async fn until_sure() {
    if let Some(until_sure) = MANDATE.get() {
        until_sure().await;
    }
}
