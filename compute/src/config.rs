//! What the person who starts a compute can say.

use std::{collections::BTreeMap, os::fd::RawFd, path::PathBuf, str::FromStr, time::Duration};

use anyhow::{Context, bail, ensure};
use clap::Parser;
use ogel_api::{postgres::PgMajor, proxy::TicketSecret};
use ogel_ids::{NodeId, TenantId, TimelineId};
use ogel_pgwire::{Address, Endpoint};
use ogel_service::{
    auth::{AuthArgs, Password, PasswordArgs, TokenSource, Verifier},
    config::ServiceArgs,
};

pub use crate::postgres::listen::{Auth, SqlListen};
use crate::{
    exit_code, follow,
    limits::{LimitArgs, Limits},
    pageserver::Pageserver,
    postgres::{settings, stored_settings::StoredSettings},
};

/// Variable in which a host gives a compute what the proxies know, too. Without a flag, because others see those.
pub const TICKET_SECRET: &str = "OGEL_TICKET_SECRET";

/// A variable that the host sets if it deletes the data directory after the stop, so that no restart waits for that.
pub const HOST_DELETES_DIRECTORY: &str = "OGEL_HOST_DELETES_DIRECTORY";

/// Runs PostgreSQL for one branch until it is stopped, fenced off by a newer compute of the branch, or fails.
#[derive(Debug, Clone, Parser)]
#[command(name = "compute run", version, after_help = exit_code::HELP)]
pub struct Args {
    /// Working directory of this compute. It contains the PostgreSQL log, but no durable data
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Tenant that the branch belongs to: 32 hexadecimal digits
    #[arg(long, env = "OGEL_TENANT", value_name = "ID")]
    pub tenant: TenantId,
    /// Timeline of the branch: 32 hexadecimal digits
    #[arg(long, env = "OGEL_TIMELINE", value_name = "ID")]
    pub timeline: TimelineId,
    /// Safekeepers of the branch, by node id: 1=host:5454,2=host:5454,3=host:5454
    #[arg(long, env = "OGEL_SAFEKEEPERS", value_name = "ID=HOST:PORT,…", value_delimiter = ',', required = true)]
    pub safekeepers: Vec<SafekeeperAddress>,
    /// Address of the pageserver's page service
    #[arg(long, env = "OGEL_PAGESERVER", value_name = "HOST:PORT")]
    pub pageserver: String,
    /// File with a HOST:PORT that overrides --pageserver. It is read at startup if it exists, and on each POST
    /// /v1/pageserver
    #[arg(long, env = "OGEL_PAGESERVER_FILE", value_name = "FILE")]
    pub pageserver_file: Option<PathBuf>,
    /// Run as a read replica that replays the primary's WAL. A replica does not fence the primary, and a branch can
    /// have many
    #[arg(long, env = "OGEL_FOLLOW")]
    pub follow: bool,
    /// Replication lag above which a replica terminates its sessions and restarts; it retains this much WAL on disk and
    /// history on the pageserver
    #[arg(long, env = "OGEL_MAX_LAG_MB", value_name = "MB", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..))]
    pub max_lag_mb: u32,
    /// With hot_standby_feedback=on, how long the primary retains dead rows after the last feedback from this replica
    #[arg(long, env = "OGEL_FEEDBACK_HOLD_S", value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=60))]
    pub feedback_hold_s: u64,
    /// Installation directory of the patched PostgreSQL for the branch's major version (contains bin/postgres)
    #[arg(long, env = "OGEL_PG_PREFIX", value_name = "DIR")]
    pub pg_prefix: PathBuf,
    /// Directory that holds the extension ogel.so [default: PostgreSQL's own library directory]
    #[arg(long, env = "OGEL_EXT_DIR", value_name = "DIR")]
    pub ext_dir: Option<PathBuf>,
    /// Listen addresses for SQL clients; all must use the same port
    #[arg(
        long,
        env = "OGEL_SQL_LISTEN",
        value_name = "ADDR:PORT,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:55432,[::1]:55432"
    )]
    pub sql_listen: Vec<String>,
    /// Inherited file descriptor of a socket that listens on OGEL_SQL_LISTEN (--sql-listen). Connections queue on it
    /// while PostgreSQL starts, stops or is replaced
    #[arg(long, env = "OGEL_LISTEN_FD", value_name = "NUMBER")]
    pub listen_fd: Option<RawFd>,
    /// Listen address of the HTTP API for status, metrics and shutdown [default: disabled]. Without keys, remote
    /// clients can read only health and metrics
    #[arg(long, env = "OGEL_HTTP_LISTEN", value_name = "ADDR:PORT")]
    pub http_listen: Option<String>,
    /// User name or id that PostgreSQL runs as when the compute is started by root
    #[arg(long, env = "OGEL_RUN_USER", value_name = "NAME", default_value = "ogel")]
    pub run_user: String,
    /// Authentication method for TCP connections [default: trust if listening only on loopback, otherwise
    /// scram-sha-256]
    #[arg(long, env = "OGEL_AUTH", value_name = "METHOD")]
    pub auth: Option<Auth>,
    /// The superuser's password.
    #[command(flatten)]
    pub password: PasswordArgs,
    /// PostgreSQL setting, may be repeated: --pg-setting shared_buffers=1GB (settings that data safety depends on are
    /// rejected)
    #[arg(long = "pg-setting", env = "OGEL_PG_SETTING", value_name = "NAME=VALUE", value_delimiter = ';')]
    pub pg_settings: Vec<String>,
    /// Set by a host: a setting from the catalog, which is ignored and reported if it prevents the start
    #[arg(long = "stored-setting", hide = true, allow_hyphen_values = true)]
    pub stored_settings: Vec<String>,
    /// Set by a host: size the file cache by the compute's tier
    #[arg(long, hide = true)]
    pub tier_cache: bool,
    /// Set by a host: where the file cache is kept while the compute is suspended
    #[arg(long, hide = true)]
    pub kept_cache_dir: Option<PathBuf>,
    /// Set by a host: record the activity history, and save its last minutes in this directory
    #[arg(long, hide = true)]
    pub activity_dir: Option<PathBuf>,
    /// What it may take of this machine.
    #[command(flatten)]
    pub limits: LimitArgs,
    /// Who is served over HTTP, and what is shown to safekeepers and pageserver.
    #[command(flatten)]
    pub access: AuthArgs,
    /// Force PostgreSQL to stop when a shutdown makes no progress for this many seconds, for example without a
    /// safekeeper quorum or with a stuck session
    #[arg(long, env = "OGEL_STOP_TIMEOUT", value_name = "SECONDS", default_value_t = 10)]
    pub stop_timeout: u64,
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// One acceptor and where it listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SafekeeperAddress {
    /// Its configured number.
    pub node_id: NodeId,
    /// `host:port` of its wire protocol.
    pub address: String,
}

