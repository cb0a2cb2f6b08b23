//! Applies this release's [`recipes`] to extensions that were bundled or installed by an earlier one.
//!
//! An extension that lacks security fixes is no longer trusted, so owners cannot create it. Its libraries stay, so the
//! databases that have it keep working.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use ogel_api::extensions::OutdatedExtension;

use crate::{
    bundle, files,
    recipes::{RECIPES, Recipe, WITHDRAWN},
    server::Server,
};

/// The directory of an installation's control files, relative to its prefix.
pub fn control_directory(prefix: &Path) -> PathBuf {
    Server::own_directory(prefix, bundle::SHARE).join("extension")
}

/// The installed version of one of a recipe's extensions, if it lacks fixes.
fn outdated_version(directory: &Path, recipe: &Recipe, extension: &str) -> Option<String> {
    let control = files::read_text(&directory.join(format!("{extension}.control"))).ok()?;
    Some(files::parameter(&control, "default_version").unwrap_or("-").to_owned())
        .filter(|version| recipe.lacks_fixes(version))
}

/// The extensions of a server that lack security fixes.
pub fn outdated(server: &Server) -> Vec<OutdatedExtension> {
    let directory = server.link().join(control_directory(&server.link()));
    let check = |recipe: &Recipe| {
        let version = recipe.extensions.iter().find_map(|name| outdated_version(&directory, recipe, name))?;
        let (name, min_version) = (recipe.name.to_owned(), recipe.min_version_text());
        Some(OutdatedExtension { name, pg_version: server.major, version, min_version })
    };
    RECIPES.iter().filter_map(check).collect()
}

/// The control files that trust an extension which is not reviewed. A version can have its own control file.
fn wrongly_trusted(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let all = RECIPES.iter().flat_map(|recipe| recipe.extensions.iter().map(move |name| (recipe, *name)));
    let outdated = all.filter(|(recipe, name)| outdated_version(directory, recipe, name).is_some());
    let names: Vec<_> = outdated.map(|(_, name)| name).chain(WITHDRAWN).collect();
    let mut found = Vec::new();
    for file in if directory.is_dir() { files::list(directory)? } else { Vec::new() } {
        let name = file.to_str().and_then(|name| name.strip_suffix(".control")?.split("--").next());
        let path = directory.join(&file);
        if name.is_some_and(|name| names.contains(&name))
            && path.exists()
            && files::is_trusted(&files::read_text(&path)?)
        {
            found.push(path);
        }
    }
    Ok(found)
}

/// Revokes the trust in a directory of control files. A link is replaced, because its target can be shared.
pub fn revoke_trust(directory: &Path) -> io::Result<()> {
    for control in wrongly_trusted(directory)? {
        let new = control.with_extension("new");
        fs::write(&new, [&fs::read(&control)?[..], b"\ntrusted = false\n"].concat())?;
        fs::set_permissions(&new, Permissions::from_mode(0o644))?;
        fs::File::open(&new)?.sync_all()?;
        fs::rename(new, control)?;
    }
    Ok(())
}

/// Revokes the trust in a server's private copy, which is created if the installation itself is affected.
pub fn enforce(server: &Server) -> anyhow::Result<()> {
    let directory = server.link().join(control_directory(&server.link()));
    if wrongly_trusted(&directory)?.is_empty() {
        return Ok(());
    }
    server.switch_to_copy()?;
    revoke_trust(&directory).with_context(|| format!("could not update the control files in {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use ogel_api::postgres::PgMajor;

    use super::*;

    #[test]
    fn only_unreviewed_versions_lose_their_trust_and_only_in_the_copy() {
        let root = tempfile::tempdir().unwrap();
        let (base, server) = (root.path().join("base"), Server::new(root.path(), PgMajor::V18));
        let controls = [
            ("vector", "0.8.6", false),
            ("vector--0.8.6", "0.8.6", false),
            ("postgis", "3.7.0", true),
            ("postgis_raster", "3.7.0beta1", false),
            ("address_standardizer", "3.7.0", false),
            ("pg_partman", "5.10.0", true),
            ("hypopg", "0.1", true),
        ];
        let control = |prefix: &Path, name: &str| prefix.join(format!("share/extension/{name}.control"));
        ["bin", "share/extension"].iter().for_each(|name| files::create_directory(&base.join(name)).unwrap());
        fs::write(base.join("bin/postgres"), "").unwrap();
        for (name, version, _) in controls {
            fs::write(control(&base, name), format!("default_version = '{version}'\ntrusted = on")).unwrap();
        }
        server.point(&base).unwrap();
        enforce(&server).unwrap();
        for (name, _, is_reviewed) in controls {
            let is_trusted = |prefix: &Path| files::is_trusted(&files::read_text(&control(prefix, name)).unwrap());
            assert_eq!((is_trusted(&server.link()), is_trusted(&base)), (is_reviewed, true), "{name}");
        }
        let found: Vec<_> = outdated(&server).into_iter().map(|one| format!("{} {}", one.name, one.version)).collect();
        assert_eq!(found, ["pgvector 0.8.6", "postgis 3.7.0beta1"]);
    }
}
