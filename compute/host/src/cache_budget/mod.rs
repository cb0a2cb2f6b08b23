//! One disk budget for the file caches that follow a tier: collects the computes' claims, and grants each a size.
//! The caches of stopped computes get what running ones do not need.

mod allocation;
pub mod kept;
pub mod kernel_cache;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use compute::postgres::cache_claim::{CLAIM_PATH, CacheClaim, CacheGrant};
use futures::future::join_all;
use ogel_service::{disk_space, health::Job, memory};

use super::computes::Host;

pub const JOB: Job = Job::routine("cache_budget", "could not resize or evict the file caches");

const INTERVAL: Duration = Duration::from_secs(1);
/// Limits the rate of requests on a busy host with many computes.
const INTERVAL_PER_COMPUTE: Duration = Duration::from_millis(10);
/// A cache that fills changes the free space. Without such a change, hundreds of idle computes are polled rarely.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const NOTABLE_CHANGE_MB: u64 = 16;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Budget {
    disk_budget_mb: u64,
    /// By the supervisor's address.
    claims: BTreeMap<String, CacheClaim>,
}

/// Never returns.
pub async fn run(host: Arc<Host>) {
    let (mut budget, mut last_round, mut last_free_mb) = (Budget::default(), Instant::now(), 0);
    loop {
        tokio::time::sleep(INTERVAL.max(INTERVAL_PER_COMPUTE * budget.claims.len() as u32)).await;
        match disk_space::free_bytes(&host.config.data_dir).map(|bytes| bytes >> 20) {
            Ok(mb) if mb.abs_diff(last_free_mb) < NOTABLE_CHANGE_MB && last_round.elapsed() < IDLE_INTERVAL => {}
            Ok(free_mb) => {
                (last_round, last_free_mb) = (Instant::now(), free_mb);
                budget.collect_claims(&host).await;
                budget.grant(&host, free_mb).await;
            }
            Err(error) => JOB.fail("free disk space", error),
        }
    }
}

impl Budget {
    /// A compute that does not respond still occupies the disk, so it keeps its previous claim.
    async fn collect_claims(&mut self, host: &Host) {
        let (http, previous) = (&host.http.within(REQUEST_TIMEOUT), &self.claims);
        let claims = host.counters().into_iter().map(|(_, entry)| async move {
            let address = entry.address();
            let claim = http.get(&address, CLAIM_PATH).await.unwrap_or_else(|_| previous.get(&address).copied())?;
            Some((address, claim))
        });
        self.claims = join_all(claims).await.into_iter().flatten().collect();
    }

    async fn grant(&mut self, host: &Host, free_mb: u64) {
        let claims: Vec<_> = self.claims.values().copied().collect();
        let now = Instant::now();
        let reclaimable_mb = host.kept_caches.budgeted_mb(now) + (host.ended.bytes() >> 20);
        let disk_mb = free_mb + reclaimable_mb + claims.iter().map(|claim| claim.used_mb).sum::<u64>();
        let sizes = host.kept_caches.list().into_iter().map(|cache| cache.size_mb);
        let largest_mb = sizes.chain(claims.iter().map(|claim| claim.used_mb)).max().unwrap_or(0);
        let memory_mb = memory::total_bytes() >> 20;
        self.disk_budget_mb = allocation::disk_budget_mb(self.disk_budget_mb, disk_mb, memory_mb, largest_mb);
        let budget_mb = self.disk_budget_mb.min(host.config.file_cache_budget_mb.unwrap_or(u64::MAX));
        let failures = host.kept_caches.evict(allocation::room_for_kept_mb(budget_mb, &claims), now);
        let budget_mb = budget_mb.saturating_sub(host.kept_caches.budgeted_mb(now));
        let (http, mut requests) = (&host.http.within(REQUEST_TIMEOUT), Vec::new());
        for ((address, claim), size_mb) in self.claims.iter_mut().zip(allocation::allocate(budget_mb, &claims)) {
            if claim.granted_mb != Some(size_mb) {
                requests.push(async move {
                    match http.put::<CacheGrant>(address, CLAIM_PATH, &CacheGrant { size_mb }).await {
                        Ok(_) => claim.granted_mb = Some(size_mb),
                        Err(error) => return Some((format!("compute at {address}"), error.to_string())),
                    }
                    None
                });
            }
        }
        JOB.report_all(join_all(requests).await.into_iter().flatten().chain(failures));
    }
}