impl FromStr for SafekeeperAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let hint = || format!("{text:?} is not ID=HOST:PORT, such as 1=safekeeper-1:5454");
        let (id, address) = text.trim().split_once('=').ok_or_else(hint)?;
        let node_id: NodeId = id.parse().map_err(|_| hint())?;
        if node_id.0 == 0 {
            return Err(format!("node id 0 in {text:?}: safekeepers are numbered from 1"));
        }
        check_host_port(address).map_err(|_| hint())?;
        Ok(Self { node_id, address: address.to_owned() })
    }
}

/// Settings that have been checked.
#[derive(Debug, Clone)]
pub struct Config {
    pub data_dir: PathBuf,
    pub tenant: TenantId,
    pub timeline: TimelineId,
    /// Distinct node ids, in rising order.
    pub safekeepers: Vec<SafekeeperAddress>,
    pub pageserver: Pageserver,
    pub follows: bool,
    pub has_tier_cache: bool,
    pub kept_cache_dir: Option<PathBuf>,
    pub activity_dir: Option<PathBuf>,
    max_lag_mb: u32,
    /// Of a replica with `hot_standby_feedback`: for how long each of its words holds. Set by
    /// [`Config::add_stored_settings`].
    pub feedback_hold: Option<Duration>,
    feedback_hold_s: u64,
    pub pg_prefix: PathBuf,
    /// Of the PostgreSQL below `pg_prefix`, once `preflight::check_binaries` has asked it.
    pub pg_version: PgMajor,
    pub ext_dir: Option<PathBuf>,
    pub sql_listen: SqlListen,
    pub listen_fd: Option<RawFd>,
    pub http_listen: Option<String>,
    pub run_user: String,
    pub auth: Auth,
    pub password: Option<Password>,
    pub pg_settings: BTreeMap<String, String>,
    pub token: TokenSource,
    pub ticket_secret: Option<TicketSecret>,
    /// Whose tokens are good for HTTP.
    pub verifier: Verifier,
    pub allow_unauthenticated: bool,
    pub stop_timeout: Duration,
    pub limits: Limits,
}

