//! The cluster's configuration file, `ogel.json`.

pub mod environment;
mod legacy;
pub mod listen;
pub mod recovery;
pub mod settings;
pub mod stored;
pub mod variables;

use std::{
    fs::{self, File},
    io::Write,
    net::{Ipv4Addr, TcpListener},
    os::unix::fs::OpenOptionsExt,
    time::Duration,
};

use anyhow::{Context, bail};
pub use ogel_api::endpoint_cache::CachedBranch as Branch;
use ogel_api::{
    doors::RunStates,
    endpoint_cache::{self, EndpointCache, Import},
    postgres::PgMajor,
};
use ogel_ids::{NodeId, TenantId, TimelineId};
use ogel_process::ports;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{errors::Code, layout::Layout, names::instead};
use environment::Environment;
use listen::Listen;

/// Where SQL is served unless somebody says otherwise.
pub const DEFAULT_PORT: u16 = 55432;
/// As projects do.
const SLEEP_AFTER: Duration = Duration::from_secs(15 * 60);
/// Version of the file and of the folder's layout. Earlier releases refuse a higher one than theirs (H41).
const VERSION: u64 = 3;

/// Whether a file in the cluster directory lists local branches, or is a partial copy of one that does.
pub fn is_branch_file(name: &str) -> bool {
    let name = name.strip_suffix(".partial").map_or(name, |name| name.trim_start_matches('.'));
    [endpoint_cache::FILE, endpoint_cache::GENERATION_FILE, RunStates::FILE, legacy::DELETED_FILE].contains(&name)
}

/// Addresses of a storage node; both ports are on loopback.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StorageNode {
    /// Its number among its kind.
    pub id: NodeId,
    /// Port of the PostgreSQL wire protocol.
    pub pg_port: u16,
    /// Port of HTTP.
    pub http_port: u16,
}

/// Ports of what serves projects, on loopback.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Platform {
    /// Of the host that runs their computes.
    pub host_port: u16,
    /// Of the control plane.
    pub control_plane_port: u16,
    /// Of the proxy: where clients connect. None was noted before there was one.
    #[serde(default)]
    pub proxy_sql_port: u16,
    /// Where the proxy tells how it is.
    #[serde(default)]
    pub proxy_http_port: u16,
}

/// Content of `ogel.json`.
///
/// The first timeline is made on the nodes only while `created` is false: a safekeeper that lost its store must not be handed an empty one again.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    version: u64,
    /// The only tenant.
    pub tenant: TenantId,
    /// Nodes 1 to 3.
    pub safekeepers: Vec<StorageNode>,
    /// The pageserver.
    pub pageserver: StorageNode,
    /// The endpoint cache as it was when this was loaded; empty if it is lost. It has a file of its own.
    #[serde(default)]
    pub local: EndpointCache,
    /// The computes that were running, if this was converted from an earlier version and is not saved yet.
    #[serde(skip)]
    converted: Option<RunStates>,
    /// Whether the first timeline exists on all nodes.
    pub created: bool,
    /// Branches other than main sleep when nobody has been connected for so long; 0: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep_after_s: Option<u64>,
    /// Where browsers find the console. None was noted before there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console_port: Option<u16>,
    /// Its ports are 0 until the first start.
    #[serde(default)]
    pub platform: Platform,
    /// Where the proxy serves other machines. Earlier releases refuse the field, and would drop the passwords.
    #[serde(default, skip_serializing_if = "Listen::is_unset")]
    pub listen: Listen,
    /// The second store whose copies it serves, read-only. Earlier releases refuse the field, and would write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<String>,
    /// What it was made with; none while nothing is stored yet, and in files of an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    environment: Option<Environment>,
    /// What it is started with; kept for good once the store has turned out to be the right one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    started_with: Option<Environment>,
}

/// 16 bytes of the system's randomness.
pub fn random_id() -> anyhow::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| anyhow::anyhow!("could not generate random bytes: {error}"))?;
    Ok(bytes)
}

