//! The health of a local cluster: the control plane's findings, and what only the daemon knows about the processes.
//! The latter is available without the control plane, and its hints name the local commands.

use ogel_api::{
    ignored_settings::IgnoredSetting,
    process::Phase,
    storage::{restore::TakenOver, safekeeper::NOT_BROUGHT_BACK},
};
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, DiagnosticStatus},
    health::LOW_DISK_BYTES,
};
use serde_json::Value;

use super::jobs::{FAILOVER_COPY, FOLLOWER, RESTORE_TEST};
use crate::{
    layout::{CONTROL_PLANE, COPIER, HOST, PROXY},
    protocol::answers::{BringingOver, Following, NodeStatus, Status},
};

/// What is wrong with a cluster; nothing, when all is well.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// What the user feels of it.
    pub consequence: Option<String>,
    /// One line each.
    pub problems: Vec<String>,
    /// Advance notices and the errors of tenants, which do not make the cluster unhealthy.
    pub warnings: Vec<String>,
    /// Whether no majority of the safekeepers has the log of main any more.
    pub is_lost: bool,
}

impl Health {
    /// Judges the answer to `Request::Status`.
    pub fn of(status: &Status) -> Health {
        if !status.created {
            let problems =
                vec!["the cluster's initialization was interrupted; hint: resume it with `ogel up`".to_owned()];
            return Health { consequence: Some("there is no database yet".to_owned()), problems, ..Health::default() };
        }
        // All else that is wrong follows from it.
        if let Some(stop) = &status.writes_stopped {
            let consequence = Some("another cluster has taken over, so this one accepts no writes".to_owned());
            return Health { consequence, problems: vec![stop.clone()], ..Health::default() };
        }
        let mut health = Self::of_nodes(status);
        for (consequence, problem) in of_copies(status) {
            health.consequence.get_or_insert_with(|| consequence.to_owned());
            health.problems.push(problem);
        }
        if status.is_copy_overdue {
            health.consequence = Some(
                "commits are blocked until the next backup completes, as OGEL_STOP_WITHOUT_COPY_S requires".to_owned(),
            );
            health.problems.push(
                "the backup is overdue; hint: repair the backup service, or run `ogel restart` with \
                 OGEL_STOP_WITHOUT_COPY_S=0"
                    .into(),
            );
        }
        for finding in status.findings.iter().filter(|finding| !is_reported_locally(status, finding)) {
            let lines =
                if finding.status == DiagnosticStatus::Failed { &mut health.problems } else { &mut health.warnings };
            lines.push(finding.to_string());
        }
        health
    }

    fn of_nodes(status: &Status) -> Health {
        let nodes = &status.nodes;
        let problems: Vec<(&str, String)> =
            nodes.iter().filter_map(|node| Some((node.name.as_str(), problem(node)?))).collect();
        let safekeepers = nodes.iter().filter(|node| node.name.starts_with("safekeeper-")).count();
        let troubled = problems.iter().filter(|(name, _)| name.starts_with("safekeeper-")).count();
        let lost: Vec<&str> =
            nodes.iter().filter(|node| node.has_lost_its_data()).map(|node| node.name.as_str()).collect();
        let is_troubled = |wanted: &str| problems.iter().any(|(name, _)| *name == wanted);
        let is_lost = lost.len() * 2 > safekeepers;
        let low_disk = low_disk(status);
        let has_failed_start = status.findings.iter().any(|finding| finding.check == "compute");
        let uncopied = status.second_store["troubles"].as_array().into_iter().flatten();
        let uncopied: Vec<String> = uncopied.filter_map(|trouble| trouble.as_str().map(str::to_owned)).collect();
        let consequence = if is_lost {
            Some(format!(
                "{} of {safekeepers} safekeepers have lost their data, so nothing can be committed",
                lost.len()
            ))
        } else if troubled * 2 > safekeepers {
            Some(format!("{troubled} of {safekeepers} safekeepers cannot accept WAL, so commits wait"))
        } else if nodes.iter().any(|node| !missing_extensions(node).is_empty()) {
            Some("some tables cannot be read".to_owned())
        } else if is_troubled("compute-main") {
            Some("the compute of main is unavailable".to_owned())
        } else if nodes.iter().any(|node| node.detail["uploads_wait_for"].is_string()) {
            Some(
                "uploads to the object store are failing, so local disks are filling up; commits and reads continue"
                    .to_owned(),
            )
        } else if is_troubled("pageserver") {
            Some("the pageserver is unavailable, so computes can read only cached pages".to_owned())
        } else if troubled > 0 {
            Some("commits continue, but may block if another safekeeper fails".to_owned())
        } else if has_failed_start || [PROXY, HOST, CONTROL_PLANE].into_iter().any(is_troubled) {
            Some("some projects are unavailable".to_owned())
        } else if low_disk.is_some() {
            Some("disk space is low, and databases shut down when the disk is full".to_owned())
        } else if !uncopied.is_empty() || is_troubled(COPIER) {
            Some("backups may be outdated, incomplete or unprotected".to_owned())
        } else {
            None
        };
        // Without a majority, a safekeeper cannot be rebuilt from the others.
        let problems = problems.into_iter().filter(|(name, _)| !is_lost || !lost.contains(name));
        let mut problems: Vec<String> = problems.map(|(_, problem)| problem).chain(low_disk).chain(uncopied).collect();
        if is_lost {
            // No majority knows the log any more: what the pageserver has of it is all that there is.
            problems.insert(0, format!("{}: {}", lost.join(" and "), rescue(status)));
        }
        Health { consequence, problems, warnings: nodes.iter().flat_map(ignored_settings).collect(), is_lost }
    }

