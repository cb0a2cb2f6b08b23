//! A host makes itself known to its control plane, again and again: one that has lost its catalog learns of it anew.

use std::{
    net::{IpAddr, ToSocketAddrs, UdpSocket},
    time::Duration,
};

use anyhow::{Context, bail};
use ogel_api::{
    client::{http::Http, planes::ControlPlanes},
    host::NewHost,
};
use ogel_service::{Shutdown, auth::TokenSource, health::Job};
use serde_json::Value;

const INTERVAL: Duration = Duration::from_secs(5);

/// Where a host makes itself known, and as what.
#[derive(Debug, Clone)]
pub struct Registration {
    /// Where the control plane is reached, and its standby.
    pub control_planes: Vec<String>,
    /// Shown to the control plane.
    pub key: TokenSource,
    /// Where this host is reached.
    pub address: String,
}

const REGISTRATION: Job = Job::routine("registration", "could not register with the control plane");

impl Registration {
    /// A host that listens everywhere is reached at the address that it has on the way to the control plane. Returns
    /// that, when it had to be found out.
    pub fn find_out(&mut self) -> anyhow::Result<Option<IpAddr>> {
        let Some(port) = ["[::]:", "0.0.0.0:"].iter().find_map(|all| self.address.strip_prefix(all)) else {
            return Ok(None);
        };
        let own = on_the_way_to_any(&self.control_planes)?;
        self.address = if own.is_ipv6() { format!("[{own}]:{port}") } else { format!("{own}:{port}") };
        Ok(Some(own))
    }

    /// Repeats it until shutdown, and at once when another control plane has taken over.
    pub async fn run(&self, planes: &ControlPlanes, shutdown: Shutdown) {
        let mut said = None;
        while !shutdown.has_begun() {
            let active = planes.active();
            let outcome = self.tell(planes, None).await;
            // A single attempt can fall into a handover between control planes.
            if planes.is_lone() || outcome.is_ok() || said != Some(Ok(())) {
                REGISTRATION.report("", &outcome);
            }
            match &outcome {
                _ if said.as_ref() == Some(&outcome) => {}
                Ok(()) => tracing::info!(address = self.address, "registered with the control plane"),
                Err(error) => tracing::warn!(error, "could not register with the control plane; retrying"),
            }
            said = Some(outcome);
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = planes.until_other_than(active) => {}
                () = shutdown.wait() => {}
            }
        }
    }

    /// Says that the host goes. One that nobody hears is missed after some seconds.
    pub async fn take_leave(&self, lossy: Vec<String>) {
        let told = match ControlPlanes::follow(&self.control_planes) {
            Ok(planes) => self.unregister(&planes, &lossy).await,
            Err(error) => Err(format!("{error:#}")),
        };
        if let Err(error) = told {
            tracing::info!(error, "could not unregister from the control plane");
        }
    }

    /// Retries while a standby may be taking over.
    async fn unregister(&self, planes: &ControlPlanes, lossy: &[String]) -> Result<(), String> {
        let deadline = tokio::time::Instant::now() + INTERVAL;
        loop {
            match tokio::time::timeout_at(deadline, self.tell(planes, Some(lossy))).await {
                Ok(Err(_)) if !planes.is_lone() => tokio::time::sleep(INTERVAL / 20).await,
                told => return told.map_err(|late| late.to_string())?,
            }
        }
    }

    /// With `lossy`, the host unregisters.
    async fn tell(&self, planes: &ControlPlanes, lossy: Option<&[String]>) -> Result<(), String> {
        let http = &Http::new(&self.key).map_err(|error| format!("{error:#}"))?;
        let host = &NewHost {
            address: self.address.clone(),
            leaves: lossy.is_some(),
            lossy: lossy.unwrap_or_default().to_vec(),
        };
        let told = planes.ask(|plane| async move { http.post::<Value>(&plane, "/ogel/v1/hosts", host).await }).await;
        told.map(drop).map_err(|error| format!("{}: {}", error.error, error.next))
    }
}

/// The address that this machine has for control planes. Loopback comes last: only one of two may be on this machine.
fn on_the_way_to_any(addresses: &[String]) -> anyhow::Result<IpAddr> {
    let ways = addresses.iter().map(|address| on_the_way_to(address));
    let best = ways.min_by_key(|way| way.as_ref().map_or(2, |own| u8::from(own.is_loopback())));
    best.context("no control plane address is configured")?
}

/// The address that this machine has there. Nothing is sent for that.
fn on_the_way_to(address: &str) -> anyhow::Result<IpAddr> {
    let Some(target) = address.to_socket_addrs()?.next() else { bail!("the host name resolves to no address") };
    let socket = UdpSocket::bind(if target.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" })?;
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_listens_everywhere_finds_its_address() {
        let registration = |address: &str| Registration {
            control_planes: vec!["no port".into(), "127.0.0.1:8080".into()],
            key: TokenSource::None,
            address: address.into(),
        };
        let mut everywhere = registration("[::]:7878");
        assert_eq!(everywhere.find_out().unwrap(), Some(IpAddr::from([127, 0, 0, 1])));
        assert_eq!(everywhere.address, "127.0.0.1:7878");
        let mut named = registration("second:7878");
        assert_eq!((named.find_out().unwrap(), named.address.as_str()), (None, "second:7878"));
    }
}
