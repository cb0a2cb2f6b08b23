//! Adds extensions to the cluster, and removes them.
//!
//! A bundle is stored, then installed on the hosts, which check it, and only then entered in the catalog. The job
//! `extensions` makes the hosts match the catalog, which also undoes an addition that failed halfway.

pub mod enable;
mod notices;
mod references;
pub mod spares;
mod superseded;
pub mod usage;

use std::{collections::BTreeMap, sync::Arc};

use axum::body::Bytes;
use control_plane_catalog::{Project, Record, Store, bundles::StoredBundle, problem::Problem};
use ogel_api::{
    extensions::{Bundle, Bundles, HostBundles, is_name},
    host::HostState,
    postgres::PgMajor,
};
use ogel_object_store::item::EXTENSIONS;

use self::spares::SpareBundles;
use crate::{
    config::Config,
    hosts::{Hosts, bundles},
    jobs::runner::BackgroundJob,
};

pub struct Extensions {
    pub config: Arc<Config>,
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub spares: Arc<SpareBundles>,
    /// Serializes changes with the job.
    pub changing: Arc<tokio::sync::Mutex<()>>,
}

impl BackgroundJob for Arc<Extensions> {
    const NAME: &'static str = "extensions";
    const FAILURE: &'static str = "could not install the added extensions on all hosts";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.check().await
    }
}

impl Extensions {
    pub async fn load(&self) -> Result<(), Problem> {
        let wanted = self.store.with_late_copy(StoredBundle::list).await?;
        *self.hosts.bundles.wanted.lock() = wanted;
        Ok(())
    }

    pub async fn list(&self) -> Result<Bundles, Problem> {
        let query = "SELECT * FROM project WHERE extensions <> '{}'";
        let (stored, projects) =
            self.store.with_late_copy(move |tx| Ok((StoredBundle::list(tx)?, Project::all(tx, query, [])?))).await?;
        let mut list =
            Bundles { bundles: stored.into_iter().map(|stored| stored.bundle).collect(), ..Bundles::default() };
        for project in projects {
            project
                .extensions
                .0
                .into_keys()
                .filter(|name| is_name(name))
                .for_each(|name| list.enabled_in.entry(name).or_default().push(project.name.clone()));
        }
        Ok(list)
    }

    /// Fails unless every responding host has all bundles. An empty catalog, which may be new, removes nothing.
    pub async fn check(&self) -> Result<(), Problem> {
        let _guard = self.changing.lock().await;
        self.load().await?;
        let wanted = self.hosts.bundles.wanted.lock().clone();
        if wanted.is_empty() {
            return Ok(());
        }
        let verified = self.spares.verify(self.hosts.bundles.objects()?, &wanted).await;
        self.synchronize().await.and(verified)
    }

    fn addresses(&self) -> Vec<String> {
        self.hosts
            .known()
            .into_iter()
            .filter(|host| host.state == HostState::Answers)
            .map(|host| host.address)
            .collect()
    }

    async fn synchronize(&self) -> Result<(), Problem> {
        let (http, mut outcome) = (self.hosts.http(), Ok(()));
        for host in self.addresses() {
            let synchronized = async {
                // After a failure, the host keeps the previous version.
                self.hosts.bundles.complete(http, &host).await?;
                let mut unwanted = bundles::list(http, &host).await?.installed;
                unwanted.retain(|id| self.hosts.bundles.wanted.lock().iter().all(|wanted| wanted.id != *id));
                self.uninstall(&host, &unwanted).await
            };
            outcome = outcome.and(synchronized.await);
        }
        outcome
    }

    async fn uninstall(&self, host: &str, ids: &[String]) -> Result<(), Problem> {
        for id in ids {
            self.hosts.http().delete_if_found(host, &format!("/v1/bundles/{id}")).await?;
        }
        Ok(())
    }

    /// The responding hosts that have this version.
    async fn hosts_with(&self, version: PgMajor) -> Result<Vec<(String, HostBundles)>, Problem> {
        self.hosts.until_there_is_one("").await;
        let mut all = Vec::new();
        for host in self.hosts.known() {
            match bundles::list(self.hosts.http(), &host.address).await {
                Ok(has) => all.extend(has.pg_versions.contains(&version).then_some((host.address, has))),
                Err(problem) if host.state == HostState::Answers => return Err(problem),
                Err(_gets_the_bundle_later) => {}
            }
        }
        Some(all)
            .filter(|all| !all.is_empty())
            .ok_or_else(|| Problem::not_now(format!("no host with PostgreSQL {version} is responding")))
    }

