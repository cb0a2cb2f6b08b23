//! What the branches of a project are, and were. Nobody is woken for it.

use std::time::Duration;

use control_plane_catalog::{
    Branch, Endpoint, Record,
    default_roles::{DefaultLogin, default_login},
    find,
    problem::Problem,
};
use futures::{StreamExt, stream};
use ogel_api::{branches::BranchState, client::optional, storage::pageserver::Moment};
use ogel_ids::{TenantId, TimelineId};
use rusqlite::Transaction;

use super::{
    Branches,
    lineage::{Kept, parent},
};
use crate::access;

const PARALLEL_QUESTIONS: usize = 16;
/// The pageserver tells times when it has heard from a majority of the safekeepers. People wait for the rest.
const TIME_TIMEOUT: Duration = Duration::from_secs(3);
/// Times before and after all commits.
const ENDS: [&str; 2] = ["1970-01-01T00:00:00Z", "9999-12-31T00:00:00Z"];

/// A branch with what the catalog knows of it.
pub struct Found {
    pub state: BranchState,
    /// The branch's compute that takes writes.
    pub endpoint: Option<Endpoint>,
    pub login: Option<DefaultLogin>,
}

fn find(tx: &Transaction<'_>, all: &[Branch], branch: &Branch) -> Result<Found, Problem> {
    let kept = Kept::of(tx, &branch.id)?;
    let named = |id: Option<&String>| all.iter().find(|one| Some(&one.id) == id);
    let query = "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only";
    let endpoint = Endpoint::one(tx, query, [&branch.id])?;
    let was = kept.as_ref().and_then(|kept| named(kept.from.as_ref()));
    // The row of a state is as old as the reset that kept it.
    let began = branch.last_reset_at.or(was.map(|was| was.created_at)).unwrap_or(branch.created_at);
    let state = BranchState {
        name: branch.name.clone(),
        id: branch.id.clone(),
        default: branch.is_default,
        protected: branch.is_protected,
        expires_at: branch.expires_at,
        own_passwords: branch.has_own_passwords,
        timeline: branch.timeline,
        pg_version: branch.pg_version,
        parent: named(branch.parent.as_ref()).map(|parent| parent.name.clone()),
        branched_at: None,
        ancestor: None,
        made_at: began,
        resets_to: if kept.is_some() {
            None
        } else {
            parent(tx, branch)?.filter(access::sees_branch).map(|parent| parent.name)
        },
        kept_from: was.map(|was| was.name.clone()),
        kept_at: kept.map(|kept| kept.until),
        last_record_lsn: None,
        logical_size_bytes: None,
        compute: endpoint.as_ref().map(|one| if one.is_awake { "running" } else { "stopped" }.to_owned()),
        is_off: endpoint.as_ref().map_or(Ok(false), |endpoint| find::is_off(tx, &endpoint.id))?,
        connection_string: None,
        first_moment: None,
        newest_commit: None,
        start_commit: None,
    };
    Ok(Found { state, endpoint, login: default_login(tx, &branch.id)? })
}

impl Branches {
    /// All branches of a project, or the one that is named.
    pub async fn states(&self, id: &str, only: Option<String>) -> Result<Vec<Found>, Problem> {
        let id = id.to_owned();
        let found = self.store.with(move |tx| {
            let tenant = find::project(tx, &id)?.tenant;
            let all = access::visible_branches(tx, &id)?;
            let only = only.map(|name| find::meant(tx, &id, &name)).transpose()?.map(|branch| branch.id);
            let wanted = all.iter().filter(|branch| only.as_ref().is_none_or(|id| *id == branch.id));
            let found = wanted.map(|branch| find(tx, &all, branch)).collect::<Result<Vec<_>, _>>()?;
            Ok((tenant, found, all))
        });
        let (tenant, found, all) = found.await?;
        let (all, seen) = (&all, stream::iter(found));
        let seen = seen.map(|mut found| async move {
            let timeline = found.state.timeline;
            let told = self.storage.optional_state(tenant, timeline).await.unwrap_or_default();
            if let Some(ancestor) = told.ancestor {
                (found.state.ancestor, found.state.branched_at) = (Some(ancestor), Some(ancestor.lsn));
                let parent = all.iter().find(|branch| branch.timeline == ancestor.timeline);
                found.state.parent = parent.map(|parent| parent.name.clone()).or(found.state.parent);
            }
            found.state.start_commit = told.start_commit;
            found.state.last_record_lsn = told.last_record_lsn;
            found.state.logical_size_bytes = told.logical_size_bytes;
            let [first, newest] = ENDS.map(|time| self.commit_time(tenant, timeline, time));
            (found.state.first_moment, found.state.newest_commit) = tokio::join!(first, newest);
            found
        });
        Ok(seen.buffered(PARALLEL_QUESTIONS).collect().await)
    }

    /// A commit time on the way to this time: of the newest commit up to it, or of the first one when all are later.
    async fn commit_time(&self, tenant: TenantId, timeline: TimelineId, time: &str) -> Option<String> {
        let path = format!("/v1/tenant/{tenant}/timeline/{timeline}/lsn_by_time?at={time}");
        let asked = self.storage.get::<Moment>(tenant, &path);
        optional::wait("commit times", self.storage.source(tenant).as_slice(), TIME_TIMEOUT, asked)
            .await?
            .ok()?
            .newest_commit
    }
}
