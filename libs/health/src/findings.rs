//! Turns the facts about a cluster into failures and warnings. Pure.
//!
//! A failure means that durability or availability is at risk. Advance notices and a tenant's own errors are warnings.

use std::collections::{BTreeMap, HashMap, HashSet};

use ogel_api::{
    host::KnownHost,
    pageservers::Pageserver,
    platform::Troubled,
    storage::{
        continuity::{MISSING_WAL_HINT, RECOVERY_HINT, Rollback},
        restore::{Writes, is_overdue, stop_of},
    },
};
use ogel_diagnostics::{
    cluster::{
        DiagnosticCheck,
        DiagnosticStatus::{self, Failed, Warning},
    },
    health::{LOW_DISK_BYTES, ServiceHealth, ServiceJobs},
};
use ogel_ids::TimelineId;
use ogel_service::health::{
    JobFailureKind, JobState,
    credentials::{Credential, CredentialKind},
};
use serde::Deserialize;

/// Five times the default age at which autovacuum freezes a table.
const WRAPAROUND_WARNING: u64 = 1_000_000_000;
/// PostgreSQL refuses new transaction IDs at about 2.14 billion.
const WRAPAROUND_FAILURE: u64 = 1_800_000_000;
const DAY_S: i64 = 24 * 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Safekeeper,
    Pageserver,
    Host,
    ControlPlane,
    Proxy,
    Backup,
}

impl Kind {
    /// The name of the service at this HTTP address, which is the subject of its findings.
    pub fn at(self, address: &str) -> String {
        let kind = match self {
            Self::Safekeeper => "safekeeper",
            Self::Pageserver => "pageserver",
            Self::Host => "host",
            Self::ControlPlane => "control-plane",
            Self::Proxy => "proxy",
            Self::Backup => "copier",
        };
        format!("{kind} {address}")
    }
}

#[derive(Default)]
pub struct ClusterFacts {
    pub now_unix_ms: u64,
    /// A follower takes no WAL and makes no backups.
    pub is_follower: bool,
    pub services: Vec<ServiceFacts>,
    /// `PROJECT/BRANCH` of each branch that existed throughout the observation.
    pub branches: BTreeMap<TimelineId, String>,
    /// The branches that resets have left behind. After a lost quorum, they are the ones that still lack it.
    pub preserved_states: HashSet<TimelineId>,
    pub safekeepers: Vec<SafekeeperFacts>,
    /// The timelines whose safekeepers lack committed WAL, including those that a recovery has replaced.
    pub rollbacks: Vec<Rollback>,
    /// The number of timelines on the safekeepers that a later state of the catalog has created.
    pub later_timelines: usize,
    /// Set if there are several, whose failover the control plane manages.
    pub pageservers: Option<Vec<Pageserver>>,
    /// Hosts that ran computes when they stopped responding.
    pub lost_hosts: Vec<KnownHost>,
    pub has_no_host: bool,
    pub backups: Option<BackupFacts>,
    /// The name of a service and the error, for each part of its state that could not be read.
    pub unread: Vec<(String, String)>,
    /// The branch and the error of the last restore test, if it failed.
    pub failed_restore_test: Option<(String, String)>,
    pub notifications: NotificationFacts,
}

#[derive(Default)]
pub struct NotificationFacts {
    /// The number of destinations that a restore has disabled.
    pub disabled: usize,
    /// The ID, the name and the error of each destination whose last delivery failed.
    pub failing: Vec<(i64, String, String)>,
}

impl ClusterFacts {
    /// The background jobs of the services that responded.
    pub fn jobs(&self) -> Vec<ServiceJobs> {
        let jobs = |one: &ServiceFacts| {
            Some(ServiceJobs { jobs: one.health.as_ref().ok()?.jobs.clone(), service: one.name.clone() })
        };
        self.services.iter().filter_map(jobs).collect()
    }
}

