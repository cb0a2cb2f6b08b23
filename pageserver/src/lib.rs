//! The pageserver: every page at every LSN.
//!
//! A record's way: a safekeeper sends WAL ([`timeline`], `ingest`), `wal-decoder` takes it apart into effects,
//! `effects` makes versions of keys ([`keyspace`]) of them, the open layer takes those ([`layer::memory`]), a flush
//! writes it to a file ([`layer::file`]). A page's way: a request comes in ([`page_service`]), `read` collects versions
//! from the layers, newest first, and `wal-decoder`'s redo makes the page.
//!
//! Timelines come from a [`template`], as a [`branch`] of another's history, or by an [`upgrade`] to a newer
//! PostgreSQL. [`basebackup`] makes what a compute needs beside pages. [`pageserver`] holds all timelines of a process.
//! HTTP and the tools are in `pageserver/cli`.

mod allocator;
pub mod basebackup;
pub mod branch;
pub mod config;
pub mod continuity;
mod doorkeeper;
pub mod failpoints;
pub mod histogram;
pub mod history;
pub mod keyspace;
pub mod layer;
pub mod manifest;
pub mod metrics;
mod nearest;
pub mod page_service;
pub mod pageserver;
pub mod remote;
pub mod shared_folder;
pub mod stages;
pub mod stored_version;
pub mod template;
pub mod tenant_config;
pub mod timeline;
pub mod upgrade;
pub mod wal_budget;
