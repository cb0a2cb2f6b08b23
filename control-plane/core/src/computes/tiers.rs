//! The tier of a compute: what it may hold in memory while it is awake. It follows the compute's use (`fleet::tier`, by
//! the job `tiers`), unless somebody sets it.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use control_plane_catalog::{Endpoint, Project, Record, Store, StoredTier, find, new::texts, problem::Problem};
use fleet::tier::{by_use::ByUse, cooling::Cache, rules::Rules};
use jiff::Timestamp;
use ogel_api::platform::{ComputeTier, Tier};
use parking_lot::{Mutex, MutexGuard};
use rusqlite::Transaction;

use super::{setting_rules::size_bytes, start::Starter};
use crate::{
    hosts::Hosts,
    projects::{
        locks::ProjectLocks,
        restrictions::{self, Restricted},
    },
};

const RULES: Rules = Rules::DEFAULT;
/// The size of the cache that hosts give a compute at its start.
const CACHE_AT_START_MB: u32 = 512;
const CACHE_SETTING: &str = "ogel.file_cache_size";

/// The tier of a compute that is awake, and how far its host has carried that out.
pub struct AwakeTier {
    pub by_use: ByUse,
    pub because: String,
    set: Option<(Tier, Timestamp)>,
    /// The cache that follows the tier; none when somebody has chosen its size.
    pub cache: Option<Cache>,
    /// The factor by which the compute multiplied that size at the last change, unless it is 1.
    pub cache_scale: Option<u32>,
    /// The share of busy processors that it shall get, and the one that it has: its host may be unable to weigh.
    pub cpu_percent: Option<(u32, u32)>,
    pub reviewed_at: Timestamp,
}

pub struct Tiers {
    store: Store,
    hosts: Arc<Hosts>,
    locks: Arc<ProjectLocks>,
    starter: Arc<Starter>,
    awake: Mutex<HashMap<String, AwakeTier>>,
}

fn first_tier(endpoint: &str, now: Timestamp) -> StoredTier {
    StoredTier {
        endpoint: endpoint.to_owned(),
        by_use: Tier::Warm,
        since: now,
        because: "it has not been busy yet".into(),
        changes: Vec::new(),
        set: None,
        set_at: None,
    }
}

/// The value of the setting that overrides the tier's cache size.
fn explicit_cache_size(project: &Project, endpoint: &Endpoint) -> Option<String> {
    let by_precedence = [&endpoint.settings.pg_settings, &project.defaults.pg_settings];
    by_precedence.into_iter().find_map(|settings| texts(settings).remove(CACHE_SETTING))
}

fn cache_size_mb(value: &str) -> Option<u32> {
    const MB: u32 = 1 << 20;
    size_bytes(value.trim(), MB).map(|bytes| (bytes / f64::from(MB)).round() as u32)
}

impl AwakeTier {
    fn new(stored: StoredTier, has_own_cache: bool) -> Self {
        let StoredTier { by_use, since, because, changes, set, set_at, .. } = stored;
        let by_use = ByUse::restored(by_use, since, changes);
        let cache = (!has_own_cache).then(|| Cache::new(CACHE_AT_START_MB));
        let (set, reviewed_at) = (set.zip(set_at), Timestamp::UNIX_EPOCH);
        Self { by_use, because, set, cache, cache_scale: None, cpu_percent: None, reviewed_at }
    }

    pub fn tier(&self) -> Tier {
        self.set.map_or_else(|| self.by_use.tier, |(tier, _)| tier)
    }

    pub fn stored(&self, endpoint: &str) -> StoredTier {
        StoredTier {
            endpoint: endpoint.to_owned(),
            by_use: self.by_use.tier,
            since: self.by_use.since,
            because: self.because.clone(),
            changes: self.by_use.changes().to_vec(),
            set: self.set.map(|(tier, _)| tier),
            set_at: self.set.map(|(_, at)| at),
        }
    }
}