    /// `file` is a bundle or a package. If it is empty, the hosts download the package for `name`.
    pub async fn add(&self, name: &str, version: PgMajor, file: Bytes) -> Result<Bundles, Problem> {
        self.hosts.bundles.objects()?;
        let (hosts, mut contents) = (self.hosts_with(version).await?, Vec::new());
        if Bundle::of(&file).is_some() {
            contents.push(file);
        } else {
            let (http, path) =
                (self.hosts.http().within(bundles::TIMEOUT), format!("/v1/packages/{name}?pg_version={version}"));
            let by_platform: BTreeMap<_, _> = hosts.iter().map(|(host, has)| (&has.platform, host)).collect();
            for host in by_platform.into_values() {
                contents.push(http.post_bytes(host, &path, file.clone()).await?);
            }
        }
        let (_guard, mut added) = (self.changing.lock().await, Bundles::default());
        for content in contents {
            let bundle = Bundle::of(&content).filter(|bundle| bundle.name == name && bundle.pg_version == version);
            let bundle =
                bundle.ok_or_else(|| Problem::bad_request("the bundle has another name or PostgreSQL version"))?;
            let (bundle, content) = self.with_superseded_files(bundle, content).await?;
            self.enter(&hosts, bundle.clone(), content).await?;
            added.bundles.push(bundle);
        }
        Ok(added)
    }

    fn directory(&self) -> String {
        format!("{EXTENSIONS}/{}/", self.config.catalog)
    }

    async fn enter(&self, hosts: &[(String, HostBundles)], bundle: Bundle, content: Bytes) -> Result<(), Problem> {
        let hosts: Vec<_> = hosts.iter().filter(|(_, has)| bundles::fits(&bundle, has)).collect();
        if hosts.is_empty() {
            return Err(Problem::rule(format!("the bundle is for {}, which no host runs", bundle.platform)));
        }
        let id = StoredBundle::id_of(&content);
        let stored = StoredBundle { object: self.directory() + &id, id, bundle: bundle.clone() };
        let is_replaced = move |other: &Bundle| bundle.replaces(other);
        self.hosts.bundles.objects()?.upload_bytes(&stored.object, content.clone()).await.map_err(Problem::not_now)?;
        // Otherwise the start of a compute would install the previous version again.
        self.hosts.bundles.wanted.lock().retain(|other| !is_replaced(&other.bundle));
        for (host, _) in hosts {
            if let Err(problem) = bundles::send(self.hosts.http(), host, &stored.id, content.clone()).await {
                self.forget(&[stored]).await?;
                let _repeated_by_the_job = self.synchronize().await;
                return Err(problem);
            }
        }
        let _repeated_by_the_job = self.spares.keep(&stored.id, content).await;
        self.publish_references(|other| !is_replaced(other)).await?;
        let replaced = self.store.with(move |tx| {
            let replaced = StoredBundle::delete(tx, is_replaced)?;
            stored.save(tx).map(|()| replaced)
        });
        self.forget(&replaced.await?).await
    }

    /// Deletes the objects that the catalog no longer names. Those in another catalog's directory remain its own.
    async fn forget(&self, bundles: &[StoredBundle]) -> Result<(), Problem> {
        self.load().await?;
        let is_unused = |key: &String| {
            key.starts_with(&self.directory()) && self.hosts.bundles.wanted.lock().iter().all(|one| one.object != *key)
        };
        let keys: Vec<_> = bundles.iter().map(|stored| stored.object.clone()).filter(is_unused).collect();
        self.publish_references(|_| true).await?;
        self.hosts.bundles.objects()?.delete_all(keys).await.map_err(Problem::not_now)?;
        let ids = self.hosts.bundles.wanted.lock().iter().map(|stored| stored.id.clone()).collect();
        self.spares.keep_only(ids).await
    }

    /// Keeps references only to the wanted bundles that stay. If the caller then fails, the job restores the others.
    async fn publish_references(&self, stays: impl Fn(&Bundle) -> bool) -> Result<(), Problem> {
        let mut wanted = self.hosts.bundles.wanted.lock().clone();
        wanted.retain(|stored| stays(&stored.bundle));
        self.spares.verify_soon();
        references::publish(self.hosts.bundles.objects()?, &self.config.catalog, &wanted)
            .await
            .map_err(Problem::not_now)
    }

    /// Removes an extension, whether or not a database uses it.
    pub async fn remove(&self, name: String) -> Result<Bundles, Problem> {
        let (_guard, missing) = (self.changing.lock().await, Problem::not_found("extension", &name));
        if self.hosts.bundles.objects().is_ok() {
            self.publish_references(|bundle| bundle.name != name).await?;
        }
        let removed = self.store.with(move |tx| StoredBundle::delete(tx, |bundle| bundle.name == name)).await?;
        if removed.is_empty() {
            return Err(missing);
        }
        self.forget(&removed).await?;
        let ids: Vec<_> = removed.iter().map(|stored| stored.id.clone()).collect();
        for host in self.addresses() {
            self.uninstall(&host, &ids).await?;
        }
        Ok(Bundles { bundles: removed.into_iter().map(|stored| stored.bundle).collect(), ..Bundles::default() })
    }
}
