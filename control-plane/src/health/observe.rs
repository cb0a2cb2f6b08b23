//! Collects the facts about the cluster's health from the services and the catalog.

use std::{collections::HashMap, io::ErrorKind, time::Duration};

use control_plane_catalog::{problem::Problem, restore_tests, start_failures};
use control_plane_core::{
    access,
    computes::failed_cron_jobs::{self, FailedCronJobs},
    direct_ports::LocalCompute,
    usage::budgets::BudgetWarning,
};
use control_plane_operations::Parts;
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    host::HostState,
    storage::{
        continuity::{ROLLBACKS_PATH, Rollbacks},
        restore::Writes,
        safekeeper::Status,
    },
};
use ogel_diagnostics::health::{self, DAEMON_FILE, ServiceHealth};
use ogel_health::{
    findings::{BackupFacts, ClusterFacts, Finding, Kind, ProjectFacts, SafekeeperFacts, ServiceFacts, Subject},
    process, sessions,
};
use ogel_ids::TimelineId;

use super::services::{self, OWN_NAME, Service};

/// Long enough for a machine under load, and shorter than the timeouts of `ogel status` and Prometheus.
const TIMEOUT: Duration = Duration::from_secs(4);

/// A live branch.
struct Named {
    project: String,
    id: String,
    name: String,
    is_preserved_state: bool,
}

async fn branches(parts: &Parts) -> Result<HashMap<TimelineId, Named>, Problem> {
    let read = parts.store.with_late_copy(|tx| {
        let mut query = tx.prepare_cached(
            "SELECT timeline, project.id, branch.id, project.name || '/' || branch.name, branch.kept_until IS NOT NULL
             FROM branch JOIN project ON project.id = branch.project",
        )?;
        let rows = query.query_map([], |row| {
            Ok((
                row.get::<_, String>(0)?,
                Named { project: row.get(1)?, id: row.get(2)?, name: row.get(3)?, is_preserved_state: row.get(4)? },
            ))
        })?;
        Ok(rows.collect::<Result<Vec<_>, _>>()?)
    });
    Ok(read.await?.into_iter().filter_map(|(timeline, named)| Some((timeline.parse().ok()?, named))).collect())
}

async fn of_service(service: &Service) -> ServiceFacts {
    // An earlier release lacks the route.
    let health = service.http.get_if_found::<ServiceHealth>(&service.address, health::PATH).await;
    let health = health.map(Option::unwrap_or_default).map_err(|error| error.error);
    ServiceFacts { kind: Some(service.kind), name: service.name.clone(), health }
}

/// The name of a service, and why a part of its state could not be read.
type Unread = (String, String);

fn unread(service: &Service, what: &str, cause: &str) -> Unread {
    (service.name.clone(), format!("could not read {what}: {cause}"))
}

async fn of_safekeeper(service: &Service) -> (SafekeeperFacts, Option<Unread>) {
    let (status, writes) = tokio::join!(
        service.http.get::<Status>(&service.address, "/v1/status"),
        // An earlier release lacks the route.
        service.http.get_if_found::<Writes>(&service.address, "/v1/writes"),
    );
    // The rules report a safekeeper without timelines.
    let timelines =
        status.ok().map(|status| status.timelines.into_iter().map(|one| (one.timeline, one.state)).collect());
    let failure = writes.as_ref().err().filter(|_| timelines.is_some());
    let failure = failure.map(|error| unread(service, "whether it accepts writes", &error.error));
    (SafekeeperFacts { name: service.name.clone(), timelines, writes: writes.ok().flatten() }, failure)
}

async fn of_backups(service: &Service) -> Result<BackupFacts, Unread> {
    let status = service.http.get(&service.address, "/v1/status").await;
    status.map_err(|error| unread(service, "the state of the backups", &error.error))
}

/// An earlier release lacks the route.
async fn rollbacks_of(service: &Service) -> Result<Option<Rollbacks>, Unread> {
    let found = service.http.get_if_found(&service.address, ROLLBACKS_PATH).await;
    found.map_err(|error| unread(service, "which branches were rolled back", &error.error))
}

