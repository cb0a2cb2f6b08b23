//! Copies extension bundles from the object store to hosts.

use std::{
    collections::HashMap,
    sync::OnceLock,
    time::{Duration, Instant},
};

use axum::{body::Bytes, http::StatusCode};
use control_plane_catalog::{bundles::StoredBundle, problem::Problem};
use ogel_api::{
    client::http::Http,
    extensions::{Bundle, HostBundles, MAX_BYTES},
    postgres::PgMajor,
};
use ogel_object_store::ObjectStore;
use parking_lot::Mutex;

use super::ANSWER_TIMEOUT;

/// For a host to download, bundle or install a package.
pub const TIMEOUT: Duration = Duration::from_secs(1800);
/// A compute then starts without the missing bundles, because most projects need none of them.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Distributor {
    pub objects: OnceLock<ObjectStore>,
    /// A copy of the catalog's list.
    pub wanted: Mutex<Vec<StoredBundle>>,
    /// By host and bundle ID.
    failures: Mutex<HashMap<(String, String), (Instant, String)>>,
    /// When a start last waited in vain.
    timed_out_at: Mutex<Option<Instant>>,
    /// One bundle is in memory at a time.
    sending: tokio::sync::Mutex<()>,
}

pub fn fits(bundle: &Bundle, host: &HostBundles) -> bool {
    bundle.platform == host.platform && host.pg_versions.contains(&bundle.pg_version)
}

pub async fn list(http: &Http, host: &str) -> Result<HostBundles, Problem> {
    let found = http.within(3 * ANSWER_TIMEOUT).get_if_found(host, "/v1/bundles").await?;
    found.ok_or_else(|| {
        Problem::not_now(format!("host {host} runs a release that cannot add extensions; hint: update the host"))
    })
}

pub async fn send(http: &Http, host: &str, id: &str, content: Bytes) -> Result<HostBundles, Problem> {
    Ok(http.within(TIMEOUT).put_bytes(host, &format!("/v1/bundles/{id}"), content).await?)
}

impl Distributor {
    pub fn objects(&self) -> Result<&ObjectStore, Problem> {
        self.objects.get().ok_or_else(|| {
            Problem::rule("extensions require an object store; hint: set the control plane's OGEL_REMOTE")
        })
    }

    /// Counts the bundles that a platform lacks: those that a project has enabled, and all, since owners can create
    /// reviewed extensions without enabling them.
    pub(super) fn count_missing(
        &self,
        platform: &str,
        pg_version: PgMajor,
        is_enabled: &dyn Fn(&String) -> bool,
    ) -> (usize, usize) {
        let wanted = self.wanted.lock();
        let all = || wanted.iter().map(|stored| &stored.bundle).filter(|bundle| bundle.pg_version == pg_version);
        let is_missing = |bundle: &&Bundle| all().all(|other| other.name != bundle.name || other.platform != platform);
        let is_needed = |bundle: &&Bundle| bundle.provides.keys().chain(&bundle.modules).any(is_enabled);
        (all().filter(is_missing).filter(is_needed).count(), all().filter(is_missing).count())
    }

    /// The job `extensions` reports any failure.
    pub async fn before_start(&self, http: &Http, host: &str) {
        let is_stalled = self.timed_out_at.lock().is_some_and(|at| at.elapsed() < 10 * START_TIMEOUT);
        let is_needed = !is_stalled && !self.wanted.lock().is_empty();
        if is_needed && tokio::time::timeout(START_TIMEOUT, self.complete(http, host)).await.is_err() {
            *self.timed_out_at.lock() = Some(Instant::now());
        }
    }

    /// Installs the bundles that a host lacks.
    pub async fn complete(&self, http: &Http, host: &str) -> Result<(), Problem> {
        let (wanted, mut problems) = (self.wanted.lock().clone(), Vec::new());
        let has = list(http, host).await?;
        for stored in wanted
            .iter()
            .filter(|one| has.pg_versions.contains(&one.bundle.pg_version) && !has.installed.contains(&one.id))
        {
            let Bundle { name, pg_version, platform, .. } = &stored.bundle;
            let is_sibling =
                |other: &Bundle| (&other.name, other.pg_version) == (name, *pg_version) && fits(other, &has);
            let outcome = match fits(&stored.bundle, &has) {
                true => self.install(http, host, stored).await,
                false if wanted.iter().any(|other| is_sibling(&other.bundle)) => Ok(()),
                false => Err(format!("it was added for {platform}, not {}", has.platform)),
            };
            problems.extend(outcome.err().map(|cause| format!("{name} for PostgreSQL {pg_version} ({cause})")));
        }
        match problems.join(", ").as_str() {
            "" => Ok(()),
            missing => Err(Problem::rule(format!("host {host} lacks {missing}; hint: run `ogel extension add` again"))),
        }
    }

    async fn install(&self, http: &Http, host: &str, stored: &StoredBundle) -> Result<(), String> {
        let (_guard, key) = (self.sending.lock().await, (host.to_owned(), stored.id.clone()));
        self.failures.lock().retain(|_, (at, _)| at.elapsed() < RETRY_AFTER);
        if let Some((_, cause)) = self.failures.lock().get(&key) {
            return Err(cause.clone());
        }
        let installed = async {
            let is_wanted = self.wanted.lock().iter().any(|one| one.id == stored.id);
            if !is_wanted || list(http, host).await?.installed.contains(&stored.id) {
                return Ok(());
            }
            let content = self.objects()?.get(&stored.object, MAX_BYTES as u64).await.map_err(Problem::rule)?;
            if StoredBundle::id_of(&content) != stored.id {
                return Err(Problem::rule(format!("the object {} is corrupt", stored.object)));
            }
            send(http, host, &stored.id, content).await.map(drop)
        };
        installed.await.map_err(|problem| {
            // A host that was restarted gets the bundle at once.
            if problem.status != StatusCode::SERVICE_UNAVAILABLE {
                self.failures.lock().insert(key, (Instant::now(), problem.message.clone()));
            }
            problem.message
        })
    }
}
