//! Computes that do not start: why, in one sentence, and what to do. One that shall run is tried again, less and less
//! often.

use std::{collections::HashSet, sync::Arc};

use control_plane_catalog::{Endpoint, Project, Store, find, problem::Problem, start_failures};
use jiff::{SignedDuration, Timestamp};
use ogel_api::{ignored_settings::SettingProblem, platform::Trouble, reasons::ComputeReason, v2::PgSettings};
use ogel_util::quote;
use parking_lot::Mutex;
use serde_json::json;

use crate::{access, config::Config, hosts::Hosts};

const FIRST_PAUSE: SignedDuration = SignedDuration::from_secs(1);
const LONGEST_PAUSE: SignedDuration = SignedDuration::from_mins(1);
/// Whoever connects within this time after a try hears what that has told.
const FRESH: SignedDuration = SignedDuration::from_secs(10);
/// A host's refusal begins with these words, and says why after them.
const PREFIX: &str = "the compute does not start: ";
const CORRECT_MAIN: &str = "correct OGEL_PG_SETTING (--pg-setting), and restart the control plane";
const LONGEST_REASON: usize = 600;

pub struct StartFailures {
    config: Arc<Config>,
    store: Store,
    hosts: Arc<Hosts>,
    /// The computes that did not start when they were tried last.
    troubled: Mutex<HashSet<String>>,
}

/// How long a compute is left alone after a try that failed: as long as it has been failing, within bounds.
fn pause(trouble: &Trouble) -> SignedDuration {
    trouble.tried_at.duration_since(trouble.since).clamp(FIRST_PAUSE, LONGEST_PAUSE)
}

/// Whether a compute that shall run is tried again. A clock that was put back delays nothing.
pub fn is_due(trouble: &Trouble, now: Timestamp) -> bool {
    let elapsed = now.duration_since(trouble.tried_at);
    elapsed.is_negative() || elapsed >= pause(trouble)
}

/// What a host has said, without what does not tell the cause.
fn sentence(said: &str) -> String {
    let said = said.strip_prefix(PREFIX).unwrap_or(said);
    let line = said.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or("the host reported no cause");
    match line.char_indices().nth(LONGEST_REASON) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    }
}

/// The setting that a reason names.
fn named(settings: &PgSettings, reason: &str) -> Option<String> {
    let words: HashSet<String> =
        reason.split(|c: char| !c.is_alphanumeric() && !"_.".contains(c)).map(str::to_ascii_lowercase).collect();
    settings.keys().find(|name| words.contains(&name.to_ascii_lowercase())).cloned()
}

/// The command that takes back the setting that a reason names, or else the one that tries again.
fn next_step(project: &Project, endpoint: &Endpoint, reason: &str) -> String {
    let path = format!("/projects/{}/endpoints/{}", project.id, endpoint.id);
    let (name, path, object) = if let Some(name) = named(&endpoint.settings.pg_settings, reason) {
        (name, path, "endpoint")
    } else if let Some(name) = named(&project.defaults.pg_settings, reason) {
        (name, format!("/projects/{}", project.id), "project")
    } else {
        return format!("check the log of the compute host, then retry with `ogel api -X POST {path}/start`");
    };
    let change = quote::shell(&json!({ object: { "pg_settings_changes": { &name: null } } }).to_string());
    format!("remove the setting {name} with `ogel api -X PATCH {path} -d {change}`")
}

/// The advice for an endpoint that was to be made and did not start. No command can name it, since it is gone again.
fn next_try(project: &Project, endpoint: &Endpoint, reason: &str) -> String {
    match (named(&endpoint.settings.pg_settings, reason), named(&project.defaults.pg_settings, reason)) {
        (Some(name), _) => format!("retry without {name}, or with another value (nothing was created)"),
        (None, Some(name)) => format!("correct {name} in the project's settings, then retry (nothing was created)"),
        (None, None) => "check the log of the compute host, then retry (nothing was created)".into(),
    }
}

impl StartFailures {
    pub fn new(config: &Arc<Config>, store: &Store, hosts: &Arc<Hosts>) -> Self {
        Self { config: config.clone(), store: store.clone(), hosts: hosts.clone(), troubled: Mutex::default() }
    }

    /// Reads the failures that an earlier run has noted.
    pub async fn load(&self) -> Result<(), Problem> {
        let all = self.store.with(start_failures::all).await?;
        self.troubled.lock().extend(all.into_iter().map(|one| one.endpoint));
        Ok(())
    }

