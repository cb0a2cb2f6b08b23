//! Notices a safekeeper with a new disk, and decides when one that has started can stand in for a peer.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use control_plane_catalog::{Branch, Record, Store, problem::Problem};
use futures::future::{join_all, try_join_all};
use ogel_api::storage::safekeeper::{
    Member, ROLLOUT_STATE_PATH, RolloutState, RolloutVerdict, Status, Timeline, TimelineEntry,
};
use ogel_ids::{StoreUuid, TimelineId};
use ogel_service::health::Job;

use super::{Storage, path};
use crate::{assembly::Core, jobs::runner::BackgroundJob};

const MEMBERSHIP: Job = Job::critical("safekeeper_membership", "the configured safekeepers are not the voting members");
const NOT_A_MEMBER: &str = "NOT_A_MEMBER";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reading the membership opens a timeline, so only this many closed ones are read. A rejoin replaces a disk in all.
const CLOSED_SAMPLE: usize = 32;

/// A safekeeper catches up with this much WAL within a few milliseconds.
const NEGLIGIBLE_LAG_BYTES: u64 = 4 << 20;

pub struct SafekeeperReadiness {
    store: Store,
    storage: Arc<Storage>,
    /// By address.
    disks: HashMap<String, StoreUuid>,
    /// Identifies the process at each address.
    runs: HashMap<String, u64>,
    /// The safekeepers whose membership is not confirmed yet, each with the number of closed timelines to read.
    unconfirmed: HashMap<String, usize>,
}

impl BackgroundJob for SafekeeperReadiness {
    const NAME: &'static str = "safekeeper_readiness";
    const FAILURE: &'static str = "a safekeeper is not ready to stand in for a peer";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let (http, all) = (self.storage.http.within(ANSWER_TIMEOUT), &self.storage.safekeepers);
        let states = join_all(all.iter().map(|node| http.get::<RolloutState>(node, ROLLOUT_STATE_PATH))).await;
        let mut outcome = Ok(());
        for (position, (node, state)) in all.iter().zip(states).enumerate() {
            // The health model reports a safekeeper that does not respond.
            let Ok(RolloutState { store_uuid, is_probed, verdict }) = state else { continue };
            if self.runs.insert(node.clone(), verdict.run) != Some(verdict.run) {
                // It may have started from a snapshot, which lacks the timelines that were created since.
                self.storage.has_left_one_out.store(true, Ordering::Relaxed);
            }
            let before = self.disks.insert(node.clone(), store_uuid);
            if before != Some(store_uuid) {
                self.unconfirmed.insert(node.clone(), before.map_or(0, |_| CLOSED_SAMPLE));
            }
            let is_awaited = is_probed && verdict.obstacle.is_some();
            let Some(sample) = is_awaited.then_some(CLOSED_SAMPLE).or(self.unconfirmed.get(node).copied()) else {
                continue;
            };
            let checked = self.check(position, sample).await;
            match &checked {
                Ok(()) => {
                    self.unconfirmed.remove(node);
                    MEMBERSHIP.succeed(node);
                }
                Err(problem) if problem.code == NOT_A_MEMBER => {
                    MEMBERSHIP.fail(node, format!("{node}: {}", problem.message))
                }
                Err(_) => {}
            }
            if is_awaited {
                let obstacle = checked.err().map(|problem| problem.message);
                if let Some(obstacle) = &obstacle {
                    self.storage.has_left_one_out.store(true, Ordering::Relaxed);
                    outcome = Err(Problem::not_now(format!("{node}: {obstacle}")));
                }
                http.put::<RolloutState>(node, ROLLOUT_STATE_PATH, &RolloutVerdict { obstacle, ..verdict }).await?;
            }
        }
        outcome
    }
}

