//! What a compute may take of its host: others work there too.
//!
//! | | who is bound | beyond it |
//! |---|---|---|
//! | [`disk`] | temporary and unlogged tables, sorts and hashes | their statements fail (53100); permanent tables go on |
//! | `slots` | logical decoding, and the WAL of slots | the decoding fails (53100), or the slot is invalidated |
//! | [`memory`] | each process, and all together | the allocation fails, or the largest statement is ended (53200) |
//! | [`oom`] | nobody, but the kernel knows whom to end first | a session of whoever takes most |
//!
//! [`sessions`] ends statements, and has them say why. A control group of the host's stands behind all of it, where there can be one.

pub mod disk;
pub mod free_space;
pub mod memory;
pub mod oom;
pub mod pause;
pub mod refusal;
pub mod sessions;
pub(crate) mod slots;
mod watch;

use clap::Parser;

pub use watch::Watch;

/// Each in MiB, so that nobody counts zeros.
#[derive(Debug, Clone, Copy, Default, Parser)]
pub struct LimitArgs {
    /// Disk limit for a compute's local files: temporary and unlogged tables, sorts, WAL and cache [default: two thirds
    /// of the free space, minus other computes' usage]
    #[arg(long, env = "OGEL_DISK_LIMIT_MB", value_name = "MB", value_parser = clap::value_parser!(u64).range(256..=1 << 30))]
    pub disk_limit_mb: Option<u64>,
    /// Memory limit of a compute, including shared buffers [default: none, or half of the host's memory when run by a
    /// host]
    #[arg(long, env = "OGEL_MEMORY_LIMIT_MB", value_name = "MB", value_parser = clap::value_parser!(u64).range(64..=1 << 30))]
    pub memory_limit_mb: Option<u64>,
}

/// What somebody has set; there are bounds without it, too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// Of its local files.
    pub disk_bytes: Option<u64>,
    /// Of all its processes.
    pub memory_bytes: Option<u64>,
}

impl From<LimitArgs> for Limits {
    fn from(args: LimitArgs) -> Self {
        let bytes = |mb: u64| mb << 20;
        Self { disk_bytes: args.disk_limit_mb.map(bytes), memory_bytes: args.memory_limit_mb.map(bytes) }
    }
}
