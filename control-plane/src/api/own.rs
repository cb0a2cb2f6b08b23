//! `/ogel/v1`: hosts, what projects may have, and what proxies ask.

use axum::{
    Json,
    extract::{Path, State},
};
use jiff::Timestamp;
use ogel_api::{
    host::{KnownHost, KnownHosts, NewHost},
    platform::{Drill, Drills, Limits, NewDrill, Troubles, Why},
    proxy::{Activity, Awake, KnownStates, Login, Noted, States, Target, Use},
    storage::store::TimelineNames,
    v2::Right,
};
use ogel_service::http::described::{delete, get, post};

use super::{Routes, Sent, Server, whole};
use crate::{
    plane::{self, Plane, access},
    problem::Problem,
    store::{Endpoint, Host, Record, timelines, troubles},
};

pub fn routes() -> Routes {
    Routes::default()
        .at("/hosts", get("All hosts.", list_hosts).post("A host makes itself known.", add_host))
        .at("/hosts/{address}", delete("Forgets a host that is gone.", forget_host))
        .at("/logins", post("Where a login leads, for proxies.", login))
        .at("/activity", post("Whose clients have spoken, from proxies.", note_activity))
        .at("/states", post("Answers when computes wake or sleep, for proxies.", changed_states))
        .at("/endpoints/{endpoint}/wake", post("Wakes a compute; answers when clients can connect.", wake))
        .at("/drills", get("Restore drills.", list_drills).post("Begins one.", begin_drill))
        .at("/timelines", get("Which project and branch each timeline of the storage is.", list_timelines))
        .at(
            "/troubles",
            get("Computes that do not start, and slots that are lost or near that.", list_troubles).needs(Right::Read),
        )
        .at("/projects/{project}/why", get("Why its computes run or sleep.", why).needs(Right::Read))
        .at(
            "/projects/{project}/limits",
            get("What a project may have.", show_limits)
                .needs(Right::Read)
                .put("Sets that.", set_limits)
                .needs(Right::All),
        )
}

async fn list_hosts(State(plane): Server) -> Json<KnownHosts> {
    Json(KnownHosts { hosts: plane.hosts.known() })
}

/// Hosts repeat this all the time.
async fn add_host(State(plane): Server, Sent(wanted): Sent<NewHost>) -> Result<Json<KnownHost>, Problem> {
    let NewHost { address, leaves } = wanted;
    let port =
        address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none() {
        return Err(Problem::bad_request(format!("{address:?} is no address: write it as HOST:PORT")));
    }
    if leaves {
        // One that the settings name comes back there.
        return match plane.config.hosts.contains(&address) {
            true => known_host(&plane, &address).map(Json),
            false => forget(&plane, &address).await.map(Json),
        };
    }
    let known = || plane.hosts.known().into_iter().find(|host| host.address == address);
    if known().is_none() {
        let host = Host { address: address.clone(), registered_at: Timestamp::now() };
        plane.store.with(move |tx| host.save(tx)).await?;
        plane.hosts.add(&address);
        tracing::info!(address, "a host has made itself known");
    }
    known().map(Json).ok_or_else(|| Problem::not_now("the host was forgotten meanwhile: ask again"))
}

/// One that runs makes itself known again.
async fn forget_host(State(plane): Server, Path(address): Path<String>) -> Result<Json<KnownHost>, Problem> {
    if plane.config.hosts.contains(&address) {
        return Err(Problem::rule(format!("{address} is named in OGEL_HOST_HTTP (--host): take it away there")));
    }
    forget(&plane, &address).await.map(Json)
}

fn known_host(plane: &Plane, address: &str) -> Result<KnownHost, Problem> {
    let host = plane.hosts.known().into_iter().find(|host| host.address == address);
    host.ok_or_else(|| Problem::not_found("host", address))
}

