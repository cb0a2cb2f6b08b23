//! Wakes databases before their users usually come.

use std::sync::Arc;

use control_plane_catalog::{Habit, Record, Store, find, problem::Problem};
use fleet::tier::watch::Watch;
use futures::{StreamExt, stream};
use jiff::{Timestamp, tz::TimeZone};

use super::{
    start::Starter,
    suspend::activity::{Activity, plan, planned},
};
use crate::{
    Core, hosts::poll::HostPoll, jobs::runner::BackgroundJob, projects::locks::ProjectLocks, usage::budgets::Budgets,
};

/// Computes that are woken at once.
const PARALLEL: usize = 4;
/// A thousand databases whose users come at nine o'clock are woken in the minutes before, so many in each round.
const WAKES_AT_A_LOOK: u32 = 16;

pub struct WakeAhead {
    store: Store,
    zone: TimeZone,
    locks: Arc<ProjectLocks>,
    budgets: Arc<Budgets>,
    activity: Arc<Activity>,
    starter: Arc<Starter>,
}

impl BackgroundJob for WakeAhead {
    const NAME: &'static str = "wake_ahead";
    const FAILURE: &'static str = "could not wake all computes ahead of their predicted use";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, _: Self::Trigger) -> Result<(), Problem> {
        self.wake_expected(Timestamp::now()).await
    }
}

impl WakeAhead {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            zone: core.zone.clone(),
            locks: core.locks.clone(),
            budgets: core.budgets.clone(),
            activity: core.activity.clone(),
            starter: core.starter.clone(),
        }
    }

    async fn wake_expected(&self, now: Timestamp) -> Result<(), Problem> {
        let found = self.store.with_late_copy(move |tx| {
            let query =
                "SELECT habit.* FROM habit JOIN endpoint ON endpoint.id = habit.endpoint AND NOT (is_awake OR is_off)
                         WHERE look_at <= ? ORDER BY look_at LIMIT ?";
            Habit::all(tx, query, (now.as_microsecond(), WAKES_AT_A_LOOK))
        });
        let wakes = stream::iter(found.await?).map(|habit| self.wake_one(habit, now));
        let woken: Vec<_> = wakes.buffer_unordered(PARALLEL).collect().await;
        woken.into_iter().collect()
    }

    async fn wake_one(&self, habit: Habit, now: Timestamp) -> Result<(), Problem> {
        let id = habit.endpoint.clone();
        let watch = Watch::from_bytes(&habit.learnt).unwrap_or_default();
        // A wake is still due when nobody has looked for a while. There is one try for each run of usual hours.
        let due = planned(&habit, &watch, &self.zone).filter(|wake| wake.at <= now && now < wake.until);
        let next = plan(&id, &watch, due.map_or(now, |wake| wake.until), &self.zone);
        self.store.with_late_copy(move |tx| next.save(tx)).await?;
        let due = due.filter(|_| self.budgets.stage_of_endpoint(&id).longest_idle().is_none());
        let (Some(wake), Some((_, project))) = (due, find::endpoint_and_project(&self.store, &id).await?) else {
            return Ok(());
        };
        let mut guard = self.locks.take(&project).await;
        if find::endpoint_and_project(&self.store, &id).await?.is_none_or(|(endpoint, _)| endpoint.is_awake) {
            return Ok(());
        }
        let reason = wake.because.text(&self.zone);
        if let Err(problem) = self.starter.start_in(&mut guard, &project, &id, &reason).await {
            // A failure is only logged: whoever connects wakes the compute all the same.
            tracing::warn!(
                endpoint = id,
                reason = problem.message,
                "could not wake a compute ahead of its predicted use"
            );
            return Ok(());
        }
        tracing::info!(endpoint = id, project, reason, "woke a compute ahead of its predicted use");
        self.activity.note_wake_ahead(id, watch, wake, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn usual_hours_start_nothing_that_was_stopped() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        world.core.endpoints.switch_off(&project, "main", false).await.expect("stopped");
        let then = Timestamp::UNIX_EPOCH;
        let due = Habit { endpoint: "ep".into(), learnt: Vec::new(), planned_at: None, look_at: Some(then) };
        world.core.store.with(move |tx| due.save(tx)).await.expect("written");
        WakeAhead::new(&world.core).wake_expected(Timestamp::now()).await.expect("looked");
        let found = world.core.store.with(|tx| Habit::all(tx, "SELECT * FROM habit", [])).await.expect("read");
        assert_eq!(found[0].look_at, Some(then), "nobody has looked at it");
    }
}
