//! Divides a host's budget among file caches. Pure.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

use compute::postgres::cache_claim::{CacheClaim, MIN_SIZE_MB, next_size_mb};
use ogel_api::host::KeptCache;

/// The index of a cache takes 0.46% to 0.9% of its size in shared memory, so all take at most 8% of the memory.
const BUDGET_PER_MEMORY: u64 = 8;
/// The same with a large cache: at most 15%.
const LARGE_BUDGET_PER_MEMORY: u64 = 16;
/// A cache that holds this much can raise the budget.
const LARGE_CACHE_MB: u64 = 8 << 10;

/// The budget for the disk space that is free or in caches. Twice as much stays free, or as much if the largest cache
/// needs the space (hazard F4).
///
/// It ignores small changes of the free space, because each shrinking discards pages.
pub fn disk_budget_mb(previous_mb: u64, disk_mb: u64, memory_mb: u64, largest_mb: u64) -> u64 {
    let wanted_mb = if largest_mb >= LARGE_CACHE_MB { 2 * largest_mb } else { 0 };
    let large = wanted_mb.min(disk_mb / 2).min(memory_mb * LARGE_BUDGET_PER_MEMORY);
    let limit = (disk_mb / 3).min(memory_mb * BUDGET_PER_MEMORY).max(large);
    if (limit - limit / 8..=limit).contains(&previous_mb) { previous_mb } else { limit - limit / 16 }
}

/// The sizes that a cache asks for, most urgent first. The headroom lets a full cache show that it needs more.
fn targets_mb(claim: &CacheClaim) -> [u64; 4] {
    let CacheClaim { tier_mb, used_mb, length_mb, .. } = *claim;
    // A file system that compresses reports a full file as mostly unused, so its length counts too.
    let generous = (3 * used_mb).max(length_mb + 1).next_power_of_two();
    [tier_mb.min(2 * used_mb), used_mb + used_mb / 4, tier_mb, generous].map(|mb| mb.min(claim.max_mb))
}

/// The size of each cache. All caches reach a target before any gets more; until then, tiers are weights.
///
/// Each gets at least [`MIN_SIZE_MB`], of which only the used part is charged, so idle computes cost little.
pub fn allocate(budget_mb: u64, claims: &[CacheClaim]) -> Vec<u64> {
    let charge = |i: usize, size: u64| if size == MIN_SIZE_MB { claims[i].used_mb.min(size) } else { size };
    let targets: Vec<_> = claims.iter().map(targets_mb).collect();
    let next_step = |i: usize, size: u64| {
        let urgency = targets[i].iter().position(|target| size < *target)?;
        Some(Reverse((urgency, (next_size_mb(size) << 20) / claims[i].tier_mb.max(1), i)))
    };
    let mut sizes = vec![MIN_SIZE_MB; claims.len()];
    let mut total: u64 = (0..claims.len()).map(|i| charge(i, MIN_SIZE_MB)).sum();
    let mut steps: BinaryHeap<_> = (0..claims.len()).filter_map(|i| next_step(i, MIN_SIZE_MB)).collect();
    while let Some(Reverse((_, _, i))) = steps.pop() {
        let size = next_size_mb(sizes[i]);
        total += size - charge(i, sizes[i]);
        if total > budget_mb {
            break;
        }
        sizes[i] = size;
        steps.extend(next_step(i, size));
    }
    sizes
}

/// The space for the caches of suspended computes: what running ones do not need, less a reserve for their growth.
pub fn room_for_kept_mb(budget_mb: u64, claims: &[CacheClaim]) -> u64 {
    let needed_mb = |claim| match targets_mb(claim) {
        [first, second, ..] if first.max(second) > MIN_SIZE_MB => next_size_mb(first.max(second) - 1),
        [first, ..] => first,
    };
    let spare_mb = budget_mb.saturating_sub(claims.iter().map(needed_mb).sum());
    if claims.is_empty() { spare_mb } else { spare_mb - spare_mb / 4 }
}

