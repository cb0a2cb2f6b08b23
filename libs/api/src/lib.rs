//! What our services say to each other and to programs over HTTP, as types: a field that is renamed no longer compiles at the other end.
//!
//! - [`advice`]: advice on tables and indexes.
//! - [`audit`]: the audit log.
//! - [`branches`]: branches as `ogel` works with them.
//! - [`busy`]: what keeps a compute from falling asleep.
//! - [`compute_moves`]: planned moves of a compute to another host.
//! - [`copies`]: how copies of a branch are isolated from other systems.
//! - [`deleted`]: what can still be taken back.
//! - [`history`]: diff, undo and merge of rows.
//! - [`host`]: computes on a host.
//! - [`ignored_settings`]: stored settings with which a compute cannot start.
//! - [`doors`]: those of the machine's own branches.
//! - [`endpoint_cache`]: the cached list of the endpoints that have a direct port.
//! - [`process`]: what a process does.
//! - [`catalog`]: roles and databases of a running PostgreSQL.
//! - [`metrics`]: what a compute counts.
//! - [`notifications`]: the destinations of notifications.
//! - [`overview`]: what people see first of many projects.
//! - [`pageservers`]: which pageserver serves a project.
//! - [`platform`]: the control plane's `/ogel/v1`.
//! - [`postgres`]: whether a server runs the newest release.
//! - [`proxy`]: what a proxy asks the control plane.
//! - [`reasons`]: why a compute is running or suspended.
//! - [`idempotency`]: the requests that are safe to repeat with a key.
//! - [`replicas`]: endpoints that only read.
//! - [`roles`]: the privileges of roles.
//! - [`server_log`]: PostgreSQL's log.
//! - [`sessions`]: the sessions of a running compute.
//! - [`slots`]: replication slots of projects that publish.
//! - [`standby`]: which of two control planes is active.
//! - [`extensions`]: bundles of extensions, and their settings in projects.
//! - [`storage`]: safekeepers and the pageserver.
//! - [`upgrade`]: a major upgrade on a host.
//! - [`upgrades`]: major upgrades as people ask for them.
//! - [`v2`]: the control plane's `/api/v2`, which the clients of the Neon API speak.
//! - `client` (a feature): requests to the services.

#![warn(missing_docs)]

pub mod advice;
pub mod audit;
pub mod branches;
pub mod busy;
pub mod catalog;
#[cfg(feature = "client")]
pub mod client;
pub mod compute_moves;
pub mod copies;
pub mod deleted;
pub mod doors;
pub mod endpoint_cache;
pub mod extensions;
pub mod history;
pub mod host;
pub mod idempotency;
pub mod ignored_settings;
pub mod keys;
pub mod metrics;
pub mod notifications;
pub mod overview;
pub mod pageservers;
pub mod platform;
pub mod postgres;
pub mod process;
pub mod proxy;
pub mod reasons;
pub mod recover;
pub mod replicas;
pub mod roles;
pub mod series;
pub mod server_log;
pub mod sessions;
pub mod slots;
pub mod standby;
pub mod suspension;
#[cfg(feature = "client")]
pub mod ticket_key;
pub mod upgrade;
pub mod upgrades;
pub mod usage;
pub mod v2;

pub use ogel_storage_api as storage;
