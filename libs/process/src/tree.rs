//! Processes and their descendants, read from `/proc`.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt,
    path::Path,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::stat::{self, Stat};

/// A process that hangs in the kernel, on a disk for example, is waited for no longer.
const FROZEN_WITHIN: Duration = Duration::from_secs(2);

/// All processes of one moment. To read them takes tens of milliseconds where there are thousands.
pub struct Processes {
    parents: HashMap<i32, i32>,
}

impl Processes {
    /// Reads them all.
    pub fn now() -> Self {
        Self { parents: parents() }
    }

    /// `root` and all processes below it, parents first.
    pub fn descendants(&self, root: i32) -> Vec<i32> {
        let mut found = vec![root];
        let mut next = 0;
        while let Some(&parent) = found.get(next) {
            found.extend(self.parents.iter().filter(|&(_, &p)| p == parent).map(|(&pid, _)| pid));
            next += 1;
        }
        found
    }
}

/// Parent of each process that exists now.
fn parents() -> HashMap<i32, i32> {
    let parent = |pid| {
        let stat = Stat::of(pid)?;
        // The first thread of a killed process is a zombie while others still hold its ports and files.
        let threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        (!stat.has_ended || threads() > 1).then_some((pid, stat.parent))
    };
    stat::pids().filter_map(parent).collect()
}

/// Nodes that work in this folder, by process id: those whose data folder lies directly in it under a name that is a node's.
pub fn nodes_of(cluster: &Path, is_node: impl Fn(&str) -> bool) -> Vec<String> {
    let belongs = |pid: &i32| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut arguments = command.split(|byte| *byte == 0).skip_while(|argument| *argument != b"--data-dir").skip(1);
        arguments.next().is_some_and(|folder| {
            let folder = Path::new(OsStr::from_bytes(folder));
            folder.parent() == Some(cluster) && folder.file_name().and_then(OsStr::to_str).is_some_and(&is_node)
        })
    };
    parents().into_keys().filter(belongs).map(|pid| pid.to_string()).collect()
}

/// `root` and all processes below it, parents first.
pub fn descendants(root: i32) -> Vec<i32> {
    Processes::now().descendants(root)
}

/// Sends a signal to each process; those that are gone do not matter.
pub fn signal(pids: &[i32], signal: Signal) {
    for &pid in pids {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Stops a process, and waits for that: its threads go on until one of them gets a processor and takes the signal.
pub async fn freeze(pid: i32) {
    signal(&[pid], Signal::SIGSTOP);
    let began = Instant::now();
    while Stat::of(pid).is_some_and(|stat| !stat.is_stopped && !stat.has_ended) && began.elapsed() < FROZEN_WITHIN {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Which of these processes still exist.
pub fn alive(pids: &[i32]) -> Vec<i32> {
    let parents = parents();
    pids.iter().copied().filter(|pid| parents.contains_key(pid)).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_node_is_known_by_its_data_folder() {
        let run = "sleep 600 & wait";
        let mut node = Command::new("sh").args(["-c", run, "--data-dir", "/c l/pageserver"]).spawn().expect("sh");
        let nodes_of = |folder: &str| nodes_of(Path::new(folder), |name| name == "pageserver");
        while nodes_of("/c l") != [node.id().to_string()] {}
        assert!(nodes_of("/c").is_empty() && nodes_of("/").is_empty());
        // A child that is made between the look and the kill would stay, and hold the output of the tests open.
        let root = i32::try_from(node.id()).expect("pid");
        while descendants(root).len() < 2 {}
        signal(&descendants(root), Signal::SIGKILL);
        node.wait().expect("waited");
    }

    #[test]
    fn a_process_lives_as_long_as_its_last_thread() {
        let run = format!(
            "import ctypes, threading, time\n\
             threading.Thread(target=time.sleep, args=(600,)).start()\n\
             ctypes.CDLL(None).syscall({}, 0)",
            libc::SYS_exit
        );
        let mut process = Command::new("python3").args(["-c", &run]).spawn().expect("python3");
        let pid = i32::try_from(process.id()).expect("pid");
        let first_thread_ended =
            || fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") Z "));
        while !first_thread_ended() {}
        let alive_before = alive(&[pid]);
        signal(&[pid], Signal::SIGKILL);
        assert_eq!(alive_before, [pid]);
        while !alive(&[pid]).is_empty() {}
        process.wait().expect("waited");
    }

    #[test]
    fn a_grandchild_is_found_and_killed() {
        let mut child = Command::new("sh").args(["-c", "sleep 600 & wait"]).spawn().expect("sh");
        let root = i32::try_from(child.id()).expect("pid");
        let tree = loop {
            let tree = descendants(root);
            if tree.len() == 2 {
                break tree;
            }
        };
        signal(&tree, Signal::SIGKILL);
        child.wait().expect("waited");
        while !alive(&tree).is_empty() {}
    }
}