/// The computes that are awake and never put to sleep.
pub fn persistent(tx: &Transaction<'_>) -> Result<HashSet<String>, Problem> {
    let query = r#"SELECT id FROM endpoint JOIN standing ON standing.endpoint = id
                   WHERE is_awake AND coalesce(set_level, level) = '"persistent"'"#;
    Ok(tx.prepare_cached(query)?.query_map([], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?)
}

impl Tiers {
    pub fn new(store: &Store, hosts: &Arc<Hosts>, locks: &Arc<ProjectLocks>, starter: &Arc<Starter>) -> Self {
        Self {
            store: store.clone(),
            hosts: hosts.clone(),
            locks: locks.clone(),
            starter: starter.clone(),
            awake: Mutex::default(),
        }
    }

    /// The tiers of the computes that are awake, by endpoint.
    pub fn awake(&self) -> MutexGuard<'_, HashMap<String, AwakeTier>> {
        self.awake.lock()
    }

    /// Reads the tiers of computes that have woken.
    pub async fn read(&self, unread: Vec<Endpoint>, now: Timestamp) -> Result<(), Problem> {
        let read = self.store.with(move |tx| {
            let read = unread.into_iter().map(|endpoint| {
                let stored = StoredTier::one(tx, "SELECT * FROM standing WHERE endpoint = ?", [&endpoint.id])?;
                let query = "SELECT project FROM branch WHERE id = ?";
                let owner: String = tx.prepare_cached(query)?.query_row([&endpoint.branch], |row| row.get(0))?;
                let has_own_cache = explicit_cache_size(&find::project(tx, &owner)?, &endpoint).is_some();
                let stored = stored.unwrap_or_else(|| first_tier(&endpoint.id, now));
                Ok((endpoint.id, AwakeTier::new(stored, has_own_cache)))
            });
            // A compute that was deleted meanwhile keeps no other from being read.
            Ok(read.filter_map(|one: Result<_, Problem>| one.ok()).collect::<Vec<_>>())
        });
        let read = read.await?;
        self.awake.lock().extend(read);
        Ok(())
    }

    /// The tiers of a project's computes, each with its reason.
    pub async fn of_project(&self, project_id: &str) -> Result<Vec<ComputeTier>, Problem> {
        let id = project_id.to_owned();
        let found = self.store.with(move |tx| {
            let project = find::project(tx, &id)?;
            let query =
                "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?) ORDER BY rowid";
            let all = Endpoint::all(tx, query, [&id])?.into_iter().map(|endpoint| {
                let stored = StoredTier::one(tx, "SELECT * FROM standing WHERE endpoint = ?", [&endpoint.id])?;
                let stored = stored.unwrap_or_else(|| first_tier(&endpoint.id, endpoint.created_at));
                let explicit_mb = explicit_cache_size(&project, &endpoint).as_deref().and_then(cache_size_mb);
                Ok((find::branch(tx, &id, &endpoint.branch)?.name, stored, explicit_mb, endpoint))
            });
            all.collect::<Result<Vec<_>, Problem>>()
        });
        let found = found.await?.into_iter().filter(|(.., endpoint)| !self.hosts.is_door(&endpoint.id));
        let shown = found.map(|(branch, stored, explicit_mb, endpoint)| {
            let by_use = (stored.by_use, stored.since, stored.because);
            let (tier, since, because) = match stored.set.zip(stored.set_at) {
                Some((tier, at)) => (tier, at, "a user set the tier".into()),
                None => by_use.clone(),
            };
            let awake =
                self.awake.lock().get(&endpoint.id).map(|awake| (awake.cache, awake.cache_scale, awake.cpu_percent));
            let (size, scale, cpu_percent) = awake.unwrap_or_default();
            // A running compute follows its tier until the restart that applies the setting.
            let explicit_mb = explicit_mb.filter(|_| size.is_none());
            let tier_mb = size.map_or_else(|| RULES.cache_mb(tier), |cache| cache.size_mb) * scale.unwrap_or(1);
            ComputeTier {
                endpoint: endpoint.id,
                branch,
                level: if endpoint.is_awake { tier } else { Tier::Cold },
                awake_level: tier,
                since,
                because,
                is_set: stored.set.is_some(),
                proposed: Some(by_use.0).filter(|proposed| *proposed != tier),
                file_cache_mb: explicit_mb.unwrap_or(tier_mb),
                is_file_cache_set: explicit_mb.is_some(),
                file_cache_scale: scale,
                cpu_percent: cpu_percent.map(|(_, has)| has),
            }
        });
        Ok(shown.collect())
    }

    /// Sets the tier of a project's computes, or of those of one branch. None has it follow their use again.
    pub async fn set(&self, project_id: &str, of: Option<String>, tier: Option<Tier>) -> Result<(), Problem> {
        if tier == Some(Tier::Cold) {
            return Err(Problem::rule(
                "cannot set the tier cold, which only describes a suspended compute; hint: suspend the compute \
                 instead",
            ));
        }
        let (id, now) = (project_id.to_owned(), Timestamp::now());
        let set = self.store.with(move |tx| {
            restrictions::check(tx, &id, Restricted::SetTier)?;
            let only = of.map(|name| find::branch(tx, &id, &name)).transpose()?;
            let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?)";
            let mut all = Endpoint::all(tx, query, [&id])?;
            all.retain(|endpoint| only.as_ref().is_none_or(|only| only.id == endpoint.branch));
            for endpoint in &all {
                let stored = StoredTier::one(tx, "SELECT * FROM standing WHERE endpoint = ?", [&endpoint.id])?;
                let stored = stored.unwrap_or_else(|| first_tier(&endpoint.id, now));
                StoredTier { set: tier, set_at: tier.map(|_| now), ..stored }.save(tx)?;
            }
            Ok(all)
        });
        for endpoint in set.await? {
            if let Some(awake) = self.awake.lock().get_mut(&endpoint.id) {
                awake.set = tier.map(|tier| (tier, now));
            }
            // Whoever wants a compute always awake wants it awake now, too.
            if tier == Some(Tier::Persistent) && !endpoint.is_awake && !endpoint.shows_a_moment() {
                let mut guard = self.locks.take(project_id).await;
                self.starter.start_in(&mut guard, project_id, &endpoint.id, "its tier is persistent").await?;
            }
        }
        Ok(())
    }
}
