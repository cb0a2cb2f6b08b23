//! What processes use of the machine, read from `/proc`.

use std::{collections::HashMap, fs};

use crate::{stat::Stat, tree::Processes};

/// Of a process and all below it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// Processor time since they began, that of ended ones included.
    pub cpu_ms: u64,
    /// Memory of their own; what they share is counted once.
    pub memory_kib: u64,
}

struct Process {
    cpu_ticks: u64,
    own_kib: u64,
    shared_kib: u64,
}

/// The kernel counts processor time in hundredths of a second, whatever its own clock is.
const TICK_MS: u64 = 10;

/// One entry for each of the `roots` that exists.
pub fn by(roots: &[i32]) -> HashMap<i32, Used> {
    let processes = Processes::now();
    roots.iter().filter_map(|root| Some((*root, sum(&processes.family(*root))?))).collect()
}

/// Parents are read first, so a child that is reaped meanwhile is omitted this time, and never counted twice.
fn sum(family: &[i32]) -> Option<Used> {
    let (root, below) = family.split_first()?;
    let (mut used, mut shared_kib) = (Used::default(), 0);
    for process in std::iter::once(read(*root)?).chain(below.iter().filter_map(|pid| read(*pid))) {
        used.cpu_ms += process.cpu_ticks * TICK_MS;
        used.memory_kib += process.own_kib;
        shared_kib = process.shared_kib.max(shared_kib);
    }
    used.memory_kib += shared_kib;
    Some(used)
}

fn read(pid: i32) -> Option<Process> {
    let Stat { cpu_ticks, .. } = Stat::of(pid)?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
    };
    Some(Process { cpu_ticks, own_kib: kib("RssAnon:"), shared_kib: kib("RssShmem:") })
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
        assert_eq!(Processes::now().family(root), [root, child]);
        assert!(by(&[root])[&root].memory_kib > by(&[child])[&child].memory_kib);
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
