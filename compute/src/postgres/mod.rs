//! One postmaster's life: its files, its settings, its process.

/// Role that every new cluster has, for connection strings. Users may rename it or take its login away.
pub const SUPERUSER: &str = "postgres";
/// User name that the supervisor gives over the local socket; the extension (`compute-ext/supervisor.c`) knows it by that, and makes
/// its sessions the bootstrap superuser's.
pub const SUPERVISOR: &str = "ogel supervisor";

pub mod listen;
pub mod not_started;
pub mod postmaster;
pub mod processes;
pub mod run_user;
pub mod settings;
pub mod slot_file;
