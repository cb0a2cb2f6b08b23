//! What every OgelBase server does alike.
//!
//! - [`run`]: `--check-config`, log, runtime and exit code.
//! - [`config`]: settings from file < environment < flag, each of them a clap argument.
//! - [`logging`]: readable on a terminal, JSON for machines.
//! - [`http`]: `/healthz`, `/readyz`, `/metrics`, the JSON error type, serving until shutdown.
//! - [`health`]: the results of background jobs, and the expiry of credentials.
//! - [`Shutdown`]: SIGTERM and SIGINT as a token that every task can wait for.
//! - [`task`]: asynchronous and blocking tasks that compile quickly.
//! - [`listen`]: listening on `[::]` or a given address.
//! - [`names`]: whether the other machines' names are known.
//! - [`auth`]: tokens: who may do what.
//! - [`DataFolder`]: one process per data folder.
//! - [`RunAsArgs`]: giving up root.
//! - [`privacy`]: who may read its files.
//! - [`disk_space`]: how much is free.
//! - [`memory`]: how much the machine or container has.
//! - [`observed_time`]: time for deadlines that destroy data.
//! - [`open_files`]: as many as the system allows.
//! - [`Background`]: threads that get out of the way.
//! - [`WakeUp`]: whether a thread that wakes up may interrupt others.
//! - [`Inflow`]: whether work that can wait should.
//! - [`KeyedLock`]: one asynchronous mutex per key.
//! - [`shared_memory`]: what a killed Postgres leaves in the kernel.
//! - [`durable_file`]: files that are whole and on disk, or not there.
//! - [`large_file`]: writes and removals that do not delay commits.
//! - [`freed_memory`]: what of it goes back to the system.
//!
//! Metrics are `prometheus-client`'s: the Prometheus project's own small crate, typed labels, no global state.
#![cfg_attr(test, allow(clippy::unwrap_used))]
#![warn(missing_docs)]

pub mod auth;
mod background;
pub mod config;
mod data_folder;
pub mod disk_space;
pub mod durable_file;
pub mod freed_memory;
pub mod handover;
pub mod health;
pub mod http;
pub mod http_client;
mod inflow;
mod keyed_lock;
pub mod large_file;
pub mod listen;
pub mod logging;
pub mod memory;
pub mod names;
pub mod observed_time;
pub mod open_files;
pub mod privacy;
mod run;
mod run_as;
pub mod serial_stage;
pub mod shared_memory;
mod shutdown;
pub mod task;
pub mod tls;
mod wake_up;

pub use background::{Background, StepBack};
pub use data_folder::{DataFolder, DataFolderError};
pub use inflow::Inflow;
pub use keyed_lock::KeyedLock;
pub use prometheus_client as metrics;
pub use run::{run, try_run};
pub use run_as::RunAsArgs;
pub use shutdown::Shutdown;
pub use wake_up::WakeUp;
