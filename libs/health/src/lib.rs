//! The health rules, which the control plane and the daemon of a local cluster share. They do no I/O.
//!
//! - [`findings`]: the rules for services, storage, backups and projects.
//! - [`backlogs`]: the work that waits for background jobs.
//! - [`process`]: the rules for a process of a local cluster.
//! - [`local`]: applies both to a local cluster, with or without its control plane.
//! - [`summary`]: the result as text.

pub mod backlogs;
pub mod findings;
pub mod local;
pub mod process;
pub mod summary;
