//! The memory of the machine or container.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Where version 2 lies: alone, and beside version 1.
const UNIFIED: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// Where version 1 has its groups for memory.
const MEMORY: &str = "/sys/fs/cgroup/memory";
/// Limit and use, in version 1 of control groups and in version 2. Both have a `memory.stat`.
const FILES: [(&str, &str); 2] = [("memory.limit_in_bytes", "memory.usage_in_bytes"), ("memory.max", "memory.current")];

/// The directories of this process's control groups, from its own up to the root, and whether they are of version 2.
pub fn control_groups() -> Vec<(PathBuf, bool)> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let unified = UNIFIED.map(Path::new).into_iter().find(|root| root.join("cgroup.controllers").exists());
    lineage(&groups, unified, Path::new(MEMORY))
}

/// `groups` has a line `NUMBER:CONTROLLERS:PATH` for each hierarchy; version 2 names no controllers. A container may
/// see a path that only the machine has: its own group is the root then.
fn lineage(groups: &str, unified: Option<&Path>, memory: &Path) -> Vec<(PathBuf, bool)> {
    let mut all = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, is_unified) = match (controllers, unified) {
            ("", Some(root)) => (root, true),
            (some, _) if some.split(',').any(|name| name == "memory") => (memory, false),
            _ => continue,
        };
        let path = Path::new(path.trim_start_matches('/'));
        all.extend(path.ancestors().map(|part| (root.join(part), is_unified)));
    }
    all
}

/// A control group with a limit: a container, a systemd unit, or one that they are in.
struct Bounded {
    limit: u64,
    left: u64,
}

fn bounded(group: &Path, is_unified: bool) -> Option<Bounded> {
    let (limit, used) = FILES[usize::from(is_unified)];
    // No number is no limit.
    let (limit, used) = (number(&group.join(limit))?, number(&group.join(used))?);
    // Read files stay in memory until it is wanted for something else.
    let parts = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    // That includes the active ones, since a file cache is read repeatedly (hazard F4).
    let part = |name: &str| field(&parts, &format!("total_{name}")).or_else(|| field(&parts, name)).unwrap_or(0);
    let cached = part("inactive_file") + part("active_file");
    Some(Bounded { limit, left: limit.saturating_sub(used.saturating_sub(cached)) })
}

fn all_bounded() -> impl Iterator<Item = Bounded> {
    control_groups().into_iter().filter_map(|(group, is_unified)| bounded(&group, is_unified))
}

/// What the machine has free, or the tightest control group that this runs in.
pub fn available_bytes() -> u64 {
    all_bounded().map(|group| group.left).fold(machine_bytes("MemAvailable:"), u64::min)
}

/// All that the machine has, or the smallest of those groups.
pub fn total_bytes() -> u64 {
    all_bounded().map(|group| group.limit).fold(machine_bytes("MemTotal:"), u64::min)
}

/// The limit of a control group that is smaller than the machine.
pub fn container_limit() -> Option<u64> {
    Some(total_bytes()).filter(|limit| *limit < machine_bytes("MemTotal:"))
}

/// The size of the machine's pool of huge pages.
pub fn huge_page_bytes() -> u64 {
    machine_bytes("Hugetlb:")
}

fn machine_bytes(name: &str) -> u64 {
    fs::read_to_string("/proc/meminfo").ok().and_then(|text| field(&text, name)).map_or(0, |kib| kib << 10)
}

fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    line?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(groups: &str, unified: Option<&str>) -> Vec<String> {
        let all = lineage(groups, unified.map(Path::new), Path::new("/m"));
        all.into_iter()
            .map(|(path, is_unified)| format!("{}{}", path.display(), if is_unified { " 2" } else { "" }))
            .collect()
    }

    #[test]
    fn a_unit_is_bounded_by_all_above_it() {
        let unit = "0::/system.slice/ogel.service\n";
        assert_eq!(paths(unit, Some("/c")), ["/c/system.slice/ogel.service 2", "/c/system.slice 2", "/c/ 2"]);
        let older = "5:cpu,cpuacct:/\n4:hugetlb,memory:/docker/7\n0::/x\n";
        assert_eq!(paths(older, None), ["/m/docker/7", "/m/docker", "/m/"]);
    }

    #[test]
    fn there_is_some_and_not_more_than_the_machine_has() {
        let total = total_bytes();
        assert!(total <= machine_bytes("MemTotal:"));
        assert!((1..=total).contains(&available_bytes()));
    }

    #[test]
    fn read_files_are_free_memory() {
        let group = tempfile::tempdir().expect("a folder");
        let write = |name: &str, text: &str| fs::write(group.path().join(name), text).expect("a file");
        write("memory.current", "3000\n");
        write("memory.max", "max\n");
        assert!(bounded(group.path(), true).is_none());
        write("memory.max", "4000\n");
        write("memory.stat", "anon 1800\nfile 1200\ninactive_file 700\n");
        let found = bounded(group.path(), true).expect("a limit");
        assert_eq!((found.limit, found.left), (4000, 1700));
        write("memory.stat", "anon 1800\nfile 1200\ninactive_file 700\nactive_file 400\n");
        assert_eq!(bounded(group.path(), true).expect("a limit").left, 2100);
    }
}