impl Cluster {
    /// A new cluster with one branch, `main`.
    pub fn generate(sql_port: u16) -> anyhow::Result<Cluster> {
        let mut free = ports::FreePorts::default();
        let mut node = |id| -> anyhow::Result<StorageNode> {
            Ok(StorageNode { id: NodeId(id), pg_port: free.take()?, http_port: free.take()? })
        };
        let safekeepers = (1..=3).map(&mut node).collect::<anyhow::Result<_>>()?;
        let pageserver = node(1)?;
        let sql_port = if sql_port == 0 { free.take()? } else { sql_port };
        let main = Branch::new("main", TimelineId::from_bytes(random_id()?), (sql_port, free.take()?));
        Ok(Cluster {
            version: VERSION,
            tenant: TenantId::from_bytes(random_id()?),
            safekeepers,
            pageserver,
            local: EndpointCache { branches: vec![main], ..EndpointCache::default() },
            converted: None,
            created: false,
            sleep_after_s: None,
            console_port: None,
            platform: Platform::default(),
            listen: Listen::default(),
            follows: None,
            environment: None,
            started_with: None,
        })
    }

    /// The version of `main`, which new projects get, too.
    pub fn pg_version(&self) -> PgMajor {
        self.branch("main").map(|main| main.pg_version).unwrap_or_default()
    }

    /// Chooses the version of `main`, whose timeline is not made yet or is known to have it.
    pub fn set_pg_version(&mut self, version: PgMajor) {
        self.local
            .branches
            .iter_mut()
            .filter(|branch| branch.name == "main")
            .for_each(|main| main.pg_version = version);
    }

    /// Settles with which settings it is started in this shell, or refuses those that would harm its data. `accept` takes them all the same.
    pub fn start_with(&mut self, layout: &Layout, now: Environment, accept: bool) -> anyhow::Result<()> {
        let now = self.heeded(now);
        // What the last start had is not kept before the store has answered. Its passwords must count all the same.
        let now = now.or_auth_of(&self.started_with.clone().unwrap_or_default());
        let made_with = match &self.environment {
            // A restore that has lost `main` keeps the settings for the other projects.
            _ if !self.created && !layout.restoring().exists() => now.clone(),
            Some(environment) => environment.clone(),
            None if self.is_stored_in(layout) => now.clone().without_remote(),
            None if now.remote().is_some() => now.clone(),
            None => bail!(
                "the cluster in {} was created with OGEL_REMOTE, but the value was not recorded; hint: set \
                 OGEL_REMOTE to its original value and repeat the command, which records it",
                layout.root().display()
            ),
        };
        let now = if accept { made_with.replaced_by(&now) } else { made_with.with(&now, layout.root())? };
        self.started_with = (self.environment.as_ref() != Some(&now)).then_some(now);
        Ok(())
    }

    /// What counts of a shell's settings. A follower stores in its folder, and copies nowhere: the shell's stores are
    /// the one that it reads, and the one that a takeover will make.
    pub fn heeded(&self, shell: Environment) -> Environment {
        if self.follows.is_some() { shell.without_stores() } else { shell }
    }

    /// Refuses settings of this shell with which it could not have been started.
    pub fn check_environment(&self, layout: &Layout, now: &Environment) -> anyhow::Result<()> {
        self.environment.as_ref().map_or(Ok(()), |environment| environment.with(now, layout.root()).map(drop))
    }

    /// After how long branches sleep that nobody uses.
    pub fn sleeps_after(&self) -> Option<Duration> {
        self.sleep_after_s.map_or(Some(SLEEP_AFTER), |seconds| (seconds > 0).then_some(Duration::from_secs(seconds)))
    }

    /// The settings that are in force.
    pub fn environment(&self) -> Environment {
        self.started_with.clone().or_else(|| self.environment.clone()).unwrap_or_default()
    }

    /// The store that it was started with has its data (`is_right`), or has not. Tells whether that was news.
    pub fn store_is(&mut self, is_right: bool) -> bool {
        match self.started_with.take() {
            Some(environment) if is_right => self.environment = Some(environment),
            other => return other.is_some(),
        }
        true
    }

    /// Whether the folder `remote` has a branch of this cluster.
    fn is_stored_in(&self, layout: &Layout) -> bool {
        let timelines = layout.remote().join("tenants").join(self.tenant.to_string()).join("timelines");
        self.local.branches.iter().any(|branch| timelines.join(branch.timeline.to_string()).join("manifest").exists())
    }

