//! Tells placement where the file caches of suspended computes are, and deletes those that no start can adopt.
//!
//! A stop or a deletion removes the cache itself. This job covers the hosts that such a request has not reached (F7).

use std::{collections::HashSet, sync::Arc};

use axum::http::StatusCode;
use control_plane_catalog::{Store, problem::Problem};
use fleet::placement::Health;
use futures::future::join_all;
use ogel_api::host::{KEPT_CACHES_PATH, KeptCache, KeptCaches};
use serde::de::IgnoredAny;

use super::{ANSWER_TIMEOUT, Hosts};
use crate::{Core, jobs::runner::BackgroundJob};

const CAN_ADOPT: &str = "SELECT 1 FROM endpoint e JOIN branch b ON b.id = e.branch
                         WHERE e.id = ? AND coalesce(e.timeline, b.timeline) = ? AND NOT e.is_off";

pub struct KeptCacheReview {
    store: Store,
    hosts: Arc<Hosts>,
}

impl KeptCacheReview {
    pub fn new(core: &Core) -> Self {
        Self { store: core.store.clone(), hosts: core.hosts.clone() }
    }

    async fn caches_of(&self, host: String) -> Result<Vec<(String, KeptCache)>, Problem> {
        match self.hosts.http.within(ANSWER_TIMEOUT).get::<KeptCaches>(&host, KEPT_CACHES_PATH).await {
            // Up to 0.4, a host keeps no caches.
            Err(error) if error.status == StatusCode::NOT_FOUND => Ok(Vec::new()),
            listed => Ok(listed?.caches.into_iter().map(|cache| (host.clone(), cache)).collect()),
        }
    }
}

impl BackgroundJob for KeptCacheReview {
    const NAME: &'static str = "kept_caches";
    const FAILURE: &'static str = "could not delete the obsolete file caches of suspended computes";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let asked_at = self.hosts.now();
        let hosts = self.hosts.placement.lock().hosts(asked_at);
        let responding = hosts.into_iter().filter(|(_, health)| *health == Health::Answers);
        let (mut caches, mut outcome) = (Vec::new(), Ok(()));
        for listed in join_all(responding.map(|(host, _)| self.caches_of(host))).await {
            outcome = outcome.and(listed.map(|listed| caches.extend(listed)));
        }
        caches.sort_by_key(|(_, cache)| cache.age_ms);
        let judged = self.store.with_late_copy(move |tx| {
            let (mut can_adopt, mut seen, mut judged) = (tx.prepare_cached(CAN_ADOPT)?, HashSet::new(), Vec::new());
            for (host, KeptCache { id, timeline, .. }) in caches {
                let is_current = seen.insert(id.clone()) && can_adopt.exists([&id, &timeline.to_string()])?;
                judged.push((id, host, is_current));
            }
            Ok(judged)
        });
        let (http, mut current) = (self.hosts.http.within(ANSWER_TIMEOUT), Vec::new());
        for (id, host, is_current) in judged.await? {
            if is_current && self.hosts.placement.lock().place(&id).is_none_or(|place| place == host) {
                current.push((id, host));
            } else if let Err(error) = http.delete::<IgnoredAny>(&host, &format!("{KEPT_CACHES_PATH}/{id}")).await {
                outcome = Err(error.into());
            }
        }
        self.hosts.placement.lock().note_caches(current, asked_at);
        outcome
    }
}
