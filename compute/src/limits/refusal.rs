//! What a client is told whose statement fails for the host's sake. `compute-ext/host/host_limits.c` reads it from files in the data directory.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::postgres::run_user::RunUser;

/// While it is there, local relations do not grow.
const DISK_LIMIT_FILE: &str = "ogel_disk_limit";

/// An error of PostgreSQL's. No part has a line break.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub sqlstate: &'static str,
    pub message: &'static str,
    pub detail: String,
    pub hint: &'static str,
}

impl Refusal {
    /// Local files take `used` of `allowed` bytes.
    pub fn disk(used: u64, allowed: u64) -> Self {
        Self {
            sqlstate: "53100",
            message: "this compute has no disk space left for temporary data and unlogged tables",
            detail: format!(
                "The compute's local files use {} MB of disk space, and the limit is {} MB.",
                used >> 20,
                allowed >> 20
            ),
            hint: "Drop or truncate temporary and unlogged tables, or run smaller sorts. Other tables are not affected.",
        }
    }

    /// The same disk limit, for the logical decoding of a slot whose files take `bytes`.
    pub fn of_decoding(self, slot: &str, bytes: u64) -> Self {
        Self {
            message: "this compute has no disk space left for logical decoding",
            detail: format!(
                "Replication slot \"{slot}\" has {} MB of decoded changes on disk. {}",
                bytes >> 20,
                self.detail
            ),
            hint: "The slot has lost no changes. Enable the streaming of transactions in progress, drop temporary and \
                   unlogged tables, or ask the operator for more disk space.",
            ..self
        }
    }

    /// All processes take `used` of `allowed` bytes.
    pub fn memory(used: u64, allowed: u64) -> Self {
        Self {
            sqlstate: "53200",
            message: "this compute has no memory left for the statement",
            detail: format!(
                "The compute's sessions use {} MB of memory, and the limit is {} MB.",
                used >> 20,
                allowed >> 20
            ),
            hint: "Lower work_mem, or run fewer such statements at once.",
        }
    }

    /// All computes together have almost reached the host's limit.
    pub fn host_memory(limit: u64) -> Self {
        let detail =
            format!("The host's {} MB of memory are almost exhausted, and this statement uses the most.", limit >> 20);
        Self { detail, ..Self::memory(limit, limit) }
    }

    fn text(&self) -> String {
        format!("{}\n{}\n{}\n{}\n", self.sqlstate, self.message, self.detail, self.hint)
    }

    fn write(&self, path: &Path, owner: RunUser) -> io::Result<()> {
        let mut beside = path.as_os_str().to_owned();
        beside.push(".new");
        let beside = PathBuf::from(beside);
        for earlier in [path, beside.as_path()] {
            match fs::remove_file(earlier) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        owner.write_file(&beside, self.text().as_bytes())?;
        // Whole or not at all: it may be read at any moment.
        fs::rename(beside, path)
    }

    /// Has local relations stop growing.
    pub fn begin(&self, pgdata: &Path, owner: RunUser) -> io::Result<()> {
        self.write(&pgdata.join(DISK_LIMIT_FILE), owner)
    }

    /// Lets them grow again.
    pub fn end(pgdata: &Path) -> io::Result<()> {
        match fs::remove_file(pgdata.join(DISK_LIMIT_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// What the next cancel tells the client of this process.
    pub fn leave_for(&self, process: i32, pgdata: &Path, owner: RunUser) -> io::Result<()> {
        self.write(&cancelled(process, pgdata), owner)
    }

    /// A cancel tells the client of this process again that it was asked for.
    pub fn take_back_from(process: i32, pgdata: &Path) {
        let _was_told = fs::remove_file(cancelled(process, pgdata));
    }
}

fn cancelled(process: i32, pgdata: &Path) -> PathBuf {
    pgdata.join(format!("ogel_cancelled.{process}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extension_can_read_each() {
        let folder = tempfile::tempdir().expect("a folder");
        for refusal in [Refusal::disk(u64::MAX, u64::MAX), Refusal::memory(u64::MAX, u64::MAX)] {
            let text = refusal.text();
            assert_eq!((text.lines().count(), refusal.sqlstate.len()), (4, 5));
            assert!(text.len() < 1024, "as much as it reads");
            refusal.begin(folder.path(), RunUser::Same).expect("written");
            refusal.begin(folder.path(), RunUser::Same).expect("written again");
            assert_eq!(fs::read_to_string(folder.path().join(DISK_LIMIT_FILE)).expect("there"), text);
        }
        Refusal::end(folder.path()).expect("taken back");
        Refusal::end(folder.path()).expect("taken back already");
        assert_eq!(fs::read_dir(folder.path()).expect("there").count(), 0);
    }
}
