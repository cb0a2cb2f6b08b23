//! The limit of a container or a systemd unit on its processes and threads. At that limit, no compute can start a
//! backend.

use std::{fs, path::Path};

use ogel_service::memory;

/// Where a container sees its own group with version 1 of control groups.
const VERSION_1: &str = "/sys/fs/cgroup/pids";

/// How many more the tightest control group allows. `None` if no group has a limit.
pub fn available() -> Option<u64> {
    let unified = memory::control_groups().into_iter().filter_map(|(group, is_unified)| is_unified.then_some(group));
    unified.chain([VERSION_1.into()]).filter_map(|group| available_in(&group)).min()
}

fn available_in(group: &Path) -> Option<u64> {
    let number = |name: &str| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
    Some(number("pids.max")?.saturating_sub(number("pids.current")?))
}