    /// Whether there is nothing to do.
    pub fn is_good(&self) -> bool {
        self.problems.is_empty()
    }

    /// All of it for people.
    pub fn text(&self) -> String {
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}\n"));
        let verdict = match (self.is_good(), &self.consequence) {
            (true, _) => "The cluster is healthy.".to_owned(),
            (false, None) => format!("The cluster is unhealthy.\n{}", self.problems.join("\n")),
            (false, Some(effect)) => format!("The cluster is unhealthy: {effect}.\n{}", self.problems.join("\n")),
        };
        warnings.chain([verdict]).collect()
    }
}

/// Whether the daemon reports the same problem itself, with a hint for a local cluster.
fn is_reported_locally(status: &Status, finding: &DiagnosticCheck) -> bool {
    let kind = finding.subject.split(' ').next().unwrap_or_default();
    let is_troubled =
        |kind: &str| status.nodes.iter().any(|node| node.name.starts_with(kind) && problem(node).is_some());
    match finding.check.as_str() {
        "service" => is_troubled(kind),
        "quorum" | "membership" => is_troubled("safekeeper"),
        "backup" => !status.second_store.is_null(),
        "disk" => low_disk(status).is_some(),
        "writes" => status.is_copy_overdue,
        "job" => [FOLLOWER, FAILOVER_COPY, RESTORE_TEST].iter().any(|job| job.name() == kind),
        _ => false,
    }
}

/// What is wrong with another cluster's copies that this one reads, each with its consequence.
fn of_copies(status: &Status) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    if let Some(Following { store, failure, taken_over, lacks, .. }) = &status.follows {
        let stale = "the follower's data is becoming stale";
        all.extend(
            failure.iter().map(|failure| (stale, format!("could not load a newer backup from {store}: {failure}"))),
        );
        all.extend(taken_over.iter().map(|TakenOver { by, at, .. }| {
            (
                stale,
                format!(
                    "{by} has taken over at {at}; hint: create a follower of its backup repository in a new directory"
                ),
            )
        }));
        all.extend(
            lacks.iter().map(|lack| ("the follower's data may lack commits", format!("in the loaded backup, {lack}"))),
        );
    }
    if let Some(BringingOver { store, failure: Some(failure), .. }) = &status.bringing_over {
        let problem = format!("could not copy all data from {store}, retrying: {failure}");
        all.push(("pages that exist only in the backup repository may be unreadable", problem));
    }
    all
}

/// What to say of a disk that is nearly full. Whoever starts needs room, so databases that end do not come back.
fn low_disk(status: &Status) -> Option<String> {
    let free = status.free_bytes.filter(|free| *free < LOW_DISK_BYTES)?;
    let folder = status.dir.display();
    Some(format!(
        "only {} MiB are free on the disk of {folder}; hint: free disk space, and the cluster recovers \
         automatically; `du -xsh {folder}/*` shows the usage",
        free >> 20
    ))
}

/// The stored settings that the compute of a local branch ignores.
fn ignored_settings(node: &NodeStatus) -> Vec<String> {
    let all: Vec<IgnoredSetting> = serde_json::from_value(node.detail["ignored_settings"].clone()).unwrap_or_default();
    let branch = node.branch.as_deref().unwrap_or_default();
    let warning = |setting: &IgnoredSetting| {
        format!(
            "{} {setting}; hint: remove it with `ogel restart --pg-setting {name}`, or for a setting of this branch, \
             stop the compute and run `ogel compute start {branch} --pg-setting {name}`",
            node.name,
            name = setting.name.escape_debug()
        )
    };
    all.iter().map(warning).collect()
}

