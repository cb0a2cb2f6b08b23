//! `/ogel/v1`: what people see first of their projects. Nobody is woken for it.

use std::{collections::HashMap, time::Duration};

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{
    Branch, Endpoint, Project, Record, caller::seen_projects, find, problem::Problem, start_failures, usage,
};
use control_plane_core::{access, usage::hours::hour_of};
use control_plane_operations::Parts;
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    client::optional,
    overview::{
        AskedPage, AskedState, AskedWal, BranchCard, BranchCards, EndpointCard, Overview, ProjectCard, ProjectState,
        WalHistory, WalPoint,
    },
    platform::{Tier, Trouble},
    reasons::ComputeReason,
    v2::Right,
};
use ogel_ids::TimelineId;
use ogel_service::http::described::get;

use super::{QueryParams, Routes, Server, pages::position};

const WEEK_H: i64 = 7 * 24;
const PARALLEL_QUESTIONS: usize = 16;
const DAY: SignedDuration = SignedDuration::from_hours(24);
const MOST_POINTS: u32 = 500;
/// The pageserver cannot convert times without a quorum.
const WAL_TIMEOUT: Duration = Duration::from_secs(10);

pub fn routes() -> Routes {
    Routes::default()
        .at("/overview", get("Returns a summary of all projects.", overview).needs(Right::Read))
        .at(
            "/projects/{project}/branches",
            get("Lists the branches of a project with their sizes and computes.", branches).needs(Right::Read),
        )
        .at(
            "/projects/{project}/branches/{branch}/wal",
            get("Returns the write activity of a branch over time.", wal).needs(Right::Read),
        )
}

/// A project with what the catalog knows of it.
struct Found {
    row: i64,
    project: Project,
    branches: u32,
    timeline: TimelineId,
    endpoint: Option<Endpoint>,
    trouble: Option<Trouble>,
    is_off: bool,
    awake_s: Vec<(i64, i64)>,
}

async fn overview(
    State(parts): Server,
    QueryParams(asked): QueryParams<AskedPage>,
    QueryParams(state): QueryParams<AskedState>,
) -> Result<Json<Overview>, Problem> {
    let ((after, limit), now) = (position(&asked)?, Timestamp::now());
    let first_hour = hour_of(now) - WEEK_H + 1;
    let found = parts.store.with(move |tx| {
        let query = "SELECT rowid, id FROM project WHERE rowid > ?1 AND (?2 IS NULL OR id = ?2 OR name = ?2)
                     AND (NOT ?4 OR EXISTS (SELECT 1 FROM branch JOIN endpoint ON endpoint.branch = branch.id
                                            WHERE branch.project = project.id AND is_default AND is_awake))
                     AND (?5 IS NULL OR id IN (SELECT value FROM json_each(?5))) ORDER BY rowid LIMIT ?3";
        let mut statement = tx.prepare_cached(query)?;
        let values = (after, &asked.project, limit + 1, state.awake, seen_projects());
        let rows = statement.query_map(values, |row| Ok((row.get(0)?, row.get(1)?)))?;
        let rows = rows.collect::<rusqlite::Result<Vec<(i64, String)>>>()?;
        let all = rows.into_iter().map(|(row, id)| {
            let all = access::visible_branches(tx, &id)?;
            let default = all.iter().find(|branch| branch.is_default).or(all.first());
            let default = default.ok_or_else(|| Problem::internal(format!("project {id} has no branch")))?;
            let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only, rowid LIMIT 1";
            let endpoint = Endpoint::one(tx, query, [&default.id])?;
            let trouble = endpoint.as_ref().map(|endpoint| start_failures::of(tx, &endpoint.id)).transpose()?.flatten();
            Ok(Found {
                row,
                project: find::project(tx, &id)?,
                branches: u32::try_from(all.len()).unwrap_or(u32::MAX),
                timeline: default.timeline,
                is_off: endpoint.as_ref().map_or(Ok(false), |endpoint| find::is_off(tx, &endpoint.id))?,
                endpoint,
                trouble,
                awake_s: usage::awake_s(tx, &id, None, first_hour)?,
            })
        });
        all.collect::<Result<Vec<_>, Problem>>()
    });
    let mut found = found.await?;
    let has_more = found.len() > limit as usize;
    found.truncate(limit as usize);
    let next = found.last().filter(|_| has_more).map(|last| last.row.to_string());
    let costs = parts.budgets.costs(found.iter().map(|one| one.project.id.clone()).collect()).await?;
    let cards = stream::iter(found).map(|one| {
        let cost = costs.get(&one.project.id).map_or_else(|| "0".into(), |cost| cost.normalize().to_string());
        card(&parts, one, cost, first_hour)
    });
    let projects: Vec<Result<ProjectCard, Problem>> = cards.buffered(PARALLEL_QUESTIONS).collect().await;
    let projects = projects.into_iter().collect::<Result<_, _>>()?;
    Ok(Json(Overview {
        projects,
        currency: parts.prices.currency.clone(),
        next,
        postgres: parts.projects.newer_postgres().await?,
        pg_versions: parts.hosts.pg_versions().into_iter().collect(),
        default_pg_version: parts.projects.default_pg_version().await?,
    }))
}

