//! Notifications: manages the destinations, and delivers the messages that [`ogel_health::notify`] composes.
//!
//! | Module | Purpose |
//! |---|---|
//! | `target` | Validates and holds the secrets of a destination |
//! | `http`, `smtp` | Send one message |
//! | [`delivery`] | The job that sends the due messages |
//!
//! Delivery uses only memory, so it continues while the object store or the catalog is unavailable.

pub mod delivery;
mod http;
mod smtp;
mod target;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control_plane_catalog::{
    Store, find,
    notifications::{self, StoredDestination},
    problem::Problem,
    secrets::Vault,
};
use control_plane_core::config::Config;
use jiff::Timestamp;
use ogel_api::notifications::{AddedDestination, Destination, DestinationTest, DestinationType, NewDestination};
use ogel_health::{
    findings::{Finding, NotificationFacts},
    notify::{Attempt, Delivery, Notifier, Pace, Recipients, Subscriber, event::Message, format, outcome::Outcome},
};
use parking_lot::Mutex;

use self::target::Target;

/// For the cluster, and for each project.
const MAX_DESTINATIONS: u32 = 20;
/// For the whole dialogue with an SMTP server.
const SMTP_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The same for a test message, whose result a client waits for.
const SMTP_TEST_TIMEOUT: Duration = Duration::from_secs(50);
const UNREADABLE: &str = "its URL was encrypted with another passwords.key; hint: copy the original passwords.key and \
    restart the control plane, or remove the destination and add it again";

pub struct Notifications {
    config: Arc<Config>,
    store: Store,
    vault: Arc<Vault>,
    /// Held during a reload, so that an older list cannot replace a newer one. True once the state has been loaded.
    is_loaded: tokio::sync::Mutex<bool>,
    /// By ID, each with the name of its project.
    destinations: Mutex<BTreeMap<i64, (StoredDestination, Option<String>)>>,
    notifier: Mutex<Notifier>,
}

impl Notifications {
    pub fn new(config: &Arc<Config>, store: &Store, vault: &Arc<Vault>) -> Self {
        let (is_loaded, destinations, notifier) = Default::default();
        Self { config: config.clone(), store: store.clone(), vault: vault.clone(), is_loaded, destinations, notifier }
    }

    fn is_enabled(&self, stored: &StoredDestination) -> bool {
        stored.is_enabled && !self.config.follows_copies
    }

    /// Reads the destinations from the catalog. After an error, the previous ones remain in use.
    pub async fn reload(&self) -> Result<(), Problem> {
        let mut is_loaded = self.is_loaded.lock().await;
        if !*is_loaded {
            let saved = self.store.with_late_copy(notifications::state).await?;
            // Without its state, the notifier only repeats the open findings.
            let mut notifier: Notifier = saved.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
            notifier.pace = Pace(self.config.minutes(1));
            (*self.notifier.lock(), *is_loaded) = (notifier, true);
        }
        let all = self.store.with_late_copy(StoredDestination::with_projects).await?;
        let active = all.iter().filter(|(one, name)| self.is_enabled(one) && one.project.is_some() == name.is_some());
        let subscribers = active.map(|(one, _)| Subscriber {
            id: one.id,
            project: one.project.clone(),
            failures_only: one.failures_only,
            is_heartbeat: one.kind == DestinationType::Heartbeat,
        });
        let subscribers = subscribers.collect();
        *self.destinations.lock() = all.into_iter().map(|entry| (entry.0.id, entry)).collect();
        self.notifier.lock().set_subscribers(subscribers);
        Ok(())
    }

    fn described(&self) -> Vec<Destination> {
        let describe = |(stored, project_name): &(StoredDestination, Option<String>)| {
            let state = self.notifier.lock().state_of(stored.id);
            Destination {
                id: stored.id,
                name: stored.name.clone(),
                kind: stored.kind,
                project: stored.project.clone(),
                project_name: project_name.clone(),
                failures_only: stored.failures_only,
                enabled: self.is_enabled(stored),
                created_at: stored.created_at,
                delivered_at: state.delivered_at,
                error: state.error,
                waiting: state.waiting as u64,
            }
        };
        self.destinations.lock().values().map(describe).collect()
    }

    pub async fn list(&self) -> Result<Vec<Destination>, Problem> {
        self.reload().await?;
        Ok(self.described())
    }

    async fn find(&self, id: i64) -> Result<Destination, Problem> {
        let found = self.list().await?.into_iter().find(|one| one.id == id);
        found.ok_or_else(|| Problem::not_found("destination", &id.to_string()))
    }

