//! What the person who starts a control plane can say.

use std::{collections::BTreeMap, path::PathBuf, str::FromStr};

use anyhow::{Context, ensure};
use clap::{Args, Parser, builder::BoolishValueParser, value_parser};
use jiff::{SignedDuration, tz::TimeZone};
use ogel_api::{client::http::Http, postgres::PgMajor, v2::KeyScope};
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::RemoteArgs;
use ogel_service::{
    RunAsArgs,
    auth::{API_KEY_PREFIX, Password, PasswordArgs, SigningKey, TokenArgs},
    config::ServiceArgs,
    listen::is_loopback,
};

use crate::{
    hosts::railway::{Railway, RailwayArgs},
    usage::prices::PriceList,
};

/// A variable and no flag, because others see a process's flags.
const API_KEYS: &str = "OGEL_API_KEYS";

/// The OgelBase control plane: manages projects, branches, roles and databases, and schedules their computes.
#[derive(Debug, Clone, Parser)]
#[command(name = "control-plane", version)]
pub struct Config {
    /// Directory that contains the catalog
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Listen address of the API; requests require an API key
    #[arg(long, env = "OGEL_HTTP_LISTEN", value_name = "ADDR:PORT", default_value = "127.0.0.1:8080")]
    pub http_listen: String,
    /// HTTP addresses of the pageservers, separated by commas. A host name expands to all its IP addresses
    #[arg(long = "pageserver", env = "OGEL_PAGESERVER_HTTP", value_name = "HOST:PORT,…")]
    #[arg(value_delimiter = ',', required = true, value_parser = host_and_port)]
    pub pageservers: Vec<String>,
    /// The safekeepers' HTTP addresses, separated by commas
    #[arg(long, env = "OGEL_SAFEKEEPERS_HTTP", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub safekeepers: Vec<String>,
    /// HTTP addresses of compute hosts (`compute host`), separated by commas. Hosts can also register themselves
    #[arg(long = "host", env = "OGEL_HOST_HTTP", value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Domain for endpoint host names, such as db.example.com; connection strings then use ENDPOINT.DOMAIN [default:
    /// connection strings use the computes' addresses]
    #[arg(long, env = "OGEL_DOMAIN", value_name = "NAME")]
    pub domain: Option<String>,
    /// Client-facing address of the proxy. It is used in connection strings, and enables the suspension of idle
    /// computes [default: clients connect directly to computes]
    #[arg(long, env = "OGEL_PROXY", value_name = "HOST:PORT", value_parser = host_and_port)]
    pub proxy: Option<String>,
    /// HTTP addresses of the proxies, separated by commas, so that `ogel status` and `ogel doctor` include them
    #[arg(long, env = "OGEL_PROXY_HTTP", value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = host_and_port)]
    pub proxy_http: Vec<String>,
    /// HTTP address of the backup service, so that `ogel doctor` can check the backups
    #[arg(long, env = "OGEL_BACKUP_HTTP", value_name = "HOST:PORT", value_parser = host_and_port)]
    pub backup_http: Option<String>,
    /// Address on which the container platform publishes the proxy. Unless it is a loopback address, the example
    /// password is refused
    #[arg(long, env = "OGEL_PUBLISHED_ON", value_name = "ADDR")]
    pub published_on: Option<String>,
    /// Directory of the initial API keys: api.key (full access), host.key and proxy.key. Missing keys are created
    /// [default: the data directory]. If the services share no files, set OGEL_API_KEYS=hosts=KEY,proxies=KEY instead
    #[arg(long, env = "OGEL_KEYS_DIR", value_name = "DIR")]
    pub keys_dir: Option<PathBuf>,
    /// Default PostgreSQL major version for new projects, including the project of --main
    #[arg(long, env = "OGEL_PG_VERSION", value_name = "MAJOR", default_value_t)]
    pub pg_version: PgMajor,
    /// The project that is created at the first start.
    #[command(flatten)]
    pub main: MainArgs,
    /// Directory of the local cluster, when `ogel up` starts this process. The first --host runs the computes of its
    /// project `main`
    #[arg(long, value_name = "DIR", requires_all = ["local_tenant", "hosts"])]
    pub local_cluster: Option<PathBuf>,
    /// Tenant ID of the local project
    #[arg(long, value_name = "ID", requires = "local_cluster")]
    pub local_tenant: Option<TenantId>,
    /// Suspend branches of the local project, except main, after this idle time [default: never]
    #[arg(long, value_name = "SECONDS", requires = "local_cluster")]
    pub local_sleep_after: Option<u64>,
    /// Ports of the local cluster's services, which are never assigned to a branch
    #[arg(long, value_name = "PORT,…", value_delimiter = ',', requires = "local_cluster")]
    pub local_reserved_ports: Vec<u16>,
    /// Run as part of a follower cluster (`ogel up --follow`): refuse changes, and start only replicas
    #[arg(long, env = "OGEL_FOLLOWS_COPIES", hide = true)]
    pub follows_copies: bool,
    /// Keep a safekeeper with an empty disk out of the quorum until an operator makes it rejoin
    #[arg(long, env = "OGEL_MANUAL_REJOIN", value_parser = BoolishValueParser::new())]
    pub manual_rejoin: bool,
    /// Allow all users of this machine to use the console without logging in. Requires a loopback address in
    /// --http-listen
    #[arg(long, env = "OGEL_CONSOLE_OPEN", value_parser = BoolishValueParser::new())]
    pub console_open: bool,
    /// Serve the console's files from this directory, for development [default: the files embedded in the binary]
    #[arg(long, env = "OGEL_CONSOLE_DIR", value_name = "DIR")]
    pub console_dir: Option<PathBuf>,
    /// Seconds after which an idle console SQL session without an open transaction disconnects from its database
    #[arg(long, env = "OGEL_CONSOLE_IDLE_S", value_name = "SECONDS", default_value_t = 60)]
    pub console_idle_s: u32,
    /// Networks from which databases may be imported, such as 10.0.0.0/8 [default: any address]
    #[arg(long, env = "OGEL_IMPORT_NETWORKS", value_name = "CIDR,…", value_delimiter = ',')]
    pub import_networks: Vec<ipnet::IpNet>,
    /// TOML file of usage prices, in the format of control-plane/core/src/usage/prices.toml [default: the built-in
    /// prices]
    #[arg(long = "prices", env = "OGEL_PRICES_FILE", value_name = "FILE")]
    pub prices_file: Option<PathBuf>,
    /// Seconds between automatic restore tests, such as 2592000 for monthly tests. Each test restores one project at
    /// its oldest retained point in time on a temporary compute, and reads all its data. Projects are tested in turn
    /// [default: 0, never]
    #[arg(long, env = "OGEL_DRILL_EVERY_S", value_name = "SECONDS", default_value_t = 0, hide_default_value = true)]
    pub drill_every_s: u32,
    /// Seconds for which a deleted project, branch or snapshot can be undeleted (at most one day for an expired
    /// branch); 0 makes deletion permanent. A change does not affect earlier deletions
    #[arg(long, env = "OGEL_KEEP_DELETED_S", value_name = "SECONDS", default_value_t = 7 * 24 * 3600)]
    pub keep_deleted_s: u32,