#[derive(Clone)]
pub struct ServiceFacts {
    /// `None` for this control plane and for the daemon of a local cluster.
    pub kind: Option<Kind>,
    pub name: String,
    /// The error says why the service did not respond.
    pub health: Result<ServiceHealth, String>,
}

pub struct SafekeeperFacts {
    pub name: String,
    /// The state of each timeline; `None` if the safekeeper did not list them.
    pub timelines: Option<HashMap<TimelineId, String>>,
    pub writes: Option<Writes>,
}

/// Part of the backup service's `/v1/status`.
#[derive(Clone, Deserialize)]
pub struct BackupFacts {
    pub store: String,
    pub troubles: Vec<String>,
    /// Absent in earlier releases.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Default)]
pub struct ProjectFacts {
    pub failed_starts: Vec<Troubled>,
    /// `PROJECT/BRANCH` of each running primary that accepts no connection.
    pub unresponsive: Vec<Subject>,
    /// `PROJECT/BRANCH`, and the age of its oldest unfrozen transaction or multixact ID.
    pub wraparound_ages: Vec<(Subject, u64)>,
    /// A branch, and the state of its sessions.
    pub sessions: Vec<(Subject, ogel_activity::batch::Conditions)>,
    /// The check, its subject, and a sentence that may end with a hint.
    pub notices: Vec<(&'static str, Subject, String)>,
}

/// What a finding is about. Names are not unique, so only the ID tells whose destinations may be notified.
#[derive(Default)]
pub struct Subject {
    /// The ID of the project; `None` for the cluster.
    pub project: Option<String>,
    pub name: String,
}

impl Subject {
    pub fn of(project: &str, name: &str) -> Self {
        Self { project: Some(project.into()), name: name.into() }
    }
}

/// A failure or a warning, with the ID of its project.
#[derive(Debug, Clone)]
pub struct Finding {
    pub project: Option<String>,
    pub result: DiagnosticCheck,
}

impl From<DiagnosticCheck> for Finding {
    fn from(result: DiagnosticCheck) -> Self {
        Self { project: None, result }
    }
}

fn finding(status: DiagnosticStatus, check: &str, subject: &str, detail: String, hint: &str) -> DiagnosticCheck {
    DiagnosticCheck { check: check.into(), subject: subject.into(), status, detail, hint: Some(hint.into()) }
}

/// For a sentence that may end with its own hint.
fn sentence(status: DiagnosticStatus, check: &str, subject: &str, text: &str, hint: &str) -> DiagnosticCheck {
    let (detail, hint) = text.split_once("; hint: ").unwrap_or((text, hint));
    finding(status, check, subject, detail.into(), hint)
}

pub fn unresponsive(service: &str, error: &str) -> DiagnosticCheck {
    let hint = "start the service, and check its log, its address and the control plane's token";
    finding(Failed, "service", service, error.into(), hint)
}

/// The findings about the services, the storage and the backups.
pub fn of_cluster(facts: &ClusterFacts) -> Vec<DiagnosticCheck> {
    let mut all = of_rollbacks(facts);
    all.extend(of_quorum(facts));
    all.extend(facts.services.iter().filter_map(|service| of_response(facts, service)));
    let responds = |name: &str| facts.services.iter().any(|service| service.name == name && service.health.is_ok());
    all.extend(facts.unread.iter().filter(|(name, _)| responds(name)).map(|(name, error)| unresponsive(name, error)));
    if facts.has_no_host {
        let hint = "start a host, and check its log, its OGEL_CONTROL_PLANE and its API key";
        all.push(finding(Failed, "service", "host", "no host is registered, so no compute can start".into(), hint));
    }
    for host in &facts.lost_hosts {
        let detail = format!("it is not responding, and was running {} computes", host.computes);
        all.push(finding(Failed, "service", &format!("host {}", host.address), detail, "start it, and see its log"));
    }
    for pageserver in facts.pageservers.iter().flatten() {
        let subject = format!("pageserver {}", pageserver.address);
        all.extend(pageserver.trouble.iter().map(|text| sentence(Failed, "pageserver", &subject, text, "see its log")));
    }
    for (name, health) in facts.services.iter().filter_map(|one| Some((&one.name, one.health.as_ref().ok()?))) {
        all.extend(health.jobs.iter().filter_map(|job| of_job(facts, name, job)));
        all.extend(health.jobs.iter().filter_map(|job| crate::backlogs::warning(name, job)));
        all.extend(health.credentials.iter().map(|credential| of_credential(name, credential)));
        all.extend(health.free_bytes.filter(|free| *free < LOW_DISK_BYTES).map(|free| {
            finding(Failed, "disk", name, format!("only {} MiB are free", free >> 20), "free or add disk space")
        }));
    }
    all.extend(of_backups(facts));
    all.extend(of_notifications(facts));
    all
}

/// Takes the place of all other findings when the assessment itself fails.
pub fn unassessed(error: &str) -> DiagnosticCheck {
    let detail = format!("could not assess the health of the cluster: {error}");
    finding(Failed, "health", "control-plane", detail, "see the control plane's log")
}

pub(crate) fn destination_subject(id: i64) -> String {
    format!("destination {id}")
}

fn of_notifications(facts: &ClusterFacts) -> Vec<DiagnosticCheck> {
    let NotificationFacts { disabled, failing } = &facts.notifications;
    let failing = failing.iter().map(|(id, name, error)| {
        let text = format!("could not deliver notifications to \"{name}\": {error}");
        let hint = format!("repair the receiver, then run `ogel notify test {id}`");
        sentence(Warning, "notification", &destination_subject(*id), &text, &hint)
    });
    let disabled = (*disabled > 0).then(|| {
        let (cause, hint) = match facts.is_follower {
            true => ("this cluster is a follower", "after a takeover, run `ogel notify enable`"),
            false => ("this cluster was restored", "if it replaces the original, run `ogel notify enable`"),
        };
        let detail = format!("no notification or heartbeat is sent to {disabled} destinations, because {cause}");
        finding(Warning, "notification", "cluster", detail, hint)
    });
    failing.chain(disabled).collect()
}

fn of_rollbacks(facts: &ClusterFacts) -> Vec<DiagnosticCheck> {
    let found = facts.rollbacks.iter().filter(|_| !facts.is_follower).filter_map(|one| {
        if one.is_wal_missing {
            let detail = format!(
                "the object store was rolled back: WAL was committed up to {}, but a part of it no longer exists",
                one.committed_lsn
            );
            return Some(finding(Failed, "rollback", facts.branches.get(&one.timeline)?, detail, MISSING_WAL_HINT));
        }
        let detail = format!(
            "its safekeepers were rolled back: a majority lacks WAL that was committed up to {}, so it accepts no writes",
            one.committed_lsn
        );
        Some(finding(Failed, "rollback", facts.branches.get(&one.timeline)?, detail, RECOVERY_HINT))
    });
    let catalog = (facts.later_timelines > 0).then(|| {
        let detail = format!(
            "the catalog was rolled back: it lacks {} timelines of later projects, branches or resets",
            facts.later_timelines
        );
        let hint = "run `ogel recover`; see docs/store.md#rollback-of-the-catalog";
        finding(Failed, "rollback", "catalog", detail, hint)
    });
    catalog.into_iter().chain(found).collect()
}

fn of_response(facts: &ClusterFacts, service: &ServiceFacts) -> Option<DiagnosticCheck> {
    let found = unresponsive(&service.name, service.health.as_ref().err()?);
    let responds = |kind| facts.services.iter().any(|other| other.kind == Some(kind) && other.health.is_ok());
    match service.kind {
        // Their states decide: a drained pageserver may be stopped.
        Some(Kind::Pageserver) if facts.pageservers.is_some() && responds(Kind::Pageserver) => None,
        Some(Kind::Host) if facts.lost_hosts.iter().any(|host| service.name.ends_with(&host.address)) => None,
        Some(Kind::Host) if responds(Kind::Host) => Some(DiagnosticCheck { status: Warning, ..found }),
        _ => Some(found),
    }
}

/// The branches in whose quorum a safekeeper cannot vote although it responds, each with the reason.
fn missing_votes<'a>(facts: &'a ClusterFacts, held: &'a HashMap<TimelineId, String>) -> Vec<(TimelineId, &'a str)> {
    let lists = || facts.safekeepers.iter().filter_map(|other| other.timelines.as_ref());
    let reason = |timeline: &TimelineId| match held.get(timeline).map(String::as_str) {
        Some("idle" | "open") => None,
        Some(refusal) => Some(refusal),
        None => (held.is_empty() || lists().any(|other| other.contains_key(timeline))).then_some("it lacks the WAL"),
    };
    facts.branches.keys().filter_map(|timeline| Some((*timeline, reason(timeline)?))).collect()
}

pub(crate) fn of_quorum(facts: &ClusterFacts) -> Vec<DiagnosticCheck> {
    if facts.is_follower {
        return Vec::new();
    }
    let (mut all, mut absent, mut down) = (Vec::new(), HashMap::<TimelineId, usize>::new(), 0);
    for SafekeeperFacts { name, timelines, .. } in &facts.safekeepers {
        let Some(held) = timelines else {
            down += 1;
            if facts.services.iter().any(|service| service.name == *name && service.health.is_ok()) {
                all.push(unresponsive(name, "it could not list its timelines"));
            }
            continue;
        };
        let (preserved, missing): (Vec<_>, Vec<_>) =
            missing_votes(facts, held).into_iter().partition(|(timeline, _)| facts.preserved_states.contains(timeline));
        missing.iter().for_each(|(timeline, _)| *absent.entry(*timeline).or_default() += 1);
        if let (None, Some((timeline, reason))) = (missing.first(), preserved.first()) {
            let detail = format!("it cannot vote for the preserved state {}: {reason}", facts.branches[timeline]);
            let hint = "rebuild the safekeeper; if that state has lost its quorum, run `ogel recover`";
            all.push(finding(Warning, "membership", name, detail, hint));
        }
        if let Some((timeline, reason)) = missing.first() {
            let (count, branch) = (missing.len(), &facts.branches[timeline]);
            let detail =
                format!("it cannot vote for {count} of {} branches, such as {branch}: {reason}", facts.branches.len());
            let hint = "if it has lost its disk, rebuild it from the others: docs/troubleshooting.md#lost-safekeeper";
            all.push(finding(Failed, "membership", name, detail, hint));
        }
    }
    let (total, unavailable) = (facts.safekeepers.len(), down + absent.values().max().unwrap_or(&0));
    if unavailable > 0 && 2 * unavailable >= total {
        let detail = format!("{unavailable} of {total} safekeepers cannot accept WAL, so commits wait");
        let hint =
            "start them; if their disks are lost, run `ogel recover`: docs/troubleshooting.md#two-lost-safekeepers";
        all.insert(0, finding(Failed, "quorum", "cluster", detail, hint));
    }
    let writes: Vec<_> = facts.safekeepers.iter().map(|safekeeper| safekeeper.writes.clone()).collect();
    if let Some(stop) = stop_of(&writes) {
        all.push(sentence(Failed, "writes", "cluster", &stop, "connect to the cluster that has taken over"));
    } else if is_overdue(&writes, facts.now_unix_ms) {
        let detail = "commits are blocked until the next backup completes, as OGEL_STOP_WITHOUT_COPY_S requires";
        all.push(finding(Failed, "writes", "cluster", detail.into(), "repair the backup service"));
    }
    all
}

fn of_job(facts: &ClusterFacts, service: &str, job: &JobState) -> Option<DiagnosticCheck> {
    let failure = job.failure.as_ref()?;
    let (status, how) = match failure.kind {
        JobFailureKind::Recent => return None,
        JobFailureKind::Intermittent => (Warning, "has failed repeatedly".to_owned()),
        JobFailureKind::Persistent => {
            (if job.is_critical { Failed } else { Warning }, format!("has been failing for {} s", failure.age_s))
        }
    };
    let branch = failure.subject.rsplit('/').next().and_then(|id| facts.branches.get(&id.parse().ok()?));
    let scope = match (branch.unwrap_or(&failure.subject).as_str(), failure.other_subjects) {
        ("", _) => String::new(),
        (subject, 0) => format!(" on {subject}"),
        (subject, others) => format!(" on {subject} and {others} more"),
    };
    let (subject, text) = (format!("{} of {service}", job.name), format!("the job {how}{scope}: {}", failure.error));
    Some(sentence(status, "job", &subject, &text, "see the service's log, and docs/monitoring.md#background-jobs"))
}

fn of_credential(service: &str, Credential { name, kind, expires_in_s }: &Credential) -> DiagnosticCheck {
    let (status, when) = match *expires_in_s {
        ..=0 => (if *kind == CredentialKind::ClientToken { Warning } else { Failed }, "has expired".to_owned()),
        seconds @ ..=DAY_S => (Warning, format!("expires in {} hours", seconds / 3600)),
        seconds => (Warning, format!("expires in {} days", seconds / DAY_S)),
    };
    let hint = match kind {
        CredentialKind::ServiceToken => "replace it with a new one from `ogel token`: docs/security.md#token-expiry",
        CredentialKind::ClientToken => "give the client a new token; it cannot reconnect with an expired one",
        CredentialKind::Certificate => "renew it; the service reloads the files automatically",
    };
    finding(status, "expiry", service, format!("{name} {when}"), hint)
}

pub(crate) fn of_backups(facts: &ClusterFacts) -> Vec<DiagnosticCheck> {
    let mut all = Vec::new();
    if let Some(BackupFacts { store, troubles, warnings }) = &facts.backups {
        let hint = "see the backup service's log";
        all.extend(troubles.iter().map(|text| sentence(Failed, "backup", store, text, hint)));
        // Another check than that of the failures, which would hide them in a local cluster.
        all.extend(warnings.iter().map(|text| sentence(Warning, "rollback", store, text, hint)));
    }
    if !facts.is_follower && !facts.services.iter().any(|service| service.kind == Some(Kind::Backup)) {
        let hint = "see docs/backup.md; outside a local cluster, also set OGEL_BACKUP_HTTP on the control plane";
        all.push(finding(Warning, "backup", "cluster", "no backup service is configured".into(), hint));
    }
    all.extend(facts.failed_restore_test.iter().map(|(branch, error)| {
        sentence(Warning, "restore", branch, &format!("the last restore test failed: {error}"), "repeat the test")
    }));
    all
}

/// What a restricted key learns about the cluster's failures, whose details name other projects and addresses.
pub fn redacted(findings: &[DiagnosticCheck]) -> Option<DiagnosticCheck> {
    let first = findings.iter().find(|finding| finding.status == Failed)?;
    let hint = "ask the operator, or run `ogel status` with an unrestricted key";
    Some(finding(Failed, &first.check, "cluster", "durability or availability is at risk".into(), hint))
}

/// The findings about single branches.
pub fn of_projects(facts: &ProjectFacts) -> Vec<Finding> {
    let starts = facts.failed_starts.iter().map(|Troubled { project, name, trouble, .. }| {
        let detail = format!("its compute has failed to start since {:.0}: {}", trouble.since, trouble.reason);
        (Some(project), finding(Failed, "compute", name, detail, &trouble.next))
    });
    let hung = facts.unresponsive.iter().map(|Subject { project, name }| {
        let hint = "check the storage services and the compute's log; then stop and start the compute";
        let detail = "its compute is running, but PostgreSQL does not respond";
        (project.as_ref(), finding(Failed, "compute", name, detail.into(), hint))
    });
    let ages = facts.wraparound_ages.iter().filter(|(_, age)| *age >= WRAPAROUND_WARNING).map(|(subject, age)| {
        let detail =
            format!("its oldest unfrozen transaction or multixact ID has the age {age}, and writes stop at 2^31");
        let hint = "end old transactions, prepared transactions and replication slots, then run VACUUM";
        let status = if *age >= WRAPAROUND_FAILURE { Failed } else { Warning };
        (subject.project.as_ref(), finding(status, "wraparound", &subject.name, detail, hint))
    });
    let sessions = facts.sessions.iter().flat_map(|(Subject { project, name }, conditions)| {
        crate::sessions::warnings(name, conditions).into_iter().map(|finding| (project.as_ref(), finding))
    });
    let notices = facts.notices.iter().map(|(check, Subject { project, name }, text)| {
        (project.as_ref(), sentence(Warning, check, name, text, "see docs/troubleshooting.md"))
    });
    let all = starts.chain(hung).chain(ages).chain(sessions).chain(notices);
    all.map(|(project, result)| Finding { project: project.cloned(), result }).collect()
}

#[cfg(test)]
mod tests {
    use ogel_service::health::JobFailure;

