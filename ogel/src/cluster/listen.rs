//! `--listen` and `--public-name`: the address at which a local cluster serves other machines.
//!
//! Only the proxy leaves loopback, and it always requires a password or key. The loopback ports need protection too,
//! because a remote user can make an import connect to them. So either setting also enables passwords on the direct
//! ports, tokens between the services, and the console's login.

use std::{
    fmt, fs,
    net::{IpAddr, Ipv6Addr},
};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::platform::Sql;

/// Only `ogel` reads these. The services get their own addresses as arguments.
pub const VARIABLES: [&str; 2] = ["OGEL_SQL_LISTEN", "OGEL_PROXY"];
const NONE: &str = "none";
const LOOPBACK: &str = "127.0.0.1";

/// `HOST` or `HOST:PORT`. An IPv6 address keeps its brackets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Address {
    host: String,
    port: Option<u16>,
}

impl Address {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        };
        let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => {
                host.contains(|c: char| c.is_ascii_alphabetic() || c == '.')
                    && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            }
        };
        ensure!(is_valid, "expected a host name, an IPv4 address, or an IPv6 address in brackets");
        let number =
            |port: &str| port.parse().ok().filter(|port| *port != 0).context("expected a port from 1 to 65535");
        Ok(Self { host: host.to_owned(), port: port.map(number).transpose()? })
    }

    fn is_wildcard(&self) -> bool {
        self.host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// The value of an option: an address, or `none`.
#[derive(Clone)]
struct Change(Option<Address>);

fn parse_listen(text: &str) -> anyhow::Result<Change> {
    let address = (text != NONE).then(|| Address::parse(text)).transpose()?;
    ensure!(address.as_ref().is_none_or(|address| address.port.is_some()), "expected HOST:PORT, such as 0.0.0.0:5432");
    Ok(Change(address))
}

fn parse_public_name(text: &str) -> anyhow::Result<Change> {
    let address = (text != NONE).then(|| Address::parse(text)).transpose()?;
    ensure!(!address.as_ref().is_some_and(Address::is_wildcard), "clients cannot connect to a wildcard address");
    Ok(Change(address))
}

// Options of `ogel up`, `restart`, `restore` and `takeover`.
#[derive(Clone, Default, clap::Args)]
pub struct ListenArgs {
    /// Serve other machines through the proxy at this address, such as 0.0.0.0:5432, with TLS, passwords and the
    /// console's login. The value is saved; `none` returns to 127.0.0.1 and clears the public name
    #[arg(long, env = VARIABLES[0], value_name = "HOST:PORT", value_parser = parse_listen)]
    listen: Option<Change>,
    /// Address of the proxy in connection strings. It enables passwords and the console's login, as --listen does. The
    /// value is saved; `none` clears it [default: the --listen address, or the machine's host name for 0.0.0.0]
    #[arg(long, env = VARIABLES[1], value_name = "HOST[:PORT]", value_parser = parse_public_name)]
    public_name: Option<Change>,
}

impl ListenArgs {
    /// The same options for another `ogel` process.
    pub fn words(&self) -> Vec<String> {
        let word = |(name, change): (&str, &Option<Change>)| {
            let Change(address) = change.as_ref()?;
            Some(format!("--{name}={}", address.as_ref().map_or(NONE.to_owned(), Address::to_string)))
        };
        [("listen", &self.listen), ("public-name", &self.public_name)].into_iter().filter_map(word).collect()
    }

    /// The saved settings with these changes.
    pub fn applied_to(&self, saved: &Listen) -> Listen {
        let mut listen = match &self.listen {
            None => saved.clone(),
            Some(Change(None)) => Listen::default(),
            Some(Change(address)) => Listen { address: address.clone(), ..saved.clone() },
        };
        if let Some(Change(name)) = &self.public_name {
            listen.public_name.clone_from(name);
        }
        listen
    }

    /// Refuses changes with which the cluster could not start. `cluster` may be running. A saved address is not
    /// checked: if its interface is missing at boot, the other services start, and the proxy retries.
    pub async fn check(&self, cluster: Option<&Cluster>, main_port: Option<u16>) -> anyhow::Result<()> {
        let saved = cluster.map(|cluster| cluster.listen.clone()).unwrap_or_default();
        let listen = self.applied_to(&saved);
        if listen.is_set() && std::env::var("OGEL_AUTH").is_ok_and(|method| method.trim() == "trust") {
            bail!(
                "cannot use OGEL_AUTH=trust in a cluster that serves other machines, or was restored from one; hint: \
                 run `unset OGEL_AUTH`, or add --listen none"
            );
        }
        let Some(address) = &listen.address else { return Ok(()) };
        ensure!(
            address.port != main_port,
            "cannot listen on {address}: the branch main uses that port; hint: choose another port for --listen, or \
             move main with --port"
        );
        if listen.address == saved.address {
            return Ok(());
        }
        // The cluster's own proxy may still hold the port.
        let is_own = cluster.is_some_and(|cluster| Some(cluster.proxy_port()) == address.port);
        let probe = if is_own { format!("{}:0", address.host) } else { address.to_string() };
        ogel_service::listen::bind(&probe).await.context("invalid value for --listen").map(drop)
    }
}

/// The saved settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    address: Option<Address>,
    public_name: Option<Address>,
    /// The cluster was restored from one that served other machines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    inherits_protection: bool,
}

impl Listen {
    /// Whether passwords, tokens and the console's login are enabled.
    pub fn is_set(&self) -> bool {
        !self.is_unset()
    }

    /// Whether other machines reach the proxy, directly or through a tunnel.
    pub fn has_address(&self) -> bool {
        self.address.is_some() || self.public_name.is_some()
    }

    /// The same protections, on loopback only.
    pub(super) fn without_addresses(&self) -> Self {
        Self { inherits_protection: self.is_set(), ..Self::default() }
    }

    pub(super) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    /// The port of `--listen`.
    pub(super) fn port(&self) -> Option<u16> {
        self.address.as_ref()?.port
    }
}

impl Cluster {
    /// The proxy's SQL port.
    pub fn proxy_port(&self) -> u16 {
        self.listen.port().unwrap_or(self.platform.proxy_sql_port)
    }

    /// The address on which the proxy listens.
    pub fn proxy_listen_address(&self) -> String {
        let host = self.listen.address.as_ref().map_or(LOOPBACK, |address| &address.host);
        format!("{host}:{}", self.proxy_port())
    }

    /// The address of the proxy in connection strings.
    pub fn proxy_public_address(&self) -> String {
        if let Some(Address { host, port }) = &self.listen.public_name {
            return format!("{host}:{}", port.unwrap_or(self.proxy_port()));
        }
        match fs::read_to_string("/proc/sys/kernel/hostname") {
            Ok(name) if self.listen.address.as_ref().is_some_and(Address::is_wildcard) => {
                format!("{}:{}", name.trim(), self.proxy_port())
            }
            _ => self.proxy_listen_address(),
        }
    }

    /// Where this machine reaches a proxy that serves other machines. The public name may not resolve here.
    pub fn proxy_from_here(&self) -> Option<Sql> {
        let address = self.listen.address.as_ref().filter(|address| !address.is_wildcard());
        let host = address.map_or(LOOPBACK, |address| address.host.trim_matches(['[', ']'])).to_owned();
        self.listen.is_set().then(|| Sql { host, port: self.proxy_port(), is_far: false })
    }
}
