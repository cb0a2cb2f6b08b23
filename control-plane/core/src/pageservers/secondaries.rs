//! The option of a secondary pageserver: sends the requests that `fleet::pageservers::secondaries` plans, and reports
//! the state of each secondary.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control_plane_catalog::{
    Project,
    pageservers::{DefaultBranch, default_branches},
    problem::Problem,
};
use fleet::pageservers::secondaries::{Condition, MAX_LAG_S, Request};
use futures::{StreamExt, stream};
use ogel_api::{
    pageservers::{Secondary, SecondaryState, Served},
    storage::ownership::{FollowTimelines, SecondaryReport},
};
use ogel_ids::{NodeId, TenantId};
use ogel_service::http::ApiError;
use ogel_util::size;

use super::{Pageservers, path};
use crate::{Core, jobs::runner::BackgroundJob};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL_REQUESTS: usize = 16;

pub struct AssignSecondaries(Arc<Pageservers>);

impl AssignSecondaries {
    pub fn new(core: &Core) -> Self {
        Self(core.pageservers.clone())
    }
}

impl BackgroundJob for AssignSecondaries {
    const NAME: &'static str = "pageserver_secondaries";
    const FAILURE: &'static str = "could not start or stop a secondary pageserver";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.0.assign_secondaries().await
    }
}

/// What is wrong with a secondary, with a hint.
fn trouble(project: &str, Condition { on, state, report, error }: Condition<'_>) -> Option<String> {
    let Some(number) = on else {
        return Some(format!(
            "no pageserver is available as its secondary; hint: start, fill or update another pageserver, or run \
             `ogel pageserver secondary {} off`",
            ogel_util::quote::argument(project)
        ));
    };
    let (lag_s, warmth) = report.map(|report| (report.lag_s, report.warmth.clone())).unwrap_or_default();
    let what = match (state, error) {
        (SecondaryState::Warm, _) => return None,
        (SecondaryState::Warming, _) if lag_s <= MAX_LAG_S => return None,
        (SecondaryState::Unavailable, None) => "is not responding; hint: start it, or drain it".into(),
        (_, Some(error)) => format!("could not download its layers: {error}; hint: see that pageserver's log"),
        _ if warmth.skipped_bytes > 0 => {
            format!("has no disk space for {} of its layers; hint: enlarge that disk", size(warmth.skipped_bytes))
        }
        _ => format!(
            "is {lag_s} s behind, and lacks {}; hint: if that does not decrease, check its disk and its connection to \
             the object store",
            size(warmth.missing_bytes)
        ),
    };
    Some(format!("its secondary, pageserver {number}, {what}"))
}

impl Pageservers {
    /// The projects that have the option.
    async fn projects_with_secondary(&self) -> Result<BTreeMap<TenantId, DefaultBranch>, Problem> {
        let tenants: Vec<TenantId> = self.state.lock().ledger.secondaries().map(|(tenant, _)| tenant).collect();
        if tenants.is_empty() {
            return Ok(BTreeMap::new());
        }
        self.store.with_late_copy(move |tx| default_branches(tx, &tenants)).await
    }

    async fn assign_secondaries(&self) -> Result<(), Problem> {
        let _alone = self.assigning_secondaries.lock().await;
        self.send_secondary_requests().await
    }

    /// A secondary follows the default branch, and then the branches with a running compute.
    async fn send_secondary_requests(&self) -> Result<(), Problem> {
        let mut timelines = BTreeMap::new();
        for (tenant, DefaultBranch { timeline, .. }) in self.projects_with_secondary().await? {
            let running = self.hosts.timelines_read(tenant).into_iter().filter(|other| *other != timeline);
            timelines.insert(tenant, std::iter::once(timeline).chain(running).collect());
        }
        let requests = self.state.lock().ledger.plan_secondaries(&timelines, self.now());
        let send = |(number, tenant, request): (NodeId, TenantId, Request)| async move {
            let result = self.send_secondary_request(number, tenant, request).await.map_err(Problem::from);
            let noted = result.clone().map_err(|problem| problem.message);
            self.state.lock().ledger.note_secondary(number, tenant, noted);
            result.map(drop)
        };
        let results: Vec<_> = stream::iter(requests).map(send).buffer_unordered(PARALLEL_REQUESTS).collect().await;
        results.into_iter().collect()
    }

    async fn send_secondary_request(
        &self,
        number: NodeId,
        tenant: TenantId,
        request: Request,
    ) -> Result<Option<SecondaryReport>, ApiError> {
        let (http, path) = (self.http.within(REQUEST_TIMEOUT), path(tenant, "secondary"));
        let send = |at: String| async move {
            match request {
                Request::Follow(timelines) => http.put(&at, &path, &FollowTimelines { timelines }).await.map(Some),
                Request::Stop { evict } => {
                    http.delete_if_found(&at, &format!("{path}?evict={evict}")).await.map(|()| None)
                }
            }
        };
        self.order(number, send).await
    }

    /// Turns a project's option on or off.
    pub async fn set_secondary(&self, project: &Project, is_enabled: bool) -> Result<Served, Problem> {
        if is_enabled {
            if self.state.lock().ledger.roster.members().count() < 2 {
                return Err(Problem::rule(
                    "cannot keep a secondary: the cluster has only one pageserver; hint: start another, and add it to \
                     the control plane's OGEL_PAGESERVER_HTTP",
                ));
            }
            self.settle(project.tenant).await?;
        }
        {
            let _alone = self.assigning_secondaries.lock().await;
            match is_enabled {
                true => self.state.lock().ledger.enable_secondary(project.tenant, None),
                false => self.state.lock().ledger.disable_secondary(project.tenant),
            }
            let _the_job_retries_and_reports_it = self.send_secondary_requests().await;
        }
        self.save(true).await?;
        self.served(project).await
    }

    pub(super) fn secondary_of(&self, tenant: TenantId, project_id: &str, project: &str) -> Option<Secondary> {
        let state = self.state.lock();
        let condition = state.ledger.secondary_condition(tenant)?;
        let warmth = condition.report.map(|report| report.warmth.clone()).unwrap_or_default();
        Some(Secondary {
            project_id: project_id.to_owned(),
            project: project.to_owned(),
            pageserver: condition.on,
            state: condition.state,
            lag_s: condition.report.map(|report| report.lag_s),
            present_bytes: warmth.present_bytes,
            missing_bytes: warmth.missing_bytes.saturating_add(warmth.skipped_bytes),
            error: condition.error.map(str::to_owned),
            trouble: trouble(project, condition),
        })
    }

    /// The secondaries of all projects that have the option, by project name.
    pub async fn secondaries(&self) -> Result<Vec<Secondary>, Problem> {
        let projects = self.projects_with_secondary().await?;
        let described =
            projects.iter().filter_map(|(tenant, one)| self.secondary_of(*tenant, &one.project_id, &one.project));
        let mut all: Vec<Secondary> = described.collect();
        all.sort_by(|one, other| one.project.cmp(&other.project));
        Ok(all)
    }
}
