//! Makes sure that nothing of a postmaster's life is left running.
//!
//! Postgres' processes leave the postmaster's process group (`setsid`), but all of them work in the data folder: that
//! is how they are found. Programs that superusers have started (`COPY … PROGRAM`) may work anywhere and may have lost
//! their parent: the supervisor takes in who has ([`adopt_orphans`]), so that they are found below it.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::{
        prctl,
        signal::{Signal, kill},
        wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid},
    },
    unistd::Pid,
};
use ogel_process::stat::{self, Stat};

use super::run_user::RunUser;

/// From now on all processes below this one belong to the postmaster that it runs, and stay below it. For a supervisor
/// at its start.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(prctl::set_child_subreaper(true)?)
}

/// Ids of the processes whose working directory is `folder`; `owner` is whose they may be besides ours.
pub fn in_folder(folder: &Path, owner: RunUser) -> Vec<Pid> {
    all().filter(|pid| working_folder(*pid, owner).is_some_and(|cwd| cwd == folder)).collect()
}

/// Those in the folder, and all below this process if it adopts orphans.
fn left(folder: &Path, owner: RunUser) -> Vec<Pid> {
    let mut left = in_folder(folder, owner);
    // The search reads every process of the machine, and a process without children has no descendants.
    if prctl::get_child_subreaper().unwrap_or(false) && peek_at_children() != Err(Errno::ECHILD) {
        left.extend(below(Pid::this()));
    }
    left
}

/// The status of a child that has exited, which stays waitable.
fn peek_at_children() -> nix::Result<WaitStatus> {
    waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT | WaitPidFlag::__WALL)
}

/// Whether anything of the life in `folder` still runs.
pub fn is_any_left(folder: &Path, owner: RunUser) -> bool {
    !left(folder, owner).is_empty()
}

fn all() -> impl Iterator<Item = Pid> {
    stat::pids().map(Pid::from_raw)
}

fn working_folder(pid: Pid, owner: RunUser) -> Option<PathBuf> {
    let read = || fs::read_link(format!("/proc/{pid}/cwd"));
    let link = match read() {
        // A container's root may not look into the processes of others. They may themselves.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => owner.with_its_rights(read),
        link => link,
    };
    let link = link.ok()?;
    let text = link.to_str()?;
    Some(text.strip_suffix(" (deleted)").unwrap_or(text).into())
}

/// What a process of Postgres calls itself: its kind, or whom it serves and what it does for them.
pub fn title(pid: Pid) -> String {
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&command_line).trim_end_matches(['\0', ' ']).replace('\0', " ")
}

/// Bytes that a process has read from files and written to them; none when it has ended.
pub fn file_bytes(pid: Pid, owner: RunUser) -> u64 {
    let text = owner.with_its_rights(|| fs::read_to_string(format!("/proc/{pid}/io"))).unwrap_or_default();
    let counted = text.lines().filter_map(|line| line.strip_prefix("rchar: ").or(line.strip_prefix("wchar: ")));
    counted.filter_map(|number| number.parse::<u64>().ok()).sum()
}

/// Children, their children and so on, without those that have ended and were not waited for.
fn below(top: Pid) -> Vec<Pid> {
    let parents: HashMap<Pid, Pid> = all()
        .filter_map(|pid| {
            let (parent, has_ended) = parent(pid)?;
            (!has_ended).then_some((pid, parent))
        })
        .collect();
    // Bounded, because the list was not made at one moment: ids may have changed hands and form a circle.
    let is_below = |pid: &Pid| {
        std::iter::successors(Some(*pid), |pid| parents.get(pid).copied())
            .skip(1)
            .take(parents.len())
            .any(|pid| pid == top)
    };
    parents.keys().copied().filter(is_below).collect()
}

/// Those that a process has started itself and that have not ended.
pub fn children(parent_id: i32) -> Vec<Pid> {
    let children = stat::children(parent_id).into_iter().map(Pid::from_raw);
    children.filter(|pid| parent(*pid) == Some((Pid::from_raw(parent_id), false))).collect()
}

/// The parent of a process, and whether it has ended and was not waited for.
fn parent(pid: Pid) -> Option<(Pid, bool)> {
    Stat::of(pid.as_raw()).map(|stat| (Pid::from_raw(stat.parent), stat.has_ended))
}

/// Whether it is our child and was not waited for: only then the id is surely still its own.
pub fn is_child(pid: Pid) -> bool {
    parent(pid).is_some_and(|(parent, _)| parent == Pid::this())
}

/// Kills what is left of the life in `folder` and waits until it is gone; `false` when something survives for five
/// seconds.
pub async fn kill_all_in(folder: &Path, owner: RunUser) -> bool {
    for _ in 0..1000 {
        let left = left(folder, owner);
        if left.is_empty() {
            return true;
        }
        for pid in left {
            let _gone_already = kill(pid, Signal::SIGKILL);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    false
}

/// Collects adopted processes that have ended. `child` is waited for elsewhere.
pub fn reap_orphans(child: Option<i32>) {
    if matches!(peek_at_children(), Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD)) {
        return;
    }
    let children = stat::children(Pid::this().as_raw()).into_iter().map(Pid::from_raw);
    let ended = children.filter(|pid| parent(*pid) == Some((Pid::this(), true)) && Some(pid.as_raw()) != child);
    for pid in ended.collect::<Vec<_>>() {
        let _reaped: nix::Result<WaitStatus> = waitpid(pid, Some(WaitPidFlag::WNOHANG));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_in_the_folder_is_found_and_killed() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().canonicalize().expect("its name");
        let mut child = tokio::process::Command::new("cat")
            .current_dir(&path)
            .stdin(std::process::Stdio::piped())
            .spawn()
            .expect("cat runs");
        let found = in_folder(&path, RunUser::Same);
        assert_eq!(found.len(), 1);
        assert!(is_child(found[0]) && below(Pid::this()).contains(&found[0]));
        let reaped = ogel_service::task::spawn(async move { child.wait().await });
        assert!(kill_all_in(&path, RunUser::Same).await);
        assert!(!reaped.await.expect("the task ends").expect("the child ends").success());
        assert!(!is_child(found[0]));
    }
}