    /// Seconds for which the audit log keeps an entry
    #[arg(long, env = "OGEL_AUDIT_RETENTION_S", value_name = "SECONDS", default_value_t = 90 * 24 * 3600)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub audit_retention_s: u32,
    /// Time zone for learning daily usage patterns, such as Europe/Berlin [default: the system time zone]
    #[arg(long, env = "OGEL_TIME_ZONE", value_name = "NAME")]
    pub time_zone: Option<String>,
    /// For tests: length of a minute, in seconds, for metering, budget idle timeouts and tier reviews
    #[arg(long, env = "OGEL_MINUTE_S", default_value_t = 60, hide = true, value_parser = value_parser!(u32).range(1..=60))]
    minute_s: u32,
    /// For tests: delay in milliseconds before each step of a move between pageservers
    #[arg(long, env = "OGEL_MOVE_DWELL_MS", default_value_t = 0, hide = true)]
    pub move_dwell_ms: u64,
    /// The platform that runs the compute hosts.
    #[command(flatten)]
    pub railway: RailwayArgs,
    /// Private key for signing the computes' storage tokens, as a file name or PEM text. Required if the storage nodes
    /// use authentication
    #[arg(long, env = "OGEL_AUTH_SIGNING_KEY", value_name = "FILE")]
    pub signing_key: Option<PathBuf>,
    /// File of the key that encrypts role passwords; created if missing. Keep a copy outside the data directory
    /// [default: passwords.key in the data directory]
    #[arg(long, env = "OGEL_PASSWORDS_KEY_FILE", value_name = "FILE")]
    pub passwords_key: Option<PathBuf>,
    /// Name under which the catalog is saved in the object store. It must be unique for each control plane, except that
    /// a standby shares it
    #[arg(long, env = "OGEL_CATALOG", value_name = "NAME", default_value = "main")]
    pub catalog: String,
    /// HTTP address of the other control plane of an active/standby pair. Both must use the same object store, catalog
    /// and keys, and specify each other. The standby takes over if the active one fails
    #[arg(long, env = "OGEL_STANDBY", value_name = "HOST:PORT", requires = "remote", conflicts_with = "local_cluster")]
    pub standby: Option<String>,
    /// Seconds after the active control plane's last heartbeat until the standby takes over; at least 8
    #[arg(long, env = "OGEL_TAKEOVER_S", value_name = "SECONDS", default_value_t = 10, value_parser = value_parser!(u32).range(8..))]
    pub takeover_s: u32,
    /// Object store for the catalog. Without one, the catalog exists only on the local disk.
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Token for the storage nodes and compute hosts.
    #[command(flatten)]
    pub token: TokenArgs,
    #[command(flatten)]
    pub service: ServiceArgs,
    #[command(flatten)]
    pub user: RunAsArgs,
}

