//! The folder that is written: taken only when it is empty, a database only when it is whole, else put back as it was.

use std::{
    fs::{self, DirBuilder, File, Metadata, Permissions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
    path::{Component, Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};
use compute::postgres::run_user::RunUser;
use ogel_service::privacy::{self, Others};

use super::{inventory, settings};

/// There from the first moment to the last: a second export stays out, and whoever finds the folder after a kill knows what it is.
const UNFINISHED: &str = "this_export_is_unfinished";

/// The folder, while this process writes it.
#[derive(Clone)]
pub struct Folder {
    path: PathBuf,
    owner: RunUser,
    /// Of the empty folder that was there.
    found: Option<Metadata>,
}

impl Folder {
    /// Makes the folder, or takes an empty one. Until [`Folder::finish`] nobody else can enter it, not even `owner`: root must not write where
    /// another user can put links.
    pub fn take(path: &Path, owner: RunUser) -> anyhow::Result<Self> {
        let shown = path.display();
        let unusable = |error| anyhow!("could not use {shown} as the export directory: {error}");
        let found = if make(path).map_err(unusable)? {
            None
        } else if fs::read_dir(path).map_err(unusable)?.next().is_none() {
            Some(fs::metadata(path)?)
        } else if path.join(UNFINISHED).exists() {
            bail!(
                "{shown} contains an export that is in progress or was interrupted; hint: if no export is running, \
                 delete the directory"
            )
        } else {
            bail!("directory {shown} is not empty; hint: specify a new directory")
        };
        let claim = || {
            fs::set_permissions(path, Permissions::from_mode(0o700))?;
            if owner != RunUser::Same {
                chown(path, Some(0), None)?;
            }
            RunUser::Same.create_file(&path.join(UNFINISHED))
        };
        claim().with_context(|| format!("could not write {shown}"))?;
        Ok(Self { path: path.to_owned(), owner, found })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes all that is in it durable, and its owner's. Blocks.
    pub fn flush(&self) -> anyhow::Result<()> {
        flush_below(&self.path, self.owner).with_context(|| format!("could not fsync {}", self.path.display()))
    }

    /// Writes the file that makes it a database, and hands it over. Blocks.
    pub fn finish(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let path = self.path.join(name);
        let finish = || {
            let mut file = self.owner.create_file(&path)?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::remove_file(self.path.join(UNFINISHED))?;
            self.owner.own(&self.path)?;
            let folders = [path.parent(), Some(&self.path), self.path.parent().filter(|_| self.found.is_none())];
            folders.into_iter().flatten().try_for_each(|folder| File::open(folder)?.sync_all())
        };
        finish().with_context(|| format!("could not write {}", path.display()))
    }

    /// Removes all that was written. What somebody has put beside it meanwhile stays, and so does the folder then. Blocks.
    pub fn abandon(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if !entry.file_name().to_str().is_some_and(is_of_an_export) {
                continue;
            }
            if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
        }
        let Some(found) = &self.found else { return fs::remove_dir(&self.path) };
        if self.owner != RunUser::Same {
            chown(&self.path, Some(found.uid()), Some(found.gid()))?;
        }
        fs::set_permissions(&self.path, found.permissions())
    }
}

/// Whether an export writes something of this name into its folder.
fn is_of_an_export(name: &str) -> bool {
    const NAMES: &str = "base global PG_VERSION pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial pg_snapshots pg_stat \
        pg_stat_tmp pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact pg_hba.conf pg_ident.conf postgresql.conf postgresql.auto.conf standby.signal";
    NAMES
        .split(' ')
        .chain([UNFINISHED, inventory::NAME, settings::PASSWORD_FILE, settings::CRASH_CHECK_FILE])
        .any(|ours| ours == name)
}

/// Whether this call has made the folder. Only the system's word counts, since a failure removes such a folder:
/// `missing/../data` is not found by a look, and is somebody's `data` once `missing` is made.
fn make(path: &Path) -> io::Result<bool> {
    let mut missing = path.ancestors().take_while(|folder| !folder.exists());
    if missing.any(|folder| folder.components().next_back() == Some(Component::ParentDir)) {
        return Err(io::Error::other("the path contains \"..\" after a directory that does not exist"));
    }
    if let Some(above) = path.parent().filter(|above| !above.exists()) {
        privacy::create_folder(above, Others::MayPass)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        made => made.map(|()| true),
    }
}

fn flush_below(folder: &Path, owner: RunUser) -> io::Result<()> {
    let entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
    // All owners first: a change between two flushes would cost the file system's journal a commit for each file.
    entries.iter().try_for_each(|entry| owner.own(&entry.path()))?;
    for entry in entries {
        if entry.file_type()?.is_dir() {
            flush_below(&entry.path(), owner)?
        } else {
            File::open(entry.path())?.sync_all()?
        }
    }
    File::open(folder)?.sync_all()
}
