//! What can be asked of the control plane, whoever asks: a request or a duty. Each file has one part, a struct that
//! holds its own state and the parts that it needs. [`crate::parts`] puts them together.
//!
//! Two rules hold everywhere. Changes of one project come one after the other ([`turns`]). What is begun is written
//! down first ([`making`]), so the catalog has whole things only, and the duty `leftovers` removes the rest.
//!
//! What people ask for:
//!
//! - [`projects`]: made, deleted, and given limits.
//! - [`branches`]: made, deleted and taken back.
//! - [`endpoints`]: added, deleted and switched off.
//! - [`roles`]: roles and databases changed.
//! - [`replicas`]: endpoints that only read.
//! - [`moments`]: a branch shown as it was.
//! - [`snapshots`]: moments kept under a name.
//! - [`deleted`]: what is hidden, and can be taken back.
//! - [`publishing`]: projects whose owners publish changes.
//! - [`tiers`]: what a compute may hold in memory.
//! - [`budgets`]: what a project may use in a month, and what happens when that is used up.
//! - [`drills`]: proofs that branches can be had back.
//! - [`imports`]: databases imported from a dump or a running server.
//! - [`upgrades`]: a newer major version of PostgreSQL for a branch.
//!
//! What proxies and hosts ask for:
//!
//! - [`logins`]: where a login leads.
//! - [`wake`]: a sleeping database woken for a client.
//! - [`states`]: news of computes that wake and sleep.
//! - [`pauses`]: clients that wait for an upgrade.
//! - [`meters`]: what was used.
//! - [`host_list`]: hosts that come and go.
//!
//! What those build on:
//!
//! - [`computes`]: starting and stopping.
//! - [`watches`]: who uses which compute, and its habits.
//! - [`maintenance`]: what a compute does for itself.
//! - [`known_roles`]: the catalog's copy of PostgreSQL's roles and databases.
//! - [`own_passwords`]: branches that do not share passwords with their parent.
//! - [`slots`]: the catalog's copy of replication slots.
//! - [`last_call`]: when streams of changes let go of a database that is to sleep.
//! - [`direct_ports`]: publishes the direct ports to the endpoint cache and the host.
//! - [`import`]: enters the project of a new, restored or earlier release's local cluster.
//! - [`main_database`]: whether the database of the settings is there yet.
//! - [`looks`]: computes that are in no catalog.
//! - [`state_changes`]: what the catalog does not tell proxies.
//! - [`removals`]: branches that go for good.
//! - [`lives`]: the runs of computes.
//! - [`keys`]: the first API keys.
//! - [`superusers`]: the projects whose owner is a superuser.
//! - [`setting_rules`]: which PostgreSQL settings a request may change.
//! - [`access`]: what a key may do.
//! - [`rows`]: work inside a transaction.

pub mod access;
pub mod branches;
pub mod budgets;
pub mod computes;
pub mod deleted;
pub mod direct_ports;
pub mod drills;
pub mod endpoints;
pub mod host_list;
pub mod import;
pub mod imports;
pub mod keys;
pub mod known_roles;
pub mod last_call;
pub mod lives;
pub mod logins;
pub mod looks;
pub mod main_database;
pub mod maintenance;
pub mod making;
pub mod meters;
pub mod moments;
pub mod own_passwords;
pub mod pauses;
pub mod projects;
pub mod publishing;
pub mod removals;
pub mod replicas;
pub mod roles;
pub mod rows;
pub mod setting_rules;
pub mod slots;
pub mod snapshots;
pub mod state_changes;
pub mod states;
pub mod superusers;
pub mod tiers;
pub mod turns;
pub mod upgrades;
pub mod wake;
pub mod watches;
