//! What processes use of the machine, read from `/proc` in one pass for any number of them.

use std::{collections::HashMap, fs};

use crate::stat::{self, Stat};

/// Of a process and all below it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// Processor time since they began, that of ended ones included.
    pub cpu_ms: u64,
    /// Memory of their own; what they share is counted once.
    pub memory_kib: u64,
}

struct Process {
    parent: i32,
    cpu_ticks: u64,
    own_kib: u64,
    shared_kib: u64,
}

/// The kernel counts processor time in hundredths of a second, whatever its own clock is.
const TICK_MS: u64 = 10;

/// One entry for each of the `roots` that exists.
pub fn by(roots: &[i32]) -> HashMap<i32, Used> {
    among(stat::pids(), roots)
}

/// The same for one process, at a cost that does not grow with the others of the machine. The kernel's lists of
/// children may miss one while another ends, so this is for charts, not for bills.
pub fn by_family(root: i32) -> Option<Used> {
    let pids = stat::family(root).unwrap_or_else(|| stat::pids().collect());
    among(pids.into_iter(), &[root]).remove(&root)
}

fn among(pids: impl Iterator<Item = i32>, roots: &[i32]) -> HashMap<i32, Used> {
    let all: HashMap<i32, Process> = pids.filter_map(|pid| Some((pid, read(pid)?))).collect();
    let mut used: HashMap<i32, Used> =
        roots.iter().filter(|root| all.contains_key(root)).map(|root| (*root, Used::default())).collect();
    let mut shared: HashMap<i32, u64> = HashMap::new();
    for (pid, process) in &all {
        let mut above = *pid;
        // Bounded: the processes were not all read at the same moment, so parents may form a circle.
        for _ in 0..64 {
            if let Some(sum) = used.get_mut(&above) {
                sum.cpu_ms += process.cpu_ticks * TICK_MS;
                sum.memory_kib += process.own_kib;
                let most = shared.entry(above).or_default();
                *most = process.shared_kib.max(*most);
                break;
            }
            let Some(parent) = all.get(&above).map(|process| process.parent) else { break };
            above = parent;
        }
    }
    shared.into_iter().for_each(|(root, kib)| used.entry(root).or_default().memory_kib += kib);
    used
}

fn read(pid: i32) -> Option<Process> {
    let Stat { parent, cpu_ticks, .. } = Stat::of(pid)?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
    };
    Some(Process { parent, cpu_ticks, own_kib: kib("RssAnon:"), shared_kib: kib("RssShmem:") })
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader},
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn a_family_has_the_children_and_nobody_else() {
        let script = "sh -c 'echo $$; read -r _'; :";
        let mut shell = Command::new("sh");
        let mut shell = shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("run");
        let mut line = String::new();
        BufReader::new(shell.stdout.take().expect("piped")).read_line(&mut line).expect("its child tells its id");
        let (root, child) = (shell.id() as i32, line.trim().parse::<i32>().expect("an id"));
        let mut family = stat::family(root).expect("the kernel lists children");
        family.sort_by_key(|pid| *pid != root);
        assert_eq!(family, [root, child]);
        assert!(by_family(root).expect("it runs").memory_kib > 0);
        shell.wait().expect("it ends with its input");
    }

    #[test]
    fn ended_children_count_and_others_do_not() {
        let own = std::process::id() as i32;
        let before = by(&[own])[&own];
        assert!(before.memory_kib > 100);
        let work = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done";
        assert!(Command::new("sh").args(["-c", work]).status().expect("run").success());
        let after = by(&[own, i32::MAX]);
        assert!(after[&own].cpu_ms >= before.cpu_ms + 30, "{before:?} {after:?}");
        assert_eq!(after.len(), 1, "the other does not exist");
    }
}
