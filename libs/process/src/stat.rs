//! Which processes exist, and what `/proc/PID/stat` says of each.

use std::{collections::HashSet, fs, sync::LazyLock};

/// The fields of one process that we use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    /// The id of its parent.
    pub parent: i32,
    /// Its first thread has ended, and nobody has waited for it yet.
    pub has_ended: bool,
    /// A signal or a tracer has stopped its first thread.
    pub is_stopped: bool,
    /// Its processor time and that of the children that it has waited for.
    pub cpu_ticks: u64,
}

/// The ids of all processes that exist now.
pub fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The children of a process, including those that have exited and were not waited for.
///
/// The cost does not depend on the other processes of the machine, unless the kernel has no lists of children.
pub fn children(parent: i32) -> Vec<i32> {
    if !*LISTS_CHILDREN {
        return pids().filter(|pid| Stat::of(*pid).is_some_and(|stat| stat.parent == parent)).collect();
    }
    complete_list(|| listed_children(parent)).into_iter().collect()
}

/// Whether [`children`] is cheap.
pub static LISTS_CHILDREN: LazyLock<bool> = LazyLock::new(|| fs::metadata("/proc/thread-self/children").is_ok());

fn listed_children(parent: i32) -> HashSet<i32> {
    let mut found = HashSet::new();
    for thread in fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        found.extend(children.split_whitespace().filter_map(|child| child.parse::<i32>().ok()));
    }
    found
}

/// The kernel can skip a child if one that it has already listed is reaped during the read. So a list is complete
/// if the next one still has all its entries. Under constant churn, the union of several lists has to suffice.
fn complete_list(mut read: impl FnMut() -> HashSet<i32>) -> HashSet<i32> {
    let mut last = read();
    let mut all = last.clone();
    for _ in 0..8 {
        if last.is_empty() {
            break;
        }
        let next = read();
        all.extend(&next);
        if next.is_superset(&last) {
            break;
        }
        last = next;
    }
    all
}

impl Stat {
    /// `None` when there is no such process.
    pub fn of(pid: i32) -> Option<Stat> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    /// `ID (NAME) STATE PARENT`, nine other fields, then four times. The name may hold anything.
    fn parse(line: &str) -> Option<Stat> {
        let mut fields = line.rsplit_once(')')?.1.split_ascii_whitespace();
        let state = fields.next()?;
        let (has_ended, is_stopped) = (matches!(state, "Z" | "X"), matches!(state, "T" | "t"));
        let parent = fields.next()?.parse().ok()?;
        let cpu_ticks = fields.skip(9).take(4).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
        Some(Stat { parent, has_ended, is_stopped, cpu_ticks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_one_list_skips_is_found() {
        let mut lists = [vec![1, 3], vec![3], vec![2, 3]].into_iter();
        assert_eq!(complete_list(|| lists.next().expect("no further read").into_iter().collect()), [1, 2, 3].into());
    }

    #[test]
    fn a_name_may_look_like_the_rest() {
        let running = Stat::parse("7 (a) Z 1 (b) S 42 7 7 0 -1 4194304 500 600 700 800 1 2 4 8 20 0");
        assert_eq!(running, Some(Stat { parent: 42, has_ended: false, is_stopped: false, cpu_ticks: 15 }));
        assert_eq!(
            Stat::parse("7 (sh) Z 1 7"),
            Some(Stat { parent: 1, has_ended: true, is_stopped: false, cpu_ticks: 0 })
        );
        assert!(Stat::parse("7 (sh) T 1 7").is_some_and(|stat| stat.is_stopped));
        assert_eq!(Stat::parse("7"), None);
    }
}