async fn card(parts: &Parts, found: Found, cost: String, first_hour: i64) -> Result<ProjectCard, Problem> {
    let Found { project, branches, timeline, endpoint, trouble, is_off, awake_s, .. } = found;
    // The list is there although the storage is not.
    let size_bytes =
        parts.storage.optional_state(project.tenant, timeline).await.and_then(|state| state.logical_size_bytes);
    let mut awake_minutes = vec![0; WEEK_H as usize];
    for (hour, seconds) in awake_s {
        if let Some(minutes) = usize::try_from(hour - first_hour).ok().and_then(|place| awake_minutes.get_mut(place)) {
            *minutes = u8::try_from((seconds + 59) / 60).unwrap_or(60).min(60);
        }
    }
    let tiers = parts.tiers.of_project(&project.id).await?;
    let (state, reason, since, outlook, tier, used_at) = match &endpoint {
        Some(endpoint) => {
            let state = if endpoint.is_awake { ProjectState::Awake } else { ProjectState::Asleep };
            // A door has no tier: it may hold all that it can use.
            let without = if endpoint.is_awake { Tier::Persistent } else { Tier::Cold };
            let tier = tiers.iter().find(|tier| tier.endpoint == endpoint.id).map_or(without, |tier| tier.level);
            let used_at = parts
                .activity
                .seen(&endpoint.id)
                .map(|seen| seen.last_use)
                .or((!endpoint.is_awake).then_some(endpoint.since));
            let outlook = parts.activity.outlook(endpoint).await?;
            (state, endpoint.reason.clone(), endpoint.since, outlook, tier, used_at)
        }
        None => (ProjectState::Asleep, "it has no compute".into(), project.created_at, None, Tier::Cold, None),
    };
    let Project { id, name, pg_version, .. } = project;
    Ok(ProjectCard {
        id,
        name,
        branches,
        state,
        is_off,
        reason_code: ComputeReason::of(&reason),
        reason,
        since,
        outlook,
        trouble,
        pg_version,
        level: tier,
        size_bytes,
        used_at,
        cost,
        awake_minutes,
    })
}

