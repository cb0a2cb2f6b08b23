//! PostgreSQL as the supervisor handles it: its files, its settings, its processes, and sessions in it.

/// Role that every new cluster has, for connection strings. Users may rename it or take its login away.
pub const SUPERUSER: &str = "postgres";
/// User name that the supervisor gives over the local socket; the extension (`compute-ext/host/supervisor.c`) knows it by that, and makes
/// its sessions the bootstrap superuser's.
pub const SUPERVISOR: &str = "ogel supervisor";

mod buffer_budget;
pub mod cache_claim;
pub(crate) mod cache_files;
pub mod cache_size;
pub mod conf_file;
pub mod disk_space;
pub mod listen;
pub mod log_parameters;
pub mod not_started;
pub mod postmaster;
pub mod processes;
pub mod publishers;
pub mod run_user;
pub mod session;
pub mod settings;
pub mod slot_file;
pub mod start_failure;
pub mod start_pipe;
pub mod stored_settings;
pub mod tenant_file;
pub mod tls;
pub mod versioned_settings;