fn host_and_port(text: &str) -> Result<String, String> {
    let address = text.trim();
    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() => {
            Ok(address.into())
        }
        _ => Err("each address must have the form HOST:PORT".into()),
    }
}

/// Settings of a database that needs no request to be made.
#[derive(Debug, Clone, Args)]
pub struct MainArgs {
    /// Tenant and timeline IDs (32 hexadecimal digits each) of the project `main`, which is created at the first start
    /// with the superuser postgres. Existing data of that timeline is kept
    #[arg(long = "main", env = "OGEL_MAIN", value_name = "TENANT/TIMELINE")]
    pub timeline: Option<MainTimeline>,
    /// Password of the superuser of the project `main`.
    #[command(flatten)]
    pub password: PasswordArgs,
    /// PostgreSQL parameters of the project `main`, separated by semicolons
    #[arg(long = "pg-setting", env = "OGEL_PG_SETTING", value_name = "NAME=VALUE", value_delimiter = ';')]
    pub pg_settings: Vec<String>,
    /// Idle seconds after which the project `main` is suspended; 0 means never. Applies only when the project is
    /// created; use the API to change it later
    #[arg(long = "main-sleeps-after", env = "OGEL_MAIN_SLEEPS_AFTER_S", value_name = "SECONDS", default_value_t = 0)]
    pub sleeps_after_s: u32,
}

/// The tenant and the timeline of the database that is there from the first start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MainTimeline(pub TenantId, pub TimelineId);

impl FromStr for MainTimeline {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.trim().split_once('/').and_then(|(a, b)| Some(Self(a.parse().ok()?, b.parse().ok()?)));
        parsed.ok_or_else(|| format!("{text:?} is not TENANT/TIMELINE, with 32 hexadecimal digits each"))
    }
}

impl MainArgs {
    /// The settings by name.
    pub fn settings(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let named = self.pg_settings.iter().filter(|setting| !setting.trim().is_empty()).map(|setting| {
            let (name, value) = setting
                .split_once('=')
                .with_context(|| format!("OGEL_PG_SETTING (--pg-setting): {setting:?} is not NAME=VALUE"))?;
            Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
        });
        named.collect()
    }
}

