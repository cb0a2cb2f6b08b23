//! Gives a safekeeper the timelines that were made while it was away, or that it has lost with its disk.
//!
//! It pulls each with the longest log of the others, so it never votes with less than they have (H4). All others must
//! respond and have the timeline, so two new disks never form a quorum. Only a disk that the timeline was created for
//! needs no more than one other log: it has acknowledged nothing.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use futures::future::try_join_all;
use ogel_api::storage::safekeeper::{Member, Status, Timeline};
use ogel_ids::{Generation, TenantId, TimelineId};
use serde::de::IgnoredAny;

use super::{Storage, path};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A branch may have been written for days.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);

/// A timeline that one safekeeper lacks, and another one has.
pub struct Gap {
    tenant: TenantId,
    pub timeline: TimelineId,
    /// The address of the one that lacks it, and its store.
    lacking: (String, Member),
    /// The address of one that has it.
    holder: String,
    /// Whether further safekeepers lack it.
    is_shared: bool,
}

impl Storage {
    /// Whether a new timeline may be made without a safekeeper. A pull needs all other members, so a majority must not
    /// leave out two.
    pub(super) fn can_leave_one_out(&self) -> bool {
        (3..=4).contains(&self.safekeepers.len())
    }

    /// The timelines that some safekeepers lack. All must answer.
    pub async fn gaps(&self) -> Result<Vec<Gap>, Problem> {
        if !self.can_leave_one_out() {
            return Ok(Vec::new());
        }
        let http = self.http.within(ANSWER_TIMEOUT);
        let statuses = try_join_all(self.safekeepers.iter().map(|node| http.get::<Status>(node, "/v1/status"))).await?;
        let mut holders: HashMap<(TenantId, TimelineId), HashSet<usize>> = HashMap::new();
        for (position, status) in statuses.iter().enumerate() {
            for entry in &status.timelines {
                holders.entry((entry.tenant, entry.timeline)).or_default().insert(position);
            }
        }
        let mut gaps = Vec::new();
        for ((tenant, timeline), holders) in holders {
            let Some(&holder) = holders.iter().next() else { continue };
            for (position, status) in statuses.iter().enumerate().filter(|(position, _)| !holders.contains(position)) {
                let member = Member { node_id: status.node_id, store_uuid: status.store_uuid };
                let (lacking, holder) =
                    ((self.safekeepers[position].clone(), member), self.safekeepers[holder].clone());
                gaps.push(Gap { tenant, timeline, lacking, holder, is_shared: holders.len() + 1 < statuses.len() });
            }
        }
        Ok(gaps)
    }

    /// Has the safekeeper pull the timeline, if that names its present store or `admits_new_disks` is set. Returns
    /// whether another safekeeper may now be able to pull it too.
    pub async fn close(
        &self,
        Gap { tenant, timeline, lacking: (node, member), holder, is_shared }: Gap,
        admits_new_disks: bool,
    ) -> Result<bool, Problem> {
        let path = path(tenant, timeline);
        let held = self.http.within(ANSWER_TIMEOUT).get_if_found::<Timeline>(&holder, &path).await?;
        let Some(Timeline { membership, .. }) = held else { return Ok(false) };
        let may_pull = |one: &Member| match is_shared {
            true => *one == member && membership.generation == Generation(1),
            false => *one == member || admits_new_disks && one.node_id == member.node_id,
        };
        if !membership.members.iter().any(may_pull) {
            return Ok(false);
        }
        match self.http.within(PULL_TIMEOUT).post::<IgnoredAny>(&node, &format!("{path}/pull"), &()).await {
            Ok(_) => tracing::info!(safekeeper = node, %timeline, "created a timeline that the safekeeper had missed"),
            // Somebody has deleted it there.
            Err(error) if error.status == StatusCode::CONFLICT => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        Ok(is_shared)
    }
}
