//! Has the tiers of computes follow their use, and their caches and shares of processors follow the tiers.

use std::{collections::HashMap, sync::Arc};

use control_plane_catalog::{Branch, Endpoint, Record, Store, problem::Problem, usage};
use fleet::tier::{by_use::Load, rules::Rules};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};

use super::{suspend::activity::Activity, tiers::Tiers};
use crate::{
    Core,
    hosts::{Hosts, poll::HostPoll},
    jobs::runner::BackgroundJob,
    usage::hours::hour_of,
};

const RULES: Rules = Rules::DEFAULT;
const REVIEWED_EVERY: SignedDuration = SignedDuration::from_hours(1);

const WEEK_H: i64 = 7 * 24;

pub struct TierReviews {
    /// A burst has a tier reviewed when the last review is this old.
    after_burst: SignedDuration,
    store: Store,
    zone: TimeZone,
    hosts: Arc<Hosts>,
    activity: Arc<Activity>,
    tiers: Arc<Tiers>,
    /// The settings with which each compute ran in the previous round.
    settings_digests: HashMap<String, Option<String>>,
}

/// What a round has to do, each by endpoint.
#[derive(Default)]
struct Work {
    unread: Vec<Endpoint>,
    reviews: Vec<Endpoint>,
    cache_sizes_mb: Vec<(String, u32)>,
    cpu_percents: Vec<(String, u32)>,
}

impl BackgroundJob for TierReviews {
    const NAME: &'static str = "tiers";
    const FAILURE: &'static str = "could not update the tiers of all computes";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, poll: Self::Trigger) -> Result<(), Problem> {
        let now = Timestamp::now();
        let Work { unread, reviews, cache_sizes_mb, cpu_percents } = self.find_work(&poll, now);
        let mut done = if unread.is_empty() { Ok(()) } else { self.tiers.read(unread, now).await };
        for endpoint in reviews {
            done = done.and(self.review(&endpoint, now).await);
        }
        for (id, size_mb) in cache_sizes_mb {
            match self.hosts.resize_cache(&id, size_mb).await {
                Ok(scaled_mb) => {
                    let scale = scaled_mb.checked_div(size_mb).filter(|scale| *scale > 1);
                    self.tiers.awake().entry(id).and_modify(|tier| tier.cache_scale = scale);
                }
                // The compute stops just now, or its host is older: the next step tells it again.
                Err(problem) => {
                    tracing::debug!(
                        endpoint = id,
                        size_mb,
                        reason = problem.message,
                        "could not resize the file cache of a compute"
                    );
                }
            }
        }
        for (id, percent) in cpu_percents {
            match self.hosts.share_cpu(&id, percent).await {
                Ok(has) => {
                    self.tiers.awake().entry(id).and_modify(|tier| tier.cpu_percent = Some((percent, has)));
                }
                Err(problem) => tracing::debug!(
                    endpoint = id,
                    percent,
                    reason = problem.message,
                    "could not change the CPU share of a compute"
                ),
            }
        }
        done
    }
}

impl TierReviews {
    pub fn new(core: &Core) -> Self {
        Self {
            after_burst: core.config.minutes(1),
            store: core.store.clone(),
            zone: core.zone.clone(),
            hosts: core.hosts.clone(),
            activity: core.activity.clone(),
            tiers: core.tiers.clone(),
            settings_digests: HashMap::new(),
        }
    }

