//! Creates and unpacks bundles. `docs/formats.md` has the format.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use jiff::Timestamp;
use ogel_api::{extensions::Bundle, postgres::PgMajor};

use crate::{files, libraries};

/// The directory for PostgreSQL's `pkglibdir`.
pub const MODULES: &str = "lib";
/// The directory for PostgreSQL's `sharedir`.
pub const SHARE: &str = "share";
/// The directory of the libraries that the modules load.
pub const LIBRARIES: &str = "libraries";
const LEVEL: i32 = 3;

/// This machine's distribution and architecture, such as `debian-12-x86_64`.
pub fn platform() -> String {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default().replace('"', "");
    let version = files::parameter(&release, "VERSION_ID").or(files::parameter(&release, "VERSION_CODENAME"));
    let name = files::parameter(&release, "ID").unwrap_or("linux");
    format!("{name}-{}-{}", version.unwrap_or("rolling"), std::env::consts::ARCH)
}

/// What a bundle is made from.
pub struct Contents<'a> {
    /// The name in `ogel extension list`.
    pub name: &'a str,
    /// The file name of the package or the source archive.
    pub source: &'a str,
    /// The version of PostgreSQL, and an installation of it.
    pub postgres: (PgMajor, &'a Path),
    /// A directory with [`MODULES`] and [`SHARE`].
    pub stage: &'a Path,
    /// The unpacked packages that the extension depends on, if any.
    pub dependencies: Option<&'a Path>,
}

impl Contents<'_> {
    /// Adds the libraries to the stage, and returns the bundle.
    pub fn pack(&self) -> anyhow::Result<Vec<u8>> {
        let Self { stage, postgres: (pg_version, prefix), .. } = *self;
        let (modules, provides) = (modules(stage)?, files::provided(stage, &files::list(stage)?));
        ensure!(
            !modules.is_empty() || !provides.is_empty(),
            "{} contains no extension for PostgreSQL {pg_version}",
            self.source
        );
        libraries::collect(prefix, &modules, &self.search_path()?, &stage.join(LIBRARIES))?;
        self.add_projections()?;
        let (name, source) = (self.name.to_owned(), self.source.to_owned());
        let modules = modules.iter().filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect();
        let (platform, superseded_modules, created_at) = (platform(), Vec::new(), Timestamp::now());
        let mut archive =
            writer(&Bundle { name, modules, superseded_modules, pg_version, platform, source, provides, created_at })?;
        archive.follow_symlinks(false);
        files::list(stage)?.iter().try_for_each(|file| archive.append_path_with_name(stage.join(file), file))?;
        Ok(archive.into_inner()?.finish()?)
    }

    /// Includes subdirectories, because packages link some libraries only when they are installed.
    fn search_path(&self) -> io::Result<Vec<PathBuf>> {
        let Some(root) = self.dependencies else { return Ok(Vec::new()) };
        let is_library = |name: &str| name.starts_with("lib") && name.contains(".so") && !name.starts_with("libpq.");
        let all = files::list(root)?;
        let libraries =
            all.iter().filter(|file| file.file_name().and_then(|name| name.to_str()).is_some_and(is_library));
        let mut directories: Vec<_> = libraries.filter_map(|file| Some(root.join(file.parent()?))).collect();
        directories.sort();
        directories.dedup();
        Ok(directories)
    }

    /// PROJ, which PostGIS uses, reads a database of coordinate systems.
    fn add_projections(&self) -> io::Result<()> {
        let into = self.stage.join(LIBRARIES);
        let has_proj = files::list(&into)?.iter().any(|name| name.to_string_lossy().starts_with("libproj.so"));
        let mut places = self.dependencies.into_iter().chain([Path::new("/")]).map(|root| root.join("usr/share/proj"));
        let Some(data) = places.find(|data| has_proj && data.join("proj.db").exists()) else { return Ok(()) };
        files::list(&data)?
            .iter()
            .try_for_each(|file| files::copy(&data, &data.join(file), &into.join("proj").join(file)))
    }
}

/// Begins the file of a bundle.
pub(crate) fn writer(bundle: &Bundle) -> io::Result<tar::Builder<zstd::Encoder<'static, Vec<u8>>>> {
    let mut compressor = zstd::Encoder::new(bundle.header(), LEVEL)?;
    compressor.include_checksum(true)?;
    Ok(tar::Builder::new(compressor))
}

/// The shared libraries in [`MODULES`].
pub(crate) fn modules(stage: &Path) -> io::Result<Vec<PathBuf>> {
    let is_module =
        |file: &&PathBuf| file.parent() == Some(Path::new(MODULES)) && file.extension().is_some_and(|end| end == "so");
    Ok(files::list(stage)?
        .iter()
        .filter(is_module)
        .map(|file| stage.join(file))
        .filter(|path| !path.is_symlink())
        .collect())
}

/// Unpacks a bundle into an empty directory, and verifies its checksum.
pub(crate) fn unpack(content: &[u8], stage: &Path) -> anyhow::Result<()> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(content)?);
    archive
        .unpack(stage)
        .and_then(|()| io::copy(&mut archive.into_inner(), &mut io::sink()))
        .context("could not unpack the bundle")?;
    for file in files::list(stage)? {
        let mut paths = file.ancestors().map(|part| stage.join(part)).filter(|path| !path.is_symlink());
        paths.try_for_each(|path| {
            fs::set_permissions(&path, Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 }))
        })?;
    }
    Ok(())
}
