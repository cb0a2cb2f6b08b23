//! The health of a local cluster, from its daemon's facts and from the control plane's findings if there are any.

use std::collections::HashMap;

use ogel_api::storage::restore::{TakenOver, Writes, is_overdue, stop_of};
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, DiagnosticStatus::Failed},
    health::{ClusterHealth, ServiceHealth, ServiceJobs},
};
use ogel_ids::{Lsn, TimelineId};

use crate::{
    findings::{self, BackupFacts, ClusterFacts, Kind, SafekeeperFacts, ServiceFacts},
    process::{ProcessFacts, described},
    summary::Summary,
};

pub struct LocalFacts {
    pub now_unix_ms: u64,
    /// Whether the first start has created the timeline of `main`.
    pub is_created: bool,
    pub main: TimelineId,
    /// How far the pageserver has ingested `main`.
    pub main_lsn: Option<Lsn>,
    pub processes: Vec<ProcessFacts>,
    /// Of each safekeeper, in the order of `processes`; empty for a follower.
    pub writes: Vec<Option<Writes>>,
    pub daemon: ServiceHealth,
    pub backups: Option<BackupFacts>,
    /// Describes the last `ogel backup test`, if it failed.
    pub failed_restore_test: Option<String>,
    pub follower: Option<FollowerFacts>,
    /// After a failover: the backup repository from which data could not be copied, and the error.
    pub failed_copy: Option<(String, String)>,
}

pub struct FollowerFacts {
    pub store: String,
    /// Why no newer backup was loaded.
    pub failure: Option<String>,
    pub taken_over: Option<TakenOver>,
    /// What the loaded backup lacks.
    pub lacks: Vec<String>,
}

pub struct Assessment {
    pub summary: Summary,
    pub findings: Vec<DiagnosticCheck>,
    pub jobs: Vec<ServiceJobs>,
    /// A majority of the safekeepers has lost the WAL of `main`.
    pub is_majority_lost: bool,
}

/// `reported` is the control plane's assessment, or why there is none. In that case, its rules are applied to the
/// daemon's facts, which cover all services but no project other than the local one.
pub fn assess(facts: &LocalFacts, reported: Result<ClusterHealth, String>) -> Assessment {
    let cluster = facts.cluster();
    let ClusterHealth { findings: shared, jobs, .. } =
        reported.unwrap_or_else(|error| without_control_plane(&cluster, &error));
    if let Some((consequence, cause)) = facts.sole_cause() {
        let summary =
            Summary { consequence: Some(consequence.into()), problems: vec![line(&cause)], warnings: Vec::new() };
        return Assessment { summary, findings: vec![cause], jobs, is_majority_lost: false };
    }
    let mut findings = facts.findings();
    let described = findings.len();
    add_new(&mut findings, findings::of_quorum(&cluster));
    add_new(&mut findings, shared);
    // The control plane may have failed to read the status of the backup service.
    add_new(&mut findings, findings::of_backups(&cluster).into_iter().filter(|one| one.status == Failed).collect());
    let mut summary = Summary { consequence: facts.consequence(&findings), ..Summary::default() };
    for (position, finding) in findings.iter().enumerate() {
        let lines = if finding.status == Failed { &mut summary.problems } else { &mut summary.warnings };
        lines.push(if position < described { line(finding) } else { finding.to_string() });
    }
    Assessment { summary, findings, jobs, is_majority_lost: facts.lost_majority().is_some() }
}

/// Two observers can report the same failure, which then has the same check and subject.
fn add_new(known: &mut Vec<DiagnosticCheck>, mut more: Vec<DiagnosticCheck>) {
    more.retain(|new| {
        !known.iter().any(|old| old.status == Failed && old.check == new.check && old.subject == new.subject)
    });
    known.append(&mut more);
}

/// For a finding whose detail names its subject.
fn line(DiagnosticCheck { detail, hint, .. }: &DiagnosticCheck) -> String {
    hint.as_ref().map_or_else(|| detail.clone(), |hint| format!("{detail}; hint: {hint}"))
}

fn without_control_plane(cluster: &ClusterFacts, error: &str) -> ClusterHealth {
    let mut findings = findings::of_cluster(cluster);
    findings.push(DiagnosticCheck {
        check: "health".into(),
        subject: "control-plane".into(),
        status: Failed,
        detail: format!("the projects were not checked: {error}"),
        hint: Some("see `ogel logs control-plane`".into()),
    });
    ClusterHealth { healthy: false, findings, jobs: cluster.jobs() }
}

impl LocalFacts {
    fn safekeepers(&self) -> impl Iterator<Item = &ProcessFacts> {
        self.processes.iter().filter(|process| process.kind() == Some(Kind::Safekeeper))
    }