impl Config {
    /// How far a replica may be behind: its WAL must leave room on its disk.
    pub fn max_lag_bytes(&self) -> u64 {
        (u64::from(self.max_lag_mb) << 20).min(self.limits.disk_bytes.map_or(u64::MAX, |bytes| bytes / 2))
    }

    /// Adds the stored settings that `pg_settings` does not override. `pg_version` must be known.
    pub fn add_stored_settings(&mut self, texts: &[String]) -> anyhow::Result<StoredSettings> {
        let stored = StoredSettings::new(texts, &self.pg_settings, self.pg_version, self.follows);
        self.pg_settings.extend(stored.effective());
        let gives_feedback = self.follows && follow::settings::gives_feedback(&self.pg_settings)?;
        self.feedback_hold = gives_feedback.then(|| Duration::from_secs(self.feedback_hold_s));
        Ok(stored)
    }

    /// Refuses a branch of another major version than that of this compute's PostgreSQL.
    pub fn check_branch_version(&self, branch: PgMajor) -> anyhow::Result<()> {
        ensure!(
            branch == self.pg_version,
            "{BRANCH_IS_OF}{branch}, but {} is PostgreSQL {}, so the compute was not started: set OGEL_PG_PREFIX \
             (--pg-prefix) to a PostgreSQL {branch} installation, and OGEL_EXT_DIR (--ext-dir) to its extension",
            self.pg_prefix.display(),
            self.pg_version
        );
        Ok(())
    }

    /// A storage node, with the token that is shown to it.
    pub fn endpoint(&self, address: &str) -> Endpoint {
        endpoint(address, &self.token)
    }
}

/// A storage node, with the token that is shown to it.
pub fn endpoint(address: &str, token: &TokenSource) -> Endpoint {
    let token = token.clone();
    Endpoint::new(Address::Tcp(address.to_owned()), move || token.current())
}

impl TryFrom<Args> for Config {
    type Error = anyhow::Error;

    fn try_from(args: Args) -> anyhow::Result<Self> {
        let mut safekeepers = args.safekeepers;
        safekeepers.sort_by_key(|safekeeper| safekeeper.node_id);
        if let Some(pair) = safekeepers.windows(2).find(|pair| pair[0].node_id == pair[1].node_id) {
            bail!("OGEL_SAFEKEEPERS (--safekeepers) lists node {} twice: list each safekeeper once", pair[0].node_id);
        }
        if let Some(pair) = all_pairs(&safekeepers).find(|(a, b)| a.address == b.address) {
            bail!(
                "OGEL_SAFEKEEPERS (--safekeepers): nodes {} and {} have the same address: each must be a separate \
                 process with its own disk",
                pair.0.node_id,
                pair.1.node_id
            );
        }
        check_host_port(&args.pageserver)
            .with_context(|| format!("OGEL_PAGESERVER (--pageserver) {:?}", args.pageserver))?;
        let sql_listen = SqlListen::resolve(&args.sql_listen)?;
        let auth = args.auth.unwrap_or(if sql_listen.is_loopback() { Auth::Trust } else { Auth::Scram });
        let pg_settings = settings::parse_user_settings(&args.pg_settings).context("OGEL_PG_SETTING (--pg-setting)")?;
        if args.follow {
            follow::settings::check(&pg_settings).context("OGEL_PG_SETTING (--pg-setting)")?;
        }
        Ok(Self {
            data_dir: std::path::absolute(&args.data_dir).context("OGEL_DATA_DIR (--data-dir)")?,
            tenant: args.tenant,
            timeline: args.timeline,
            safekeepers,
            pageserver: Pageserver::new(&args.pageserver, args.pageserver_file),
            follows: args.follow,
            has_tier_cache: args.tier_cache,
            kept_cache_dir: args.kept_cache_dir,
            activity_dir: args.activity_dir,
            max_lag_mb: args.max_lag_mb,
            feedback_hold: None,
            feedback_hold_s: args.feedback_hold_s,
            pg_prefix: std::path::absolute(&args.pg_prefix).context("OGEL_PG_PREFIX (--pg-prefix)")?,
            pg_version: PgMajor::default(),
            ext_dir: args.ext_dir.map(std::path::absolute).transpose().context("OGEL_EXT_DIR (--ext-dir)")?,
            sql_listen,
            listen_fd: args.listen_fd,
            http_listen: args.http_listen,
            run_user: args.run_user,
            auth,
            password: args.password.find()?,
            pg_settings,
            token: args.access.token.checked_source()?,
            ticket_secret: std::env::var(TICKET_SECRET).ok().map(TicketSecret),
            verifier: args.access.verifier()?,
            allow_unauthenticated: args.access.allow_unauthenticated,
            stop_timeout: Duration::from_secs(args.stop_timeout),
            limits: args.limits.into(),
        })
    }
}

