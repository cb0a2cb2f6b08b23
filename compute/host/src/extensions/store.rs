//! The bundles of this host. Their files are kept, so that computes with a direct port have their extensions after an
//! update of PostgreSQL, before the control plane runs. All methods block.

use std::{fs, path::PathBuf};

use anyhow::{Context, ensure};
use ogel_api::{
    extensions::{Bundle, HostBundles, OutdatedExtension},
    postgres::PgMajor,
};
use ogel_extensions::{advisories, bundle, files, installed, package::Repositories, server::Server};
use ogel_service::{
    durable_file,
    privacy::{self, Others},
};
use parking_lot::Mutex;

use crate::config::Config;

pub struct BundleStore {
    directory: PathBuf,
    servers: Vec<Server>,
    apt_sources: Option<PathBuf>,
    /// Runs the compatibility check.
    user: Option<u32>,
    outdated: Mutex<Vec<OutdatedExtension>>,
    installing: Mutex<()>,
    downloading: Mutex<()>,
}

impl BundleStore {
    /// Changes the installations in `config` to the links through which computes run them.
    pub fn open(config: &mut Config) -> anyhow::Result<Self> {
        let mut servers = Vec::new();
        for installation in config.installations.iter_mut() {
            let server = Server::open(&config.data_dir, installation.major, &installation.prefix)?;
            let _usually_missing = fs::remove_dir_all(server.scratch());
            installation.prefix = server.link();
            servers.push(server);
        }
        let store = Self {
            directory: config.data_dir.join("bundles"),
            servers,
            apt_sources: config.extension_apt_sources.clone(),
            user: nix::unistd::geteuid().is_root().then_some(*config.run_uids.end()),
            outdated: Mutex::default(),
            installing: Mutex::default(),
            downloading: Mutex::default(),
        };
        for directory in [&store.directory, &store.directory.with_file_name("apt")] {
            privacy::create_folder(directory, Others::StayOut)?;
        }
        store.install_kept()?;
        store.review()?;
        Ok(store)
    }

    /// An earlier release may have trusted what is installed.
    fn review(&self) -> anyhow::Result<()> {
        *self.outdated.lock() = self.servers.iter().flat_map(advisories::outdated).collect();
        self.servers.iter().try_for_each(advisories::enforce)
    }

    /// The installed extensions that lack security fixes. This method does not block.
    pub fn outdated(&self) -> Vec<OutdatedExtension> {
        self.outdated.lock().clone()
    }

    /// After a failure, the control plane sends the bundle again and reports the cause.
    fn install_kept(&self) -> anyhow::Result<()> {
        let (mut kept, installed) =
            (fs::read_dir(&self.directory)?.collect::<Result<Vec<_>, _>>()?, self.list().installed);
        kept.sort_by_key(|file| file.metadata().and_then(|metadata| metadata.modified()).ok());
        for file in kept {
            let id = file.file_name().to_string_lossy().into_owned();
            if !installed.contains(&id)
                && let Err(error) = self.unpack(&id, &fs::read(file.path())?)
            {
                tracing::warn!(id, error = format!("{error:#}"), "could not install a kept extension bundle");
            }
        }
        self.delete_unused_files()
    }

    fn delete_unused_files(&self) -> anyhow::Result<()> {
        let installed = self.list().installed;
        let mut unused = files::list(&self.directory)?
            .into_iter()
            .filter(|file| !installed.iter().any(|id| file.as_os_str() == id.as_str()));
        Ok(unused.try_for_each(|file| files::remove(&self.directory.join(file)))?)
    }

    fn server(&self, major: PgMajor) -> anyhow::Result<&Server> {
        self.servers
            .iter()
            .find(|server| server.major == major)
            .with_context(|| format!("the host lacks PostgreSQL {major}"))
    }

    pub fn list(&self) -> HostBundles {
        HostBundles {
            platform: bundle::platform(),
            pg_versions: self.servers.iter().map(|server| server.major).collect(),
            installed: self.servers.iter().flat_map(|server| installed::ids(server).into_values()).collect(),
        }
    }

    fn unpack(&self, id: &str, content: &[u8]) -> anyhow::Result<()> {
        let (bundle, own) = (Bundle::of(content).context("the file is not an extension bundle")?, bundle::platform());
        ensure!(bundle.platform == own, "the bundle is for {}, but the host runs {own}", bundle.platform);
        installed::install(self.server(bundle.pg_version)?, (&bundle, id), content, self.user)
    }

    pub fn install(&self, id: &str, content: &[u8]) -> anyhow::Result<()> {
        let _guard = self.installing.lock();
        if self.list().installed.iter().any(|installed| installed == id) {
            return Ok(());
        }
        self.unpack(id, content)?;
        self.review()?;
        durable_file::replace_secret(&self.directory.join(id), content)?;
        self.delete_unused_files()
    }

    pub fn remove(&self, id: &str) -> anyhow::Result<()> {
        let _guard = self.installing.lock();
        files::remove(&self.directory.join(id))?;
        for server in &self.servers {
            installed::ids(server)
                .iter()
                .filter(|(_, installed)| *installed == id)
                .try_for_each(|(name, _)| installed::remove(server, name))?;
        }
        self.review()
    }

    /// See [`Repositories::bundle`].
    pub fn package(&self, major: PgMajor, name: &str, file: Option<&[u8]>) -> anyhow::Result<Result<Vec<u8>, String>> {
        let (_guard, state) = (self.downloading.lock(), self.directory.with_file_name("apt"));
        Repositories { state: &state, sources: self.apt_sources.as_deref() }.bundle(self.server(major)?, name, file)
    }
}