    use super::*;

    const BRANCH: TimelineId = TimelineId::from_bytes([1; 16]);

    fn checks(findings: Vec<Finding>) -> Vec<(DiagnosticStatus, String)> {
        findings.into_iter().map(|finding| (finding.result.status, finding.result.check)).collect()
    }

    /// The failed checks when each safekeeper is down (`None`) or holds timelines in these states.
    fn quorum(states: [Option<&[&str]>; 3]) -> Vec<String> {
        let safekeepers = states.map(|states| SafekeeperFacts {
            name: String::new(),
            timelines: states.map(|states| states.iter().map(|state| (BRANCH, (*state).to_owned())).collect()),
            writes: None,
        });
        let branches = [(BRANCH, "shop/main".to_owned())].into();
        let facts = ClusterFacts { branches, safekeepers: safekeepers.into(), ..Default::default() };
        of_quorum(&facts).into_iter().map(|finding| finding.check).collect()
    }

    #[test]
    fn a_safekeeper_that_responds_but_cannot_vote_counts_against_the_quorum() {
        let (open, empty, corrupt): (&[&str], &[&str], &[&str]) = (&["open"], &[], &["corrupt WAL"]);
        assert_eq!(quorum([Some(open), Some(&["idle"]), None]), [""; 0]);
        assert_eq!(quorum([Some(open), Some(open), Some(empty)]), ["membership"]);
        assert_eq!(quorum([Some(open), None, Some(corrupt)]), ["quorum", "membership"]);
        assert_eq!(quorum([Some(open), None, None]), ["quorum"]);
        assert_eq!(quorum([Some(empty); 3]), ["quorum", "membership", "membership", "membership"]);
    }