/// This control plane, and the daemon of a local cluster.
async fn own(parts: &Parts) -> Vec<ServiceFacts> {
    let facts = |name: &str, health| ServiceFacts { kind: None, name: name.to_owned(), health };
    let mut all = vec![facts(OWN_NAME, Ok(ServiceHealth::current()))];
    if let Some(directory) = &parts.config.local_cluster {
        let health = match tokio::fs::read(directory.join(DAEMON_FILE)).await {
            // The daemon has not written it yet, or belongs to an earlier release.
            Err(error) if error.kind() == ErrorKind::NotFound => return all,
            read => read.and_then(|file| Ok(serde_json::from_slice(&file)?)),
        };
        all.push(facts("daemon", health.map_err(|error| format!("could not read {DAEMON_FILE}: {error}"))));
    }
    all
}

pub async fn cluster(parts: &Parts) -> Result<ClusterFacts, Problem> {
    let (before, listed) = (branches(parts).await?, services::list(parts, TIMEOUT)?);
    let of_kind = |kind| listed.iter().filter(move |service| service.kind == kind);
    let (own, others, safekeepers, rollbacks, backups, later_timelines, pageservers) = tokio::join!(
        own(parts),
        join_all(listed.iter().map(of_service)),
        join_all(of_kind(Kind::Safekeeper).map(of_safekeeper)),
        join_all(of_kind(Kind::Pageserver).map(rollbacks_of)),
        join_all(of_kind(Kind::Backup).map(of_backups)),
        parts.later_timelines.count(),
        async { if parts.pageservers.is_several() { parts.pageservers.list().await.map(Some) } else { Ok(None) } },
    );
    let (safekeepers, unread): (Vec<_>, Vec<_>) = safekeepers.into_iter().unzip();
    let mut unread: Vec<Unread> = unread.into_iter().flatten().collect();
    unread.extend(backups.iter().filter_map(|read| read.as_ref().err().cloned()));
    unread.extend(rollbacks.iter().filter_map(|read| read.as_ref().err().cloned()));
    // A branch that was created, reset or deleted meanwhile may be missing from some safekeepers.
    let stable = branches(parts).await?.into_iter().filter(|(timeline, _)| before.contains_key(timeline));
    let preserved = before.iter().filter(|(_, branch)| branch.is_preserved_state);
    let last_test = parts.store.with_late_copy(|tx| restore_tests::last(tx, 1)).await?.pop();
    let lost = parts.hosts.known().into_iter().filter(|host| host.state != HostState::Answers && host.computes > 0);
    Ok(ClusterFacts {
        now_unix_ms: Timestamp::now().as_millisecond().unsigned_abs(),
        is_follower: parts.config.follows_copies,
        services: own.into_iter().chain(others).collect(),
        branches: stable.map(|(timeline, branch)| (timeline, branch.name)).collect(),
        preserved_states: preserved.map(|(timeline, _)| *timeline).collect(),
        safekeepers,
        rollbacks: rollbacks.into_iter().flatten().flatten().flat_map(|found| found.timelines).collect(),
        later_timelines: later_timelines?,
        pageservers: pageservers?.map(|all| all.pageservers),
        lost_hosts: lost.collect(),
        has_no_host: parts.hosts.are_absent(),
        backups: backups.into_iter().flatten().next(),
        unread,
        failed_restore_test: last_test.and_then(|test| Some((test.name, test.problem?))),
        notifications: parts.notifications.facts(),
    })
}

