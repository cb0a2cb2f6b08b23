//! What all connections of a proxy share.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    num::NonZeroU32,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ogel_api::proxy::{self, Login, Target};
use ogel_pgwire::{ServerMessage, scram::Verifier, sqlstate};
use ogel_service::{auth::TokenSource, metrics::registry::Registry};
use tokio::time::sleep;

use crate::{
    activity::{Activity, Released},
    admission::{self, Counts, Place},
    cancel::Cancels,
    certificate::Certificates,
    clients::Clients,
    closing::Closing,
    config::Config,
    directory::{Directory, Missing},
    http_sql::Budget,
    listeners::Feeds,
    login::random,
    metrics::Metrics,
    notices::not_now,
    pauses::Pauses,
    pool::Pools,
    states::States,
    target,
    waits::Waits,
};

/// How often the control plane is told which databases are used.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const WAITING_INTERVAL: Duration = Duration::from_secs(1);
/// One project's share of this holds four HTTP responses of the maximum size.
const RESPONSE_MEMORY_BYTES: usize = 1 << 30;
/// Why the database's name is not enough where several branches have it.
pub const AMBIGUOUS: &str = "Branches of a project can have the same roles and passwords.";
const ALL_THE_SAME: &str = "If the client is meant for the default branch and cannot specify an endpoint, run `ogel project set \
     PROJECT --bare-names default`. Every connection without an endpoint then reaches the default branch.";

pub struct Proxy {
    /// What the control plane knows of databases and roles.
    pub directory: Directory,
    pub cancels: Cancels,
    pub metrics: Metrics,
    /// Which databases are used.
    pub activity: Activity,
    pub released: Released,
    pub waits: Waits,
    /// Which computes are awake.
    pub states: States,
    pub pauses: Pauses,
    pub closing: Closing,
    /// Notifications for clients that have no server.
    pub feeds: Feeds,
    pub seen: Clients,
    key: TokenSource,
    /// Servers that clients share.
    pub pools: Pools,
    pub request_memory: Budget,
    pub response_memory: Budget,
    /// Up to where clients have written.
    pub branches: crate::own_writes::Branches,
    pub certificates: Certificates,
    /// Connections that are not logged in, by address.
    pub strangers: Counts<IpAddr>,
    /// Clients, by project.
    clients: Counts<String>,
    /// Connections begin with a load balancer's header.
    pub proxy_protocol: bool,
    /// Clients of other machines may do without TLS, too.
    pub allow_plaintext: bool,
    /// Makes up what is asked of roles that there are not.
    secret: Vec<u8>,
}

impl Proxy {
    pub fn new(config: &Config, registry: &mut Registry) -> anyhow::Result<Self> {
        let certificates = config.certificates()?;
        let key = config.key()?;
        // The secret is the key, so that a role that does not exist keeps its salt after a restart and at another proxy
        // with this key, as real roles do.
        let secret = key.current()?.map_or_else(|| random::<32>().to_vec(), String::into_bytes);
        Ok(Self {
            directory: Directory::new(&key, &config.control_plane)?,
            certificates,
            cancels: Cancels::default(),
            metrics: Metrics::new(registry),
            activity: Activity::default(),
            released: Released::default(),
            waits: Waits::default(),
            states: States::default(),
            pauses: Pauses::default(),
            closing: Closing::default(),
            feeds: Feeds::default(),
            seen: Clients::default(),
            key,
            pools: Pools::new(config.pool_size.map(usize::from), Duration::from_secs(config.pool_wait_s)),
            request_memory: Budget::new((config.request_memory_mb as usize) << 20),
            response_memory: Budget::new(RESPONSE_MEMORY_BYTES),
            branches: crate::own_writes::Branches::default(),
            strangers: Counts::default(),
            clients: Counts::default(),
            proxy_protocol: config.proxy_protocol,
            allow_plaintext: config.allows_plaintext(),
            secret,
        })
    }