impl SafekeeperReadiness {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            storage: core.storage.clone(),
            disks: HashMap::new(),
            runs: HashMap::new(),
            unconfirmed: HashMap::new(),
        }
    }

    async fn check(&self, position: usize, sample: usize) -> Result<(), Problem> {
        let branches = self.store.with_late_copy(|tx| {
            let served = Branch::all(tx, "SELECT * FROM branch WHERE id IN (SELECT branch FROM endpoint)", [])?;
            let all = Branch::all(tx, "SELECT * FROM branch", [])?.into_iter().map(|branch| (branch.timeline, false));
            Ok(all.chain(served.into_iter().map(|branch| (branch.timeline, true))).collect::<HashMap<_, _>>())
        });
        let (branches, http) = (branches.await?, self.storage.http.within(ANSWER_TIMEOUT));
        let statuses = self.storage.safekeepers.iter().map(|node| http.get::<Status>(node, "/v1/status"));
        let statuses = try_join_all(statuses).await?;
        let in_state = |status: &Status, states: &[&str]| -> HashSet<TimelineId> {
            status.timelines.iter().filter(|one| states.contains(&one.state.as_str())).map(|one| one.timeline).collect()
        };
        let held: Vec<_> = statuses.iter().map(|status| in_state(status, &["open", "idle"])).collect();
        for (timeline, has_endpoint) in branches.iter().filter(|(timeline, _)| !held[position].contains(timeline)) {
            let holders = held.iter().filter(|held| held.contains(timeline)).count();
            if holders + 1 == held.len() {
                return Err(Problem::not_now(format!("it has not rejoined timeline {timeline} yet")));
            } else if *has_endpoint && (holders > 0 || held[position].is_empty()) {
                return Err(Problem::not_now(format!(
                    "only {holders} of the safekeepers have timeline {timeline}, so a rejoin could lose commits; \
                     hint: run `ogel recover`; see docs/troubleshooting.md#two-lost-safekeepers"
                )));
            }
        }
        let open: HashSet<_> = statuses.iter().flat_map(|status| in_state(status, &["open"])).collect();
        let live = statuses[position].timelines.iter().filter(|one| branches.get(&one.timeline) == Some(&true));
        for (_, entry) in live.enumerate().filter(|(count, one)| *count < sample || open.contains(&one.timeline)) {
            self.check_timeline(entry, &statuses, position).await?;
        }
        Ok(())
    }

    async fn check_timeline(&self, entry: &TimelineEntry, statuses: &[Status], position: usize) -> Result<(), Problem> {
        let (http, path) = (self.storage.http.within(ANSWER_TIMEOUT), path(entry.tenant, entry.timeline));
        let logs = self.storage.safekeepers.iter().map(|node| http.get_if_found::<Timeline>(node, &path));
        let logs = try_join_all(logs).await?;
        let Some(own) = &logs[position] else { return Ok(()) };
        let me = Member { node_id: statuses[position].node_id, store_uuid: statuses[position].store_uuid };
        let newest = logs.iter().flatten().max_by_key(|log| log.membership.generation).unwrap_or(own);
        let is_listed = |member: &Member| statuses.iter().any(|status| status.node_id == member.node_id);
        let written = logs.iter().flatten().filter(|log| log.proposer_connected).map(|log| log.commit_lsn).max();
        let waits = |reason| Problem::not_now(format!("timeline {}: {reason}", entry.timeline));
        let refused = |reason| Problem { code: NOT_A_MEMBER, ..waits(reason) };
        let members = &newest.membership.members;
        Err(match written {
            _ if !members.contains(&me) => refused("this disk is not a member; hint: if it was replaced, erase it"),
            _ if !members.iter().all(is_listed) => refused("OGEL_SAFEKEEPERS_HTTP omits a member"),
            Some(_) if !own.proposer_connected => waits("its compute has not connected yet"),
            Some(end) if own.flush_lsn.0 + NEGLIGIBLE_LAG_BYTES < end.0 => waits("it has not caught up yet"),
            _ => return Ok(()),
        })
    }
}
