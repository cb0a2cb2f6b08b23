//! Timelines on the safekeepers, and on the pageserver that serves their tenant.

pub(crate) mod cleanup;
mod continuity;
pub mod later_timelines;
mod log_end;
mod missing_timelines;
pub mod pending;
mod retention;
pub(crate) mod safekeeper_readiness;
pub(crate) mod safekeeper_repair;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    client::{
        http::Http,
        optional,
        timelines::{self, Wanted},
    },
    postgres::PgMajor,
    storage::{
        pageserver::{self, MadeTimeline, MomentKind, NewTimeline},
        safekeeper::{Deposed, Timeline},
    },
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use tokio::time::sleep;

pub use self::log_end::LogEnd;
use crate::pageservers::Pageservers;

/// Safekeepers tell each other what they have within this time, when nobody writes any more.
const SETTLED_IN: Duration = Duration::from_secs(2);
/// A safekeeper that takes longer to answer is left out where a majority is enough.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
const SCAN_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const SETTLE_STEP: Duration = Duration::from_millis(50);

pub struct Storage {
    /// Shows the control plane's token.
    pub http: Http,
    pub pageservers: Arc<Pageservers>,
    /// The safekeepers' HTTP addresses.
    pub safekeepers: Vec<String>,
    /// A timeline was made without a safekeeper since the job `safekeeper_repair` has looked.
    pub has_left_one_out: AtomicBool,
    /// The shortest retention period of the pageservers; the maximum until one has responded.
    retention_s: AtomicU32,
}

/// What a timeline is made from.
#[derive(Debug, Clone)]
pub enum Source {
    /// An empty database of this major version.
    Template(PgMajor),
    /// Another timeline, at an LSN, at a time (RFC 3339), or as it is.
    Branch(TimelineId, Option<String>),
    /// The same for a timeline that never enters the catalog.
    Temporary(TimelineId, Option<String>),
    /// What a host has imported into the pageserver.
    Upgrade,
}

fn path(tenant: TenantId, timeline: TimelineId) -> String {
    format!("/v1/tenant/{tenant}/timeline/{timeline}")
}

impl Storage {
    pub fn new(http: Http, pageservers: &Arc<Pageservers>, safekeepers: &[String]) -> Self {
        let (pageservers, safekeepers) = (pageservers.clone(), safekeepers.to_vec());
        Self { http, pageservers, safekeepers, has_left_one_out: AtomicBool::new(false), retention_s: u32::MAX.into() }
    }

    /// Makes a timeline whose id is new. One safekeeper may be away.
    pub async fn make(&self, tenant: TenantId, timeline: TimelineId, source: &Source) -> Result<MadeTimeline, Problem> {
        self.make_on(tenant, timeline, source, self.can_leave_one_out()).await
    }

    /// Makes a timeline wherever it is missing. All safekeepers must answer: one that is away may have it already.
    pub async fn make_everywhere(
        &self,
        tenant: TenantId,
        timeline: TimelineId,
        source: &Source,
    ) -> Result<MadeTimeline, Problem> {
        self.make_on(tenant, timeline, source, false).await
    }