    /// Finds the database that a client of this address means, by the name of the server and its start-up parameters,
    /// and the client's role. What PostgreSQL would not understand is taken out of the parameters.
    pub async fn find(
        &self,
        server_name: Option<&str>,
        parameters: &mut BTreeMap<String, String>,
        address: IpAddr,
    ) -> Result<(Target, String), ServerMessage> {
        let refuse = |message: String| ServerMessage::fatal(sqlstate::INVALID_AUTHORIZATION, message);
        let endpoint = target::find(server_name, parameters).map_err(|error| refuse(error.to_string()))?;
        let Some(role) = parameters.get("user").filter(|user| !user.is_empty()).cloned() else {
            return Err(refuse("no PostgreSQL user name specified in startup packet".into()));
        };
        let database = parameters.get("database").filter(|name| !name.is_empty()).unwrap_or(&role).clone();
        let found = self.directory.find(Login { endpoint, database, role: role.clone() }).await;
        let target = found.map_err(|error| match error {
            Missing::Refused(reason) => refuse(reason),
            Missing::Ambiguous(reason) => refuse(reason).with_detail(AMBIGUOUS).with_hint(ALL_THE_SAME),
            Missing::NotNow(reason) => not_now(reason),
        })?;
        if !admission::is_allowed(&target, address) {
            return Err(refuse(format!("the project does not allow connections from {address}")));
        }
        Ok((target, role))
    }

    /// The key that this proxy shows to the control plane.
    pub fn key(&self) -> std::io::Result<Option<String>> {
        self.key.current()
    }

    /// What a password of this role is checked against. For a role that there is not, it is made up: the question to
    /// the client, and the time that the check takes, tell nobody which ones there are.
    pub fn verifier(&self, target: &Target, role: &str) -> Verifier {
        let known = target.verifier.as_ref().and_then(|verifier| verifier.parse().ok());
        let rounds = target.rounds.and_then(NonZeroU32::new);
        let nobody = || Verifier::of_nobody(&self.secret, &format!("{} {role}", target.project), rounds);
        known.unwrap_or_else(nobody)
    }

    /// A place among the clients of a project.
    pub fn place(&self, target: &Target) -> Result<Place<String>, ServerMessage> {
        let most = target.clients.unwrap_or(u32::MAX);
        self.clients.take(target.project.clone(), most).ok_or_else(|| {
            let text = format!("the project has reached its limit of {most} clients");
            ServerMessage::fatal(sqlstate::TOO_MANY_CONNECTIONS, text)
        })
    }

    /// Tells the control plane which databases are used, and hears which are paused, for ever.
    pub async fn report(&self) {
        let life = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        let pauses = self.pauses.follow(&self.directory, &self.pools, life);
        tokio::join!(self.report_uses(life), self.report_released(life), self.report_waiting(life), pauses);
    }

    /// Short waits are normal when clients share connections, and are left out.
    async fn report_waiting(&self, life: u64) {
        let mut was_empty = true;
        loop {
            sleep(WAITING_INTERVAL).await;
            let waiting = self.pools.waiting_for(WAITING_INTERVAL);
            if !(std::mem::replace(&mut was_empty, waiting.is_empty()) && was_empty) {
                let report = proxy::Activity { life, waiting_clients: Some(waiting), ..proxy::Activity::default() };
                self.directory.report(&report).await;
            }
        }
    }

    /// A control plane that does not hear of it finds out at its next look.
    async fn report_released(&self, life: u64) {
        loop {
            let released = self.released.take().await;
            self.directory.report(&proxy::Activity { life, released, ..proxy::Activity::default() }).await;
        }
    }

    async fn report_uses(&self, life: u64) {
        loop {
            sleep(REPORT_INTERVAL).await;
            let (uses, sent_bytes, waits) = (self.activity.take(), self.activity.sent(), self.waits.take());
            // Without servers there is nothing to let go of, and an idle installation has nothing to say.
            if uses.is_empty() && sent_bytes.is_empty() && waits.is_empty() && self.pools.count().0 == 0 {
                continue;
            }
            let report = proxy::Activity { uses, life, sent_bytes, waits, ..proxy::Activity::default() };
            let Some(sleepy) = self.directory.report(&report).await else { continue };
            self.activity.note_told(&report.sent_bytes);
            for endpoint in sleepy {
                self.pools.of(&endpoint).let_go();
            }
        }
    }
}
