//! The resources of the control plane. Each directory contains the operations and background jobs of one resource.
//!
//! | Directory | Contents |
//! |---|---|
//! | [`projects`] | Creation, limits and the lock of each project |
//! | [`branches`] | Creation, reset, restore, expiry, snapshots and point-in-time queries |
//! | [`endpoints`] | Primary and replica endpoints, and the routing of logins |
//! | [`computes`] | Start, stop, suspension, waking and tiers |
//! | [`roles`] | Roles, databases and passwords |
//! | [`extensions`] | Extensions of the cluster and of projects |
//! | [`replication`] | Logical replication and its slots |
//! | `deletion` | Soft deletion, undelete and purge |
//! | [`usage`] | Metering, prices and budgets |
//! | [`access`] | The permissions of API keys |
//! | [`hosts`] | The machines that run computes |
//! | [`pageservers`] | Tenant ownership, moves and failover |
//! | [`storage`] | Timelines on safekeepers and pageservers |
//! | [`direct_ports`] | Port assignment, and the endpoint cache |
//!
//! Two rules hold everywhere. The changes of one project are serialized (`projects/locks.rs`). A new timeline is
//! recorded as pending before it is created (`storage/pending.rs`), so a crash leaves nothing unknown.

pub mod access;
mod assembly;
pub mod branches;
pub mod computes;
pub mod config;
mod deletion;
pub mod direct_ports;
pub mod endpoints;
pub mod extensions;
pub mod hosts;
pub mod jobs;
pub mod metrics;
pub mod pageservers;
pub mod projects;
pub mod replication;
pub mod roles;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod usage;

pub use self::assembly::Core;