    async fn make_on(
        &self,
        tenant: TenantId,
        timeline: TimelineId,
        source: &Source,
        may_leave_one_out: bool,
    ) -> Result<MadeTimeline, Problem> {
        let (source, pg_version) = match source {
            Source::Template(version) => (pageserver::Source::Template, version.unless_default()),
            Source::Upgrade => (pageserver::Source::Upgrade, None),
            Source::Branch(ancestor, at) => (timelines::branch_source(*ancestor, at.as_deref()), None),
            Source::Temporary(ancestor, at) => (timelines::temporary_source(*ancestor, at.as_deref()), None),
        };
        // The pageserver is asked first and alone, so that a refusal keeps its kind: a moment that cannot be had is the
        // client's fault, an outage is not.
        let new = NewTimeline { source: source.clone(), pg_version };
        let (path, new) = (&path(tenant, timeline), &new);
        let made = self.pageservers.ask(tenant, |at| async move { self.http.put(&at, path, new).await }).await?;
        let lease = self.pageservers.lease(tenant).await?;
        let (pageserver, safekeepers) = (lease.address.clone(), self.safekeepers.clone());
        let wanted = Wanted { tenant, timeline, pageserver, safekeepers, source, pg_version };
        let create = async {
            let is_one_left_out = match may_leave_one_out {
                true => timelines::create_new_timeline(&self.http, &wanted).await.map(|(_, is_left_out)| is_left_out),
                false => timelines::create_timeline(&self.http, &wanted).await.map(|_| false),
            };
            is_one_left_out.map_err(|error| Problem::not_now(format!("{error:#}")))
        };
        let is_one_left_out = lease.unless_lost(create).await?;
        self.has_left_one_out.fetch_or(is_one_left_out, Ordering::Relaxed);
        Ok(made)
    }

    /// A GET of the tenant's pageserver.
    pub async fn get<T: DeserializeOwned>(&self, tenant: TenantId, path: &str) -> Result<T, Problem> {
        self.pageservers.ask(tenant, |at| async move { self.http.get(&at, path).await }).await
    }

    /// A POST below a timeline of the pageserver that may have to read much WAL.
    pub async fn scan<T: DeserializeOwned>(
        &self,
        (tenant, timeline): (TenantId, TimelineId),
        route: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<T, Problem> {
        let (path, http) = (&format!("{}/{route}", path(tenant, timeline)), &self.http.within(SCAN_TIMEOUT));
        self.pageservers.ask(tenant, |at| async move { http.post(&at, path, body).await }).await
    }

    async fn find(&self, tenant: TenantId, timeline: TimelineId) -> Result<Option<pageserver::Timeline>, Problem> {
        match self.state(tenant, timeline).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
            state => state.map(Some),
        }
    }

    /// What the pageserver says of a timeline.
    pub async fn state(&self, tenant: TenantId, timeline: TimelineId) -> Result<pageserver::Timeline, Problem> {
        self.get(tenant, &path(tenant, timeline)).await
    }

    /// The pageserver of a tenant, as a source of optional data.
    pub fn source(&self, tenant: TenantId) -> Option<optional::Source> {
        let address = self.pageservers.last_known_address(tenant)?;
        Some(optional::Source::new("pageserver", address, &self.http))
    }

    /// As [`Self::state`], for a response that can omit it.
    pub async fn optional_state(&self, tenant: TenantId, timeline: TimelineId) -> Option<pageserver::Timeline> {
        let source = self.source(tenant);
        optional::wait("sizes", source.as_slice(), optional::PATIENCE, self.state(tenant, timeline)).await?.ok()
    }

    /// The major version of a timeline; none if the pageserver does not have it.
    pub async fn pg_version(&self, tenant: TenantId, timeline: TimelineId) -> Result<Option<PgMajor>, Problem> {
        Ok(self.find(tenant, timeline).await?.and_then(|found| found.pg_version_num).map(PgMajor::of_num))
    }

    /// Where a timeline was at a time; none before what is kept.
    pub async fn moment(&self, tenant: TenantId, timeline: TimelineId, at: Timestamp) -> Result<Option<Lsn>, Problem> {
        let path = format!("{}/lsn_by_time?at={at:.6}", path(tenant, timeline));
        let found: pageserver::Moment = self.get(tenant, &path).await?;
        Ok(found.lsn.filter(|_| found.kind != MomentKind::BeforeHistory))
    }