/// The kept caches to delete. The newest get the room first, but one that is too large displaces no other.
pub fn evictions(mut caches: Vec<KeptCache>, mut room_mb: u64, max_age: Duration) -> Vec<String> {
    caches.sort_by_key(|cache| cache.age_ms);
    let mut evicted = Vec::new();
    for cache in caches {
        match room_mb.checked_sub(cache.size_mb) {
            Some(rest_mb) if Duration::from_millis(cache.age_ms) < max_age => room_mb = rest_mb,
            _ => evicted.push(cache.id),
        }
    }
    evicted
}

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hash, Hasher};

    use super::*;

    /// A simulated compute that reads its data at 300 MB per round.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct Compute {
        claim: CacheClaim,
        data_mb: u64,
    }

    fn compute(tier_mb: u64, data_mb: u64) -> Compute {
        Compute { claim: CacheClaim { tier_mb, max_mb: 16 << 10, used_mb: 0, length_mb: 0, granted_mb: None }, data_mb }
    }

    /// Returns the space that each cache uses afterwards.
    fn simulate(budget_mb: u64, computes: &mut [Compute], rounds: u32) -> Vec<u64> {
        for _ in 0..rounds {
            let claims: Vec<_> = computes.iter().map(|compute| compute.claim).collect();
            for (Compute { claim, data_mb }, size) in computes.iter_mut().zip(allocate(budget_mb, &claims)) {
                let used_mb = (claim.used_mb + 300).min(*data_mb).min(size);
                *claim = CacheClaim { used_mb, length_mb: used_mb, granted_mb: Some(size), ..*claim };
            }
        }
        computes.iter().map(|compute| compute.claim.used_mb).collect()
    }

    #[test]
    fn a_cache_grows_as_fast_as_it_fills_up_to_its_maximum() {
        let mut computes = [compute(512, 6000), compute(256, 10), compute(512, 1 << 20)];
        assert_eq!(simulate(100 << 10, &mut computes, 20), [6000, 10, 6000]);
        assert_eq!(simulate(100 << 10, &mut computes, 99), [6000, 10, 16 << 10]);
        assert_eq!(computes[1].claim.granted_mb, Some(256));
    }

    #[test]
    fn tiers_are_weights_when_the_budget_is_exhausted() {
        let mut computes = [256, 1024, 2048].map(|tier_mb| compute(tier_mb, 50 << 10));
        assert_eq!(simulate(6656, &mut computes[..1], 50), [6656]);
        assert_eq!(simulate(6656, &mut computes, 50), [512, 2048, 4096]);
        assert_eq!(simulate(1664, &mut computes, 1), [128, 512, 1024]);
    }

    #[test]
    fn idle_computes_leave_the_budget_to_a_busy_one() {
        let mut computes = vec![compute(512, 3); 1000];
        computes[999].data_mb = 5000;
        assert_eq!(simulate(10 << 10, &mut computes, 30)[999], 5000);
    }

    fn kept(id: &str, size_mb: u64, age_ms: u64) -> KeptCache {
        KeptCache { id: id.into(), timeline: ogel_ids::TimelineId::from_bytes([0; 16]), size_mb, age_ms }
    }

    #[test]
    fn old_and_oversized_kept_caches_are_evicted() {
        let caches = vec![kept("old", 60, 3), kept("new", 60, 2), kept("large", 101, 1), kept("expired", 1, 1000)];
        assert_eq!(evictions(caches, 100, Duration::from_secs(1)), ["large", "old", "expired"]);
    }

    #[test]
    fn kept_caches_yield_to_a_running_compute() {
        let mut caches: Vec<_> = (0..80).map(|i| kept(&i.to_string(), 100, i)).collect();
        let mut computes = [compute(512, 5000)];
        for _ in 0..25 {
            let evicted = evictions(caches.clone(), room_for_kept_mb(8000, &[computes[0].claim]), Duration::MAX);
            caches.retain(|cache| !evicted.contains(&cache.id));
            simulate(8000 - 100 * caches.len() as u64, &mut computes, 1);
        }
        assert_eq!((computes[0].claim.used_mb, caches.len()), (5000, 12));
    }

    #[test]
    fn a_compressed_cache_grows() {
        let claim = CacheClaim { used_mb: 50, length_mb: 512, ..compute(512, 0).claim };
        assert_eq!(allocate(10 << 10, &[claim]), [1024]);
    }

    #[test]
    fn the_budget_yields_disk_space_and_does_not_oscillate() {
        let mut budget = 0;
        let budgets = [4800, 4600, 5000, 2400, 0, 1 << 30].map(|disk_mb| {
            budget = disk_budget_mb(budget, disk_mb, 2000, 1500);
            budget
        });
        assert_eq!(budgets, [1500, 1500, 1500, 750, 0, 15000]);
    }

    #[test]
    fn a_large_database_raises_the_budget_and_leaves_small_ones_their_caches() {
        let (disk_mb, data_mb) = (2400 << 10, 1000 << 10);
        let mut computes = vec![compute(512, 400); 21];
        computes[0] = compute(512 * 500, data_mb);
        (computes[0].claim.max_mb, computes[0].claim.used_mb) = (1100 << 10, 970 << 10);
        let mut budget = 0;
        for _ in 0..110 {
            budget = disk_budget_mb(budget, disk_mb, 128 << 10, computes[0].claim.used_mb);
            simulate(budget, &mut computes, 1);
        }
        assert!(computes.iter().all(|one| one.claim.used_mb == one.data_mb), "{computes:?}");
        assert!(budget <= disk_mb / 2);
        assert!(disk_budget_mb(budget, disk_mb, 32 << 10, data_mb) <= 512 << 10, "limited by the memory");
    }

    #[test]
    fn random_hosts_keep_the_budget_and_settle_at_fair_sizes() {
        for seed in 0..20_u64 {
            let mut hasher = DefaultHasher::new();
            let mut below = |limit: u64| {
                seed.hash(&mut hasher);
                hasher.finish() % limit
            };
            let mut computes = [compute(256, 0); 20];
            for _ in 0..5 {
                let budget = 2000 + below(40_000);
                for _ in 0..10 {
                    computes[below(20) as usize] = compute(256 << below(4), below(16_000) >> below(6));
                }
                // A new compute fills its minimum before it is charged for it.
                simulate(budget, &mut computes, 1);
                for _ in 0..70 {
                    assert!(simulate(budget, &mut computes, 1).iter().sum::<u64>() <= budget, "seed {seed}");
                }
                let (settled, tiers) = (computes, computes.iter().map(|compute| compute.claim.tier_mb).sum::<u64>());
                simulate(budget, &mut computes, 1);
                assert_eq!(computes, settled, "seed {seed}");
                for Compute { claim, data_mb } in computes {
                    let share = data_mb.min(budget * claim.tier_mb / tiers);
                    assert!(claim.used_mb + MIN_SIZE_MB >= share * 9 / 10, "seed {seed}: {claim:?} of {share}");
                }
            }
        }
    }
}