    fn cluster(&self) -> ClusterFacts {
        let safekeeper = |(position, process): (usize, &ProcessFacts)| {
            let timelines = match process.failure() {
                None => Some(HashMap::from([(self.main, "open".to_owned())])),
                Some(_) => process.report.lost.then(HashMap::new),
            };
            let writes = self.writes.get(position).cloned().flatten();
            Some(SafekeeperFacts { name: process.service()?.name.clone(), timelines, writes })
        };
        let daemon = ServiceFacts { kind: None, name: "daemon".into(), health: Ok(self.daemon.clone()) };
        ClusterFacts {
            now_unix_ms: self.now_unix_ms,
            is_follower: self.follower.is_some(),
            services: self.processes.iter().filter_map(ProcessFacts::service).cloned().chain([daemon]).collect(),
            branches: [(self.main, "main/main".to_owned())].into(),
            safekeepers: self.safekeepers().enumerate().filter_map(safekeeper).collect(),
            backups: self.backups.clone(),
            ..ClusterFacts::default()
        }
    }

    /// A failure from which all others follow, with its consequence.
    fn sole_cause(&self) -> Option<(&'static str, DiagnosticCheck)> {
        if !self.is_created {
            let text = "the cluster's initialization was interrupted; hint: resume it with `ogel up`";
            return Some(("there is no database yet", described(Failed, "process", "cluster", text)));
        }
        let stop = described(Failed, "writes", "cluster", &stop_of(&self.writes)?);
        Some(("another cluster has taken over, so this one accepts no writes", stop))
    }

    /// The safekeepers that have lost their data, if they are a majority.
    fn lost_majority(&self) -> Option<Vec<&str>> {
        let lost: Vec<_> = self.safekeepers().filter(|one| one.report.lost).map(|one| one.name.as_str()).collect();
        (2 * lost.len() > self.safekeepers().count()).then_some(lost)
    }

    /// What only the daemon knows, or can give a better hint for.
    fn findings(&self) -> Vec<DiagnosticCheck> {
        let mut all: Vec<_> = self.processes.iter().filter_map(ProcessFacts::failure).collect();
        if let Some(lost) = self.lost_majority() {
            // Their hint is to rebuild them, which requires a majority.
            all.iter_mut().filter(|finding| finding.check == "membership").for_each(|finding| finding.hint = None);
            let (lost, lsn) = (lost.join(" and "), self.main_lsn.map_or("LSN".to_owned(), |lsn| lsn.to_string()));
            let text = format!(
                "{lost}: the lost safekeepers cannot be rebuilt from a single survivor, but the pageserver has main up \
                 to {lsn}; hint: run `ogel recover`"
            );
            all.insert(0, described(Failed, "quorum", "cluster", &text));
        }
        // The jobs report these errors too, but only after they have persisted.
        let job = |name: &str, text: &str| described(Failed, "job", &format!("{name} of daemon"), text);
        all.extend(self.failed_restore_test.iter().map(|text| job("restore_test", text)));
        if let Some(FollowerFacts { store, failure, taken_over, lacks }) = &self.follower {
            let failure = failure.iter().map(|error| format!("could not load a newer backup from {store}: {error}"));
            all.extend(failure.map(|text| job("follower", &text)));
            let taken_over = taken_over.iter().map(|TakenOver { by, at, .. }| {
                format!(
                    "{by} has taken over at {at}; hint: create a follower of its backup repository in a new directory"
                )
            });
            let lacks = lacks.iter().map(|lack| format!("in the loaded backup, {lack}"));
            all.extend(taken_over.chain(lacks).map(|text| described(Failed, "follower", store, &text)));
        }
        if let Some((store, error)) = &self.failed_copy {
            all.push(job("failover_copy", &format!("could not copy all data from {store}, retrying: {error}")));
        }
        if is_overdue(&self.writes, self.now_unix_ms) {
            let text = "the backup is overdue; hint: repair the backup service, or run `ogel restart` with \
                        OGEL_STOP_WITHOUT_COPY_S=0";
            all.push(described(Failed, "writes", "cluster", text));
        }
        all.extend(self.processes.iter().flat_map(ProcessFacts::ignored_settings));
        all
    }

