//! The lives of a compute: each is one postmaster in one fresh folder, from its start to its end.
//!
//! - [`preflight`]: what can be found wrong before anything starts.
//! - [`supervisor`]: one life after the other, until a stop or a fence.
//! - [`data_dir`]: the folder of each life; [`leftovers`] deletes the old ones.
//! - [`start`]: from the won election to the first connection, by the next four.
//! - [`local_wal`]: the WAL segments that a start needs.
//! - [`slots`]: the users' replication slots, within [`slot_limit`], from which `archive_wal` is exempt.
//! - [`start_checkpoint`]: the record that Postgres starts from.
//! - [`first_connection`]: the supervisor's own, which sets a password; then [`missing_extensions`] are looked for.
//! - [`fork`]: pauses the jobs that a new branch or a restored state has inherited.
//! - [`redaction`]: removes credentials from a disposable compute.
//! - `ignored_settings`: retries a start without the stored settings that prevent it.
//! - [`kept_cache`]: hands the file cache from a clean stop to the next start.
//! - [`gate`]: when clients are let in.
//! - [`suspension`]: whether a shutdown can save the state of a compute.
//! - `unlogged_archive`: how long a start may take to restore unlogged tables.
//! - [`board`]: what the supervisor shows of itself over HTTP; [`status_file`] tells Postgres.
//! - [`switch`]: another pageserver for the running Postgres.
//! - [`stop`]: the wish to stop; [`headway`] says how long a stop may take.

mod archive_wal;
pub mod board;
pub mod data_dir;
pub mod first_connection;
pub mod fork;
pub mod gate;
pub mod headway;
mod ignored_settings;
pub mod kept_cache;
pub mod leftovers;
pub mod local_wal;
pub mod missing_extensions;
pub mod preflight;
pub mod redaction;
mod savers;
pub mod slot_limit;
pub mod slots;
pub mod start;
pub mod start_checkpoint;
pub mod status_file;
pub mod stop;
pub mod supervisor;
pub mod suspension;
pub mod switch;
mod unlogged_archive;
