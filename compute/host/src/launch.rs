//! Starts the supervisor of a compute.

use std::{
    ffi::OsString, os::unix::process::ExitStatusExt, path::PathBuf, process::ExitStatus, sync::atomic::Ordering,
    time::Instant,
};

use anyhow::Context;
use compute::{config::TICKET_SECRET, exit_code};
use ogel_api::{copies::DISPOSABLE, endpoint_cache::shell_settings};
use ogel_process::{
    node::{NotReady, Phase},
    ports,
};
use ogel_service::durable_file;

use crate::{computes::Host, control_group, entry::Entry, program::own_program, settings};

/// Without these settings, a compute's file cache follows its tier.
const FILE_CACHE_SETTINGS: [&str; 2] = ["ogel.file_cache_size", "ogel.file_cache_max_size"];
const PRELOADED: (&str, &str) = ("shared_preload_libraries", "pg_stat_statements");
/// The host's environment variables that a confined compute does not inherit.
const WITHHELD: [&str; 5] = ["OGEL_PG_SETTING", "OGEL_FOLLOW", "OGEL_PASSWORD", "OGEL_AUTH_TOKEN", "OGEL_API_KEY"];

impl Host {
    /// Starts a compute with its current settings, or unfreezes it. The caller holds the compute's lock.
    pub async fn launch(&self, entry: &Entry) -> anyhow::Result<()> {
        if entry.phase().is_awake() {
            return entry.node.start().await;
        }
        // Another process on that port would respond in place of the supervisor.
        if entry.phase() == Phase::Stopped && ports::is_served(entry.http_port()) {
            entry.http_port.store(self.free_port()?, Ordering::Relaxed);
        }
        let mut environment = self.installations.get(entry.spec.pg_version)?.environment();
        environment.push((TICKET_SECRET, entry.ticket_secret.as_ref().map(|secret| secret.0.clone())));
        environment.extend(
            crate::tls_files::environment(&self.config.data_dir).into_iter().map(|(name, value)| (name, Some(value))),
        );
        if entry.uid.is_some() {
            environment.extend(WITHHELD.map(|name| (name, None)));
            environment.push((compute::config::HOST_DELETES_DIRECTORY, Some("true".into())));
            environment.push((control_group::ENTERS, self.bounds.group(&entry.id)));
        }
        entry.node.set_environment(environment).await?;
        entry.node.set_command(own_program()?, self.arguments(entry)?).await?;
        entry.node.start().await
    }

    /// Returns when clients can connect.
    pub async fn wait_until_ready(&self, entry: &Entry) -> Result<(), NotReady> {
        let address = entry.address();
        tokio::select! {
            ready = entry.node.wait_until_ready(|| self.http.ready_soon(&address)) => ready?,
            Some(refusal) = until_refused(entry) => return Err(refusal),
        }
        if let (Ok(installation), Some(pid)) = (self.installations.get(entry.spec.pg_version), entry.pid()) {
            installation.note_run();
            entry.counter.begin(pid, Instant::now());
        }
        Ok(())
    }

    fn arguments(&self, entry: &Entry) -> anyhow::Result<Vec<OsString>> {
        let (config, spec) = (&self.config, &entry.spec);
        let mut args: Vec<OsString> = vec!["run".into()];
        let mut add = |flag: &str, value: OsString| args.extend([flag.into(), value]);
        add("--data-dir", entry.node.spec.data.clone().into());
        add("--tenant", spec.tenant.to_string().into());
        add("--timeline", spec.timeline.to_string().into());
        add("--safekeepers", config.safekeepers.clone().into());
        add("--pageserver", config.pageserver.clone().into());
        add("--pageserver-file", entry.pageserver.file.clone().into());
        add("--sql-listen", self.sql_address(entry).into());
        add("--http-listen", entry.address().into());
        if let Some(file) = self.write_token(entry)? {
            add("--auth-token-file", file.into());
        }
        if let Some(directory) = self.kept_caches.directory(entry) {
            add("--kept-cache-dir", directory.into());
        }
        let (stored, explicit) = settings_of(entry);
        if !spec.follows && !stored.iter().chain(&explicit).any(|setting| is_unrecorded(setting)) {
            add("--activity-dir", crate::activity::directory(self).into());
        }
        stored.iter().for_each(|setting| add("--stored-setting", settings::argument(setting)));
        explicit.iter().for_each(|setting| add("--pg-setting", settings::argument(setting)));
        if let Some(uid) = entry.uid {
            add("--run-user", uid.to_string().into());
            add("--auth", "scram-sha-256".into());
            add("--auth-keys", config.data_dir.join("host.pub").into());
            if !FILE_CACHE_SETTINGS.iter().any(|name| spec.settings.contains_key(*name)) {
                args.push("--tier-cache".into());
            }
            args.extend(self.bounds.arguments());
        }
        args.extend(self.installations.get(spec.pg_version)?.arguments());
        args.extend(spec.follows.then(|| "--follow".into()));
        Ok(args)
    }

    /// Returns the file with the compute's token for the storage services, if they require one.
    fn write_token(&self, entry: &Entry) -> anyhow::Result<Option<PathBuf>> {
        let file = self.token_file(entry);
        if entry.direct.is_some() {
            return self.ports.token(&entry.spec, file);
        }
        let Some(token) = &entry.spec.token else { return Ok(None) };
        durable_file::replace_secret(&file, token.as_bytes()).context("could not write the compute's token")?;
        Ok(Some(file))
    }
}

/// Returns when the storage has refused the start. The caller may hold a project's lock, which a recovery needs, so
/// it must not wait for further attempts.
async fn until_refused(entry: &Entry) -> Option<NotReady> {
    let (mut changes, exit) = (entry.node.changes(), Some(ExitStatus::from_raw(exit_code::REFUSED << 8).to_string()));
    let state = changes.wait_for(|state| state.phase == Phase::Restarting && state.last_exit == exit).await.ok()?;
    let last_words = state.last_words.clone().unwrap_or_default();
    drop(state);
    Some(NotReady { has_ended: true, exit, last_words })
}

/// Temporary copies have no activity history, nor has a masked project while it is filled from its source (G3).
fn is_unrecorded(setting: &str) -> bool {
    setting.split_once('=').is_some_and(|(name, value)| [DISPOSABLE, "ogel.isolated"].contains(&name) && value != "off")
}

/// The stored settings, which a compute ignores if they are invalid, and those that it must accept.
fn settings_of(entry: &Entry) -> (Vec<String>, Vec<String>) {
    let Some(port) = &entry.direct else {
        let settings = &entry.spec.settings;
        let preload = (!settings.contains_key(PRELOADED.0)).then(|| format!("{}={}", PRELOADED.0, PRELOADED.1));
        return (settings.iter().map(|(name, value)| format!("{name}={value}")).collect(), Vec::from_iter(preload));
    };
    // The settings of the environment follow the stored ones.
    let mut stored = port.wanted().settings;
    let first = shell_settings().first().and_then(|first| stored.iter().rposition(|one| one == first));
    let explicit = stored.split_off(first.unwrap_or(stored.len()));
    (stored, explicit)
}
