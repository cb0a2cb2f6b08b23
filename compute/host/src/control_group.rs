//! The control groups that this process is in, and one for each compute below them where that is possible: then the kernel bounds the memory of a
//! compute as a whole, and busy processors are shared out by compute instead of by process.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use ogel_process::priority::FULL_PERCENT;
use ogel_service::memory;

/// The host's own processes: a group whose children are bounded has none itself.
const OWN: &str = "ogel-host";
const CONTROLLERS: &str = "+memory +cpu";
/// What an operator can do where it is not possible.
const NEXT: &str = "run the host as a systemd unit with Delegate=yes, or give its container a writable /sys/fs/cgroup";

/// Names the control group that a compute enters when it starts.
pub const ENTERS: &str = "OGEL_CONTROL_GROUP";

/// Makes groups for computes.
#[derive(Debug)]
pub struct ControlGroups(PathBuf);

impl ControlGroups {
    /// Prepares this process's own group for them. The error says why there can be none.
    pub fn prepare() -> Result<Self, String> {
        let own = memory::control_groups().into_iter().find(|(_, is_unified)| *is_unified).map(|(path, _)| path);
        let own = own.ok_or("cgroup v2 is not available on this system")?;
        Self::below(&own, std::process::id())
    }

    fn below(group: &Path, process: u32) -> Result<Self, String> {
        let offered = fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
        if !["memory", "cpu"].iter().all(|wanted| offered.split_whitespace().any(|name| name == *wanted)) {
            return Err(format!("the cgroup v2 memory and cpu controllers are not available; hint: {NEXT}"));
        }
        let refused =
            |error: io::Error| format!("could not create control groups in {}: {error}; hint: {NEXT}", group.display());
        // The root of a machine may have processes beside groups.
        if group.join("cgroup.type").exists() {
            let own = group.join(OWN);
            fs::create_dir(&own).or_else(ignore(io::ErrorKind::AlreadyExists)).map_err(refused)?;
            enter(&own, process).map_err(refused)?;
            if let Err(error) = fs::write(group.join("cgroup.subtree_control"), CONTROLLERS) {
                // Others are in it, too.
                let _as_before = enter(group, process).and_then(|()| fs::remove_dir(&own));
                return Err(refused(error));
            }
        } else {
            fs::write(group.join("cgroup.subtree_control"), CONTROLLERS).map_err(refused)?;
        }
        Ok(Self(group.to_owned()))
    }

    fn of(&self, id: &str) -> PathBuf {
        self.0.join(format!("ogel-compute-{id}"))
    }

    /// A group for this compute, which may have so much memory. Its processes are the kernel's first choice when that is not enough, and nobody else's.
    pub fn make(&self, id: &str, memory_bytes: u64) -> io::Result<PathBuf> {
        let group = self.of(id);
        fs::create_dir(&group).or_else(ignore(io::ErrorKind::AlreadyExists))?;
        fs::write(group.join("memory.max"), memory_bytes.to_string())?;
        self.share_cpu(id, FULL_PERCENT)?;
        Ok(group)
    }

    /// What it gets of busy processors, in percent of what its equals get.
    pub fn share_cpu(&self, id: &str, percent: u32) -> io::Result<()> {
        fs::write(self.of(id).join("cpu.weight"), percent.max(1).to_string())
    }

    /// The compute has ended.
    pub fn remove(&self, id: &str) {
        let _the_next_start_takes_it = fs::remove_dir(self.of(id));
    }
}

/// Moves a process into a group; what it starts from then on is in it as well.
pub fn enter(group: &Path, process: u32) -> io::Result<()> {
    fs::write(group.join("cgroup.procs"), process.to_string())
}

fn ignore(kind: io::ErrorKind) -> impl FnOnce(io::Error) -> io::Result<()> {
    move |error| if error.kind() == kind { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_divided_where_it_can_be() {
        let folder = tempfile::tempdir().expect("a folder");
        let (group, read) =
            (folder.path(), |name: &str| fs::read_to_string(folder.path().join(name)).unwrap_or_default());
        let refused = ControlGroups::below(group, 7).expect_err("no controllers");
        assert!(refused.contains("Delegate=yes"), "{refused}");
        fs::write(group.join("cgroup.controllers"), "cpuset cpu io memory pids\n").expect("a file");
        fs::write(group.join("cgroup.type"), "domain\n").expect("a file");
        let groups = ControlGroups::below(group, 7).expect("it can be divided");
        assert_eq!((read("ogel-host/cgroup.procs"), read("cgroup.subtree_control")), ("7".into(), CONTROLLERS.into()));
        groups.make("ep-1", 4096).expect("a group");
        groups.share_cpu("ep-1", 25).expect("its share");
        assert_eq!(
            (read("ogel-compute-ep-1/memory.max"), read("ogel-compute-ep-1/cpu.weight")),
            ("4096".into(), "25".into())
        );
    }
}