/// What databases use and PostgreSQL does not have.
fn missing_extensions(node: &NodeStatus) -> Vec<&str> {
    node.detail["missing_extensions"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// How to go on when no majority has the log of main.
fn rescue(status: &Status) -> String {
    let main = status.branches.iter().find(|branch| branch.name == "main");
    let lsn = main.and_then(|branch| branch.last_record_lsn).map_or("LSN".to_owned(), |lsn| lsn.to_string());
    format!(
        "the lost safekeepers cannot be rebuilt from a single survivor, but the pageserver has main up to {lsn}; \
         hint: recover with `ogel branch reset main --to {lsn}`, and repeat for each other branch (`ogel branch \
         list` shows its LSN)"
    )
}

/// What is wrong with one node.
fn problem(node: &NodeStatus) -> Option<String> {
    let (name, branch) = (&node.name, node.branch.as_deref());
    let start = match branch {
        Some(branch) => format!("`ogel compute start {branch}`"),
        None => format!("`ogel chaos resume {name}`"),
    };
    match node.process.phase {
        Phase::Running => {}
        // Only the compute of main is always wanted.
        Phase::Stopped if branch.is_some_and(|branch| branch != "main") => return None,
        Phase::Stopped => return Some(format!("{name} is stopped; hint: start it with {start}")),
        Phase::Frozen => return Some(format!("{name} is frozen; hint: resume it with `ogel chaos resume {name}`")),
        Phase::Restarting => {
            return Some(format!("{name} exited unexpectedly and is restarting; hint: see `ogel logs {name}`"));
        }
        Phase::Fenced => {
            return Some(format!(
                "{name} was fenced by another compute of the same branch; hint: make it the primary again with \
                 {start}"
            ));
        }
        Phase::Failed => {
            return Some(format!(
                "{name} failed to start; hint: see `ogel logs {name}`, fix the cause, then run {start}"
            ));
        }
    }
    if node.has_lost_its_data() {
        let number = name.trim_start_matches("safekeeper-");
        return Some(format!(
            "{name} has lost its data; hint: rebuild it from the other safekeepers with `ogel safekeeper replace \
             {number}`"
        ));
    }
    let is_archive =
        |lack: &str| node.detail["waits_for_archive"].as_bool().unwrap_or(lack.starts_with(NOT_BROUGHT_BACK));
    if let Some(lack) = node.says("waits_for_space").filter(|lack| is_archive(lack)) {
        return Some(format!(
            "{name} is waiting to download the WAL of an idle branch from the object store: {lack}; it resumes \
             automatically when the store responds"
        ));
    }
    if let Some(lack) = node.says("waits_for_space") {
        return Some(format!(
            "{name} is out of disk space: {lack}; hint: free disk space, and it resumes automatically"
        ));
    }
    if let (Some(_), Some(state)) = (branch, node.says("state"))
        && state != "running"
    {
        let waits = node.says("error").map_or(String::new(), |error| format!(": {error}"));
        return Some(format!("{name} is not ready ({state}){waits}"));
    }
    let missing = missing_extensions(node);
    if let Some(first) = missing.first().and_then(|name| name.split(' ').next()) {
        return Some(format!(
            "{name}: databases use extensions that are not installed: {}; hint: add them, for example with `ogel \
             extension add {first}`",
            missing.join(", ")
        ));
    }
    if let Some(cause) = node.says("uploads_wait_for") {
        return Some(format!("{name} could not upload to the object store, and keeps retrying: {cause}"));
    }
    // While it changes from one safekeeper to the next, the pageserver tells why it left the last one: that is no
    // trouble.
    if node.says("state") == Some("active") {
        return None;
    }
    node.says("error").map(|error| format!("{name}: {error}"))
}

#[cfg(test)]
mod tests {
    use ogel_api::process::State;
    use serde_json::json;

    use super::*;
    use crate::protocol::answers::BranchStatus;

    /// What a node does, and what it says of itself.
    type Change = (Phase, Value);

    fn status(changes: &[(&str, Change)]) -> Status {
        let names = ["safekeeper-1", "safekeeper-2", "safekeeper-3", "pageserver", "compute-main", "compute-dev"];
        let node = |name: &str| {
            let branch = name.strip_prefix("compute-").map(str::to_owned);
            let well = running(json!({ "state": branch.as_ref().map(|_| "running"), "error": null }));
            let change = changes.iter().find(|(changed, _)| *changed == name);
            let (phase, detail) = change.map_or(well, |(_, change)| change.clone());
            NodeStatus { name: name.into(), branch, process: State { phase, ..State::default() }, http_port: 0, detail }
        };
        let main =
            BranchStatus { name: "main".into(), last_record_lsn: "0/203A028".parse().ok(), ..Default::default() };
        Status { created: true, nodes: names.map(node).into(), branches: vec![main], ..Status::default() }
    }

    fn running(detail: Value) -> Change {
        (Phase::Running, detail)
    }

    #[test]
    fn what_runs_is_well_and_so_is_a_stopped_branch() {
        let stopped = (Phase::Stopped, Value::Null);
        assert_eq!(Health::of(&status(&[])), Health::default());
        assert!(Health::of(&status(&[("compute-dev", stopped.clone())])).is_good());
        let text = Health::of(&status(&[("compute-main", stopped)])).text();
        assert!(text.contains("ogel compute start main"), "{text}");
    }

    #[test]
    fn one_lost_safekeeper_is_replaced_and_two_are_not() {
        let lost = running(json!({ "error": "never by connecting", "lost": true }));
        let text = Health::of(&status(&[("safekeeper-2", lost.clone())])).text();
        assert!(text.contains("commits continue") && text.contains("ogel safekeeper replace 2"), "{text}");
        let text = Health::of(&status(&[("safekeeper-2", lost.clone()), ("safekeeper-3", lost)])).text();
        assert!(text.contains("nothing can be committed") && text.contains("reset main --to 0/203A028"), "{text}");
        assert!(!text.contains("safekeeper replace"), "{text}");
    }

    #[test]
    fn a_pageserver_that_changes_its_safekeeper_is_well() {
        let detail = |state: &str| running(json!({ "state": state, "error": "safekeeper 1: it ended the stream" }));
        assert!(Health::of(&status(&[("pageserver", detail("active"))])).is_good());
        assert!(!Health::of(&status(&[("pageserver", detail("stopped"))])).is_good());
        let unfinished = Status { created: false, ..status(&[]) };
        assert!(Health::of(&unfinished).text().contains("`ogel up`"));
    }

    #[test]
    fn a_full_disk_and_a_store_that_takes_nothing_are_trouble() {
        let mut full = status(&[]);
        (full.free_bytes, full.dir) = (Some(300 << 20), "/db".into());
        assert!(Health::of(&full).is_good());
        full.free_bytes = Some(3 << 20);
        let text = Health::of(&full).text();
        assert!(text.contains("disk is full") && text.contains("3 MiB are free on the disk of /db"), "{text}");
        let mut project = status(&[]);
        let finding = |status| DiagnosticCheck {
            check: "compute".into(),
            subject: "shop/main".into(),
            status,
            detail: "shared_buffers is too large".into(),
            hint: Some("lower it".into()),
        };
        project.findings = vec![finding(DiagnosticStatus::Warning)];
        assert!(Health::of(&project).is_good() && Health::of(&project).warnings.len() == 1);
        project.findings = vec![finding(DiagnosticStatus::Failed)];
        assert_eq!(Health::of(&project).problems, ["shop/main: shared_buffers is too large; hint: lower it"]);
        let waits = running(json!({ "state": "active", "uploads_wait_for": "it is another store" }));
        let text = Health::of(&status(&[("pageserver", waits)])).text();
        assert!(text.contains("commits and reads continue") && text.contains("it is another store"), "{text}");
    }

    #[test]
    fn a_compute_that_only_starts_and_full_disks_are_told() {
        let text =
            Health::of(&status(&[("compute-main", running(json!({ "state": "electing", "error": "no quorum" })))]));
        assert!(text.text().contains("not ready (electing): no quorum"), "{text:?}");
        let no_store = running(json!({ "waits_for_space": format!("{NOT_BROUGHT_BACK}: no answer") }));
        let text = Health::of(&status(&[("safekeeper-1", no_store)])).text();
        assert!(text.contains("is waiting to download the WAL") && !text.contains("out of disk space"), "{text}");
        let coded = running(json!({ "waits_for_space": "no answer", "waits_for_archive": true }));
        assert!(Health::of(&status(&[("safekeeper-1", coded)])).text().contains("is waiting to download the WAL"));
        let full = running(json!({ "waits_for_space": "no disk space" }));
        let text = Health::of(&status(&[("safekeeper-1", full.clone()), ("safekeeper-2", full)])).text();
        assert!(text.contains("commits wait") && text.contains("no disk space"), "{text}");
    }
}
