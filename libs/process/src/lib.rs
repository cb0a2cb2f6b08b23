//! Child processes on this machine, for whoever runs several of them: the daemon of a local cluster, and a host of computes.
//!
//! - [`node`]: one process: started, watched, restarted with growing pauses, stopped.
//! - [`connections`]: who is connected over TCP.
//! - [`folder`]: deletes what they have kept.
//! - [`launcher`]: the thread that starts them.
//! - [`log`]: the log file of a process.
//! - [`stat`]: which processes exist, read from `/proc`.
//! - [`tree`]: processes and their descendants.
//! - [`used`]: what they use of the machine.
//! - [`priority`]: who gives way to whom where processors are short.
//! - [`ports`]: free ports on loopback.

#![warn(missing_docs)]

pub mod connections;
pub mod folder;
pub mod launcher;
pub mod log;
pub mod node;
pub mod ports;
pub mod priority;
pub mod stat;
pub mod stop_progress;
pub mod tree;
pub mod used;