    /// Whether a restore can give a branch this name.
    pub fn is_free_name(&self, name: &str) -> bool {
        fleet::catalog::names::check_branch(name).is_ok() && self.branch(name).is_err()
    }

    /// For a restore: an entry with free ports.
    pub fn new_branch(&self, name: &str, timeline: TimelineId, parent: Option<TimelineId>) -> anyhow::Result<Branch> {
        let mut free = ports::FreePorts::besides(self.ports());
        Ok(Branch { parent, ..Branch::new(name, timeline, (free.take()?, free.take()?)) })
    }

    /// Parses the current version, or converts an earlier one.
    pub fn from_json(mut json: Value, layout: Option<&Layout>) -> anyhow::Result<Cluster> {
        if !matches!(json["version"].as_u64(), Some(1 | 2)) {
            anyhow::ensure!(json["version"] == VERSION, "unsupported version {}", json["version"]);
            let cluster: Cluster = serde_json::from_value(json)?;
            return Ok(match layout {
                Some(layout) => cluster.with_current_branches(layout),
                None => cluster,
            });
        }
        let (mut local, running) = legacy::convert(&json, layout)?;
        // If a cache was written before, this file may be an older copy. Only the catalog can tell (H38).
        let is_paused = layout.is_some_and(|layout| EndpointCache::generation(layout.root()) > 0);
        local.branches.iter_mut().for_each(|branch| branch.is_paused = is_paused);
        json.as_object_mut()
            .context("expected a JSON object")?
            .retain(|name, _| !legacy::FIELDS.contains(&name.as_str()));
        Ok(Cluster { version: VERSION, local, converted: layout.and(Some(running)), ..serde_json::from_value(json)? })
    }

    /// Reads the endpoint cache again.
    pub fn with_current_branches(self, layout: &Layout) -> Cluster {
        Cluster { local: EndpointCache::read(layout.root()).unwrap_or_default(), ..self }
    }

