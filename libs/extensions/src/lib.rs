//! Extensions that are added to a cluster. All functions block.
//!
//! A package or a source build becomes a *bundle* ([`bundle`]). The control plane keeps bundles in the object store,
//! and each host installs them into its own copy of PostgreSQL ([`server`], [`installed`]).

#![warn(missing_docs)]

pub mod advisories;
pub mod bundle;
mod compatibility;
pub mod files;
pub mod installed;
mod libraries;
pub mod mirror;
pub mod needs;
pub mod package;
pub mod recipes;
pub mod server;
pub mod superseded;
pub mod trust;
