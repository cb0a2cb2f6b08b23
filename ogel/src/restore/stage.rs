//! From a store to a folder in which a cluster can start. Each attempt does all steps again.

use std::{collections::BTreeSet, ffi::OsStr, fs, path::Path};

use anyhow::{Context, ensure};
use jiff::Timestamp;
use ogel_api::{
    postgres::PgMajor,
    storage::restore::{Plan, PlannedTimeline},
};
use ogel_ids::{ObjectStoreId, TenantId, TimelineId};
use ogel_object_store::ObjectStore;
use ogel_recovery::{
    reconcile,
    staged::{Catalog, Failed, Logs, Named, Staged, choose_cluster, orphans_to_remake, pg_version_in},
};
use ogel_service::durable_file;

use super::{Args, Manner, programs::Programs};
use crate::{
    cluster::{Branch, Cluster, DEFAULT_PORT, random_id, stored},
    layout::Layout,
    progress::say,
    target::MAIN,
};

pub(super) struct Wanted<'a> {
    pub layout: &'a Layout,
    pub args: &'a Args,
    pub programs: &'a Programs,
    pub manner: &'a Manner,
    /// The new one, and its identity.
    pub store: &'a ObjectStore,
    pub into: ObjectStoreId,
    pub at: Option<Timestamp>,
    pub passwords_key: Option<Vec<u8>>,
}

pub fn remove_folder(path: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("could not delete {}", path.display())),
    }
}

/// Gives another name to what an earlier attempt has left, or somebody has put there since: it may be their only copy.
fn put_aside(path: &Path) -> anyhow::Result<()> {
    if path.symlink_metadata().is_err() {
        return Ok(());
    }
    let name = path.file_name().unwrap_or_default().display();
    let mut names = (1..1000).map(|number| path.with_file_name(format!("{name}.before-{number}")));
    let aside = names.find(|name| name.symlink_metadata().is_err());
    let aside = aside.with_context(|| {
        format!("could not rename {}: too many renamed copies exist; hint: delete some of them", path.display())
    })?;
    fs::rename(path, &aside).with_context(|| format!("could not rename {}", path.display()))?;
    say(&format!("{} is not used by the restored cluster, and was renamed to {}", path.display(), aside.display()));
    Ok(())
}

