//! `/ogel/v1`: hosts, what projects may have, and what proxies ask.

use std::time::Duration;

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{Endpoint, find, problem::Problem, start_failures, timelines};
use control_plane_core::{access, computes::suspend::activity::sleeps_after};
use control_plane_operations::Parts;
use futures::{StreamExt, TryStreamExt, stream};
use ogel_api::{
    client::optional,
    host::{KnownHost, KnownHosts, NewHost},
    platform::{Drill, Drills, Limits, NewDrill, Troubles, Why},
    proxy::{Activity, Awake, KnownStates, Login, Noted, States, Target, Use},
    reasons::ComputeReason,
    storage::store::TimelineNames,
    suspension::Obstacle,
    v2::Right,
};
use ogel_service::http::described::{delete, get, post};

use super::{Routes, Server, run_to_completion};
use crate::request::JsonBody;

const PARALLEL_REQUESTS: usize = 16;
/// A host waits five seconds for a compute to report a lost quorum.
const WORK_TIMEOUT: Duration = Duration::from_secs(7);

pub fn routes() -> Routes {
    Routes::default()
        .at("/hosts", get("Lists compute hosts.", list_hosts).post("Registers a compute host.", add_host))
        .at("/hosts/{address}", delete("Unregisters a compute host.", forget_host))
        .at("/logins", post("Resolves a client login to its endpoint and password verifier. Used by proxies.", login))
        .at("/activity", post("Records client activity. Used by proxies.", note_activity))
        .at(
            "/states",
            post(
                "Waits until a compute starts or is suspended, and returns the changes. Used by proxies.",
                changed_states,
            ),
        )
        .at("/endpoints/{endpoint}/wake", post("Wakes a compute, and responds when it accepts connections.", wake))
        .at("/drills", get("Lists restore tests.", list_drills).post("Starts a restore test.", begin_drill))
        .at("/timelines", get("Lists storage timelines with their projects and branches.", list_timelines))
        .at(
            "/troubles",
            get(
                "Lists current problems, such as computes that fail to start and replication slots that are \
                 invalidated or at risk.",
                list_troubles,
            )
            .needs(Right::Read),
        )
        .at("/projects/{project}/why", get("Explains the state of each compute of a project.", why).needs(Right::Read))
        .at(
            "/projects/{project}/limits",
            get("Returns the limits of a project.", show_limits)
                .needs(Right::Read)
                .put("Sets the limits of a project.", set_limits)
                .needs(Right::All),
        )
}

async fn list_hosts(State(parts): Server) -> Json<KnownHosts> {
    Json(KnownHosts { hosts: parts.hosts.known() })
}

/// Enters a host that makes itself known, or forgets one that leaves. Hosts repeat this request all the time.
async fn add_host(State(parts): Server, JsonBody(wanted): JsonBody<NewHost>) -> Result<Json<KnownHost>, Problem> {
    let NewHost { address, leaves, lossy } = wanted;
    lossy.iter().for_each(|id| parts.hosts.note_loss(id));
    let port =
        address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none() {
        return Err(Problem::bad_request(format!("invalid host address {address:?}; hint: use the form HOST:PORT")));
    }
    if leaves {
        // A host that the settings name stays known: it comes back at the same address.
        return match parts.config.hosts.contains(&address) {
            true => known_host(&parts, &address).map(Json),
            false => forget(&parts, &address).await.map(Json),
        };
    }
    let known = || parts.hosts.known().into_iter().find(|host| host.address == address);
    if known().is_none() {
        parts.host_registry.add(&address).await?;
        tracing::info!(address, "compute host registered");
    }
    known().map(Json).ok_or_else(|| Problem::not_now("the host was unregistered concurrently; hint: try again"))
}

/// A host that runs makes itself known again.
async fn forget_host(State(parts): Server, Path(address): Path<String>) -> Result<Json<KnownHost>, Problem> {
    if parts.config.hosts.contains(&address) {
        return Err(Problem::rule(format!(
            "cannot unregister host {address}, which is listed in OGEL_HOST_HTTP (--host); hint: remove it from that \
             setting"
        )));
    }
    forget(&parts, &address).await.map(Json)
}

fn known_host(parts: &Parts, address: &str) -> Result<KnownHost, Problem> {
    let host = parts.hosts.known().into_iter().find(|host| host.address == address);
    host.ok_or_else(|| Problem::not_found("host", address))
}

async fn forget(parts: &Parts, address: &str) -> Result<KnownHost, Problem> {
    let host = known_host(parts, address)?;
    parts.host_registry.forget(address).await?;
    Ok(host)
}

async fn list_drills(State(parts): Server) -> Result<Json<Drills>, Problem> {
    parts.restore_tests.list().await.map(Json)
}

async fn begin_drill(State(parts): Server, JsonBody(wanted): JsonBody<NewDrill>) -> Result<Json<Drill>, Problem> {
    parts.restore_tests.begin(wanted).await.map(Json)
}

async fn list_timelines(State(parts): Server) -> Result<Json<TimelineNames>, Problem> {
    parts.store.with(timelines::names).await.map(Json)
}

