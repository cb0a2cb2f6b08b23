//! The processes whose file I/O shows that a stop is making progress.

use nix::unistd::Pid;

use crate::postgres::{postmaster::STATE_KEEPER, processes, run_user::RunUser};

/// Writes the dirty buffers to the file cache, and then saves its table.
const CHECKPOINTER: &str = ": checkpointer";

/// Each process, with the bytes that it had read and written when it was last seen.
pub struct Savers {
    processes: Vec<(Pid, u64)>,
    owner: RunUser,
}

impl Savers {
    pub fn of(postmaster: i32, owner: RunUser) -> Self {
        let is_saver = |title: String| title.contains(STATE_KEEPER) || title.contains(CHECKPOINTER);
        let children = processes::children(postmaster).into_iter();
        Self { processes: children.filter(|pid| is_saver(processes::title(*pid))).map(|pid| (pid, 0)).collect(), owner }
    }

    /// The total, which does not fall when a process exits.
    pub fn bytes(&mut self) -> u64 {
        for (pid, bytes) in &mut self.processes {
            *bytes = processes::file_bytes(*pid, self.owner).max(*bytes);
        }
        self.processes.iter().map(|(_, bytes)| bytes).sum()
    }
}
