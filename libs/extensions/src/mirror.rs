//! A PostgreSQL of the cluster's own, to which extensions are added: the installed one may be another user's, and serves others too.
//!
//! PostgreSQL's programs find their folders by where they lie. So `postgres` and `pg_config` are copied, and all other files are links.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

/// These programs find the installation by their own, resolved path.
const COPIED: [&str; 3] = ["postgres", "pg_config", "pg_ctl"];
/// Tests, which only a build for developers has.
const LEFT_OUT: &str = "suites";
/// Written last: a folder with this file is complete.
const STAMP: &str = "made-from.json";

/// What the copy was made from.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    prefix: String,
    bytes: u64,
    changed_s: i64,
}

impl Stamp {
    fn of(base: &Path) -> io::Result<Stamp> {
        let server = fs::metadata(base.join("bin/postgres"))?;
        Ok(Stamp { prefix: base.display().to_string(), bytes: server.len(), changed_s: server.mtime() })
    }
}

fn stamp(server: &Path) -> Option<Stamp> {
    serde_json::from_slice(&fs::read(server.join(STAMP)).ok()?).ok()
}

/// The installation that a copy was made from; none if this is not a copy.
pub fn base_of(server: &Path) -> Option<PathBuf> {
    Some(stamp(server)?.prefix.into())
}

/// Whether there is a complete copy of the PostgreSQL that is installed now.
pub fn is_current(server: &Path, base: &Path) -> bool {
    let made_from = stamp(server);
    made_from.is_some()
        && made_from == Stamp::of(base).ok()
        && !COPIED.iter().any(|name| server.join("bin").join(name).is_symlink())
}

/// Makes the copy anew, without any extension. Nothing may run from the old one.
pub fn make(server: &Path, base: &Path) -> io::Result<()> {
    if server.exists() {
        fs::remove_dir_all(server)?;
    }
    mirror(base, server)?;
    fs::write(server.join(STAMP), serde_json::to_vec(&Stamp::of(base)?)?)
}

fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    crate::files::create_directory(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, name) = (entry.path(), entry.file_name());
        let target = to.join(&name);
        if entry.file_type()?.is_dir() {
            if name != LEFT_OUT {
                mirror(&source, &target)?;
            }
        } else if COPIED.iter().any(|copied| name == *copied) {
            // A link of this kind takes no room, where it can be had.
            fs::hard_link(&source, &target).or_else(|_| fs::copy(&source, &target).map(drop))?;
        } else {
            symlink(&source, &target)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_replaced_server_is_not_current() {
        let folder = tempfile::tempdir().expect("a folder");
        let (base, server) = (folder.path().join("base"), folder.path().join("own"));
        for file in ["bin/postgres", "bin/psql", "share/extension/plpgsql.control", "suites/regress/x"] {
            let path = base.join(file);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(path, file).expect("written");
        }
        assert!(!is_current(&server, &base));
        make(&server, &base).expect("made");
        assert!(is_current(&server, &base));
        assert!(!server.join("bin/postgres").is_symlink() && server.join("bin/psql").is_symlink());
        assert_eq!(fs::read_to_string(server.join("share/extension/plpgsql.control")).expect("there").len(), 31);
        assert!(!server.join("suites").exists());
        fs::remove_file(base.join("bin/postgres")).expect("gone");
        fs::write(base.join("bin/postgres"), "another").expect("written");
        assert!(!is_current(&server, &base));
    }
}