async fn branches(State(parts): Server, Path(id): Path<String>) -> Result<Json<BranchCards>, Problem> {
    let found = parts.store.with(move |tx| {
        let tenant = find::project(tx, &id)?.tenant;
        let all = access::visible_branches(tx, &id)?.into_iter();
        let all = all.map(|branch| {
            let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY rowid";
            Ok((Endpoint::all(tx, query, [&branch.id])?, branch))
        });
        let all = all.collect::<Result<Vec<_>, Problem>>()?;
        let ids = all.iter().flat_map(|(endpoints, _)| endpoints).map(|endpoint| &endpoint.id);
        let troubles = ids.map(|id| Ok((id.clone(), start_failures::of(tx, id)?)));
        Ok((tenant, troubles.collect::<Result<HashMap<_, _>, Problem>>()?, all))
    });
    let (tenant, troubles, all) = found.await?;
    let (parts, troubles) = (&parts, &troubles);
    let cards = stream::iter(in_order(all)).map(|(endpoints, branch)| async move {
        let state = parts.storage.optional_state(tenant, branch.timeline).await;
        let own = state.as_ref().and_then(|state| Some(state.last_record_lsn?.0.saturating_sub(state.start_lsn?.0)));
        let endpoints = endpoints.into_iter().map(|endpoint| EndpointCard {
            waiting_clients: parts.activity.waiting_clients.of(&endpoint.id),
            trouble: troubles.get(&endpoint.id).cloned().flatten(),
            id: endpoint.id,
            is_read_only: endpoint.is_read_only,
            is_awake: endpoint.is_awake,
            reason_code: ComputeReason::of(&endpoint.reason),
            reason: endpoint.reason,
            since: endpoint.since,
        });
        BranchCard {
            id: branch.id,
            name: branch.name,
            pg_version: branch.pg_version,
            parent: branch.parent,
            parent_time: branch.parent_time,
            created_at: branch.created_at,
            is_default: branch.is_default,
            is_protected: branch.is_protected,
            expires_at: branch.expires_at,
            size_bytes: state.and_then(|state| state.logical_size_bytes),
            own_bytes: own,
            endpoints: endpoints.collect(),
        }
    });
    Ok(Json(BranchCards { branches: cards.buffered(PARALLEL_QUESTIONS).collect().await }))
}

/// Parents before their children. A reset branch may be older than its parent.
fn in_order(mut left: Vec<(Vec<Endpoint>, Branch)>) -> Vec<(Vec<Endpoint>, Branch)> {
    let mut ordered: Vec<(Vec<Endpoint>, Branch)> = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let waiting: Vec<String> = left.iter().map(|(_, branch)| branch.id.clone()).collect();
        let waits = |branch: &Branch| branch.parent.as_ref().is_some_and(|parent| waiting.contains(parent));
        let (later, now): (Vec<_>, Vec<_>) = left.into_iter().partition(|(_, branch)| waits(branch));
        if now.is_empty() {
            ordered.extend(later);
            break;
        }
        ordered.extend(now);
        left = later;
    }
    ordered
}

async fn wal(
    State(parts): Server,
    Path((project, id)): super::Ids,
    QueryParams(asked): QueryParams<AskedWal>,
) -> Result<Json<WalHistory>, Problem> {
    let now = Timestamp::now();
    let to = asked.to.unwrap_or(now).min(now);
    let from = asked.from.unwrap_or_else(|| to.checked_sub(DAY).unwrap_or(Timestamp::MIN));
    let points = asked.points.unwrap_or(60).clamp(1, MOST_POINTS);
    if from >= to {
        return Err(Problem::bad_request("invalid time range: `from` must be before `to`"));
    }
    let found = parts.store.with(move |tx| Ok((find::project(tx, &project)?.tenant, find::branch(tx, &project, &id)?)));
    let (tenant, Branch { id, timeline, .. }) = found.await?;
    let step_us = (to.as_microsecond() - from.as_microsecond()) / i64::from(points);
    let moments = (0..=points).map(|number| from.as_microsecond() + step_us * i64::from(number));
    let moments = moments.filter_map(|us| Timestamp::from_microsecond(us).ok());
    let parts = &parts;
    let asked = stream::iter(moments).map(|at| async move { (at, parts.storage.moment(tenant, timeline, at).await) });
    let found = async { Ok::<Vec<_>, Problem>(asked.buffered(PARALLEL_QUESTIONS).collect().await) };
    let found = optional::wait("write activity", parts.storage.source(tenant).as_slice(), WAL_TIMEOUT, found).await;
    let unavailable = "could not read the write activity: the storage is not responding; hint: see `ogel status`";
    let found = found.ok_or_else(|| Problem::not_now(unavailable))??;
    let (mut shown, mut before, mut kept_from) = (Vec::new(), None, None);
    for (at, moment) in found {
        match moment? {
            None => kept_from = Some(at),
            Some(lsn) => {
                if let Some(before) = before {
                    shown.push(WalPoint { at, lsn: lsn.to_string(), bytes: lsn.0.saturating_sub(before) });
                }
                before = Some(lsn.0);
            }
        }
    }
    let losses = parts.series.losses(&id, from, to).await?;
    Ok(Json(WalHistory { from, to, kept_from, points: shown, losses }))
}
