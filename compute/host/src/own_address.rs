//! Waits until the host can determine its own address, which requires the control plane's name to resolve.
//!
//! A container platform may register that name only once the control plane runs, and may start the control plane only
//! after this host has passed its health check. The host therefore reports that it is ready while it waits.

use std::{
    io::{self, ErrorKind},
    net::IpAddr,
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use ogel_service::{
    Shutdown,
    http::{ApiError, Readiness, base_routes, serve},
};
use tokio::{net::TcpListener, time::timeout};

use crate::registration::Registration;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the address if it had to be determined, and `None` if it is configured or the host is shutting down.
pub async fn wait_for(
    registration: &mut Registration,
    listener: &TcpListener,
    shutdown: &Shutdown,
) -> anyhow::Result<Option<IpAddr>> {
    match registration.find_out() {
        Ok(own) => return Ok(own),
        // Waiting cannot fix an address without a port.
        Err(error) if error.downcast_ref().is_some_and(|error: &io::Error| error.kind() == ErrorKind::InvalidInput) => {
            return Err(error.context("invalid value for OGEL_CONTROL_PLANE (--control-plane), expected HOST:PORT"));
        }
        Err(error) => tracing::warn!(
            "could not find a route to the control plane {}, retrying: {error:#}; hint: start the control plane, \
             correct OGEL_CONTROL_PLANE (--control-plane), or set this host's address in OGEL_ADVERTISE",
            registration.control_planes.join(",")
        ),
    }
    let readiness = Readiness::starting();
    readiness.set_ready();
    // A compute cannot start yet, because it listens on the address that is still unknown.
    let refuse = async || ApiError::unavailable("the host is waiting for the control plane", "try again later");
    let router = base_routes(readiness, Arc::default()).into_router("OgelBase compute host").fallback(refuse);
    let same_socket = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
    let found = Shutdown::new();
    let server = ogel_service::task::spawn(serve(same_socket, router, found.clone()));
    let own = loop {
        if timeout(RETRY_INTERVAL, shutdown.wait()).await.is_ok() {
            break None;
        }
        if let Ok(own) = registration.find_out() {
            break own;
        }
    };
    found.begin();
    server.await??;
    Ok(own)
}
