//! The pageservers' retention period, and the timelines that they no longer need.

use std::{sync::atomic::Ordering, time::Duration};

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use futures::future::join_all;
use ogel_api::storage::retention::{RetentionStatus, UnusedTimeline};
use ogel_service::http::ApiError;

use super::Storage;

const TIMEOUT: Duration = Duration::from_secs(2);

impl Storage {
    async fn retention_statuses(&self) -> Vec<Result<RetentionStatus, ApiError>> {
        let (http, addresses) = (self.http.within(TIMEOUT), self.pageservers.addresses());
        let statuses = join_all(addresses.iter().map(|at| http.get::<RetentionStatus>(at, "/v1/retention"))).await;
        if let Some(shortest) = statuses.iter().flatten().map(|status| status.period_s).min() {
            self.retention_s.store(shortest.try_into().unwrap_or(u32::MAX), Ordering::Relaxed);
        }
        statuses
    }

    /// How many of the seconds of history that a project wants the pageservers retained when they last responded.
    pub fn retained_of(&self, wanted_s: u32) -> u32 {
        wanted_s.min(self.retention_s.load(Ordering::Relaxed))
    }

    /// Retired timelines without branches. Omits closed timelines, and pageservers that do not respond.
    pub(super) async fn unused_timelines(&self) -> Vec<UnusedTimeline> {
        self.retention_statuses().await.into_iter().flatten().flat_map(|status| status.unused_timelines).collect()
    }

    /// Refuses to promise a project more history than the pageservers retain.
    pub async fn check_retains(&self, wanted_s: u32) -> Result<(), Problem> {
        for status in self.retention_statuses().await {
            match status {
                Ok(RetentionStatus { period_s, .. }) if period_s < u64::from(wanted_s) => {
                    return Err(Problem::rule(format!(
                        "cannot set history_retention_seconds to {wanted_s}: the cluster retains history for \
                         {period_s} seconds; hint: raise OGEL_RETENTION_S on the pageservers"
                    )));
                }
                // A pageserver of an earlier release lacks the route.
                Err(error) if error.status != StatusCode::NOT_FOUND => {
                    return Err(Problem::not_now(format!("could not read a pageserver's retention period: {error}")));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
