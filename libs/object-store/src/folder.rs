//! What a store in a local folder needs beside `object_store`'s own code: it may have been left in the middle of a write by a process that was
//! killed.

mod unfinished;

use std::{
    fs,
    io::{self, Write},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use ogel_service::{
    durable_file,
    large_file::{MAX_WAITING_FILES, Removal, WriteBehind},
};

pub(crate) use unfinished::Unfinished;

/// Unfinished files that nobody has written to for so long have no writer any more.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);
/// A piece of a copy stays in the processor's cache between read and write.
const COPY_BYTES: u64 = 256 << 10;

/// The folder of a local store.
#[derive(Debug, Clone)]
pub(crate) struct Folder(PathBuf);

impl Folder {
    pub(crate) fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Which folder is there now. Another one may come to its place: below the mount point of a volume that is gone, for example.
    pub(crate) fn identity(&self) -> Option<(u64, u64)> {
        fs::metadata(&self.0).ok().map(|folder| (folder.dev(), folder.ino()))
    }

    /// Bytes of an object, by one visit to another thread. `None` for any failure: the library's way names that.
    pub(crate) async fn read(&self, key: &str, range: Range<u64>) -> Option<Bytes> {
        let path = self.0.join(key);
        let read = move || {
            let file = fs::File::open(path).ok()?;
            let is_within = range.end <= file.metadata().ok()?.len();
            let mut bytes = is_within.then(|| vec![0; (range.end - range.start) as usize])?;
            file.read_exact_at(&mut bytes, range.start).ok()?;
            Some(bytes.into())
        };
        ogel_service::task::spawn_blocking(read).await.ok()?
    }

    /// Creates an object of a file, durably. The library needs all of the file in new memory first, which costs as much as
    /// the copy. `false` leaves it to the library: the name is taken, or no file can be made there yet.
    pub(crate) async fn copy_new(&self, key: &str, file: Arc<fs::File>, size_bytes: u64) -> io::Result<bool> {
        let Ok(number) = getrandom::u64() else { return Ok(false) };
        let (object, unfinished) = (self.0.join(key), self.0.join(format!("{key}#{number}")));
        let caller = Arc::new(());
        let waiting_caller = Arc::downgrade(&caller);
        let create = move || {
            let Some(Ok(out)) = (!object.exists()).then(|| fs::File::create_new(&unfinished)) else { return Ok(false) };
            let copied = copy_durably(&file, size_bytes, out, || waiting_caller.strong_count() == 0);
            // Some mounts take a file's content only when it is closed.
            let copied = copied.and_then(|()| check_length(&unfinished, size_bytes));
            // Unlike a rename, a link is refused where another writer was quicker.
            let linked = copied.and_then(|()| fs::hard_link(&unfinished, &object));
            let _else_it_is_abandoned = fs::remove_file(&unfinished);
            match linked {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
                linked => linked.and_then(|()| durable_file::sync_parent(&object)).map(|()| true),
            }
        };
        ogel_service::task::spawn_blocking(create).await?
    }

    /// Begins an object that is written in parallel parts.
    pub(crate) async fn begin(&self, key: &str) -> io::Result<Arc<Unfinished>> {
        let object = self.0.join(key);
        ogel_service::task::spawn_blocking(move || Unfinished::create(object).map(Arc::new)).await?
    }

    /// Call this before the objects are deleted, and drop the result afterwards.
    pub(crate) async fn prepare_removals(&self, keys: impl Iterator<Item = &str>) -> Vec<Removal> {
        let paths: Vec<PathBuf> = keys.map(|key| self.0.join(key)).collect();
        let prepare = move || paths.iter().filter_map(|path| Removal::prepare(path)).take(MAX_WAITING_FILES).collect();
        ogel_service::task::spawn_blocking(prepare).await.unwrap_or_default()
    }

    /// Makes the names that lead to an object durable. Its content is, before it gets its name. Blocks.
    pub(crate) fn sync_names(&self, key: &str) -> io::Result<()> {
        let object = self.0.join(key);
        let mut folders = object.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.0));
        folders.try_for_each(durable_file::sync_folder)
    }

    /// Removes files that writers have left unfinished, `NAME#NUMBER`: no listing shows them. Returns how many there were. Blocks.
    pub(crate) fn remove_abandoned(&self, now: SystemTime) -> io::Result<usize> {
        let (mut removed, mut folders) = (0, vec![self.0.clone()]);
        while let Some(folder) = folders.pop() {
            for entry in ignore_unusable(fs::read_dir(&folder))?.into_iter().flatten() {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    folders.push(entry.path());
                } else if entry.file_name().to_str().is_some_and(is_unfinished)
                    // Its writer may have finished it meanwhile.
                    && entry.metadata().and_then(|file| file.modified()).is_ok_and(|at| at + ABANDONED_AFTER < now)
                {
                    removed += usize::from(ignore_unusable(fs::remove_file(entry.path()))?.is_some());
                }
            }
        }
        Ok(removed)
    }
}