async fn list_troubles(State(parts): Server) -> Result<Json<Troubles>, Problem> {
    let mut troubles = parts.store.with(start_failures::all).await?;
    troubles.retain(|one| access::sees(&one.project));
    let (slots, postgres) = (parts.publishing.slot_troubles().await?, parts.projects.newer_postgres().await?);
    let upgrades = parts.upgrades.troubles().await?;
    let settings = parts.start_failures.ignored_settings().await?;
    let mut roles = parts.known_roles.failures().await?;
    roles.retain(|one| access::sees(&one.project));
    Ok(Json(Troubles { troubles, slots, upgrades, roles, settings, postgres }))
}

async fn login(State(parts): Server, JsonBody(login): JsonBody<Login>) -> Result<Json<Target>, Problem> {
    parts.logins.find(login).await.map(Json)
}

async fn note_activity(State(parts): Server, JsonBody(activity): JsonBody<Activity>) -> Result<Json<Noted>, Problem> {
    parts.activity.waiting_clients.note(activity.life, activity.waiting_clients);
    let unnamed = |endpoint| Use { endpoint, application: String::new(), statements: 1 };
    parts.activity.note_use(activity.endpoints.into_iter().map(unnamed).chain(activity.uses));
    parts.state_changes.note_released(activity.released);
    parts.series.note_waits(activity.waits);
    parts.meters.count_sent(activity.life, activity.sent_bytes).await?;
    Ok(Json(Noted { sleepy: parts.state_changes.sleepy() }))
}

async fn changed_states(State(parts): Server, JsonBody(known): JsonBody<KnownStates>) -> Result<Json<States>, Problem> {
    parts.states.changed(known).await.map(Json)
}

async fn wake(State(parts): Server, Path(id): Path<String>) -> Result<Json<Awake>, Problem> {
    run_to_completion(async move { parts.waker.wake(&id).await }).await.map(Json)
}

/// What keeps a compute running, what prevents its suspension, and what a stop would lose.
type Work = (Option<String>, Option<Obstacle>, Option<String>);

async fn current_work(parts: &Parts, project: &str, endpoint: &Endpoint) -> Result<Work, Problem> {
    if !endpoint.is_awake {
        return Ok(Work::default());
    }
    let (id, sources) = (&endpoint.id, super::optional::sources(parts, project, &endpoint.id).await?);
    let work = async {
        let (busy, assessment) = tokio::join!(parts.maintenance.busy(endpoint), parts.hosts.assess(id));
        let stop_warning = assessment.stop_warning();
        Ok((busy, assessment.obstacle, stop_warning))
    };
    optional::wait("current activity", &sources, WORK_TIMEOUT, work).await.unwrap_or_else(|| Ok(Work::default()))
}

async fn why(State(parts): Server, Path(id): Path<String>) -> Result<Json<Vec<Why>>, Problem> {
    let (can_sleep, project) = (parts.config.proxy.is_some(), id.clone());
    let found = parts.store.with(move |tx| {
        find::project(tx, &id)?;
        // Who looks for the compute of a branch takes the first one.
        let mut all = access::visible_endpoints(tx, &id)?;
        all.sort_by_key(|endpoint| endpoint.is_read_only);
        let all = all.into_iter().map(|endpoint| {
            let branch = find::branch(tx, &id, &endpoint.branch)?.name;
            Ok((branch, find::is_off(tx, &endpoint.id)?, start_failures::of(tx, &endpoint.id)?, endpoint))
        });
        all.collect::<Result<Vec<_>, Problem>>()
    });
    let (found, mut all) = (found.await?, Vec::new());
    let work = stream::iter(0..found.len()).map(|index| current_work(&parts, &project, &found[index].3));
    let work: Vec<_> = work.buffered(PARALLEL_REQUESTS).try_collect().await?;
    for ((branch, is_off, trouble, endpoint), (busy, obstacle, stop_warning)) in found.into_iter().zip(work) {
        let sleeps_after_s = sleeps_after(&endpoint).filter(|_| can_sleep).map(|after| after.as_secs());
        let outlook = parts.activity.outlook(&endpoint).await?;
        let Endpoint { id: endpoint, is_read_only, is_awake, reason, since, .. } = endpoint;
        all.push(Why {
            stop_warning,
            last_loss: parts.hosts.recent_loss(&endpoint),
            endpoint,
            branch,
            is_read_only,
            is_awake,
            is_off,
            reason_code: ComputeReason::of(&reason),
            reason,
            since,
            sleeps_after_s,
            outlook,
            obstacle: obstacle.as_ref().map(|obstacle| obstacle.kind),
            busy: obstacle.map(|obstacle| obstacle.because).or(busy),
            trouble,
        });
    }
    Ok(Json(all))
}

async fn show_limits(State(parts): Server, Path(id): Path<String>) -> Result<Json<Limits>, Problem> {
    parts.store.with(move |tx| Ok(find::project(tx, &id)?.limits)).await.map(Json)
}

async fn set_limits(
    State(parts): Server,
    Path(id): Path<String>,
    JsonBody(limits): JsonBody<Limits>,
) -> Result<Json<Limits>, Problem> {
    parts.projects.set_limits(&id, limits.clone()).await?;
    Ok(Json(limits))
}