    /// Notes that a compute did not start, and returns what people are told. A host that does not answer is no fault
    /// of the compute. `why` is the reason for the start.
    pub async fn note_failure(&self, project: &Project, endpoint: &Endpoint, why: &str, problem: Problem) -> Problem {
        if !self.hosts.can_start(&endpoint.id).await {
            return problem;
        }
        let reason = sentence(&problem.message);
        let is_main = self.is_main(project, endpoint);
        let next = if is_main && named(&endpoint.settings.pg_settings, &reason).is_some() {
            CORRECT_MAIN.into()
        } else if ComputeReason::of(why) == ComputeReason::Created && !is_main {
            next_try(project, endpoint, &reason)
        } else {
            next_step(project, endpoint, &reason)
        };
        let message = format!("{PREFIX}{reason}; hint: {next}");
        let id = endpoint.id.clone();
        self.troubled.lock().insert(id.clone());
        let noted =
            self.store.with_late_copy(move |tx| start_failures::note(tx, &id, &reason, &next, Timestamp::now()));
        match noted.await {
            Ok(()) => Problem { message, ..problem },
            Err(other) => other,
        }
    }

    /// Whether the control plane's own configuration provides the settings of this endpoint.
    fn is_main(&self, project: &Project, endpoint: &Endpoint) -> bool {
        !endpoint.is_read_only && self.config.main.timeline.is_some_and(|main| main.0 == project.tenant)
    }

    /// The stored settings that running computes ignore, in the projects that the caller's key can access.
    pub async fn ignored_settings(&self) -> Result<Vec<SettingProblem>, Problem> {
        let mut problems = Vec::new();
        for (id, mut setting) in self.hosts.ignored_settings() {
            super::settings::hide_secret(&setting.name, &mut setting.reason);
            let found = find::endpoint_and_project(&self.store, &id).await?;
            let Some((endpoint, project)) = found.filter(|(one, project)| one.is_awake && access::sees(project)) else {
                continue;
            };
            let branch = endpoint.branch.clone();
            let found =
                self.store.with(move |tx| Ok((find::project(tx, &project)?, find::branch(tx, &project, &branch)?)));
            let (project, branch) = found.await?;
            let is_own = named(&endpoint.settings.pg_settings, &setting.name).is_some();
            let hint = if is_own && self.is_main(&project, &endpoint) {
                CORRECT_MAIN.into()
            } else if is_own || named(&project.defaults.pg_settings, &setting.name).is_some() {
                format!("{}, then restart the compute", next_step(&project, &endpoint, &setting.name))
            } else {
                "correct the setting where it is stored, then restart the compute".into()
            };
            let warning = format!("compute {id} of {}/{} {setting}; hint: {hint}", project.name, branch.name);
            let warning = warning.replace(char::is_control, " ");
            problems.push(SettingProblem { project: project.id, endpoint: id, setting, warning });
        }
        Ok(problems)
    }

    pub async fn note_success(&self, endpoint: &str) -> Result<(), Problem> {
        if !self.troubled.lock().remove(endpoint) {
            return Ok(());
        }
        let id = endpoint.to_owned();
        self.store.with_late_copy(move |tx| start_failures::forget(tx, &id)).await
    }

