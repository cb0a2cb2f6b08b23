//! What computes may hold in memory while they are awake: by their use (`fleet::tier::level`), or as somebody has set it.

use std::collections::HashMap;

use fleet::tier::{
    cooling::Cache,
    level::{self, Load},
    rules::Rules,
};
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    host::{Compute, ComputeState},
    platform::{Level, Tier},
};

use super::{Plane, branch, hour_of, project};
use crate::{
    problem::Problem,
    store::{Branch, Endpoint, Record, Standing, usage},
};

const RULES: Rules = Rules::DEFAULT;
const REVIEWED_EVERY: SignedDuration = SignedDuration::from_hours(1);
/// After a burst it is not looked at again before this.
const BURST_EVERY: SignedDuration = SignedDuration::from_mins(1);
/// What hosts give a compute that starts.
const CACHE_AT_START_MB: u32 = 512;
const CACHE_SETTING: &str = "ogel.file_cache_size";
const NO_TIER: &str = "it has no tier, and may use all of the machine; `ogel up --pg-setting` sets its caches";
const WEEK_H: i64 = 7 * 24;

/// A compute that is awake.
pub struct Held {
    standing: level::Standing,
    because: String,
    set: Option<(Level, Timestamp)>,
    /// None: somebody has chosen its size.
    cache: Option<Cache>,
    /// What it shall get of busy processors, and what it has: its host may be unable to weigh.
    cpu_percent: Option<(u32, u32)>,
    reviewed_at: Timestamp,
}

/// All of them, by endpoint.
pub type Levels = HashMap<String, Held>;

fn shown(level: level::Level) -> Level {
    match level {
        level::Level::Warm => Level::Warm,
        level::Level::Hot => Level::Hot,
        level::Level::Persistent => Level::Persistent,
    }
}

fn meant(level: Level) -> level::Level {
    match level {
        Level::Cold | Level::Warm => level::Level::Warm,
        Level::Hot => level::Level::Hot,
        Level::Persistent => level::Level::Persistent,
    }
}

fn new_standing(endpoint: &str, now: Timestamp) -> Standing {
    Standing {
        endpoint: endpoint.to_owned(),
        level: Level::Warm,
        since: now,
        because: "it has not been busy yet".into(),
        changes: Vec::new(),
        set_level: None,
        set_at: None,
    }
}

impl Held {
    fn new(stored: Standing, has_own_cache: bool) -> Self {
        let Standing { level, since, because, changes, set_level, set_at, .. } = stored;
        let standing = level::Standing::restored(meant(level), since, changes);
        let cache = (!has_own_cache).then(|| Cache::new(CACHE_AT_START_MB));
        let (set, reviewed_at) = (set_level.zip(set_at), Timestamp::UNIX_EPOCH);
        Self { standing, because, set, cache, cpu_percent: None, reviewed_at }
    }

    fn level(&self) -> Level {
        self.set.map_or_else(|| shown(self.standing.level), |(level, _)| level)
    }

    fn stored(&self, endpoint: &str) -> Standing {
        Standing {
            endpoint: endpoint.to_owned(),
            level: shown(self.standing.level),
            since: self.standing.since,
            because: self.because.clone(),
            changes: self.standing.changes().to_vec(),
            set_level: self.set.map(|(level, _)| level),
            set_at: self.set.map(|(_, at)| at),
        }
    }
}

impl Plane {
    /// Whether a compute is never put to sleep.
    pub(super) fn is_persistent(&self, endpoint: &str) -> bool {
        self.levels.lock().get(endpoint).is_some_and(|held| held.level() == Level::Persistent)
    }

