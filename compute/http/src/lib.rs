//! The HTTP interface of one compute (`docs/protocols.md` §6).
//!
//! - `routes`: the paths and their handlers.
//! - [`access`]: who may use which.
//! - [`activity`]: the activity history.
//! - [`authority`]: which roles and databases a request may change.
//! - [`catalog`]: roles and databases.
//! - [`publishing`]: the slots of owners who publish.
//! - [`sessions`]: lists, cancels and terminates the sessions of clients.
//! - `sql`: what those three share.
//! - [`pg_metrics`]: what PostgreSQL counts.

pub mod access;
mod acting_roles;
pub mod activity;
pub mod authority;
pub mod catalog;
mod collations;
pub mod cron_table;
pub mod pg_metrics;
mod privileges;
pub mod publishing;
mod role_removal;
mod routes;
pub mod sessions;
pub mod sql;

pub use routes::{Surface, routes, serve};