impl Config {
    /// Whether all that is named can be used.
    pub fn check(&self) -> anyhow::Result<()> {
        self.signing_key()?;
        self.given_keys()?;
        self.zone()?;
        self.prices()?;
        self.main.settings()?;
        self.check_console()?;
        Railway::new(&self.railway)?;
        self.main.password.find().map(drop)
    }

    /// Whether nobody but this machine's users reaches a console that asks nobody who they are.
    pub fn check_console(&self) -> anyhow::Result<()> {
        let host = self.http_listen.rsplit_once(':').map_or(self.http_listen.as_str(), |(host, _)| host);
        ensure!(
            !self.console_open || is_loopback(host),
            "OGEL_CONSOLE_OPEN (--console-open) disables the console login, but other machines can reach {}; hint: \
             unset it and log in with an API key, or listen on 127.0.0.1",
            self.http_listen
        );
        Ok(())
    }

    /// The length of `count` minutes for a job. Tests make minutes shorter.
    pub fn minutes(&self, count: i64) -> SignedDuration {
        SignedDuration::from_secs(count * i64::from(self.minute_s))
    }

    /// Reads the price list: the file that the settings name, or the default.
    pub fn prices(&self) -> anyhow::Result<PriceList> {
        PriceList::read(self.prices_file.as_deref()).context("OGEL_PRICES_FILE (--prices)")
    }

    /// The time zone by which habits are learnt.
    pub fn zone(&self) -> anyhow::Result<TimeZone> {
        match &self.time_zone {
            Some(name) => {
                TimeZone::get(name).with_context(|| format!("invalid value for OGEL_TIME_ZONE (--time-zone): {name:?}"))
            }
            None => Ok(TimeZone::system()),
        }
    }

    /// Where other machines reach the proxy, if they do.
    pub fn open_address(&self) -> Option<&str> {
        self.published_on.as_deref().filter(|address| !is_loopback(address))
    }

    /// The password for the superuser of the first database.
    pub fn password(&self) -> anyhow::Result<Option<Password>> {
        self.main.password.find()
    }

    /// API keys that were made elsewhere, for platforms whose services share no files:
    /// OGEL_API_KEYS=hosts=ogel_…,proxies=ogel_…
    pub fn given_keys(&self) -> anyhow::Result<Vec<(KeyScope, String)>> {
        let text = std::env::var(API_KEYS).unwrap_or_default();
        let keys = text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(|entry| {
            // Nothing of a key may stand in the message.
            let form = || {
                format!(
                    "invalid value for {API_KEYS}; hint: use SCOPE=KEY,… where SCOPE is hosts, proxies \
                 or all, and each key begins with {API_KEY_PREFIX}"
                )
            };
            let (scope, key) = entry.split_once('=').with_context(form)?;
            ensure!(key.starts_with(API_KEY_PREFIX), form());
            Ok((serde_json::from_value(scope.into()).with_context(form)?, key.to_owned()))
        });
        keys.collect()
    }

    /// The file with the key that decrypts the roles' passwords.
    pub fn passwords_key_file(&self) -> PathBuf {
        self.passwords_key.clone().unwrap_or_else(|| self.data_dir.join("passwords.key"))
    }

    /// Requests to storage and host.
    pub fn http(&self) -> anyhow::Result<Http> {
        Http::new(&self.token.checked_source()?)
    }

    /// The signing key, if it is given as text. It then survives the loss of the control plane's disk.
    pub fn signing_key_text(&self) -> Option<&str> {
        self.signing_key.as_ref()?.to_str().filter(|text| text.contains("-----BEGIN"))
    }

    /// What signs the computes' tokens.
    pub fn signing_key(&self) -> anyhow::Result<Option<SigningKey>> {
        let load = |path: &PathBuf| SigningKey::load(path).context("OGEL_AUTH_SIGNING_KEY (--signing-key)");
        self.signing_key.as_ref().map(load).transpose()
    }
}