fn all_pairs<T>(items: &[T]) -> impl Iterator<Item = (&T, &T)> {
    items.iter().enumerate().flat_map(|(i, a)| items[i + 1..].iter().map(move |b| (a, b)))
}

pub(crate) fn check_host_port(text: &str) -> anyhow::Result<()> {
    let (host, port) = text.rsplit_once(':').context("a HOST:PORT is expected")?;
    let bare_ipv6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    ensure!(!host.is_empty() && !bare_ipv6, "a HOST:PORT is expected (an IPv6 address in square brackets)");
    ensure!(port.parse::<u16>().is_ok_and(|port| port != 0), "{port:?} is not a port");
    Ok(())
}

const BRANCH_IS_OF: &str = "the branch is of PostgreSQL ";

/// The version of the branch, if a compute has ended with the refusal of [`Config::check_branch_version`].
pub fn branch_version_in(refusal: &str) -> Option<PgMajor> {
    refusal.split_once(BRANCH_IS_OF)?.1.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(extra: &[&str]) -> anyhow::Result<Config> {
        let id = "0123456789abcdef0123456789abcdef";
        let base = [
            "compute run",
            "--data-dir=/d",
            "--pageserver=ps:6400",
            "--pg-prefix=/pg",
            "--tenant",
            id,
            "--timeline",
            id,
        ];
        Args::try_parse_from(base.iter().chain(extra))?.try_into()
    }

    #[test]
    fn defaults_listen_on_loopback_and_trust_it() {
        let config = parse(&["--safekeepers", "2=b:5454,1=a:5454,3=[::1]:5454"]).expect("good settings");
        assert_eq!(config.safekeepers.iter().map(|s| s.node_id.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!((config.sql_listen.port, config.auth), (55432, Auth::Trust));
    }

    #[test]
    fn an_open_port_asks_for_a_password() {
        let config = parse(&["--safekeepers=1=a:1", "--sql-listen=0.0.0.0:5432"]).expect("good settings");
        assert_eq!(config.auth, Auth::Scram);
    }

    #[test]
    fn a_vote_cannot_be_counted_twice() {
        for doubled in ["1=a:1,1=b:1", "1=a:1,2=a:1"] {
            assert!(parse(&["--safekeepers", doubled]).is_err(), "{doubled}");
        }
    }

    #[test]
    fn unusable_addresses_are_refused() {
        for bad in ["a:5454", "0=a:1", "1=a", "1=:5", "1=a:0", "1=a:99999", "1=::1:5"] {
            assert!(parse(&["--safekeepers", bad]).is_err(), "{bad}");
        }
        assert!(parse(&["--safekeepers=1=a:1", "--sql-listen=127.0.0.1:1,127.0.0.1:2"]).is_err());
        assert!(parse(&["--safekeepers=1=a:1", "--pg-setting=fsync=on"]).is_err());
    }
}