/// Only the projects that the requesting key may see.
pub async fn projects(parts: &Parts) -> Result<ProjectFacts, Problem> {
    let mut failed_starts = parts.store.with_late_copy(start_failures::all).await?;
    failed_starts.retain(|one| access::sees(&one.project));
    let (hung, mut conditions) =
        tokio::join!(parts.series.unresponsive_branches(), parts.series.session_conditions(sessions::has_warning));
    let hung = hung?;
    let visible = Vec::from_iter(branches(parts).await?.into_values().filter(|branch| access::sees(&branch.project)));
    let subject = |branch: &Named| Subject::of(&branch.project, &branch.name);
    let unresponsive = visible.iter().filter(|one| hung.contains(&one.id)).map(subject).collect();
    let ages = visible.iter().filter_map(|branch| Some((subject(branch), parts.series.wraparound_age(&branch.id)?)));
    let sessions = visible.iter().filter_map(|one| Some((subject(one), conditions.remove(&one.id)?))).collect();
    let mut facts =
        ProjectFacts { failed_starts, unresponsive, wraparound_ages: ages.collect(), sessions, notices: Vec::new() };
    let unchecked = |cause: String| {
        let text = format!("could not check replication slots, upgrades, settings and roles: {cause}");
        vec![("catalog", Subject { project: None, name: OWN_NAME.into() }, text)]
    };
    facts.notices = match tokio::time::timeout(TIMEOUT, notices(parts)).await {
        Ok(Ok(notices)) => notices,
        Ok(Err(problem)) => unchecked(problem.message),
        Err(_) => unchecked("the catalog did not respond in time".into()),
    };
    if !parts.config.follows_copies {
        let secondaries =
            parts.pageservers.secondaries().await?.into_iter().filter(|one| access::sees(&one.project_id));
        let notices =
            secondaries.filter_map(|one| Some(("secondary", Subject::of(&one.project_id, &one.project), one.trouble?)));
        facts.notices.extend(notices);
    }
    let budgets = parts.budgets.warnings().into_iter().filter(|one| access::sees(&one.project));
    facts.notices.extend(budgets.flat_map(of_budget));
    Ok(facts)
}

/// The failed computes of the local project. The check `service` reports a host that does not respond.
pub async fn local_computes(parts: &Parts) -> Vec<Finding> {
    let computes = parts.direct_ports.computes(TIMEOUT).await.unwrap_or_default();
    let failure = |LocalCompute { project, branch, name, phase }| {
        Some(Finding { project: Some(project), result: process::of_compute(name, branch, phase)? })
    };
    computes.into_iter().filter_map(failure).collect()
}

/// The check, the subject and the text of a warning.
type Notice = (&'static str, Subject, String);

/// These wait for the catalog's copy in the object store, whose failure the job `catalog_upload` reports.
async fn notices(parts: &Parts) -> Result<Vec<Notice>, Problem> {
    let mut all = Vec::new();
    let slots = parts.publishing.slot_troubles().await?.into_iter();
    all.extend(slots.map(|one| ("slot", Subject::of(&one.project, &one.name), one.warning)));
    let upgrades = parts.upgrades.troubles().await?.into_iter();
    all.extend(upgrades.map(|one| ("upgrade", Subject::of(&one.project, &one.project), one.warning)));
    let settings = parts.start_failures.ignored_settings().await?.into_iter();
    all.extend(settings.map(|one| ("setting", Subject::of(&one.project, &one.endpoint), one.warning)));
    let masked = parts.masked.failures().await?.into_iter();
    all.extend(masked.map(|(project, name, text)| ("masking", Subject::of(&project, &name), text)));
    let extensions = parts.extensions.notices().await?.into_iter();
    all.extend(extensions.map(|(check, project, name, text)| (check, Subject { project, name }, text)));
    all.extend(parts.store.with_late_copy(failed_cron_jobs::all).await?.into_iter().map(of_cron_jobs));
    let roles = parts.known_roles.failures().await?.into_iter().filter(|one| access::sees(&one.project));
    all.extend(roles.map(|one| {
        ("roles", Subject::of(&one.project, &one.name), format!("{}; hint: {}", one.trouble.reason, one.trouble.next))
    }));
    Ok(all)
}

/// Names only the IDs, because a job's error can contain row data.
fn of_cron_jobs(FailedCronJobs { project, name, jobs }: FailedCronJobs) -> Notice {
    let (count, first) = (jobs.len(), Vec::from_iter(jobs.iter().take(10).map(i64::to_string)).join(", "));
    let text = format!(
        "the last run of {count} pg_cron jobs failed, including jobid {first}; hint: see return_message in \
         cron.job_run_details"
    );
    ("cron", Subject::of(&project, &name), text)
}

/// An exhausted budget is a second finding, so that it causes a second notification.
fn of_budget(BudgetWarning { project, name, is_exhausted, text }: BudgetWarning) -> Vec<Notice> {
    let hint = format!("; hint: raise it with `ogel project limits {project} --hours N --cost MONEY`");
    let notice = |check, text: String| (check, Subject::of(&project, &name), text + &hint);
    let near = notice("budget", format!("at least 80% of its monthly budget is used: {text}"));
    let exhausted = is_exhausted.then(|| notice("budget_exhausted", "its monthly budget is exhausted".into()));
    [near].into_iter().chain(exhausted).collect()
}