impl Wanted<'_> {
    /// Returns the content of `ogel.json`, which is not written yet.
    pub async fn stage(&self) -> anyhow::Result<(Cluster, Staged)> {
        let mut without = Vec::new();
        loop {
            let (cluster, staged, failed) = self.stage_without(&without).await?;
            if failed.is_empty() {
                return Ok((cluster, staged));
            }
            without.extend(failed);
        }
    }

    /// Also returns the timelines that must be left out in addition.
    async fn stage_without(&self, without: &[Failed]) -> anyhow::Result<(Cluster, Staged, Vec<Failed>)> {
        let mut plan = self.take_objects(without).await?;
        let unusable =
            without.iter().map(|(timeline, why)| format!("could not restore the WAL of timeline {timeline}: {why}"));
        plan.problems.extend(unusable);
        ensure!(!plan.timelines.is_empty(), "could not restore any branch: {}", plan.problems.join("; "));
        self.place_passwords_key()?;
        let (mut cluster, catalog) = self.find_cluster(&mut plan).await?;
        let (has_catalog, catalog) = (catalog.is_some(), catalog.unwrap_or_default());
        ensure!(
            self.passwords_key.is_none()
                || self.manner.is_key_unchecked
                || catalog.passwords == 0
                || catalog.passwords_known > 0,
            "--passwords-key decrypts none of the stored passwords; hint: specify the key of this cluster, or omit \
             the option"
        );
        let mut problems = plan.problems.clone();
        problems.extend(reconcile::names_without_data(&reconcile::names(&cluster.local, &catalog), &plan));
        problems.extend(catalog.check_architecture(cluster.tenant, std::env::consts::ARCH)?);
        let there = reconcile::restored(&plan);
        let is_main_lost = !there.contains(&cluster.branch(MAIN)?.timeline);
        if is_main_lost {
            // A follower keeps serving its previous backup, and a takeover leaves the original running.
            ensure!(
                !self.manner.follows && !self.manner.borrows,
                "could not restore main ({}); hint: use `ogel restore` to restore the other projects, or an older \
                 backup with --at",
                problems.join("; ")
            );
            replace_lost_main(&mut cluster)?;
        }
        cluster.local.branches.retain(|branch| there.contains(&branch.timeline) || branch.name == MAIN);
        for branch in &mut cluster.local.branches {
            branch.pg_version = pg_version_in(&plan, branch.timeline).unwrap_or(branch.pg_version);
            branch.is_paused = false;
        }
        cluster.local.deleted.retain(|one| there.contains(&one.branch.timeline));
        cluster.move_to(&self.programs.environment);
        match &self.manner.ports_of {
            Some(follower) => {
                let inherited = cluster.listen.clone();
                cluster.keep_ports_of(follower)?;
                // The original may have enabled its protections after the follower was created.
                if !self.manner.follows && !cluster.listen.is_set() {
                    cluster.listen = inherited;
                }
            }
            None if self.args.port == Some(0) => cluster.choose_ports_anew()?,
            None => {}
        }
        let Logs { filled, failed } = self.make_safekeepers(&cluster, &plan).await?;
        if failed.is_empty() {
            self.place_extensions().await?;
        }
        let Plan { copied_at, objects, bytes, .. } = plan.clone();
        let orphans = orphans_to_remake(&plan.orphans, &cluster.local.unfinished);
        let staged =
            Staged { copied_at, objects, bytes, problems, has_catalog, catalog, orphans, filled, is_main_lost };
        Ok((cluster, staged, failed))
    }

    /// Fills the new store. One that has borrowed gets the file by which all programs find the copy.
    async fn take_objects(&self, without: &[Failed]) -> anyhow::Result<Plan> {
        say(&format!("copying from {} into {}", self.programs.from, self.store.url()));
        let mut words = ["store", "restore", "--owner=1"].map(str::to_owned).to_vec();
        words.extend(self.at.map(|at| format!("--at={at:.6}")));
        words.extend(without.iter().map(|(timeline, _)| format!("--without={timeline}")));
        words.extend(self.manner.borrows.then(|| "--borrow".to_owned()));
        let mirror = self.manner.mirror.iter().flat_map(|folder| [Path::new("--mirror"), folder]);
        let work_dir = self.layout.restoring();
        let paths: Vec<&Path> = mirror.chain([Path::new("--work-dir"), &work_dir]).collect();
        let plan = self.step("pageserver", &words, &paths).await?;
        let file = self.layout.behind();
        if self.store.is_borrowing().await? {
            durable_file::replace_secret(&file, &serde_json::to_vec(&self.programs.opening)?)?;
        } else if file.exists() {
            fs::remove_file(&file)?;
        }
        Ok(plan)
    }

    /// `main` of a store without `ogel.json`. Its control plane would enter the other branches with new ports.
    fn around(&self, main: &Named, catalog: Option<&Catalog>, plan: &Plan) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::around(main.tenant, main.timeline, self.port())?;
        let keeps_ports = self.manner.follows || self.manner.ports_of.is_some();
        let all = catalog.iter().flat_map(|catalog| &catalog.branches).filter(|_| keeps_ports);
        for named in all.filter(|named| named.tenant == main.tenant && !named.is_default) {
            let parent = plan.timelines.iter().find(|one| one.timeline == named.timeline).and_then(|one| one.ancestor);
            if cluster.is_free_name(&named.name) {
                let branch = cluster.new_branch(&named.name, named.timeline, parent)?;
                cluster.local.branches.push(branch);
            }
        }
        Ok(cluster)
    }

    async fn step<T: serde::de::DeserializeOwned>(
        &self,
        program: &str,
        words: &[String],
        paths: &[&Path],
    ) -> anyhow::Result<T> {
        let into = format!("--into={}", self.into);
        let mut words: Vec<&OsStr> = words.iter().map(OsStr::new).collect();
        words.extend(paths.iter().map(|path| path.as_os_str()).chain([into.as_ref()]));
        self.programs.step(program, &words).await
    }

    /// That of an earlier attempt does not count.
    fn place_passwords_key(&self) -> anyhow::Result<()> {
        let path = self.layout.passwords_key();
        if fs::read(&path).ok() != self.passwords_key {
            put_aside(&path)?;
        }
        self.passwords_key.as_ref().map_or(Ok(()), |key| Ok(durable_file::replace_secret(&path, key)?))
    }

    async fn place_extensions(&self) -> anyhow::Result<()> {
        let place = self.layout.extensions();
        let given = self.args.extensions.as_ref().and_then(|folder| folder.canonicalize().ok());
        if given.is_some() && given == place.canonicalize().ok() {
            return Ok(());
        }
        put_aside(&place)?;
        let Some(folder) = &self.args.extensions else { return Ok(()) };
        let copied = tokio::process::Command::new("cp")
            .arg("-RpH")
            .arg("--")
            .arg(folder)
            .arg(self.layout.extensions())
            .status()
            .await;
        ensure!(copied.is_ok_and(|status| status.success()), "could not copy {}", folder.display());
        Ok(())
    }

    /// The cluster as its file in the store has it; else as its catalog has `main`, as with docker-compose; else by its
    /// timelines.
    async fn find_cluster(&self, plan: &mut Plan) -> anyhow::Result<(Cluster, Option<Catalog>)> {
        // By the objects: a store in a folder keeps folders that are empty.
        let objects = self.store.list_all("control").await?;
        let folders: BTreeSet<String> =
            objects.iter().filter_map(|object| Some(object.key.split('/').nth(1)?.to_owned())).collect();
        let mut names: BTreeSet<String> =
            folders.iter().map(|name| name.trim_start_matches(stored::PREFIX).to_owned()).collect();
        let is_shared = names.len() > 1;
        if names.is_empty() {
            names = plan.timelines.iter().map(|planned| planned.tenant.to_string()).collect();
        }
        let name = choose_cluster(names, self.args.cluster.clone())?;
        let mut catalog =
            if folders.contains(&name) { Some(self.take_catalog(&name, &name, plan, None).await?) } else { None };
        let branches = catalog.iter().flat_map(|catalog| &catalog.branches).filter(|named| named.is_default);
        let own = match name.parse::<TenantId>() {
            Ok(tenant) => branches.clone().find(|named| named.tenant == tenant),
            Err(_) => branches.clone().find(|named| named.project == MAIN).or(branches.clone().next()),
        };
        let tenant = name.parse().ok().or(own.map(|named| named.tenant));
        let tenant = tenant.with_context(|| format!("the catalog {name} has no project"))?;
        let stored =
            stored::read(self.store, tenant).await?.map(|stored| Cluster::from_stored(&stored.text)).transpose()?;
        // Only the configuration of an earlier release can prove that the cluster never had a catalog.
        let expects_catalog = stored.as_ref().is_none_or(|cluster| cluster.platform.control_plane_port != 0);
        let mut cluster = match stored {
            Some(cluster) => cluster,
            None => match own {
                Some(own) => self.around(own, catalog.as_ref(), plan)?,
                None => self.without_names(tenant, plan)?,
            },
        };
        if expects_catalog && catalog.is_none() {
            plan.problems.push(reconcile::missing_catalog(is_shared));
        }
        // The control plane of a local cluster looks for it under the tenant's name.
        if catalog.is_some() && name != tenant.to_string() {
            catalog = Some(self.take_catalog(&name, &tenant.to_string(), plan, None).await?);
        }
        if let Some(local) = catalog.as_mut().and_then(|catalog| catalog.local.take()) {
            cluster.local = local;
        }
        self.name_found(&mut cluster, &mut catalog, plan, is_shared).await?;
        Ok((cluster, catalog))
    }

    /// Reports the timelines that have no name, and gives them one. In a store that several clusters share, unknown
    /// tenants belong to the other clusters.
    async fn name_found(
        &self,
        cluster: &mut Cluster,
        catalog: &mut Option<Catalog>,
        plan: &mut Plan,
        is_shared: bool,
    ) -> anyhow::Result<()> {
        let known = catalog.clone().unwrap_or_default();
        let mut found = reconcile::data_without_names(&cluster.local, &known, plan);
        if is_shared {
            let own: BTreeSet<_> = known.names.iter().map(|named| named.tenant).chain([cluster.tenant]).collect();
            found.retain(|planned| own.contains(&planned.tenant));
        }
        let (local, others): (Vec<_>, Vec<_>) = found.iter().partition(|planned| planned.tenant == cluster.tenant);
        local.into_iter().try_for_each(|planned| enter_found(cluster, planned))?;
        if !others.is_empty() {
            let rows: Vec<_> =
                others.iter().map(|one| (one.tenant, one.timeline, PgMajor::of_num(one.pg_version_num))).collect();
            let (name, file) = (cluster.tenant.to_string(), self.layout.restoring().join("found.json"));
            fs::write(&file, serde_json::to_vec(&rows)?)
                .with_context(|| format!("could not write {}", file.display()))?;
            *catalog = Some(self.take_catalog(&name, &name, plan, Some(&file)).await?);
        }
        let names = reconcile::names(&cluster.local, catalog.as_ref().unwrap_or(&known));
        plan.problems.extend(found.iter().map(|planned| {
            let outcome = names.get(&planned.timeline).map(|name| format!("it is restored as {name}"));
            let outcome = outcome.as_deref().unwrap_or("it is skipped, because its project is soft-deleted");
            format!("the store has no name for timeline {}/{}: {outcome}", planned.tenant, planned.timeline)
        }));
        Ok(())
    }

    fn port(&self) -> u16 {
        self.args.port.unwrap_or(DEFAULT_PORT)
    }

    /// Earlier releases kept the names of main's branches in `ogel.json` alone.
    fn without_names(&self, tenant: TenantId, plan: &mut Plan) -> anyhow::Result<Cluster> {
        let mut own = plan.timelines.iter().filter(|planned| planned.tenant == tenant && !planned.is_retired);
        let first = own.next().with_context(|| format!("the object store contains no data of cluster {tenant}"))?;
        let mut cluster = Cluster::around(tenant, first.timeline, self.port())?;
        own.try_for_each(|planned| enter_found(&mut cluster, planned))?;
        if cluster.local.branches.len() > 1 {
            plan.problems.push(
                "the branch names of the project main are missing from the store, so its first timeline is restored \
                 as main and the others as found-1, found-2 and so on; if main was ever reset, its latest state is \
                 in one of those"
                    .into(),
            );
        }
        Ok(cluster)
    }

    async fn take_catalog(
        &self,
        name: &str,
        new_name: &str,
        plan: &Plan,
        found: Option<&Path>,
    ) -> anyhow::Result<Catalog> {
        let (work, key) = (self.layout.restoring().join("catalog"), self.layout.passwords_key());
        remove_folder(&work)?;
        fs::create_dir(&work)?;
        let mut words = vec!["restore".to_owned(), format!("--catalog={name}"), format!("--rename={new_name}")];
        let remade = |id: TimelineId| Some(format!("--remade={id}={}", pg_version_in(plan, id)?));
        words.extend(plan.orphans.iter().filter_map(|orphan| remade(orphan.timeline)));
        let mut paths = vec![Path::new("--work-dir"), &work];
        paths.extend([Path::new("--passwords-key"), &key].into_iter().filter(|_| self.passwords_key.is_some()));
        paths.extend(found.into_iter().flat_map(|file| [Path::new("--found"), file]));
        self.step("control-plane", &words, &paths).await
    }

    async fn make_safekeepers(&self, cluster: &Cluster, plan: &Plan) -> anyhow::Result<Logs> {
        say(&format!("restoring {} timelines on the safekeepers", plan.timelines.len()));
        let file = self.layout.restoring().join("plan.json");
        fs::write(&file, serde_json::to_vec(plan)?).with_context(|| format!("could not write {}", file.display()))?;
        let folders: Vec<_> =
            cluster.safekeepers.iter().map(|node| self.layout.data(&format!("safekeeper-{}", node.id))).collect();
        folders.iter().try_for_each(|folder| remove_folder(folder))?;
        let paths: Vec<&Path> =
            [Path::new("--plan"), &file].into_iter().chain(folders.iter().map(|folder| folder.as_path())).collect();
        self.step("safekeeper", &["restore".to_owned()], &paths).await
    }
}

/// Enters a timeline of the local project as the branch `found-N`.
fn enter_found(cluster: &mut Cluster, planned: &PlannedTimeline) -> anyhow::Result<()> {
    let name = (1..=u32::MAX).map(|number| format!("found-{number}")).find(|name| cluster.branch(name).is_err());
    let branch = cluster.new_branch(
        &name.expect("there are fewer branches than numbers"),
        planned.timeline,
        planned.ancestor,
    )?;
    cluster.local.branches.push(branch);
    Ok(())
}

/// A cluster cannot start without `main`. The empty one gets a free port, so that no client takes it for the lost one.
fn replace_lost_main(cluster: &mut Cluster) -> anyhow::Result<()> {
    let pg_version = cluster.pg_version();
    cluster.local.branches.retain(|branch| branch.name != MAIN);
    let main = Branch { pg_version, ..cluster.new_branch(MAIN, TimelineId::from_bytes(random_id()?), None)? };
    cluster.local.branches.insert(0, main);
    cluster.created = false;
    Ok(())
}
