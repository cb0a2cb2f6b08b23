//! The logs of earlier runs of each compute, in `server-logs/ID/NUMBER.TENANT`.
//!
//! A stop only renames files. [`Archive::prune`] later joins the small ones, and applies the limits.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, BufRead, BufReader, ErrorKind, Seek, SeekFrom},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ogel_ids::TenantId;
use ogel_service::privacy::{self, Others};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{budget, search::LogFile};

/// The files in a compute's directory, oldest first.
const LIVE_FILES: [&str; 2] = ["postgres.log.1", "postgres.log"];
const DAY_S: u64 = 24 * 3600;
const MAX_AGE: Duration = Duration::from_secs(14 * DAY_S);
/// Files of one day are joined up to this size.
const JOINED_BYTES: u64 = 1 << 20;
const TEMPORARY: &str = "temporary";

pub struct Archive {
    root: PathBuf,
    project_bytes: u64,
    /// Held while files are opened, rewritten or deleted. A stop does not wait for it.
    lock: Mutex<()>,
    pub has_grown: Notify,
}

struct Part {
    path: PathBuf,
    number: u64,
    /// Empty if the host was killed, and has found the file at its next start.
    tenant: String,
    bytes: u64,
    modified: SystemTime,
}

impl Part {
    fn of(entry: &fs::DirEntry) -> Option<Self> {
        let (name, metadata) = (entry.file_name(), entry.metadata().ok()?);
        let (number, tenant) = name.to_str()?.split_once('.')?;
        let (number, modified) = (number.parse().ok()?, metadata.modified().ok()?);
        Some(Self { path: entry.path(), number, tenant: tenant.to_owned(), bytes: metadata.len(), modified })
    }

    fn day(&self) -> u64 {
        self.modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / DAY_S
    }

    fn append(&mut self, next: &Self) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.path)?;
        if let Err(error) = io::copy(&mut File::open(&next.path)?, &mut file) {
            // The next attempt must not repeat entries.
            return file.set_len(self.bytes).and(Err(error));
        }
        file.set_modified(next.modified)?;
        (self.bytes, self.modified) = (self.bytes + next.bytes, next.modified);
        fs::remove_file(&next.path)
    }

    /// Keeps the complete lines within the last `bytes`. The rest of a line could not be redacted.
    fn truncate(&self, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return fs::remove_file(&self.path);
        }
        if bytes >= self.bytes {
            return Ok(());
        }
        let (mut old, temporary) = (BufReader::new(File::open(&self.path)?), self.path.with_file_name(TEMPORARY));
        old.seek(SeekFrom::Start(self.bytes - bytes - 1))?;
        old.skip_until(b'\n')?;
        let mut new = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        if let Err(error) = io::copy(&mut old, &mut new) {
            return fs::remove_file(&temporary).and(Err(error));
        }
        new.set_modified(self.modified)?;
        fs::rename(&temporary, &self.path)
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Oldest first.
fn parts(directory: &Path) -> io::Result<Vec<Part>> {
    let entries = unless_missing(fs::read_dir(directory))?.into_iter().flatten().flatten();
    let mut parts: Vec<Part> = entries.filter_map(|entry| Part::of(&entry)).collect();
    parts.sort_by_key(|part| part.number);
    Ok(parts)
}

impl Archive {
    pub fn new(data_dir: &Path, project_bytes: u64) -> io::Result<Self> {
        let root = data_dir.join("server-logs");
        privacy::create_folder(&root, Others::StayOut)?;
        Ok(Self { root, project_bytes, lock: Mutex::default(), has_grown: Notify::new() })
    }

    /// Takes the log from the directory of a compute that has stopped.
    pub fn take(&self, id: &str, tenant: Option<TenantId>, compute: &Path) -> io::Result<()> {
        LIVE_FILES.iter().try_for_each(|name| self.take_file(id, tenant, &compute.join(name)))
    }

    pub fn take_file(&self, id: &str, tenant: Option<TenantId>, file: &Path) -> io::Result<()> {
        if unless_missing(fs::symlink_metadata(file))?.is_none_or(|file| !file.is_file() || file.len() == 0) {
            return Ok(());
        }
        let directory = self.root.join(id);
        let number = parts(&directory)?.last().map_or(1, |last| last.number + 1);
        let path = directory.join(format!("{number}.{}", tenant.map(|id| id.to_string()).unwrap_or_default()));
        let rename = || fs::create_dir_all(&directory).and_then(|()| fs::rename(file, &path));
        match rename() {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => fs::copy(file, &path).map(drop)?,
            // `prune` has just removed the empty directory.
            Err(error) if error.kind() == ErrorKind::NotFound => rename()?,
            renamed => renamed?,
        }
        self.has_grown.notify_one();
        Ok(())
    }