    /// Looks at the computes that run: what they may hold changes with their use, and their caches follow.
    pub(super) async fn follow_levels(
        &self,
        awake: &[Endpoint],
        running: &[Compute],
        now: Timestamp,
    ) -> Result<(), Problem> {
        let runs = |id: &str| running.iter().any(|one| one.id == id && one.state == ComputeState::Running);
        let running = awake.iter().filter(|endpoint| runs(&endpoint.id));
        let running: Vec<(&Endpoint, u32)> =
            running.map(|endpoint| (endpoint, self.recent_statements(&endpoint.id, now))).collect();
        let (mut unread, mut due) = (Vec::new(), Vec::new());
        let (mut sizes, mut shares) = (Vec::new(), Vec::new());
        {
            let mut levels = self.levels.lock();
            levels.retain(|id, _| running.iter().any(|(endpoint, _)| endpoint.id == *id));
            for (endpoint, statements) in running {
                let Some(held) = levels.get_mut(&endpoint.id) else {
                    unread.push(endpoint.clone());
                    continue;
                };
                let since = now.duration_since(held.reviewed_at);
                let is_burst = statements >= RULES.burst_statements;
                if since >= REVIEWED_EVERY || is_burst && since >= BURST_EVERY {
                    due.push(endpoint.clone());
                }
                let wanted_mb = RULES.cache_mb(meant(held.level()));
                if let Some(size_mb) = held.cache.as_mut().and_then(|cache| cache.step(wanted_mb, now, &RULES)) {
                    sizes.push((endpoint.id.clone(), size_mb));
                }
                let percent = RULES.cpu_percent(meant(held.level()));
                if held.cpu_percent.is_none_or(|(wanted, _)| wanted != percent) {
                    shares.push((endpoint.id.clone(), percent));
                }
            }
        }
        let mut done = if unread.is_empty() { Ok(()) } else { self.read_levels(unread, now).await };
        for endpoint in due {
            done = done.and(self.review_level(&endpoint, now).await);
        }
        for (id, size_mb) in sizes {
            if let Err(problem) = self.hosts.resize_cache(&id, size_mb).await {
                // It stops just now, or its host is older: the next step tells it again.
                tracing::debug!(endpoint = id, size_mb, reason = problem.message, "its cache keeps its size");
            }
        }
        for (id, percent) in shares {
            match self.hosts.share_cpu(&id, percent).await {
                Ok(has) => {
                    self.levels.lock().entry(id).and_modify(|held| held.cpu_percent = Some((percent, has)));
                }
                Err(problem) => tracing::debug!(endpoint = id, percent, reason = problem.message, "its share stays"),
            }
        }
        done
    }

    async fn read_levels(&self, unread: Vec<Endpoint>, now: Timestamp) -> Result<(), Problem> {
        let read = self.store.with(move |tx| {
            let read = unread.into_iter().map(|endpoint| {
                let stored = Standing::one(tx, "SELECT * FROM standing WHERE endpoint = ?", [&endpoint.id])?;
                let query = "SELECT project FROM branch WHERE id = ?";
                let owner: String = tx.prepare_cached(query)?.query_row([&endpoint.branch], |row| row.get(0))?;
                let defaults = project(tx, &owner)?.defaults.pg_settings;
                let mut names = defaults.keys().chain(endpoint.settings.pg_settings.keys());
                let has_own_cache = names.any(|name| name.eq_ignore_ascii_case(CACHE_SETTING));
                let stored = stored.unwrap_or_else(|| new_standing(&endpoint.id, now));
                Ok((endpoint.id, Held::new(stored, has_own_cache)))
            });
            // One that was deleted meanwhile keeps nobody from the others.
            Ok(read.filter_map(|one: Result<_, Problem>| one.ok()).collect::<Vec<_>>())
        });
        let read = read.await?;
        self.levels.lock().extend(read);
        Ok(())
    }