    /// The time of a timeline's last commit; none if it has none, or if the storage does not have the timeline.
    pub async fn newest_commit(&self, tenant: TenantId, timeline: TimelineId) -> Result<Option<Timestamp>, Problem> {
        let path = format!("{}/lsn_by_time?at=9999-12-31T00:00:00Z", path(tenant, timeline));
        match self.get::<pageserver::Moment>(tenant, &path).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
            found => found?.newest_commit.map(|time| time.parse().map_err(Problem::internal)).transpose(),
        }
    }

    /// Whether branches read what this timeline has.
    pub async fn is_read(&self, tenant: TenantId, timeline: TimelineId) -> Result<bool, Problem> {
        Ok(self.find(tenant, timeline).await?.is_some_and(|state| !state.branches.is_empty()))
    }

    /// Takes a timeline from whoever writes it: nothing is acknowledged to him any more. A compute may run on a host
    /// that was given up, behind a broken network.
    pub async fn depose(&self, tenant: TenantId, timeline: TimelineId) -> Result<(), Problem> {
        let path = path(tenant, timeline);
        let check = |count: usize| match 2 * count > self.safekeepers.len() {
            true => Ok(()),
            false => Err(Problem::not_now(
                "could not fence an unreachable compute: no majority of the safekeepers responded; hint: try again",
            )),
        };
        let (mut began, http) = (None, self.http.within(MAJORITY_TIMEOUT));
        let found = loop {
            // A safekeeper that does not have the timeline acknowledges nothing of it, so it counts for the majority.
            let asks = self.safekeepers.iter().map(async |node| match http.get::<Timeline>(node, &path).await {
                Ok(timeline) => Some((node, Some(timeline))),
                Err(error) if error.status == StatusCode::NOT_FOUND => Some((node, None)),
                Err(_) => None,
            });
            let found: Vec<_> = join_all(asks).await.into_iter().flatten().collect();
            check(found.len())?;
            // What the last writer has written counts as committed once the safekeepers have told each other. In a
            // later term nobody would say so until the next start.
            let is_settled = |timeline: &Timeline| timeline.flush_lsn == timeline.commit_lsn;
            if found.iter().filter_map(|(_, timeline)| timeline.as_ref()).all(is_settled)
                || began.get_or_insert_with(Instant::now).elapsed() > SETTLED_IN
            {
                break found;
            }
            sleep(SETTLE_STEP).await;
        };
        // Whoever writes was elected by a majority, so one of these has his term.
        let terms = found.iter().filter_map(|(_, timeline)| timeline.as_ref()).map(|timeline| timeline.term);
        let Some(term) = terms.max() else { return Ok(()) };
        let tells = found.iter().map(async |(node, has)| match has {
            Some(_) => self.http.post::<Deposed>(node, &format!("{path}/depose"), &Deposed { term }).await.map(drop),
            None => Ok(()),
        });
        let told = join_all(tells).await;
        // A safekeeper that has the timeline and answers "not found" is of a version that cannot depose. It is as safe
        // as it was.
        if told.iter().any(|told| told.as_ref().is_err_and(|error| error.status == StatusCode::NOT_FOUND)) {
            tracing::warn!(%timeline, "could not fence an unreachable compute: the safekeepers run an older version");
            return Ok(());
        }
        check(told.into_iter().flatten().count())
    }

    /// Permanently deletes the part of a timeline that none of its branches reads.
    pub async fn retire(&self, tenant: TenantId, timeline: TimelineId) -> Result<(), Problem> {
        let path = &format!("{}/retire", path(tenant, timeline));
        match self.pageservers.ask(tenant, |at| async move { self.http.post(&at, path, &()).await }).await {
            // An older pageserver lacks the route, and keeps all of the timeline.
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(()),
            retired => retired.map(|IgnoredAny| ()),
        }
    }

    /// Removes a timeline for good. One that is not there is removed already.
    pub async fn remove(&self, tenant: TenantId, timeline: TimelineId) -> Result<(), Problem> {
        let path = &path(tenant, timeline);
        self.pageservers.ask(tenant, |at| async move { self.http.delete_if_found(&at, path).await }).await?;
        for node in &self.safekeepers {
            self.http.delete_if_found(node, path).await?;
        }
        Ok(())
    }
}
