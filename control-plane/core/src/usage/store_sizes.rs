//! The space that each tenant occupies in the object store and in the backup repository.
//!
//! A job lists the object store, and the backup service lists its repository. Requests use the last results.

use std::{
    collections::HashMap,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::problem::Problem;
use futures::TryStreamExt;
use jiff::Timestamp;
use ogel_api::client::http::Http;
use ogel_ids::TenantId;
use ogel_object_store::{
    ObjectStore, StoreError,
    item::{Item, TENANTS},
};
use ogel_service::auth::TokenSource;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::{config::Config, hosts::Hosts, jobs::runner::BackgroundJob};

/// Stores charge for listings. With 1,000 objects in a response, this allows one request in 100 seconds.
const OBJECTS_PER_MINUTE: i64 = 600;
const MIN_INTERVAL_MINUTES: i64 = 15;

/// The last listing of a store, if there was one, and why there is no newer one.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Sizes {
    pub measured_at: Option<Timestamp>,
    pub tenants: HashMap<TenantId, u64>,
    /// The part of `tenants` that is archived WAL. The backup service does not report it.
    #[serde(skip)]
    pub wal: HashMap<TenantId, u64>,
    pub other_bytes: u64,
    pub error: Option<String>,
}

pub struct StoreSizes {
    backup_http: Option<String>,
    anonymous: Http,
    object_store: Mutex<Sizes>,
    backups: Mutex<Sizes>,
}

impl StoreSizes {
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let (object_store, backups) = Default::default();
        let anonymous = Http::new(&TokenSource::None)?;
        Ok(Self { backup_http: config.backup_http.clone(), anonymous, object_store, backups })
    }

    pub fn object_store(&self) -> Sizes {
        self.object_store.lock().clone()
    }

    /// Asks the backup service. If that fails within `limit`, returns its last figures with the error.
    pub async fn backups(&self, limit: Duration) -> Sizes {
        let Some(address) = &self.backup_http else {
            return Sizes { error: Some("no backup service is configured".into()), ..Sizes::default() };
        };
        let fetched = self.anonymous.within(limit).get_if_found::<Sizes>(address, "/v1/sizes").await;
        let mut known = self.backups.lock();
        match fetched {
            Ok(Some(sizes)) if sizes.measured_at.is_some() => *known = sizes,
            // The service has restarted.
            Ok(Some(sizes)) => known.error = sizes.error,
            Ok(None) => known.error = Some("the backup service runs a release that reports no sizes".into()),
            Err(error) => known.error = Some(format!("could not query the backup service: {}", error.error)),
        }
        known.clone()
    }
}

pub struct ListObjectStore {
    config: Arc<Config>,
    hosts: Arc<Hosts>,
    sizes: Arc<StoreSizes>,
    due: Instant,
}

impl ListObjectStore {
    pub fn new(config: &Arc<Config>, hosts: &Arc<Hosts>, sizes: &Arc<StoreSizes>) -> Self {
        let (config, hosts, sizes) = (config.clone(), hosts.clone(), sizes.clone());
        Self { config, hosts, sizes, due: Instant::now() }
    }
}

impl BackgroundJob for ListObjectStore {
    const NAME: &'static str = "store_sizes";
    const FAILURE: &'static str = "could not measure the size of the object store";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let Some(objects) = self.hosts.bundles.objects.get() else {
            self.sizes.object_store.lock().error = Some("the control plane has no object store (OGEL_REMOTE)".into());
            return Ok(());
        };
        if Instant::now() < self.due {
            return Ok(());
        }
        let (sizes, count) = measure(objects).await.map_err(|error| {
            self.sizes.object_store.lock().error = Some(format!("could not list the object store: {error}"));
            Problem::not_now(error)
        })?;
        *self.sizes.object_store.lock() = sizes;
        let interval = self.config.minutes(MIN_INTERVAL_MINUTES.max(count / OBJECTS_PER_MINUTE));
        self.due = Instant::now() + interval.unsigned_abs();
        Ok(())
    }
}

/// Also returns the number of objects.
async fn measure(objects: &ObjectStore) -> Result<(Sizes, i64), StoreError> {
    let mut sizes = Sizes { measured_at: Some(Timestamp::now()), ..Sizes::default() };
    let (mut pages, mut count) = (pin!(objects.list("")), 0);
    while let Some(page) = pages.try_next().await? {
        for object in page {
            count += 1;
            let Some(tenant) = tenant_of(&object.key) else {
                sizes.other_bytes += object.size_bytes;
                continue;
            };
            *sizes.tenants.entry(tenant).or_default() += object.size_bytes;
            if matches!(Item::of(&object.key), Some(Item::Segment | Item::Tail)) {
                *sizes.wal.entry(tenant).or_default() += object.size_bytes;
            }
        }
    }
    Ok((sizes, count))
}

fn tenant_of(key: &str) -> Option<TenantId> {
    key.strip_prefix(TENANTS)?.strip_prefix('/')?.split_once('/')?.0.parse().ok()
}