    fn find_work(&mut self, poll: &HostPoll, now: Timestamp) -> Work {
        let serving: Vec<_> = poll
            .serving()
            .filter(|(endpoint, _)| !self.hosts.is_door(&endpoint.id))
            .map(|(endpoint, compute)| (endpoint, compute, self.activity.recent_statements(&endpoint.id, now)))
            .collect();
        let (mut tiers, mut work) = (self.tiers.awake(), Work::default());
        let digests =
            serving.iter().map(|(endpoint, compute, _)| (endpoint.id.clone(), compute.settings_digest.clone()));
        let previous = std::mem::replace(&mut self.settings_digests, digests.collect());
        // A restart with other settings can set or remove an explicit cache size, so the tier is read again.
        tiers.retain(|id, _| self.settings_digests.get(id).is_some_and(|digest| previous.get(id) == Some(digest)));
        for (endpoint, _, statements) in serving {
            let Some(awake) = tiers.get_mut(&endpoint.id) else {
                work.unread.push(endpoint.clone());
                continue;
            };
            let since = now.duration_since(awake.reviewed_at);
            let is_burst = statements >= RULES.burst_statements;
            if since >= REVIEWED_EVERY || is_burst && since >= self.after_burst {
                work.reviews.push(endpoint.clone());
            }
            let tier = awake.tier();
            if let Some(size_mb) = awake.cache.as_mut().and_then(|cache| cache.step(RULES.cache_mb(tier), now, &RULES))
            {
                work.cache_sizes_mb.push((endpoint.id.clone(), size_mb));
            }
            let percent = RULES.cpu_percent(tier);
            if awake.cpu_percent.is_none_or(|(wanted, _)| wanted != percent) {
                work.cpu_percents.push((endpoint.id.clone(), percent));
            }
        }
        work
    }

    async fn review(&self, endpoint: &Endpoint, now: Timestamp) -> Result<(), Problem> {
        let Some(habits) = self.activity.habits_of(&endpoint.id) else { return Ok(()) };
        let branch = endpoint.branch.clone();
        let awake = self.store.with_late_copy(move |tx| {
            let Some(Branch { project, .. }) = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&branch])? else {
                return Ok(Vec::new()); // deleted meanwhile
            };
            usage::awake_s(tx, &project, Some(&branch), hour_of(now) - WEEK_H)
        });
        let awake_s: i64 = awake.await?.iter().map(|(_, seconds)| seconds).sum();
        let awake_percent = u32::try_from(awake_s * 100 / (WEEK_H * 3600)).unwrap_or(0).min(100);
        let load = Load { statements: self.activity.recent_statements(&endpoint.id, now), awake_percent };

        let changed = {
            let mut tiers = self.tiers.awake();
            let Some(tier) = tiers.get_mut(&endpoint.id) else { return Ok(()) };
            tier.reviewed_at = now;
            let reason = tier.by_use.review(&habits, load, (now, &self.zone), &RULES);
            reason.map(|reason| {
                tier.because = reason.text();
                tier.stored(&endpoint.id)
            })
        };
        let Some(changed) = changed else { return Ok(()) };
        tracing::info!(endpoint = endpoint.id, tier = ?changed.by_use, because = changed.because, "compute tier \
             changed");
        self.store.with_late_copy(move |tx| changed.save(tx)).await
    }
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::{Habit, StoredTier};
    use fleet::tier::watch::Watch;
    use ogel_api::platform::Tier;

    use super::*;
    use crate::{computes::suspend::idle::SuspendIdle, hosts::poll::HostPoller, testing::World};

    /// The job `sleep` reads the habits of a compute that has woken, and may be behind.
    #[tokio::test]
    async fn a_tier_is_not_lowered_before_the_habits_are_read() {
        let (world, now) = (World::new().await, Timestamp::now());
        let (project, core) = (world.enter("ep").await, &world.core);
        let mut watch = Watch::default();
        for hours_ago in (1..8).rev() {
            watch.habits.note(now - SignedDuration::from_hours(hours_ago), 100, &core.zone);
        }
        let habit = Habit { endpoint: "ep".into(), learnt: watch.to_bytes(), planned_at: None, look_at: None };
        let hot = StoredTier {
            endpoint: "ep".into(),
            by_use: Tier::Hot,
            since: Timestamp::UNIX_EPOCH,
            because: String::new(),
            changes: Vec::new(),
            set: None,
            set_at: None,
        };
        core.store.with(move |tx| habit.save(tx).and(hot.save(tx))).await.expect("saved");
        core.waker.wake("ep").await.expect("it runs");
        let (poll, mut reviews) =
            (HostPoller::new(core).poll().await.expect("the host answers"), TierReviews::new(core));
        for _read_then_reviewed in 0..2 {
            reviews.round(poll.clone()).await.expect("nothing fails");
        }
        SuspendIdle::new(core).round(poll.clone()).await.expect("the habits are read");
        reviews.round(poll).await.expect("nothing fails");
        assert_eq!(core.tiers.of_project(&project).await.expect("read")[0].awake_level, Tier::Hot);
    }
}