/// Another process may have removed the file, and a volume has directories such as `lost+found`.
fn ignore_unusable<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => Ok(None),
        result => result.map(Some),
    }
}

/// Fails if it is canceled: the caller may already have deleted the object that it no longer wants.
fn copy_durably(from: &fs::File, size_bytes: u64, to: fs::File, is_canceled: impl Fn() -> bool) -> io::Result<()> {
    let check = || if is_canceled() { Err(io::Error::other("the copy was canceled")) } else { Ok(()) };
    let (mut to, mut buffer) = (WriteBehind::new(to), vec![0; COPY_BYTES.min(size_bytes) as usize]);
    for start in (0..size_bytes).step_by(COPY_BYTES as usize) {
        check()?;
        let piece = &mut buffer[..COPY_BYTES.min(size_bytes - start) as usize];
        from.read_exact_at(piece, start)?;
        to.write_all(piece)?;
    }
    // Readers use the original, which a cached copy would displace from the kernel's page cache.
    durable_file::sync_and_read_anew(&to.into_file())?;
    check()
}

/// The standard library does not tell when closing a file fails.
fn check_length(file: &Path, size_bytes: u64) -> io::Result<()> {
    let found = fs::metadata(file)?.len();
    if found == size_bytes {
        Ok(())
    } else {
        Err(io::Error::other(format!("copied only {found} of {size_bytes} bytes")))
    }
}

fn is_unfinished(name: &str) -> bool {
    let number = name.rsplit_once('#').map(|(_, number)| number);
    number.is_some_and(|number| !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_copy_is_there_whole_or_leaves_nothing() {
        let (temp, file) = (tempfile::tempdir().unwrap(), Arc::new(tempfile::tempfile().unwrap()));
        file.write_all_at(b"content", 0).unwrap();
        let folder = Folder::new(temp.path());
        assert!(folder.copy_new("cut", file.clone(), 8).await.is_err());
        let writers = futures::future::try_join_all([7; 8].map(|size| folder.copy_new("whole", file.clone(), size)));
        assert_eq!(writers.await.unwrap().into_iter().filter(|has_won| *has_won).count(), 1);
        assert!(!folder.copy_new("whole", file, 3).await.unwrap());
        let all = fs::read_dir(temp.path()).unwrap().map(|entry| fs::read(entry.unwrap().path()).unwrap());
        assert_eq!(all.collect::<Vec<_>>(), [b"content"]);
    }

    #[test]
    fn a_canceled_copy_creates_no_object() {
        let (temp, file) = (tempfile::tempdir().unwrap(), Arc::new(tempfile::tempfile().unwrap()));
        file.write_all_at(b"content", 0).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let _occupies_the_thread = ogel_service::task::spawn_blocking(move || released.recv());
            assert!(Folder::new(temp.path()).copy_new("late", file, 7).now_or_never().is_none());
            drop(release);
            ogel_service::task::spawn_blocking(|| ()).await.unwrap();
        });
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);
    }

    #[test]
    fn only_abandoned_files_are_removed() {
        let temp = tempfile::tempdir().unwrap();
        let below = temp.path().join("tenants/layers");
        fs::create_dir_all(&below).unwrap();
        for name in ["a.layer", "a.layer#1", "b#x", "c#"] {
            fs::write(below.join(name), name).unwrap();
        }
        let folder = Folder::new(temp.path());
        assert_eq!(folder.remove_abandoned(SystemTime::now()).unwrap(), 0, "somebody may be writing it");
        assert_eq!(folder.remove_abandoned(SystemTime::now() + 2 * ABANDONED_AFTER).unwrap(), 1);
        assert!(!below.join("a.layer#1").exists() && below.join("b#x").exists());
        folder.sync_names("tenants/layers/a.layer").unwrap();
    }
}
