//! Follows lock waits to the sessions that cause them. Pure.

use std::collections::{HashMap, HashSet};

use ogel_api::sessions::Backend;

/// Sets [`Backend::blocks`]. A deadlock that PostgreSQL has not yet detected forms a cycle.
pub fn count_blocked(sessions: &mut [Backend]) {
    let waiters = sessions.iter().filter(|session| !session.blocked_by.is_empty());
    let blockers: HashMap<i32, &[i32]> = waiters.map(|session| (session.pid, &session.blocked_by[..])).collect();
    let mut counts = HashMap::<i32, u32>::new();
    for waiter in blockers.keys() {
        let (mut seen, mut pending) = (HashSet::from([*waiter]), vec![*waiter]);
        while let Some(pid) = pending.pop() {
            for blocker in blockers.get(&pid).copied().unwrap_or_default() {
                if seen.insert(*blocker) {
                    *counts.entry(*blocker).or_default() += 1;
                    pending.push(*blocker);
                }
            }
        }
    }
    for session in sessions {
        session.blocks = counts.get(&session.pid).copied().unwrap_or_default();
    }
}
