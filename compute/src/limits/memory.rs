//! The memory of a compute: that of its processes, and once what they share.
//!
//! Each process is bound by the kernel: where it wants more, PostgreSQL's allocation fails, and the statement with it. All of them together are looked
//! at here, for there may be no control group that bounds them.

use std::{cmp::Reverse, fs};

use crate::postgres::run_user::RunUser;

/// While any process has this much memory, ending a smaller one would not help.
const LARGE_BYTES: u64 = 16 << 20;

/// What one process has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    id: i32,
    own_bytes: u64,
    /// Shared buffers that it has used, and hash tables of parallel queries.
    shared_bytes: u64,
}

/// All that a postmaster has started.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Processes(Vec<Process>);

impl Processes {
    /// Those that it has now.
    pub fn of(postmaster: i32) -> Self {
        let children = fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children"));
        let ids = children.unwrap_or_default();
        let ids = ids.split_whitespace().filter_map(|id| id.parse::<i32>().ok());
        Self(ids.map(|id| parse(id, &fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default())).collect())
    }

    /// The private memory and the PID of the largest process of a supervisor's postmaster.
    pub fn largest_below(supervisor: i32) -> Option<(u64, i32)> {
        let all = Self::of(supervisor).0.into_iter().flat_map(|postmaster| Self::of(postmaster.id).0);
        all.map(|process| (process.own_bytes, process.id)).max()
    }

    /// Of all together.
    pub fn bytes(&self) -> u64 {
        let own: u64 = self.0.iter().map(|process| process.own_bytes).sum();
        own + self.shared_bytes()
    }

    /// Whether they have more than is `allowed`. Large shared buffers leave half of it to statements all the same.
    pub fn are_beyond(&self, allowed: u64) -> bool {
        self.bytes() > allowed.max(self.shared_bytes() + allowed / 2)
    }

    fn shared_bytes(&self) -> u64 {
        self.0.iter().map(|process| process.shared_bytes).max().unwrap_or(0)
    }

    /// The processes whose statements are worth canceling, largest first. They run as `user`.
    pub fn largest(&self, user: RunUser) -> Vec<i32> {
        user.with_its_rights(|| self.ranked(|id| fs::read_to_string(format!("/proc/{id}/maps")).unwrap_or_default()))
    }

    /// Ranks by private and dynamic shared memory. Shared buffers do not count, because ending a process frees none.
    fn ranked(&self, maps_of: impl Fn(i32) -> String) -> Vec<i32> {
        let size = |process: &Process| process.own_bytes + dynamic_shared_bytes(&maps_of(process.id));
        let mut sizes: Vec<_> = self.0.iter().map(|process| (size(process), process.id)).collect();
        if sizes.iter().any(|(bytes, _)| *bytes >= LARGE_BYTES) {
            sizes.retain(|(bytes, _)| *bytes >= LARGE_BYTES);
        }
        sizes.sort_by_key(|(bytes, _)| Reverse(*bytes));
        sizes.into_iter().map(|(_, id)| id).collect()
    }
}

/// The size of the dynamic shared memory segments in the text of `/proc/PID/maps`, such as parallel hash tables.
/// Segments of `dynamic_shared_memory_type = mmap` are ordinary files, which do not count toward the memory limit.
fn dynamic_shared_bytes(maps: &str) -> u64 {
    let size = |line: &str| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        u64::from_str_radix(end, 16).ok()?.checked_sub(u64::from_str_radix(start, 16).ok()?)
    };
    maps.lines().filter(|line| line.contains(" /dev/shm/PostgreSQL.")).filter_map(size).sum()
}

fn parse(id: i32, status: &str) -> Process {
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        line.and_then(|kib| kib.parse::<u64>().ok()).map_or(0, |kib| kib << 10)
    };
    Process { id, own_bytes: bytes("RssAnon:"), shared_bytes: bytes("RssShmem:") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shared_counts_once() {
        let status = |own: u64, shared: u64| format!("Name:\tpostgres\nRssAnon:\t{own} kB\nRssShmem:\t  {shared} kB\n");
        let all = [(1, 10, 100), (2, 300, 20), (3, 20, 90)];
        let all = Processes(all.into_iter().map(|(id, own, shared)| parse(id, &status(own, shared))).collect());
        assert_eq!(all.bytes(), 430 << 10);
        // 330 KiB are their own.
        assert_eq!([400, 430, 659, 661].map(|allowed| all.are_beyond(allowed << 10)), [true, false, false, false]);
        let buffers = Processes(vec![parse(1, &status(30, 1000))]);
        assert_eq!([58, 62].map(|allowed| buffers.are_beyond(allowed << 10)), [true, false]);
    }

    #[test]
    fn processes_are_ranked_by_the_memory_that_ending_them_frees() {
        let process =
            |id, own_mb: u64, shared_mb: u64| Process { id, own_bytes: own_mb << 20, shared_bytes: shared_mb << 20 };
        let maps = |id| {
            let buffers = "7f0000000000-7f0010000000 rw-s 00000000 00:01 7      /dev/zero (deleted)\n";
            let hash_table = "7f0020000000-7f0028000000 rw-s 00000000 00:19 9      /dev/shm/PostgreSQL.1234\n";
            [buffers, if id == 3 { hash_table } else { "" }].concat()
        };
        let all = Processes(vec![process(1, 2, 256), process(2, 64, 1), process(3, 4, 128)]);
        assert_eq!(all.ranked(maps), [3, 2]);
        assert_eq!(Processes(vec![process(1, 2, 256), process(2, 5, 1)]).ranked(maps), [2, 1]);
    }

    #[test]
    fn children_are_found() {
        let mut child =
            std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().expect("cat runs");
        // They are listed with the thread that has started them.
        let own = std::process::id();
        let thread = nix::unistd::gettid();
        let listed = fs::read_to_string(format!("/proc/{own}/task/{thread}/children")).expect("the kernel lists them");
        assert!(listed.split_whitespace().any(|id| id == child.id().to_string()));
        drop(child.stdin.take());
        child.wait().expect("it ends");
    }
}