    /// The most severe effect of the failures on users.
    fn consequence(&self, findings: &[DiagnosticCheck]) -> Option<String> {
        let failure = |check: &str| findings.iter().find(|one| one.status == Failed && one.check == check);
        let failing: Vec<_> = self.processes.iter().filter(|process| process.failure().is_some()).collect();
        let fails = |kind| failing.iter().any(|process| process.kind() == Some(kind));
        let follower = self.follower.as_ref();
        let consequence = if failure("writes").is_some() {
            "commits are blocked until the next backup completes, as OGEL_STOP_WITHOUT_COPY_S requires"
        } else if let Some(lost) = self.lost_majority() {
            let (lost, all) = (lost.len(), self.safekeepers().count());
            return Some(format!("{lost} of {all} safekeepers have lost their data, so nothing can be committed"));
        } else if let Some(quorum) = failure("quorum") {
            &quorum.detail
        } else if failing.iter().any(|process| !process.report.missing_extensions.is_empty()) {
            "some tables cannot be read"
        } else if failing.iter().any(|process| process.branch() == Some("main")) {
            "the compute of main is unavailable"
        } else if failing.iter().any(|process| !process.report.uploads_wait_for.is_empty()) {
            "uploads to the object store are failing, so local disks are filling up; commits and reads continue"
        } else if fails(Kind::Pageserver) {
            "the pageserver is unavailable, so computes can read only cached pages"
        } else if fails(Kind::Safekeeper) {
            "commits continue, but may block if another safekeeper fails"
        } else if failure("compute").is_some() || [Kind::Proxy, Kind::Host, Kind::ControlPlane].into_iter().any(fails) {
            "some projects are unavailable"
        } else if failure("disk").is_some() {
            "disk space is low, and databases shut down when the disk is full"
        } else if failure("backup").is_some() || self.failed_restore_test.is_some() || fails(Kind::Backup) {
            "backups may be outdated, incomplete or unprotected"
        } else if follower.is_some_and(|follower| follower.failure.is_some() || follower.taken_over.is_some()) {
            "the follower's data is becoming stale"
        } else if failure("follower").is_some() {
            "the follower's data may lack commits"
        } else if self.failed_copy.is_some() {
            "pages that exist only in the backup repository may be unreadable"
        } else {
            return None;
        };
        Some(consequence.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use ogel_api::{process::Phase, storage::safekeeper::NOT_BROUGHT_BACK};
    use ogel_diagnostics::cluster::DiagnosticStatus::Warning;
    use serde_json::{Value, json};

    use super::*;
    use crate::process::{ProcessReport, Role};

    /// The phase of a process, and its status.
    type Change = (Phase, Value);

    fn facts(changes: &[(&str, Change)]) -> LocalFacts {
        let names = ["safekeeper-1", "safekeeper-2", "safekeeper-3", "pageserver", "compute-main", "compute-dev"];
        let process = |name: &str| {
            let change = changes.iter().find(|(changed, _)| *changed == name);
            let (phase, status) = change.map_or(running(json!({ "error": null })), |(_, change)| change.clone());
            let kind = if name == "pageserver" { Kind::Pageserver } else { Kind::Safekeeper };
            let health = if phase == Phase::Running { Ok(ServiceHealth::default()) } else { Err("refused".into()) };
            let role = match name.strip_prefix("compute-") {
                Some(branch) => Role::Compute { branch: branch.into() },
                None => Role::Service(ServiceFacts { kind: Some(kind), name: kind.at(name), health }),
            };
            ProcessFacts { name: name.into(), role, phase, report: ProcessReport::of(&status) }
        };
        LocalFacts {
            now_unix_ms: 0,
            is_created: true,
            main: TimelineId::from_bytes([1; 16]),
            main_lsn: "0/203A028".parse().ok(),
            processes: names.map(process).into(),
            writes: Vec::new(),
            daemon: ServiceHealth::default(),
            backups: None,
            failed_restore_test: None,
            follower: None,
            failed_copy: None,
        }
    }

    fn running(status: Value) -> Change {
        (Phase::Running, status)
    }

    fn with_findings(facts: &LocalFacts, findings: Vec<DiagnosticCheck>) -> Summary {
        assess(facts, Ok(ClusterHealth { findings, ..ClusterHealth::default() })).summary
    }

    fn summary(changes: &[(&str, Change)]) -> Summary {
        with_findings(&facts(changes), Vec::new())
    }

    #[test]
    fn running_processes_and_a_stopped_branch_are_healthy() {
        let stopped = (Phase::Stopped, Value::Null);
        assert_eq!(summary(&[]), Summary::default());
        assert!(summary(&[("compute-dev", stopped.clone())]).is_healthy());
        let text = summary(&[("compute-main", stopped)]).text();
        assert!(text.contains("ogel compute start main"), "{text}");
    }

    #[test]
    fn one_lost_safekeeper_is_replaced_and_two_are_not() {
        let lost = running(json!({ "error": "never by connecting", "lost": true }));
        let text = summary(&[("safekeeper-2", lost.clone())]).text();
        assert!(text.contains("commits continue") && text.contains("ogel safekeeper replace 2"), "{text}");
        let text = summary(&[("safekeeper-2", lost.clone()), ("safekeeper-3", lost)]).text();
        assert!(
            text.contains("nothing can be committed") && text.contains("0/203A028") && text.contains("ogel recover"),
            "{text}"
        );
        assert!(!text.contains("safekeeper replace"), "{text}");
    }

    #[test]
    fn a_pageserver_that_changes_its_safekeeper_is_healthy() {
        let status = |state: &str| running(json!({ "state": state, "error": "safekeeper 1: it ended the stream" }));
        assert!(summary(&[("pageserver", status("active"))]).is_healthy());
        assert!(!summary(&[("pageserver", status("stopped"))]).is_healthy());
        let unfinished = LocalFacts { is_created: false, ..facts(&[]) };
        assert!(with_findings(&unfinished, Vec::new()).text().contains("`ogel up`"));
    }

    #[test]
    fn a_backup_failure_that_the_control_plane_has_missed_is_reported() {
        let backups = Some(BackupFacts {
            store: "s3://b".into(),
            troubles: vec!["it is not locked".into()],
            warnings: Vec::new(),
        });
        assert!(!with_findings(&LocalFacts { backups, ..facts(&[]) }, Vec::new()).is_healthy());
    }

    #[test]
    fn the_shared_rules_apply_without_the_control_plane() {
        let failed = |facts: &LocalFacts| -> Vec<String> {
            let findings = assess(facts, Err("refused".into())).findings.into_iter();
            findings.filter(|finding| finding.status == Failed).map(|finding| finding.check).collect()
        };
        let stopped = (Phase::Stopped, Value::Null);
        let two_down = facts(&[("safekeeper-1", stopped.clone()), ("safekeeper-2", stopped)]);
        assert_eq!(failed(&two_down), ["service", "service", "quorum", "health"]);
        let mut full = facts(&[]);
        full.daemon.free_bytes = Some(300 << 20);
        assert_eq!(failed(&full), ["health"]);
        full.daemon.free_bytes = Some(3 << 20);
        full.backups = Some(BackupFacts {
            store: "s3://b".into(),
            troubles: vec!["it is not locked".into()],
            warnings: Vec::new(),
        });
        assert_eq!(failed(&full), ["disk", "backup", "health"]);
        let text = assess(&full, Err(String::new())).summary.text();
        assert!(text.contains("disk is full") && text.contains("3 MiB are free"), "{text}");
    }

    #[test]
    fn a_finding_of_the_control_plane_is_omitted_only_for_the_same_check_and_subject() {
        let facts = facts(&[("safekeeper-1", (Phase::Stopped, Value::Null))]);
        let count = |name| {
            with_findings(&facts, vec![findings::unresponsive(&Kind::Safekeeper.at(name), "refused")]).problems.len()
        };
        assert_eq!([count("safekeeper-1"), count("safekeeper-2")], [1, 2]);
    }

    #[test]
    fn the_findings_about_projects_and_failing_uploads_are_reported() {
        let project = |status| {
            let finding = described(status, "compute", "shop/main", "shared_buffers is too large; hint: lower it");
            with_findings(&facts(&[]), vec![finding])
        };
        assert!(project(Warning).is_healthy() && project(Warning).warnings.len() == 1);
        assert_eq!(project(Failed).problems, ["shop/main: shared_buffers is too large; hint: lower it"]);
        let waits = running(json!({ "state": "active", "uploads_wait_for": "it is another store" }));
        let text = summary(&[("pageserver", waits)]).text();
        assert!(text.contains("commits and reads continue") && text.contains("it is another store"), "{text}");
    }

    #[test]
    fn a_starting_compute_and_waiting_safekeepers_are_reported() {
        let text = summary(&[("compute-main", running(json!({ "state": "electing", "error": "no quorum" })))]).text();
        assert!(text.contains("not ready (electing): no quorum"), "{text}");
        let no_store = running(json!({ "waits_for_space": format!("{NOT_BROUGHT_BACK}: no answer") }));
        let text = summary(&[("safekeeper-1", no_store)]).text();
        assert!(text.contains("is waiting to download the WAL") && !text.contains("out of disk space"), "{text}");
        let coded = running(json!({ "waits_for_space": "no answer", "waits_for_archive": true }));
        assert!(summary(&[("safekeeper-1", coded)]).text().contains("is waiting to download the WAL"));
        let full = running(json!({ "waits_for_space": "no disk space" }));
        let text = summary(&[("safekeeper-1", full.clone()), ("safekeeper-2", full)]).text();
        assert!(text.contains("commits wait") && text.contains("no disk space"), "{text}");
    }
}
