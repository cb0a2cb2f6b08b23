//! What the control plane decides. Pure: it does no I/O, and takes time and randomness as arguments.
//!
//! - [`budget`]: what a project may use in a month.
//! - [`catalog`]: names and ids of projects and what they have, and what may be done to a branch.
//! - [`meter`]: what is billed.
//! - [`pageservers`]: which pageserver serves which project.
//! - [`placement`]: which host runs which compute.
//! - [`tier`]: when a database is awake, and what it may hold.

pub mod budget;
pub mod catalog;
pub mod host_power;
pub mod meter;
pub mod pageservers;
pub mod placement;
pub mod tier;
