//! The folder of a cluster while `ogel up` prepares it: one `ogel up` at a time, and a refused one leaves no trace.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail};
use ogel_api::endpoint_cache::{self, EndpointCache};

use crate::{
    cluster::{recovery, variables},
    layout::Layout,
};

/// What a folder may hold before a cluster is made in it: what belongs to disks and to git, and what an `up` that was refused has left.
const HARMLESS: [&str; 5] = ["lost+found", ".gitignore", ".gitkeep", "daemon.lock", "ogel.json.new"];

/// Held until the cluster's daemon listens. The folders that were made for it go again, unless it is kept.
pub struct Claim {
    /// Locked; the kernel lets go when it is closed.
    _folder: File,
    made: Vec<PathBuf>,
}

impl Claim {
    /// Makes the folder if it is missing, and waits for others who prepare it.
    pub async fn take(layout: &Layout) -> anyhow::Result<Claim> {
        let root = layout.root();
        loop {
            let made = make(root).with_context(|| format!("could not create {}", root.display()))?;
            let folder = match File::open(root) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                folder => folder.with_context(|| format!("could not open {}", root.display()))?,
            };
            while folder.try_lock().is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            // Whoever had it before may have removed it: then the lock is on a folder that nobody finds any more.
            let (locked, found) = (folder.metadata()?, fs::metadata(root));
            if found.is_ok_and(|found| (found.dev(), found.ino()) == (locked.dev(), locked.ino())) {
                return Ok(Claim { _folder: folder, made });
            }
        }
    }

    /// The folder is a cluster's now.
    pub fn keep(mut self) {
        self.made.clear();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        for folder in self.made.iter().rev() {
            let _not_if_it_is_in_use = fs::remove_dir(folder);
        }
    }
}

/// Makes a folder with those above it. Returns what was made, from the top.
fn make(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let missing = folder.ancestors().take_while(|folder| !folder.exists()).map(Path::to_owned);
    let missing: Vec<_> = missing.collect::<Vec<_>>().into_iter().rev().collect();
    fs::create_dir_all(folder)?;
    if nix::unistd::geteuid().is_root() {
        // PostgreSQL's own user has to pass, whatever the umask says.
        for folder in &missing {
            let mode = fs::metadata(folder)?.permissions().mode();
            fs::set_permissions(folder, Permissions::from_mode(mode | 0o011))?;
        }
    }
    Ok(missing)
}

/// Refuses a folder that holds somebody's files but no cluster, as initdb does: they would lie among the cluster's.
pub fn refuse_strangers(layout: &Layout) -> anyhow::Result<()> {
    refuse_strangers_but(layout, &[])
}

/// The same, where these may be there.
pub fn refuse_strangers_but(layout: &Layout, expected: &[PathBuf]) -> anyhow::Result<()> {
    let root = layout.root();
    let mut strangers = Vec::new();
    for entry in fs::read_dir(root).with_context(|| format!("could not read {}", root.display()))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_empty = || fs::read_dir(root.join(&name)).is_ok_and(|mut entries| entries.next().is_none());
        // An interrupted first start writes it before `ogel.json`.
        let is_own_cache = || {
            name == endpoint_cache::FILE && EndpointCache::read(root).is_some()
                || name == format!(".{}.partial", endpoint_cache::FILE)
        };
        let is_harmless = HARMLESS.contains(&name.as_str())
            || [variables::SERVICE_FILE, variables::SAVED_FILE].contains(&name.as_str())
            || is_own_cache()
            || recovery::is_own_file(&name)
            || name == "logs" && is_empty();
        if !is_harmless && !expected.contains(&root.join(&name)) {
            strangers.push(name);
        }
    }
    strangers.sort();
    let Some(first) = strangers.first() else { return Ok(()) };
    bail!(
        "cannot create a cluster in {}: the directory is not empty (it contains {first:?}); hint: specify a new \
         directory, such as `ogel --dir {} up`",
        root.display(),
        ogel_util::quote::argument(&root.join(".ogel").to_string_lossy())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dropped_claim_leaves_what_was_there() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layout = Layout::new(&folder.path().join("a/b")).expect("layout");
        drop(Claim::take(&layout).await.expect("claim"));
        assert!(!folder.path().join("a").exists() && folder.path().exists());
        Claim::take(&layout).await.expect("claim").keep();
        drop(Claim::take(&layout).await.expect("claim"));
        assert!(layout.root().exists());
    }

    #[tokio::test]
    async fn the_second_waits_for_the_first() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layout = Layout::new(&folder.path().join("a")).expect("layout");
        let first = Claim::take(&layout).await.expect("claim");
        let second = Claim::take(&layout);
        tokio::pin!(second);
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut second).await.is_err());
        drop(first);
        let second = second.await.expect("claim");
        assert!(layout.root().exists(), "it is not the folder that the first one removed");
        drop(second);
    }

    #[test]
    fn folders_with_files_are_refused() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layout = Layout::new(folder.path()).expect("layout");
        fs::create_dir(layout.logs()).expect("folder");
        fs::write(folder.path().join(".gitignore"), "*").expect("file");
        refuse_strangers(&layout).expect("nothing of anybody's");
        fs::write(folder.path().join("main.rs"), "").expect("file");
        let error = refuse_strangers(&layout).expect_err("somebody's file").to_string();
        assert!(error.contains("main.rs") && error.contains("--dir"), "{error}");
    }
}
