//! Where the programs are: our own beside this one, each version of PostgreSQL where its manifest says.

use std::{
    collections::BTreeMap,
    fs::Permissions,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use ogel_api::postgres::PgMajor;
use ogel_diagnostics::release::Release;
use serde::Deserialize;

/// What `pgxn/pg manifest` or `package/build` wrote. Paths may be relative to it.
#[derive(Debug, Deserialize)]
struct Manifest {
    /// Such as `18.6`; without it, 17.
    pg_version: Option<String>,
    patched: PathBuf,
    template: PathBuf,
    /// Without it, the folder `ext` beside the programs.
    ext: Option<PathBuf>,
}

/// Every installation has this manifest. One with several versions has `pg-install-MAJOR.json` for each, too.
const MANIFEST: &str = "pg-install.json";

/// Where `ogel install` puts the package of this build. Builds between two releases differ only in their commit.
pub fn fetched_folder() -> PathBuf {
    let named = |name: &str| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let all = named("XDG_DATA_HOME").or_else(|| match nix::unistd::geteuid().is_root() {
        true => Some("/usr/local/lib".into()), // PostgreSQL's own user must get there
        false => named("HOME").map(|home| home.join(".local/share")),
    });
    let Release { version, commit } = Release::current();
    all.unwrap_or_default()
        .join("ogelbase")
        .join(commit.map_or(version.clone(), |commit| format!("{version}-{commit}")))
}

/// Paths of everything that a cluster runs.
#[derive(Debug, Clone)]
pub struct Install {
    bin: PathBuf,
    /// Never empty.
    versions: BTreeMap<PgMajor, Postgres>,
}

/// One major version of the patched PostgreSQL.
#[derive(Debug, Clone)]
pub struct Postgres {
    pub major: PgMajor,
    /// `bin/postgres` is below it.
    pub prefix: PathBuf,
    /// Template of new timelines.
    pub template: PathBuf,
    /// Folder of the extension's shared library.
    pub ext_dir: PathBuf,
}

impl Postgres {
    fn read(manifest: &Path, bin: &Path) -> anyhow::Result<Postgres> {
        let text = std::fs::read_to_string(manifest)
            .with_context(|| format!("could not read {}; hint: run `make build`", manifest.display()))?;
        let damaged = || format!("{} is corrupt; hint: delete it and run `make build`", manifest.display());
        let Manifest { pg_version, patched, template, ext } = serde_json::from_str(&text).with_context(damaged)?;
        let major = pg_version.map_or(Some(PgMajor::V17), |release| PgMajor::of_release(&release));
        let major = major.filter(|major| PgMajor::ALL.contains(major)).with_context(damaged)?;
        let folder = manifest.parent().unwrap_or(Path::new("/"));
        // A manifest that was written somewhere else takes the extension that was built with the programs.
        let own = ext.as_ref().map(|ext| folder.join(ext)).filter(|own| own.exists());
        let built = || ext.and_then(|ext| near(bin, &ext)).or_else(|| near(bin, format!("ext/{major}")));
        let ext_dir = own.or_else(built).or_else(|| near(bin, "ext")).unwrap_or_else(|| bin.join("ext"));
        Ok(Postgres { major, prefix: folder.join(patched), template: folder.join(template), ext_dir })
    }

    /// A file that a cluster needs and that is not there.
    fn missing(&self) -> Option<PathBuf> {
        [self.program("postgres"), self.template.clone(), self.ext_dir.join("ogel.so")]
            .into_iter()
            .find(|path| !path.exists())
    }

    /// One of its programs.
    pub fn program(&self, name: &str) -> PathBuf {
        self.prefix.join("bin").join(name)
    }

    fn share_extension(&mut self, folder: &Path) -> anyhow::Result<()> {
        let library = self.ext_dir.join("ogel.so");
        if !nix::unistd::geteuid().is_root() || reachable_by_others(&library).is_ok() {
            return Ok(());
        }
        let own = folder.join(self.major.to_string());
        let copy = || -> std::io::Result<()> {
            std::fs::create_dir_all(&own)?;
            std::fs::set_permissions(folder, Permissions::from_mode(0o755))?;
            std::fs::set_permissions(&own, Permissions::from_mode(0o755))?;
            let new = own.join("ogel.so.new");
            std::fs::copy(&library, &new)?;
            std::fs::set_permissions(&new, Permissions::from_mode(0o644))?;
            // A Postgres that still runs keeps the file that it has opened.
            std::fs::rename(&new, own.join("ogel.so"))
        };
        copy().with_context(|| format!("could not copy {} to {}", library.display(), own.display()))?;
        self.ext_dir = own;
        Ok(())
    }
}

/// A file or folder beside the programs, or beside their folder.
fn near(bin: &Path, name: impl AsRef<Path>) -> Option<PathBuf> {
    [Some(bin), bin.parent()].into_iter().flatten().map(|folder| folder.join(&name)).find(|path| path.exists())
}

/// The versions that are installed with the programs in `bin`. `OGEL_PG_MANIFEST` and `OGEL_EXT_DIR` count for one
/// version: the one that this manifest names, else the one that `pg-install.json` does.
fn find_versions(
    bin: &Path,
    named: Option<PathBuf>,
    ext_dir: Option<PathBuf>,
) -> anyhow::Result<BTreeMap<PgMajor, Postgres>> {
    let first = named.or_else(|| near(bin, MANIFEST)).with_context(|| {
        format!(
            "could not find PostgreSQL and the services for the ogel binary in {}; hint: download them with `ogel \
             install`, or run `make build` in a source checkout",
            bin.display()
        )
    })?;
    let mut first = Postgres::read(&first, bin)?;
    first.ext_dir = ext_dir.unwrap_or(first.ext_dir);
    if let Some(path) = first.missing() {
        bail!("{} is missing; hint: run `make build`", path.display());
    }
    let mut versions = BTreeMap::new();
    for major in PgMajor::ALL.into_iter().filter(|major| *major != first.major) {
        let Some(manifest) = near(bin, format!("pg-install-{major}.json")) else { continue };
        // A checkout may keep the manifest of a version that it builds no more. Whoever needs that one is told.
        let other = Some(Postgres::read(&manifest, bin)?).filter(|other| other.missing().is_none());
        versions.extend(other.map(|other| (other.major, other)));
    }
    versions.insert(first.major, first);
    Ok(versions)
}

impl Install {
    /// Finds the programs, and says what to do when one is missing.
    pub fn find() -> anyhow::Result<Install> {
        let exe = std::env::current_exe().context("could not determine the path of the ogel binary")?;
        let mut bin = exe.parent().context("could not determine the directory of the ogel binary")?.to_path_buf();
        let fetched = fetched_folder();
        if near(&bin, MANIFEST).is_none() && fetched.join(MANIFEST).exists() {
            bin = fetched.join("bin");
        }
        let path = |variable| std::env::var_os(variable).map(PathBuf::from);
        let versions = find_versions(&bin, path("OGEL_PG_MANIFEST"), path("OGEL_EXT_DIR"))?;
        let install = Install { bin, versions };
        for name in ["safekeeper", "pageserver", "compute", "control-plane", "proxy"] {
            install.program(name)?;
        }
        Ok(install)
    }

    /// The PostgreSQL that serves timelines of this version.
    pub fn postgres(&self, major: PgMajor) -> anyhow::Result<&Postgres> {
        self.versions.get(&major).with_context(|| {
            format!(
                "PostgreSQL {major} is not installed, only {}; hint: download all versions with `ogel install`, or \
                 run `make build` in a source checkout",
                PgMajor::listed(self.majors())
            )
        })
    }

    /// The versions that are installed, oldest first.
    pub fn majors(&self) -> impl Iterator<Item = PgMajor> {
        self.versions.keys().copied()
    }

    /// Oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Postgres> {
        self.versions.values()
    }

    /// The same, for whoever has other copies of them.
    pub fn all_mut(&mut self) -> impl Iterator<Item = &mut Postgres> {
        self.versions.values_mut()
    }

    /// Its `psql` serves older servers, too.
    pub fn newest(&self) -> &Postgres {
        self.versions.values().next_back().expect("one version is always found")
    }

    /// Root's home is closed to PostgreSQL's own user, so what lies there is copied to `folder`, which is not.
    pub fn share_extension(&mut self, folder: &Path) -> anyhow::Result<()> {
        self.all_mut().try_for_each(|postgres| postgres.share_extension(folder))
    }

    /// One of our programs.
    pub fn program(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.bin.join(name);
        if !path.exists() {
            bail!("{} is missing; hint: run `make build`", path.display());
        }
        Ok(path)
    }

    /// One of the newest PostgreSQL's programs, for a database that may be elsewhere: where nothing else of OgelBase is
    /// installed, the one on the PATH.
    pub fn client(name: &str) -> PathBuf {
        Install::find().map_or_else(|_| PathBuf::from(name), |install| install.newest().program(name))
    }
}

