//! What each compute may take of this machine, and who sees to it.

use std::ffi::OsString;

use compute::limits::Limits;

use ogel_service::memory;

use super::control_group::ControlGroups;

/// Where nobody has set a limit, a compute may have this part of the host's memory.
const PART_OF_MEMORY: u64 = 2;
/// Whatever the host has.
const LEAST_MEMORY_BYTES: u64 = 256 << 20;
/// The supervisor ends statements at the limit; the kernel ends processes where that comes too late. Read files count there, too, and statements have
/// half of the limit beside the largest shared buffers.
const KERNELS_PERCENT: u64 = 150;

/// The same for all.
pub struct Bounds {
    disk_bytes: Option<u64>,
    memory_bytes: u64,
    groups: Option<ControlGroups>,
}

impl Bounds {
    /// Says in the log what the platform does not allow.
    pub fn new(limits: Limits) -> Self {
        let usual = || (memory::total_bytes() / PART_OF_MEMORY).max(LEAST_MEMORY_BYTES);
        let memory_bytes = limits.memory_bytes.unwrap_or_else(usual);
        let memory_mb = memory_bytes >> 20;
        let groups = match ControlGroups::prepare() {
            Ok(groups) => {
                tracing::info!(memory_mb, "each compute runs in its own control group");
                Some(groups)
            }
            Err(reason) => {
                tracing::warn!(
                    memory_mb,
                    reason,
                    "control groups are unavailable; compute supervisors enforce memory limits by polling, and CPU \
                     is shared by process priority"
                );
                None
            }
        };
        Self { disk_bytes: limits.disk_bytes, memory_bytes, groups }
    }

    /// What a compute may have, its shared buffers included.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// For `compute run`.
    pub fn arguments(&self) -> Vec<OsString> {
        let mb = |bytes: u64| (bytes >> 20).to_string().into();
        let mut arguments = vec!["--memory-limit-mb".into(), mb(self.memory_bytes)];
        if let Some(bytes) = self.disk_bytes {
            arguments.extend(["--disk-limit-mb".into(), mb(bytes)]);
        }
        arguments
    }

    /// The control group that a compute shall enter.
    pub fn group(&self, id: &str) -> Option<String> {
        let made = self.groups.as_ref()?.make(id, self.memory_bytes / 100 * KERNELS_PERCENT);
        match made {
            Ok(group) => Some(group.to_string_lossy().into_owned()),
            Err(error) => {
                tracing::warn!(%error, compute = id, "could not create a control group for the compute; the kernel \
                     will not limit its memory");
                None
            }
        }
    }

    /// Sets what a compute gets of busy processors. False when that is not by its group.
    pub fn share_cpu(&self, id: &str, percent: u32) -> bool {
        self.groups.as_ref().is_some_and(|groups| groups.share_cpu(id, percent).is_ok())
    }

    /// Whether each compute has a control group.
    pub fn has_groups(&self) -> bool {
        self.groups.is_some()
    }

    /// Its processes have ended.
    pub fn ended(&self, id: &str) {
        if let Some(groups) = &self.groups {
            groups.remove(id);
        }
    }
}