    /// Refuses a compute that has just failed to start: its clients need not wait for the next try to hear so.
    pub async fn check(&self, endpoint: &str) -> Result<(), Problem> {
        if !self.troubled.lock().contains(endpoint) {
            return Ok(());
        }
        let (id, now) = (endpoint.to_owned(), Timestamp::now());
        let trouble = self.store.with(move |tx| start_failures::of(tx, &id)).await?;
        match trouble.filter(|trouble| !is_due(trouble, now) && now.duration_since(trouble.tried_at) < FRESH) {
            Some(Trouble { since, reason, next, .. }) => Err(Problem::not_now(format!(
                "the compute has failed to start since {since:.0}: {reason}; hint: {next}"
            ))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::new::new_endpoint;
    use ogel_api::v2::{EndpointDefaults, EndpointSettings, EndpointType, NewEndpointOptions};
    use ogel_ids::TenantId;

    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn whoever_connects_hears_why_and_other_settings_are_tried() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        let settings = serde_json::from_str(r#"{"pg_settings": {"shared_buffers": "900GB"}}"#).expect("settings");
        let endpoint = Endpoint { settings, ..world.endpoint("ep").await };
        let saved = endpoint.clone();
        world.core.store.with(move |tx| saved.save(tx)).await.expect("saved");
        let said = "the compute does not start: shared_buffers is too large for this host\nHINT: a screen of log";
        world.machines.broken.lock().insert("ep".into(), said.into());
        let refused = world.core.waker.wake("ep").await.expect_err("it does not start").message;
        let way_out =
            format!("remove the setting shared_buffers with `ogel api -X PATCH /projects/{project}/endpoints/ep");
        assert!(refused.contains("too large for this host; ") && refused.contains(&way_out), "{refused}");
        assert!(!refused.contains("HINT"), "{refused}");
        // Whatever the host would say now.
        world.machines.broken.lock().clear();
        let refused = world.core.waker.wake("ep").await.expect_err("it has just been tried").message;
        assert!(refused.contains("has failed to start since") && refused.contains(&way_out), "{refused}");
        let known = world.core.store.with(start_failures::all).await.expect("read");
        assert_eq!((known.len(), known[0].name.as_str()), (1, "ep/main"));

        let mended = Endpoint { settings: EndpointSettings::default(), ..endpoint };
        world.core.store.with(move |tx| mended.save(tx)).await.expect("saved");
        world.core.waker.wake("ep").await.expect("it starts");
        assert!(world.core.store.with(start_failures::all).await.expect("read").is_empty());
    }

    #[test]
    fn a_reason_is_a_sentence_and_has_a_way_out() {
        let said =
            "the compute does not start: shared_buffers is too large for this host\nDETAIL: much more\n: correct that";
        let reason = sentence(said);
        assert_eq!(reason, "shared_buffers is too large for this host");
        assert!(sentence(&"ü".repeat(1000)).chars().count() <= LONGEST_REASON + 1);
        let settings = |text: &str| serde_json::from_str::<PgSettings>(text).expect("settings");
        let mut endpoint = new_endpoint("br", &NewEndpointOptions::of(EndpointType::ReadWrite));
        endpoint.id = "ep".into();
        let now = Timestamp::now();
        let mut project = Project {
            pg_version: Default::default(),
            id: "pr".into(),
            tenant: TenantId::from_bytes([1; 16]),
            name: "shop".into(),
            history_retention_s: 0,
            defaults: EndpointDefaults::default(),
            limits: Default::default(),
            bare_names: Default::default(),
            publishes: false,
            direct_ports: None,
            is_builtin: false,
            has_fixed_parents: false,
            architecture: None,
            has_superuser: false,
            locale: None,
            extensions: Default::default(),
            created_at: now,
            updated_at: now,
        };
        let again =
            "check the log of the compute host, then retry with `ogel api -X POST /projects/pr/endpoints/ep/start`";
        assert_eq!(next_step(&project, &endpoint, &reason), again);
        project.defaults.pg_settings = settings(r#"{"shared_buffers": "900GB"}"#);
        let of_project = r#"remove the setting shared_buffers with `ogel api -X PATCH /projects/pr -d '{"project":{"pg_settings_changes":{"shared_buffers":null}}}'`"#;
        assert_eq!(next_step(&project, &endpoint, &reason), of_project);
        endpoint.settings =
            EndpointSettings { pg_settings: settings(r#"{"Shared_Buffers": "900GB", "search_path": "'a'"}"#) };
        let of_endpoint = r#"remove the setting Shared_Buffers with `ogel api -X PATCH /projects/pr/endpoints/ep -d '{"endpoint":{"pg_settings_changes":{"Shared_Buffers":null}}}'`"#;
        assert_eq!(next_step(&project, &endpoint, &reason), of_endpoint);
    }

    #[test]
    fn tries_become_rare_and_go_on() {
        let since: Timestamp = "2026-12-22T15:33:00Z".parse().expect("a time");
        let (mut trouble, mut now, mut tries) =
            (Trouble { since, tried_at: since, reason: String::new(), next: String::new() }, since, 0);
        while now < since + SignedDuration::from_hours(1) {
            now += SignedDuration::from_secs(1);
            if is_due(&trouble, now) {
                trouble.tried_at = now;
                tries += 1;
            }
        }
        assert!((55..80).contains(&tries), "{tries}");
        assert!(is_due(&trouble, since), "the clock was put back");
    }
}