/// Whether another user than the owner can reach `path`: every folder above it lets others pass.
pub fn reachable_by_others(path: &Path) -> Result<(), PathBuf> {
    for folder in path.ancestors().skip(1) {
        match std::fs::metadata(folder) {
            Ok(metadata) if metadata.permissions().mode() & 0o001 == 0 => return Err(folder.to_path_buf()),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn write(path: PathBuf, text: &str) {
        fs::create_dir_all(path.parent().expect("a folder")).expect("made");
        fs::write(path, text).expect("written");
    }

    /// A PostgreSQL in the folder `name`, with its extension in `ext`.
    fn place(root: &Path, manifest: &str, (release, name): (&str, &str), ext: Option<&str>) {
        let text = serde_json::json!({ "pg_version": release, "patched": name, "template": "template", "ext": ext });
        write(root.join(manifest), &text.to_string());
        for file in [format!("{name}/bin/postgres"), "template".into(), format!("{}/ogel.so", ext.unwrap_or("ext"))] {
            write(root.join(file), "");
        }
    }

    fn found(root: &Path, named: Option<&str>) -> Vec<String> {
        let all = find_versions(&root.join("bin"), named.map(|name| root.join(name)), None).expect("found");
        let short = |path: &Path| path.strip_prefix(root).expect("below").display().to_string();
        all.values().map(|one| format!("{} {} {}", one.major, short(&one.prefix), short(&one.ext_dir))).collect()
    }

    #[test]
    fn a_package_of_an_earlier_release_has_17() {
        let root = tempfile::tempdir().expect("a folder");
        place(root.path(), MANIFEST, ("17.11", "pgsql"), None);
        assert_eq!(found(root.path(), None), ["17 pgsql ext"]);
    }

    #[test]
    fn a_named_manifest_replaces_its_own_version_only() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path();
        place(root, "pg-install-17.json", ("17.11", "old"), Some("ext/17"));
        place(root, "pg-install-18.json", ("18.6", "new"), Some("ext/18"));
        place(root, MANIFEST, ("18.6", "new"), Some("ext/18"));
        assert_eq!(found(root, None), ["17 old ext/17", "18 new ext/18"]);
        place(root, "own.json", ("17.12", "own"), None);
        assert_eq!(found(root, Some("own.json")), ["17 own ext/17", "18 new ext/18"]);
        fs::remove_dir_all(root.join("old")).expect("removed");
        assert_eq!(found(root, None), ["18 new ext/18"], "a version that is built no more stops nothing else");
    }
}