async fn forget(plane: &Plane, address: &str) -> Result<KnownHost, Problem> {
    let host = known_host(plane, address)?;
    plane.forget_host(address).await?;
    Ok(host)
}

async fn list_drills(State(plane): Server) -> Result<Json<Drills>, Problem> {
    plane.drills().await.map(Json)
}

async fn begin_drill(State(plane): Server, Sent(wanted): Sent<NewDrill>) -> Result<Json<Drill>, Problem> {
    plane.begin_drill(wanted).await.map(Json)
}

async fn list_timelines(State(plane): Server) -> Result<Json<TimelineNames>, Problem> {
    plane.store.with(timelines::names).await.map(Json)
}

async fn list_troubles(State(plane): Server) -> Result<Json<Troubles>, Problem> {
    let mut troubles = plane.store.with(troubles::all).await?;
    troubles.retain(|one| access::sees(&one.project));
    Ok(Json(Troubles { troubles, slots: plane.slot_troubles().await? }))
}

async fn login(State(plane): Server, Sent(login): Sent<Login>) -> Result<Json<Target>, Problem> {
    plane.login(login).await.map(Json)
}

async fn note_activity(State(plane): Server, Sent(activity): Sent<Activity>) -> Result<Json<Noted>, Problem> {
    let unnamed = |endpoint| Use { endpoint, application: String::new(), statements: 1 };
    plane.note_use(activity.endpoints.into_iter().map(unnamed).chain(activity.uses));
    plane.count_sent(activity.life, activity.sent_bytes).await?;
    Ok(Json(Noted { sleepy: plane.sleepy.lock().clone() }))
}

async fn changed_states(State(plane): Server, Sent(known): Sent<KnownStates>) -> Result<Json<States>, Problem> {
    plane.changed_states(known).await.map(Json)
}

async fn wake(State(plane): Server, Path(id): Path<String>) -> Result<Json<Awake>, Problem> {
    whole(async move { plane.wake(&id).await }).await.map(Json)
}

async fn why(State(plane): Server, Path(id): Path<String>) -> Result<Json<Vec<Why>>, Problem> {
    let can_sleep = plane.config.proxy.is_some();
    let found = plane.store.with(move |tx| {
        plane::project(tx, &id)?;
        // Who looks for the compute of a branch takes the first one.
        let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?) ORDER BY is_read_only, rowid";
        let all = Endpoint::all(tx, query, [&id])?.into_iter();
        let all = all.map(|endpoint| {
            let branch = plane::branch(tx, &id, &endpoint.branch)?.name;
            Ok((branch, plane::is_off(tx, &endpoint.id)?, troubles::of(tx, &endpoint.id)?, endpoint))
        });
        all.collect::<Result<Vec<_>, Problem>>()
    });
    let mut all = Vec::new();
    for (branch, is_off, trouble, endpoint) in found.await? {
        let sleeps_after_s = plane::sleeps_after(&endpoint).filter(|_| can_sleep).map(|after| after.as_secs());
        let outlook = plane.outlook(&endpoint).await?;
        let busy = if endpoint.is_awake { plane.busy(&endpoint).await } else { None };
        let Endpoint { id: endpoint, is_read_only, is_awake, reason, since, .. } = endpoint;
        all.push(Why {
            endpoint,
            branch,
            is_read_only,
            is_awake,
            is_off,
            reason,
            since,
            sleeps_after_s,
            outlook,
            busy,
            trouble,
        });
    }
    Ok(Json(all))
}

async fn show_limits(State(plane): Server, Path(id): Path<String>) -> Result<Json<Limits>, Problem> {
    plane.store.with(move |tx| Ok(plane::project(tx, &id)?.limits)).await.map(Json)
}

async fn set_limits(
    State(plane): Server,
    Path(id): Path<String>,
    Sent(limits): Sent<Limits>,
) -> Result<Json<Limits>, Problem> {
    plane.set_limits(&id, limits.clone()).await?;
    Ok(Json(limits))
}