    /// Opens the whole log of a compute, oldest file first. `compute` is its directory, if it runs.
    pub fn open(&self, id: &str, compute: &Path) -> io::Result<Vec<LogFile>> {
        let _lock = self.lock.lock();
        // A concurrent stop moves the live files here. Opened first, they may be found twice, but are never missed.
        let (mut live, mut all, mut inodes) = (Vec::new(), Vec::new(), Vec::new());
        for name in LIVE_FILES {
            live.extend(unless_missing(File::open(compute.join(name)))?);
        }
        let retained = parts(&self.root.join(id))?.into_iter().map(|part| File::open(part.path));
        for file in retained.chain(live.into_iter().map(Ok)) {
            let file = file?;
            let metadata = file.metadata()?;
            if !inodes.contains(&(metadata.dev(), metadata.ino())) {
                inodes.push((metadata.dev(), metadata.ino()));
                all.push(LogFile { file, bytes: metadata.len() });
            }
        }
        Ok(all)
    }

    /// The computes that have a retained log.
    pub fn ids(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.root)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    pub fn delete(&self, id: &str) -> io::Result<()> {
        let _lock = self.lock.lock();
        unless_missing(fs::remove_dir_all(self.root.join(id))).map(drop)
    }

    /// Applies the limits of age and size. Returns the failures, by path.
    pub fn prune(&self, now: SystemTime) -> Vec<(String, String)> {
        let (_lock, mut failures) = (self.lock.lock(), Vec::new());
        let mut note = |path: &Path, error: io::Error| failures.push((path.display().to_string(), error.to_string()));
        let mut projects: HashMap<String, Vec<Part>> = HashMap::new();
        for id in self.ids().map_err(|error| note(&self.root, error)).unwrap_or_default() {
            let directory = self.root.join(&id);
            let parts = parts(&directory).map_err(|error| note(&directory, error)).unwrap_or_default();
            let _only_if_empty = parts.is_empty().then(|| fs::remove_dir(&directory));
            let tenant = parts.iter().map(|part| &part.tenant).find(|tenant| !tenant.is_empty());
            projects.entry(tenant.cloned().unwrap_or(id)).or_default().extend(join_small(parts, &mut note));
        }
        let sizes = projects.values().map(|parts| parts.iter().map(|part| part.bytes).sum()).collect();
        let limit = budget::limit(sizes, self.project_bytes);
        for mut parts in projects.into_values() {
            parts.sort_by_key(|part| std::cmp::Reverse((part.modified, part.number)));
            let is_expired = |part: &Part| now.duration_since(part.modified).is_ok_and(|age| age > MAX_AGE);
            let sizes: Vec<u64> = parts.iter().map(|part| if is_expired(part) { 0 } else { part.bytes }).collect();
            for (part, kept) in parts.iter().zip(budget::kept_bytes(&sizes, limit)) {
                part.truncate(kept).unwrap_or_else(|error| note(&part.path, error));
            }
        }
        failures
    }
}

/// A compute that is often suspended would otherwise have thousands of files.
fn join_small(parts: Vec<Part>, note: &mut dyn FnMut(&Path, io::Error)) -> Vec<Part> {
    let mut joined: Vec<Part> = Vec::new();
    for part in parts {
        let last = joined.last_mut().filter(|last| last.day() == part.day() && last.bytes + part.bytes <= JOINED_BYTES);
        if last.is_none_or(|last| last.append(&part).map_err(|error| note(&last.path, error)).is_err()) {
            joined.push(part);
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_project_has_its_own_budget_and_old_logs_expire() {
        let directory = tempfile::tempdir().unwrap();
        let (archive, compute) = (Archive::new(directory.path(), 16).unwrap(), directory.path());
        let stop = |id: &str, tenant: u8, text: &str| {
            fs::write(compute.join("postgres.log"), text).unwrap();
            archive.take(id, Some(TenantId::from_bytes([tenant; 16])), compute).unwrap();
        };
        let read = |id: &str| -> String {
            archive.open(id, compute).unwrap().into_iter().map(|log| io::read_to_string(log.file).unwrap()).collect()
        };
        for (id, tenant, text) in [("a", 1, "one\n"), ("a", 1, "two\n"), ("b", 2, "first\nsecond\n")] {
            stop(id, tenant, text);
        }
        assert_eq!(archive.prune(SystemTime::now()), []);
        assert_eq!([read("a"), read("b")], ["one\ntwo\n", "first\nsecond\n"]);
        stop("b", 2, "end\n");
        assert_eq!(archive.prune(SystemTime::now()), []);
        assert_eq!([read("a"), read("b")], ["one\ntwo\n", "second\nend\n"]);
        for _ in 0..2 {
            assert_eq!(archive.prune(SystemTime::now() + 2 * MAX_AGE), []);
        }
        assert!(archive.ids().unwrap().is_empty());
    }
}
