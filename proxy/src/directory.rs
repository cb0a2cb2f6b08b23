//! What the control plane knows of a database, and having it woken.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use ogel_api::{
    client::{http::Http, planes::ControlPlanes},
    proxy::{Activity, Awake, KnownPauses, KnownStates, Login, Noted, Pauses, States, Target},
};
use ogel_service::health::Job;
use ogel_service::{auth::TokenSource, http::ApiError};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::sleep;

use crate::forwarder::Forwarder;

/// Logins that are remembered for when the control plane is away.
const REMEMBERED: usize = 10_000;

/// How long a login waits for a control plane that is away.
const PATIENCE: Duration = Duration::from_secs(5);
/// What is added to the patience of clients where a standby takes over from a control plane that is lost.
const TAKEOVER: Duration = Duration::from_secs(25);
const PAUSE: Duration = Duration::from_millis(200);

const API_KEY: Job = Job::critical("api_key", "the control plane rejects the proxy's API key, so logins fail");
pub const CONNECTION: Job = Job::critical("control_plane", "could not reach the control plane, so logins fail");
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Why there is no database for a client.
#[derive(Debug, Clone)]
pub enum Missing {
    /// The client must ask for something else.
    Refused(String),
    /// Its database's name leads to several branches.
    Ambiguous(String),
    /// Later, perhaps.
    NotNow(String),
}

impl From<ApiError> for Missing {
    fn from(error: ApiError) -> Self {
        match error.status.as_u16() {
            // Our own key is none of the client's business.
            401 | 403 => Self::NotNow("the control plane rejected this proxy's API key".into()),
            409 => Self::Ambiguous(error.error),
            400..500 => Self::Refused(error.error),
            _ => Self::NotNow(error.error),
        }
    }
}

type Wake = Shared<BoxFuture<'static, Result<Awake, Missing>>>;

/// Requests to the control plane.
struct Asker {
    planes: ControlPlanes,
    http: Http,
}

impl Asker {
    async fn ask<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Missing> {
        let answer = self.planes.ask(|plane| async move { self.http.post(&plane, path, body).await }).await;
        match &answer {
            Err(error) if [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&error.status) => {
                API_KEY.fail("", &error.error);
            }
            Err(error) if error.status.is_server_error() => {}
            _ => API_KEY.succeed(""),
        }
        Ok(answer?)
    }
}

/// The control plane.
pub struct Directory {
    asker: Arc<Asker>,
    pub forwarder: Forwarder,
    known: Cache<Login, Target>,
    waking: Arc<Mutex<HashMap<String, Wake>>>,
}

impl Directory {
    /// At the active one of these addresses, where this key is shown.
    pub fn new(key: &TokenSource, addresses: &[String]) -> anyhow::Result<Self> {
        let http = Http::new(key)?;
        let asker = Arc::new(Asker { planes: ControlPlanes::follow(addresses)?, http });
        let forwarder = Forwarder::new(asker.planes.clone())?;
        Ok(Self { asker, forwarder, known: Cache::new(REMEMBERED), waking: Arc::default() })
    }

    /// Reports to [`CONNECTION`] for ever. Other requests are too rare, or wait too long for their responses.
    pub async fn probe(&self) {
        let http = &self.asker.http.within(PATIENCE);
        loop {
            let request = |plane: String| async move { http.get_text(&plane, "/healthz", &[]).await };
            let result = self.asker.planes.ask(request).await;
            CONNECTION.report("", &result);
            tokio::time::sleep(if result.is_ok() { PROBE_INTERVAL } else { PAUSE }).await;
        }
    }

    /// Whether a standby would take over from the control plane.
    pub fn has_standby(&self) -> bool {
        !self.asker.planes.is_lone()
    }

    /// How much longer than usual a client waits for the control plane, since another one may be taking over.
    pub fn takeover(&self) -> Duration {
        if self.has_standby() { TAKEOVER } else { Duration::ZERO }
    }

    /// What is to be known of a client before it is let in. While nobody answers, what was true last.
    pub async fn find(&self, login: Login) -> Result<Target, Missing> {
        let began = Instant::now();
        loop {
            match self.asker.ask::<Target>("/ogel/v1/logins", &login).await {
                Ok(target) => {
                    self.known.insert(login, target.clone());
                    return Ok(target);
                }
                Err(Missing::NotNow(reason)) => {
                    tracing::warn!(reason, "the control plane does not respond");
                    if let Some(known) = self.known.get(&login) {
                        return Ok(known);
                    }
                    // It is started again, mostly within a second.
                    if began.elapsed() > PATIENCE + self.takeover() {
                        return Err(Missing::NotNow(reason));
                    }
                }
                refused => return refused,
            }
            sleep(PAUSE).await;
        }
    }

    /// Tells which computes are used. What is not told in time is told when their clients speak again.
    /// Returns those that want to sleep, or none when it was not told.
    pub async fn report(&self, activity: &Activity) -> Option<Vec<String>> {
        match self.asker.ask::<Noted>("/ogel/v1/activity", activity).await {
            Ok(noted) => Some(noted.sleepy),
            Err(Missing::Refused(reason) | Missing::Ambiguous(reason) | Missing::NotNow(reason)) => {
                tracing::debug!(reason, "could not report database activity to the control plane");
                None
            }
        }
    }

    /// The states of computes that are not as they are known, as soon as there are any.
    pub async fn states(&self, known: &KnownStates) -> Result<States, Missing> {
        self.asker.ask("/ogel/v1/states", known).await
    }

    /// The computes that are paused, as soon as they are others than those that are known.
    pub async fn pauses(&self, known: &KnownPauses) -> Result<Pauses, Missing> {
        self.asker.ask("/ogel/v1/pauses", known).await
    }

    /// Has a compute run; returns where. However many wait for it, it is asked for once.
    pub fn wake(&self, endpoint: &str) -> Wake {
        let mut waking = self.waking.lock();
        if let Some(wake) = waking.get(endpoint) {
            return wake.clone();
        }
        let (asker, all, id) = (self.asker.clone(), self.waking.clone(), endpoint.to_owned());
        let wake = async move {
            let path = format!("/ogel/v1/endpoints/{id}/wake");
            let woken = asker.ask::<Awake>(&path, &()).await;
            all.lock().remove(&id);
            woken
        };
        let wake = wake.boxed().shared();
        // It goes on when the one who asked first has gone.
        ogel_service::task::spawn(wake.clone());
        waking.insert(endpoint.to_owned(), wake.clone());
        wake
    }
}
