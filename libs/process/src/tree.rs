//! Processes and their descendants, read from `/proc`.

use std::{
    collections::{HashMap, HashSet},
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

/// Finds the descendants of any number of processes.
pub struct Processes {
    /// The children of all processes at one moment, where the kernel cannot list those of one.
    scanned: Option<HashMap<i32, Vec<i32>>>,
}

impl Processes {
    /// Without the kernel's lists of children, this takes tens of milliseconds for thousands of processes.
    pub fn now() -> Self {
        Self { scanned: (!*stat::LISTS_CHILDREN).then(scan) }
    }

    /// `root` and all running processes below it, parents first.
    pub fn descendants(&self, root: i32) -> Vec<i32> {
        let mut found = self.family(root);
        found.retain(|pid| *pid == root || is_running(*pid));
        found
    }

    /// The same, including those that have exited and were not waited for.
    pub(crate) fn family(&self, root: i32) -> Vec<i32> {
        let (mut found, mut seen) = (vec![root], HashSet::from([root]));
        let mut next = 0;
        while let Some(&parent) = found.get(next) {
            let children = match &self.scanned {
                Some(scanned) => scanned.get(&parent).cloned().unwrap_or_default(),
                None => stat::children(parent),
            };
            found.extend(children.into_iter().filter(|child| seen.insert(*child)));
            next += 1;
        }
        found
    }
}

fn scan() -> HashMap<i32, Vec<i32>> {
    let mut children: HashMap<i32, Vec<i32>> = HashMap::new();
    for (pid, stat) in stat::pids().filter_map(|pid| Some((pid, Stat::of(pid)?))) {
        children.entry(stat.parent).or_default().push(pid);
    }
    children
}

fn is_running(pid: i32) -> bool {
    // The first thread of a killed process is a zombie while others still hold its ports and files.
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    Stat::of(pid).is_some_and(|stat| !stat.has_ended || threads() > 1)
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
    stat::pids().filter(belongs).filter(|pid| is_running(*pid)).map(|pid| pid.to_string()).collect()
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
    pids.iter().copied().filter(|pid| is_running(*pid)).collect()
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
        assert_eq!(Processes { scanned: Some(scan()) }.descendants(root), tree, "without the kernel's lists");
        signal(&tree, Signal::SIGKILL);
        child.wait().expect("waited");
        while !alive(&tree).is_empty() {}
    }
}
