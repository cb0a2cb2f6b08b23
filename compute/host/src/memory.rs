//! Memory that is left for computes.

use std::{fs, path::Path};

use super::control_group;

/// Limit and use, in version 1 of control groups and in version 2. Both have a `memory.stat`.
const FILES: [(&str, &str); 2] = [("memory.limit_in_bytes", "memory.usage_in_bytes"), ("memory.max", "memory.current")];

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
    control_group::above_us().into_iter().filter_map(|(group, is_unified)| bounded(&group, is_unified))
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
