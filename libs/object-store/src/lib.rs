//! The object store as our services use it.
//!
//! One store per process, shared: a local directory (the default, fsynced), a bucket ([`Provider`]), or memory (tests).
//! Objects are written once and never overwritten: everything that decides who wins is **create-if-absent** ([`ObjectStore::put_new`]),
//! and a store on which two such creations both win is refused before the first of them counts (`probe`).
//!
//! - Every request has a time limit that grows with its size, and bounded retries with jitter; 429 backs off for longer.
//! - A creation whose reply was lost looks like a conflict when it is tried again. Therefore a conflict is read back and compared: the
//!   same bytes are ours. Whoever races for a name puts something into the bytes that nobody else would write (a random writer id).
//! - Errors say whether trying again later can help ([`StoreError`]).
//! - [`item`] says what the store holds, and where.
//! - [`encryption`] encrypts the objects that contain user data.
//! - [`StoreMetrics`] counts requests, errors, bytes and seconds by operation.
#![cfg_attr(test, allow(clippy::unwrap_used))]
#![warn(missing_docs)]

mod args;
mod behind;
mod checksums;
pub mod encryption;
mod error;
#[cfg(feature = "faults")]
pub mod faults;
mod folder;
mod identity;
pub mod item;
mod list;
mod metrics;
mod object_info;
mod open;
mod overwrite;
mod probe;
mod provider;
mod request_limit;
mod retry;
mod rush;
mod second;
mod settings;
mod store;
pub mod transfer;

pub use args::RemoteArgs;
pub use behind::BEHIND_VARIABLE;
pub use error::StoreError;
pub use metrics::StoreMetrics;
pub use object_info::ObjectInfo;
pub use probe::START_LIMIT;
pub use provider::{CREDENTIALS, Provider, SECOND_CREDENTIALS, URL_FORMS};
pub use rush::{Rush, Urgent};
pub use second::{Opening, SecondArgs};
pub use store::ObjectStore;