    pub async fn add(&self, wanted: NewDestination) -> Result<AddedDestination, Problem> {
        let (kind, target) = Target::new(&wanted).map_err(Problem::bad_request)?;
        let stored = StoredDestination {
            id: 0,
            name: target::name(wanted.name.as_deref(), kind).map_err(Problem::bad_request)?,
            kind,
            project: wanted.project,
            failures_only: wanted.failures_only,
            is_enabled: true,
            created_at: Timestamp::now(),
            target: self.vault.close(&serde_json::to_string(&target).map_err(Problem::internal)?),
        };
        let id = self.store.with(move |tx| {
            stored.project.iter().try_for_each(|id| find::project(tx, id).map(drop))?;
            let count = "SELECT count(*) FROM destination WHERE project IS ?";
            if tx.query_row(count, [&stored.project], |row| row.get::<_, u32>(0))? >= MAX_DESTINATIONS {
                return Err(Problem::rule(format!(
                    "the cluster and each project can have at most {MAX_DESTINATIONS} destinations; hint: remove one"
                )));
            }
            stored.save(tx)?;
            Ok(tx.last_insert_rowid())
        });
        let destination = self.find(id.await?).await?;
        let signing_secret = if let Target::Webhook { secret, .. } = target { Some(secret) } else { None };
        Ok(AddedDestination { destination, signing_secret })
    }

    pub async fn remove(&self, id: i64) -> Result<Destination, Problem> {
        let found = self.find(id).await?;
        self.store.with(move |tx| Ok(tx.execute("DELETE FROM destination WHERE id = ?", [id])?)).await?;
        self.reload().await?;
        Ok(found)
    }

    pub async fn enable(&self, id: i64) -> Result<Destination, Problem> {
        self.find(id).await?;
        self.target(id).map_err(|error| Problem::rule(format!("cannot enable destination {id}: {error}")))?;
        let update = "UPDATE destination SET is_enabled = 1 WHERE id = ?";
        self.store.with(move |tx| Ok(tx.execute(update, [id])?)).await?;
        self.find(id).await
    }

    /// Sends a test message or a heartbeat once.
    pub async fn test(&self, id: i64) -> Result<DestinationTest, Problem> {
        let outcome = if self.find(id).await?.enabled {
            let delivery = Delivery::Message(Message::test(id, Timestamp::now()));
            let attempt = Attempt { destination: id, recipients: Recipients::AllExcept(Vec::new()), delivery };
            self.send(&attempt, SMTP_TEST_TIMEOUT).await
        } else {
            Err("it is disabled since the cluster was restored; hint: run `ogel notify enable`".into())
        };
        let reasons = match outcome {
            Ok(refused) => {
                self.notifier.lock().retry_now(id);
                refused.into_iter().map(|(_, failure)| failure.reason).collect()
            }
            Err(failure) => vec![failure.reason],
        };
        let error = (!reasons.is_empty()).then(|| reasons.join("; "));
        Ok(DestinationTest { id, delivered: error.is_none(), error })
    }

    /// The name and the secrets of a destination.
    fn target(&self, id: i64) -> Result<(String, Target), String> {
        let destinations = self.destinations.lock();
        let (stored, _) = destinations.get(&id).ok_or("it was removed")?;
        let target = self.vault.reveal(&stored.target).and_then(|json| serde_json::from_str(&json).ok());
        Ok((stored.name.clone(), target.ok_or(UNREADABLE)?))
    }

    /// An error contains no part of the destination's URL, and no text from its server (G6).
    async fn send(&self, Attempt { destination, recipients, delivery }: &Attempt, smtp_timeout: Duration) -> Outcome {
        let (name, target) = self.target(*destination)?;
        let sent = match (&target, delivery) {
            (Target::Heartbeat { url }, _) => http::get(url).await,
            (_, Delivery::Heartbeat) => Err("it does not accept heartbeats".into()),
            (Target::Webhook { url, secret }, Delivery::Message(message)) => {
                http::post_signed(url, secret, &message.id, format::webhook(&name, message)).await
            }
            (Target::Slack { url }, Delivery::Message(message)) => {
                http::post_to_chat(url, format::chat(&name, message)).await
            }
            (Target::Email { to, smtp }, Delivery::Message(message)) => {
                let mail = smtp::Mail { smtp, to, recipients, text: &format::mail(&name, message, &smtp.from, to) };
                return smtp::send(&mail, smtp_timeout, self.config.railway.railway_environment.is_some()).await;
            }
        };
        sent.map(|()| Vec::new())
    }

    /// Without an enabled destination, no assessment is needed.
    pub fn has_subscribers(&self) -> bool {
        self.destinations.lock().values().any(|(stored, _)| self.is_enabled(stored))
    }

    pub fn observe(&self, findings: Vec<Finding>) {
        self.notifier.lock().observe(Timestamp::now(), findings);
    }

    /// For the health model.
    pub fn facts(&self) -> NotificationFacts {
        let all = self.described();
        let disabled = all.iter().filter(|one| !one.enabled).count();
        let failing = all.into_iter().filter_map(|one| Some((one.id, one.name, one.error?)));
        NotificationFacts { disabled, failing: failing.collect() }
    }
}