    #[test]
    fn only_a_persistent_failure_of_a_critical_job_is_a_failure() {
        let status = |is_critical, kind| {
            let failure = JobFailure { kind, subject: String::new(), other_subjects: 0, error: "e".into(), age_s: 1 };
            let job = JobState {
                name: "job".into(),
                is_critical,
                last_success_s: None,
                failure: Some(failure),
                backlog: None,
            };
            of_job(&ClusterFacts::default(), "pageserver", &job).map(|finding| finding.status)
        };
        let kinds = [JobFailureKind::Recent, JobFailureKind::Intermittent, JobFailureKind::Persistent];
        assert_eq!(kinds.map(|kind| status(true, kind)), [None, Some(Warning), Some(Failed)]);
        assert_eq!(kinds.map(|kind| status(false, kind)), [None, Some(Warning), Some(Warning)]);
    }

    #[test]
    fn the_age_of_transaction_ids_is_a_warning_before_it_is_a_failure() {
        let wraparound_ages = [200_000_000, 1_100_000_000, 2_000_000_000].map(|age| (Subject::default(), age)).into();
        let found = of_projects(&ProjectFacts { wraparound_ages, ..Default::default() });
        assert_eq!(checks(found), [(Warning, "wraparound".into()), (Failed, "wraparound".into())]);
    }
}
