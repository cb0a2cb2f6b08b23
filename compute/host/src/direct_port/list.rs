//! Adds and removes computes so that the registry matches the list of direct ports.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, ensure};
use compute::life::data_dir::MARKER;
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    doors::{Does, Reason, RunStates, WantedDoor},
    endpoint_cache::EndpointCache,
    host::ComputeSpec,
    reasons::ComputeReason,
    ticket_key,
};
use ogel_process::{folder, log};

use super::DirectPort;
use crate::{
    computes::{Host, Life},
    end_leftovers,
    entry::Entry,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const WAS_RUNNING: &str = "it was running before the branch was changed";

/// The computes that have a direct port.
pub fn with_ports(all: &[Arc<Entry>]) -> Vec<(&Arc<Entry>, &DirectPort)> {
    all.iter().filter_map(|entry| Some((entry, entry.direct.as_ref()?))).collect()
}

impl Host {
    /// Opens the ports in the endpoint cache. The computes that were running resume in the background.
    pub async fn open_ports(self: &Arc<Self>) -> anyhow::Result<()> {
        ticket_key::create(&self.ports.directory).with_context(|| format!("could not write {}", ticket_key::FILE))?;
        if let Some(cache) = EndpointCache::read(&self.ports.directory)
            && let Err(error) = self.set_ports(cache.doors()).await
        {
            tracing::warn!(error = format!("{error:#}"), "ignoring the invalid endpoint cache");
        }
        Ok(())
    }

    /// Replaces the list. A compute that keeps its name, timeline and port is interrupted only by a rollback.
    pub(super) async fn set_ports(self: &Arc<Self>, wanted: BTreeMap<String, WantedDoor>) -> anyhow::Result<()> {
        check(&wanted)?;
        let _lock = self.ports.list_lock.lock().await;
        ensure!(!self.ports.are_closed(), "the host is shutting down");
        let (all, is_first) = (self.all(), !self.ports.is_listed.load(Ordering::Relaxed));
        if let Some(other) = all.iter().find(|entry| entry.direct.is_none() && wanted.contains_key(&entry.id)) {
            anyhow::bail!("compute {} is already running without a direct port", other.id);
        }
        let identity =
            |one: &WantedDoor| (one.timeline, one.pg_version, one.sql_port, one.branch.clone(), one.is_rolled_back);
        let (kept, removed): (Vec<_>, Vec<_>) = with_ports(&all)
            .into_iter()
            .partition(|(entry, port)| wanted.get(&entry.id).map(identity) == Some(identity(&port.wanted())));
        let (mut states, mut sockets) = (RunStates::default(), BTreeMap::new());
        for (id, one) in &wanted {
            let Some((entry, port)) = removed.iter().find(|(entry, _)| entry.sql_port == one.sql_port) else {
                continue;
            };
            // Clients keep waiting in the socket's queue.
            sockets.extend(port.socket().map(|socket| (id, socket)));
            // A branch that was reset keeps its state. One that was renamed only keeps running.
            if entry.id == *id || port.describe(entry.node.state(), 0).is_awake {
                states.0.insert(id.clone(), port.0.lock().run.clone());
            }
        }
        let is_read_again = |entry: &Entry| wanted.values().any(|one| one.timeline == entry.spec.timeline);
        let removals: Vec<_> =
            removed.iter().map(|(entry, port)| self.remove(entry, port, is_read_again(entry))).collect();
        let mut results = join_all(removals).await;
        if is_first {
            // The computes of the previous host hold the sockets until they exit.
            end_leftovers(&self.ports.directory, |name| wanted.contains_key(name)).await;
            results.push(self.delete_leftovers(&wanted));
            states = RunStates::read(&self.ports.directory);
        }
        // The entry of a branch that was reset stays until it is replaced, so that an order waits instead of failing.
        removed
            .iter()
            .filter(|(entry, _)| !wanted.contains_key(&entry.id))
            .for_each(|(entry, _)| self.forget(&entry.id));
        let mut to_serve = Vec::new();
        for (id, one) in &wanted {
            if let Some((entry, port)) = kept.iter().find(|(entry, _)| entry.id == *id) {
                let before = std::mem::replace(&mut port.0.lock().wanted, one.clone());
                to_serve.extend((before.is_paused && !one.is_paused).then(|| (Arc::clone(entry), WAS_RUNNING)));
                continue;
            }
            let unused =
                || Reason { text: "no client has connected since it was created".into(), since: Timestamp::now() };
            let state = states.0.remove(id).unwrap_or_else(|| (Does::Sleep, (!is_first).then(unused)));
            let because = match (is_first, &state.1) {
                (false, _) => WAS_RUNNING,
                (true, Some(_)) => "its host was restarted",
                (true, None) => ComputeReason::ClusterRestarted.text(),
            };
            let added = self.add_with_port(id, DirectPort::new(one.clone(), state, sockets.remove(id)));
            results.push(added.map(|entry| to_serve.push((entry, because))).inspect_err(|_| self.forget(id)));
        }
        to_serve.into_iter().for_each(|(entry, because)| self.serve(entry, because));
        self.ports.is_listed.store(true, Ordering::Relaxed);
        self.save_run_states();
        results.into_iter().collect()
    }

    fn add_with_port(&self, id: &str, port: DirectPort) -> anyhow::Result<Arc<Entry>> {
        let tenant = self.config.own.context("this host has no direct ports")?;
        let (WantedDoor { timeline, pg_version, .. }, settings) = (port.wanted(), BTreeMap::new());
        let (token, sql_port, pageserver) = (None, None, None);
        let spec = ComputeSpec {
            tenant,
            timeline,
            pg_version,
            token,
            sql_port,
            settings,
            follows: false,
            warms_for: None,
            pageserver,
        };
        let life = Life { number: None, ticket_secret: ticket_key::secret(&self.ports.directory, timeline) };
        self.add(id, spec, &life, Some(port))
    }

    /// Opens the port, and starts the compute if it should run. Retries in the background, because an old PostgreSQL
    /// can outlive its supervisor and hold the port.
    fn serve(self: &Arc<Self>, entry: Arc<Entry>, because: &'static str) {
        if entry.direct.as_ref().is_none_or(|port| self.listen(&entry, port).is_ok() && port.does() != Does::Run) {
            return;
        }
        let (host, mut is_reported) = (self.clone(), false);
        ogel_service::task::spawn(async move {
            while let Some(port) = entry.direct.as_ref().filter(|port| !port.is_closed()) {
                let lock = host.lock(&entry.id).await;
                let runs = port.does() == Does::Run && !port.is_paused() && !port.wanted().is_rolled_back;
                let served = if runs { host.resume(&entry, port, because).await } else { host.listen(&entry, port) };
                drop(lock);
                let Err(error) = served else { return };
                if !std::mem::replace(&mut is_reported, true) {
                    let branch = port.wanted().branch;
                    host.ports.report(format!("could not accept connections for branch {branch}: {error:#}"));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
    }

    async fn remove(&self, entry: &Entry, port: &DirectPort, cleanly: bool) -> anyhow::Result<()> {
        port.close(&entry.node).await;
        let _lock = self.lock(&entry.id).await;
        if !cleanly {
            entry.node.kill(false).await?;
        }
        self.discard(entry).await?;
        self.kept_caches.clear(entry).context("could not delete the kept file cache")?;
        if is_point_in_time(&entry.id) {
            let _may_not_exist = [entry.log(), &log::rotated(entry.log())].map(fs::remove_file);
        }
        Ok(())
    }

    /// Deletes the directories of interrupted point-in-time queries, and finishes interrupted deletions.
    fn delete_leftovers(&self, wanted: &BTreeMap<String, WantedDoor>) -> anyhow::Result<()> {
        for found in fs::read_dir(&self.ports.directory).into_iter().flatten().flatten() {
            let name = found.file_name().to_string_lossy().into_owned();
            let is_query = is_point_in_time(&name) && found.path().join(MARKER).exists();
            if (is_query || name.starts_with("compute-") && name.ends_with(folder::DELETED))
                && !wanted.contains_key(&name)
            {
                self.ended.take(&found.path()).with_context(|| format!("could not delete the directory {name}"))?;
            }
        }
        Ok(())
    }

    /// Releases all ports and stops their computes, which the next host resumes. Returns those that had to be killed.
    pub async fn close_ports(&self, immediate: bool) -> Vec<String> {
        self.ports.are_closed.store(true, Ordering::SeqCst);
        let _lock = self.ports.list_lock.lock().await;
        let stops = self.all().into_iter().map(|entry| async move {
            entry.direct.as_ref()?.close(&entry.node).await;
            let _lock = self.lock(&entry.id).await;
            let saves_state = !immediate && !entry.is_dormant() && !is_point_in_time(&entry.id);
            if !immediate {
                self.request_kept_cache(&entry).await;
            }
            if let Err(error) = if immediate { entry.node.kill(false).await } else { entry.node.stop(true).await } {
                tracing::error!(error = format!("{error:#}"), "could not stop a compute");
            }
            if saves_state && entry.was_stop_lossy() {
                self.suspensions.record_loss(&entry.id, None);
            }
            (!immediate && entry.node.state().cut_short).then(|| entry.id.clone())
        });
        join_all(stops).await.into_iter().flatten().collect()
    }
}

/// A branch with a plain name has no period in the name of its compute.
fn is_point_in_time(name: &str) -> bool {
    name.starts_with("compute-look-") && name.contains('.')
}

/// Two computes of one timeline would fence each other, and of two at one port clients would meet either.
pub fn check(wanted: &BTreeMap<String, WantedDoor>) -> anyhow::Result<()> {
    let is_usable = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b"-_.".contains(&c);
    let (mut timelines, mut ports) = (HashSet::new(), HashSet::new());
    for (id, door) in wanted {
        let name = id.strip_prefix("compute-").unwrap_or_default();
        ensure!(
            !name.is_empty() && id.len() <= 100 && name.bytes().all(is_usable),
            "invalid compute name {id:?}: expected \"compute-\" followed by lowercase letters, digits, dashes, \
             underscores or periods"
        );
        ensure!(
            timelines.insert(door.timeline),
            "{id}: timeline {} is already assigned to another compute",
            door.timeline
        );
        ensure!(
            door.sql_port > 0 && ports.insert(door.sql_port),
            "{id}: port {} is already assigned to another compute",
            door.sql_port
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ogel_ids::TimelineId;

    use super::*;

    #[test]
    fn doors_that_would_get_in_each_others_way_are_refused() {
        let door = |timeline, sql_port| WantedDoor {
            branch: "main".into(),
            timeline: TimelineId::from_bytes([timeline; 16]),
            pg_version: Default::default(),
            sql_port,
            http_port: 1,
            settings: Vec::new(),
            sleeps_after_s: None,
            is_paused: false,
            is_rolled_back: false,
        };
        let refusal = |doors: [(&str, WantedDoor); 2]| {
            let doors = doors.into_iter().map(|(id, door)| (id.to_owned(), door)).collect();
            check(&doors).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(refusal([("compute-main", door(1, 5)), ("compute-feature-a.28ac1333", door(2, 6))]), "");
        for (doors, why) in [
            ([("compute-main", door(1, 5)), ("compute-dev", door(1, 6))], "timeline"),
            ([("compute-main", door(1, 5)), ("compute-dev", door(2, 5))], "port 5"),
            ([("compute-main", door(1, 5)), ("compute-dev", door(2, 0))], "port 0"),
            // Folders have these names.
            ([("compute-main", door(1, 5)), ("compute-/../x", door(2, 6))], "invalid compute name"),
            ([("compute-main", door(1, 5)), ("pageserver", door(2, 6))], "invalid compute name"),
        ] {
            assert!(refusal(doors).contains(why), "{why}");
        }
    }
}
