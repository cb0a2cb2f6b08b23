//! The health rules, which the control plane and the daemon of a local cluster share. They do no I/O.
//!
//! - [`findings`]: the rules for services, storage, backups and projects.
//! - [`backlogs`]: the work that waits for background jobs.
//! - [`sessions`]: the warnings about lock queues, transactions and connections.
//! - [`process`]: the rules for a process of a local cluster.
//! - [`local`]: applies both to a local cluster, with or without its control plane.
//! - [`notify`]: turns the findings of successive assessments into messages.
//! - [`summary`]: the result as text.

pub mod backlogs;
pub mod findings;
pub mod local;
pub mod notify;
pub mod process;
pub mod sessions;
pub mod summary;