    /// Reads the file; `None` when there is no cluster in the folder.
    pub fn load(layout: &Layout) -> anyhow::Result<Option<Cluster>> {
        let path = layout.config();
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => bail!(layout.belongs_to()),
            Err(error) => return Err(error).with_context(|| format!("could not read {}", path.display())),
        };
        let damaged = || {
            format!(
                "configuration file {} is corrupt; hint: delete the file and run `ogel restart`, which restores it \
                 from a copy, or delete the cluster with `ogel destroy`",
                path.display()
            )
        };
        let json: Value = serde_json::from_slice(&text).with_context(damaged)?;
        if let Some(version) = json["version"].as_u64().filter(|version| *version > VERSION) {
            bail!(
                "the cluster in {} was created by another version of ogel (layout {version}; this version supports \
                 up to {VERSION}); hint: use that version, or specify another --dir",
                layout.root().display()
            );
        }
        Cluster::from_json(json, Some(layout)).map(Some).with_context(damaged)
    }

    /// Reads the file and demands that there is one.
    pub fn load_existing(layout: &Layout) -> anyhow::Result<Cluster> {
        Cluster::load(layout)?.with_context(|| crate::client::no_cluster(layout))
    }

    /// Writes the endpoint cache, for the control plane to `import`, and then `ogel.json`. No control plane may be
    /// running. After a crash in between, a file of an earlier version is still the valid one (H41).
    pub fn save_with_branches(&mut self, layout: &Layout, import: Import) -> anyhow::Result<()> {
        self.local.import = self.local.import.max(import);
        if !self.local.branches.is_empty() && EndpointCache::read(layout.root()).as_ref() != Some(&self.local) {
            self.local.write(layout.root())?;
        }
        self.converted.take().map_or(Ok(()), |running| running.write(layout.root()))?;
        self.save(layout)?;
        let _may_not_exist = fs::remove_file(layout.root().join(legacy::DELETED_FILE));
        Ok(())
    }

    /// The content of `ogel.json`.
    fn file_text(&self) -> anyhow::Result<Vec<u8>> {
        let mut json = serde_json::to_value(self)?;
        json.as_object_mut().context("expected a JSON object")?.remove("local");
        Ok(format!("{json:#}\n").into_bytes())
    }

    /// Writes the file durably: the old or the new content survives a crash, never a mixture.
    pub fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.converted.is_none(),
            "the cluster is from an earlier release; hint: convert it with `ogel restart`"
        );
        let (path, text) = (layout.config(), self.file_text()?);
        let write = || -> std::io::Result<()> {
            let temporary = path.with_extension("json.new");
            let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
            file.write_all(&text)?;
            file.sync_all()?;
            recovery::write_copy(layout, &text)?;
            fs::rename(&temporary, &path)?;
            File::open(layout.root())?.sync_all()
        };
        write().with_context(|| format!("could not write {}", path.display()))
    }

    /// The ports of its services, whether they are running or not.
    pub fn service_ports(&self) -> Vec<u16> {
        let storage = self.safekeepers.iter().chain([&self.pageserver]).flat_map(|node| [node.pg_port, node.http_port]);
        let Platform { host_port, control_plane_port, proxy_sql_port, proxy_http_port } = self.platform;
        storage
            .chain([host_port, control_plane_port, proxy_sql_port, proxy_http_port])
            .chain(self.console_port)
            .chain(self.listen.port().filter(|port| *port != proxy_sql_port))
            .collect()
    }

    /// The same, and those of the local branches.
    pub fn ports(&self) -> Vec<u16> {
        let computes = self.local.branches.iter().flat_map(|branch| [branch.sql_port, branch.http_port]);
        computes.chain(self.service_ports()).collect()
    }

    /// Changes the SQL port of `main`. 0 keeps the one that it has, if that is free.
    pub fn use_sql_port(&mut self, wanted: Option<u16>) -> anyhow::Result<()> {
        let mut free = ports::FreePorts::besides(self.ports());
        for main in self.local.branches.iter_mut().filter(|branch| branch.name == "main") {
            match wanted {
                Some(port) if port != 0 => main.sql_port = port,
                Some(_) if main.sql_port != 0 && ports::is_free(main.sql_port) => {}
                None if main.sql_port != 0 => {}
                _ => main.sql_port = free.take()?,
            }
        }
        Ok(())
    }

    /// Keeps the port of the console while it is free. A cluster whose SQL port is chosen by the system has its console's chosen, too.
    pub fn choose_console_port(&mut self, usual_sql: u16, usual: u16) -> anyhow::Result<()> {
        let is_usual = self.branch("main").is_ok_and(|main| main.sql_port == usual_sql);
        let wanted = self.console_port.or(is_usual.then_some(usual));
        self.console_port = match wanted.filter(|port| ports::is_free(*port) && Some(*port) != self.listen.port()) {
            Some(port) => Some(port),
            None => Some(ports::FreePorts::besides(self.ports()).take()?),
        };
        Ok(())
    }

    /// Where browsers find the console.
    pub fn console(&self) -> Option<String> {
        self.console_port.map(|port| format!("http://127.0.0.1:{port}"))
    }

    /// Gives each port that another program, or another part of the cluster, has taken meanwhile a new number, and tells what clients must know of
    /// that. The SQL port of `main` stays: `ogel up --port` changes it.
    pub fn refresh_ports(&mut self) -> anyhow::Result<Vec<String>> {
        let before = self.ports_of_clients();
        let mut free = ports::FreePorts::besides(self.ports());
        let mut used: Vec<u16> =
            self.local.branches.iter().filter(|branch| branch.name == "main").map(|branch| branch.sql_port).collect();
        used.extend(self.console_port);
        used.extend(self.listen.port().filter(|port| *port != self.platform.proxy_sql_port));
        let storage = self.safekeepers.iter_mut().chain([&mut self.pageserver]);
        let storage = storage.flat_map(|node| [&mut node.pg_port, &mut node.http_port]);
        let computes = self.local.branches.iter_mut().flat_map(|branch| match branch.name.as_str() {
            "main" => vec![&mut branch.http_port],
            _ => vec![&mut branch.http_port, &mut branch.sql_port],
        });
        let Platform { host_port, control_plane_port, proxy_sql_port, proxy_http_port } = &mut self.platform;
        for port in storage.chain(computes).chain([proxy_sql_port, control_plane_port, proxy_http_port, host_port]) {
            if *port == 0 {
                // OGEL_PORT_RANGE may date from a release that started these services only on demand.
                let any = |_| anyhow::Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port());
                *port = free.take().or_else(any)?;
            } else if used.contains(port) || !ports::is_free(*port) {
                *port = free.take()?;
            }
            used.push(*port);
        }
        let moved =
            before.into_iter().zip(self.ports_of_clients()).filter(|((_, old), (_, new))| *old != 0 && old != new);
        let told = moved.map(|((command, old), (_, new))| {
            format!(
                "port {old} is in use by another process, so clients must now use port {new}; hint: run `{command}` \
                 for the new connection string"
            )
        });
        Ok(told.collect())
    }

    /// Where clients connect, but for `main`, with the command that tells how.
    fn ports_of_clients(&self) -> Vec<(String, u16)> {
        let branches = self.local.branches.iter().filter(|branch| branch.name != "main");
        let branches = branches.map(|branch| (format!("ogel url {}", branch.name), branch.sql_port));
        branches.chain([("ogel project url PROJECT".into(), self.proxy_port())]).collect()
    }

    /// The branch with this name.
    pub fn branch(&self, name: &str) -> anyhow::Result<&Branch> {
        anyhow::ensure!(
            !self.local.branches.is_empty(),
            "endpoints.json is missing, corrupt or outdated; hint: rebuild it with `ogel up`"
        );
        self.local.branches.iter().find(|branch| branch.name == name).with_context(|| {
            let known = self.local.branches.iter().map(|branch| branch.name.as_str());
            Code::NotFound.error(format!("there is no branch {name:?}{}", instead(name, known, "ogel branch list")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_stay_although_the_store_has_not_answered_since() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layout = Layout::new(folder.path()).expect("layout");
        let mut cluster = Cluster::generate(0).expect("cluster");
        (cluster.created, cluster.environment) = (true, Some(Environment::default()));
        for (method, asks) in [(Some("scram-sha-256"), true), (None, true), (Some("trust"), false), (None, false)] {
            let shell = Environment::read(|name| method.filter(|_| name == "OGEL_AUTH").map(str::to_owned));
            cluster.start_with(&layout, shell.expect("read"), false).expect("started");
            assert_eq!(cluster.environment().asks_for_passwords(), asks, "{method:?}");
        }
    }

    #[test]
    fn an_earlier_version_is_converted_even_after_an_interrupted_attempt() -> anyhow::Result<()> {
        let (directory, old) = (tempfile::tempdir()?, include_str!("cluster/ogel-v2.json"));
        let (layout, mut expected) = (Layout::beside(directory.path())?, Cluster::from_stored(old.as_bytes())?);
        assert_eq!(expected.branch("dev")?.parent, Some(expected.branch("main")?.timeline));
        fs::write(layout.config(), old)?;
        Cluster::generate(0)?.local.write(layout.root())?;
        Cluster::load_existing(&layout)?.save_with_branches(&layout, Import::Nothing)?;
        expected.local.branches.iter_mut().for_each(|branch| branch.is_paused = true);
        assert_eq!(Cluster::load_existing(&layout)?.local, expected.local);
        let saved: Value = serde_json::from_slice(&fs::read(layout.config())?)?;
        assert_eq!((saved["version"].as_u64(), saved.get("branches")), (Some(3), None));
        Ok(())
    }

    #[test]
    fn survives_a_round_trip_and_refuses_others() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layout = Layout::new(folder.path()).expect("layout");
        assert!(Cluster::load(&layout).expect("empty folder").is_none());
        let mut cluster = Cluster::generate(0).expect("cluster");
        cluster.save_with_branches(&layout, Import::Nothing).expect("saved");
        let loaded = Cluster::load_existing(&layout).expect("loaded");
        assert_eq!(loaded.tenant, cluster.tenant);
        assert_eq!(loaded.branch("main").expect("main").timeline, cluster.local.branches[0].timeline);

        let text = fs::read_to_string(layout.config()).expect("text");
        fs::write(layout.config(), text.replace("\"version\": 3", "\"version\": 9")).expect("written");
        let error = Cluster::load(&layout).expect_err("another version");
        assert!(error.to_string().contains("another version"), "{error}");
        fs::write(layout.config(), &text[..text.len() / 2]).expect("written");
        let error = Cluster::load(&layout).expect_err("torn");
        assert!(error.to_string().contains("ogel destroy"), "{error}");
    }
}