    async fn review_level(&self, endpoint: &Endpoint, now: Timestamp) -> Result<(), Problem> {
        let branch = endpoint.branch.clone();
        let awake = self.store.with_late_copy(move |tx| {
            let Some(Branch { project, .. }) = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&branch])? else {
                return Ok(Vec::new()); // deleted meanwhile
            };
            usage::awake_s(tx, &project, Some(&branch), hour_of(now) - WEEK_H)
        });
        let awake_s: i64 = awake.await?.iter().map(|(_, seconds)| seconds).sum();
        let awake_percent = u32::try_from(awake_s * 100 / (WEEK_H * 3600)).unwrap_or(0).min(100);
        let load = Load { statements: self.recent_statements(&endpoint.id, now), awake_percent };
        let Some(habits) = self.habits_of(&endpoint.id) else { return Ok(()) };
        let changed = {
            let mut levels = self.levels.lock();
            let Some(held) = levels.get_mut(&endpoint.id) else { return Ok(()) };
            held.reviewed_at = now;
            let reason = held.standing.review(&habits, load, (now, &self.zone), &RULES);
            reason.map(|reason| {
                held.because = reason.text();
                held.stored(&endpoint.id)
            })
        };
        let Some(changed) = changed else { return Ok(()) };
        tracing::info!(endpoint = endpoint.id, level = ?changed.level, because = changed.because, "another level");
        self.store.with_late_copy(move |tx| changed.save(tx)).await
    }

    /// What the computes of a project may hold, and why.
    pub async fn tiers(&self, project_id: &str) -> Result<Vec<Tier>, Problem> {
        let id = project_id.to_owned();
        let found = self.store.with(move |tx| {
            project(tx, &id)?;
            let query =
                "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?) ORDER BY rowid";
            let all = Endpoint::all(tx, query, [&id])?.into_iter().map(|endpoint| {
                let stored = Standing::one(tx, "SELECT * FROM standing WHERE endpoint = ?", [&endpoint.id])?;
                let stored = stored.unwrap_or_else(|| new_standing(&endpoint.id, endpoint.created_at));
                Ok((branch(tx, &id, &endpoint.branch)?.name, stored, endpoint))
            });
            all.collect::<Result<Vec<_>, Problem>>()
        });
        let found = found.await?.into_iter().filter(|(.., endpoint)| !self.hosts.is_door(&endpoint.id));
        let shown = found.map(|(branch, stored, endpoint)| {
            let by_use = (stored.level, stored.since, stored.because);
            let (level, since, because) = match stored.set_level.zip(stored.set_at) {
                Some((level, at)) => (level, at, "somebody has set it".into()),
                None => by_use.clone(),
            };
            let held = self.levels.lock().get(&endpoint.id).map(|held| (held.cache, held.cpu_percent));
            let (size, cpu_percent) = held.unwrap_or_default();
            Tier {
                endpoint: endpoint.id,
                branch,
                level: if endpoint.is_awake { level } else { Level::Cold },
                awake_level: level,
                since,
                because,
                is_set: stored.set_level.is_some(),
                proposed: Some(by_use.0).filter(|proposed| *proposed != level),
                file_cache_mb: size.map_or_else(|| RULES.cache_mb(meant(level)), |cache| cache.size_mb),
                cpu_percent: cpu_percent.map(|(_, has)| has),
            }
        });
        Ok(shown.collect())
    }

    /// Sets what the computes of a project, or of one of its branches, may hold; none has it follow their use again.
    pub async fn set_tier(&self, project_id: &str, of: Option<String>, level: Option<Level>) -> Result<(), Problem> {
        self.check_not_local(project_id, NO_TIER)?;
        if level == Some(Level::Cold) {
            return Err(Problem::rule(
                "a cold database is one that sleeps: suspend its compute, or let it fall asleep",
            ));
        }
        let (id, now) = (project_id.to_owned(), Timestamp::now());
        let set = self.store.with(move |tx| {
            project(tx, &id)?;
            let only = of.map(|name| branch(tx, &id, &name)).transpose()?;
            let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?)";
            let mut all = Endpoint::all(tx, query, [&id])?;
            all.retain(|endpoint| only.as_ref().is_none_or(|only| only.id == endpoint.branch));
            for endpoint in &all {
                let stored = Standing::one(tx, "SELECT * FROM standing WHERE endpoint = ?", [&endpoint.id])?;
                let stored = stored.unwrap_or_else(|| new_standing(&endpoint.id, now));
                Standing { set_level: level, set_at: level.map(|_| now), ..stored }.save(tx)?;
            }
            Ok(all)
        });
        for endpoint in set.await? {
            if let Some(held) = self.levels.lock().get_mut(&endpoint.id) {
                held.set = level.map(|level| (level, now));
            }
            // Whoever wants it always awake wants that now.
            if level == Some(Level::Persistent) && !endpoint.is_awake && !endpoint.shows_a_moment() {
                let _turn = self.turn(project_id).await;
                self.start(project_id, &endpoint.id, "its tier is persistent").await?;
            }
        }
        Ok(())
    }
}
