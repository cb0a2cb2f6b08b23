//! The rules for one process of a local cluster. Their messages name the process, and their hints the local commands.

use ogel_api::{ignored_settings::IgnoredSetting, process::Phase, storage::safekeeper::NOT_BROUGHT_BACK};
use ogel_diagnostics::cluster::{
    DiagnosticCheck,
    DiagnosticStatus::{self, Failed, Warning},
};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;

use crate::findings::{Kind, ServiceFacts};

pub struct ProcessFacts {
    /// As the local commands take it, such as `safekeeper-1`.
    pub name: String,
    pub role: Role,
    pub phase: Phase,
    pub report: ProcessReport,
}

pub enum Role {
    Compute { branch: String },
    Service(ServiceFacts),
}

/// The fields that the rules read from a process's status. Each kind of process has some of them.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ProcessReport {
    #[serde(deserialize_with = "or_default")]
    pub state: String,
    /// Also set if the process did not respond.
    #[serde(deserialize_with = "or_default")]
    pub error: String,
    /// A safekeeper does not know the timeline of `main`.
    #[serde(deserialize_with = "or_default")]
    pub lost: bool,
    #[serde(deserialize_with = "or_default")]
    pub waits_for_space: String,
    /// Absent up to release 0.4.
    #[serde(deserialize_with = "or_default")]
    pub waits_for_archive: Option<bool>,
    #[serde(deserialize_with = "or_default")]
    pub uploads_wait_for: String,
    #[serde(deserialize_with = "or_default")]
    pub missing_extensions: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub ignored_settings: Vec<IgnoredSetting>,
}

/// A field that is null, or has another type in some kind of process, must not hide the other fields.
fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(deserializer)?).unwrap_or_default())
}

impl ProcessReport {
    /// Empty for a process that is not running, whose status is null.
    pub fn of(status: &Value) -> Self {
        Self::deserialize(status).unwrap_or_default()
    }
}

/// A finding whose detail names its subject.
pub(crate) fn described(status: DiagnosticStatus, check: &str, subject: &str, text: &str) -> DiagnosticCheck {
    let (detail, hint) = text.split_once("; hint: ").map_or((text, None), |(detail, hint)| (detail, Some(hint.into())));
    DiagnosticCheck { check: check.into(), subject: subject.into(), status, detail: detail.into(), hint }
}

/// The failure of a local compute that is notified. An operator who has stopped a compute needs no message.
pub fn of_compute(name: String, branch: String, phase: Phase) -> Option<DiagnosticCheck> {
    let facts = ProcessFacts { name, role: Role::Compute { branch }, phase, report: ProcessReport::default() };
    facts.failure().filter(|_| phase != Phase::Stopped)
}

impl ProcessFacts {
    pub(crate) fn service(&self) -> Option<&ServiceFacts> {
        match &self.role {
            Role::Service(service) => Some(service),
            Role::Compute { .. } => None,
        }
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        self.service()?.kind
    }

    pub(crate) fn branch(&self) -> Option<&str> {
        match &self.role {
            Role::Compute { branch } => Some(branch),
            Role::Service(_) => None,
        }
    }

    /// A service's failure has the check and the subject that the control plane uses for it.
    pub(crate) fn failure(&self) -> Option<DiagnosticCheck> {
        let text = if self.phase == Phase::Running { self.reported_problem() } else { self.phase_problem() }?;
        Some(match self.service() {
            Some(service) if self.report.lost => described(Failed, "membership", &service.name, &text),
            Some(service) => described(Failed, "service", &service.name, &text),
            None => described(Failed, "process", &self.name, &text),
        })
    }

    pub(crate) fn ignored_settings(&self) -> impl Iterator<Item = DiagnosticCheck> {
        let (process, branch) = (&self.name, self.branch().unwrap_or_default());
        self.report.ignored_settings.iter().map(move |setting| {
            let text = format!(
                "{process} {setting}; hint: remove it with `ogel restart --pg-setting {name}`, or for a setting of \
                 this branch, stop the compute and run `ogel compute start {branch} --pg-setting {name}`",
                name = ogel_util::quote::argument(&setting.name)
            );
            described(Warning, "setting", process, &text)
        })
    }

    fn phase_problem(&self) -> Option<String> {
        let name = &self.name;
        let start = match self.branch() {
            Some(branch) => format!("`ogel compute start {branch}`"),
            None => format!("`ogel chaos resume {name}`"),
        };
        Some(match self.phase {
            Phase::Running => return None,
            // Of the computes, only that of main must always run.
            Phase::Stopped if self.branch().is_some_and(|branch| branch != "main") => return None,
            Phase::Stopped => format!("{name} is stopped; hint: start it with {start}"),
            Phase::Frozen => format!("{name} is frozen; hint: resume it with `ogel chaos resume {name}`"),
            Phase::Restarting => format!("{name} exited unexpectedly and is restarting; hint: see `ogel logs {name}`"),
            Phase::Fenced => format!(
                "{name} was fenced by another compute of the same branch; hint: make it the primary again with {start}"
            ),
            Phase::Failed => {
                format!("{name} failed to start; hint: see `ogel logs {name}`, fix the cause, then run {start}")
            }
        })
    }

    fn reported_problem(&self) -> Option<String> {
        let (name, report) = (&self.name, &self.report);
        let ProcessReport { state, error, waits_for_space: lack, uploads_wait_for, .. } = report;
        if report.lost {
            let number = name.trim_start_matches("safekeeper-");
            return Some(format!(
                "{name} has lost its data; hint: rebuild it from the other safekeepers with `ogel safekeeper replace \
                 {number}`"
            ));
        }
        if !lack.is_empty() {
            return Some(match report.waits_for_archive.unwrap_or(lack.starts_with(NOT_BROUGHT_BACK)) {
                true => format!(
                    "{name} is waiting to download the WAL of an idle branch from the object store: {lack}; it resumes \
                     automatically when the store responds"
                ),
                false => {
                    format!("{name} is out of disk space: {lack}; hint: free disk space, and it resumes automatically")
                }
            });
        }
        if self.branch().is_some() && !state.is_empty() && state != "running" {
            let cause = if error.is_empty() { String::new() } else { format!(": {error}") };
            return Some(format!("{name} is not ready ({state}){cause}"));
        }
        if let Some(first) = report.missing_extensions.first().and_then(|name| name.split(' ').next()) {
            return Some(format!(
                "{name}: databases use extensions that are not installed: {}; hint: add them, for example with `ogel \
                 extension add {}`",
                report.missing_extensions.join(", "),
                ogel_util::quote::argument(first)
            ));
        }
        if !uploads_wait_for.is_empty() {
            return Some(format!(
                "{name} could not upload to the object store, and keeps retrying: {uploads_wait_for}"
            ));
        }
        // An active pageserver that switches to another safekeeper reports why it left the last one.
        (state != "active" && !error.is_empty()).then(|| format!("{name}: {error}"))
    }
}
