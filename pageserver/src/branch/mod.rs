//! Branches and time.
//!
//! - [`quorum_position`]: how far everything that was acknowledged can be.
//! - [`point`]: what somebody asks for (the head, an LSN, a time) becomes the end of a record in one timeline.
//! - [`create`], [`delete`], [`lease`]: what is recorded of it. [`wal_prefix()`]: what the safekeepers of a branch begin with.

pub mod create;
pub mod delete;
pub mod lease;
pub mod point;
pub mod quorum_position;
mod wal_prefix;

pub use crate::keyspace::{Timestamp, TimestampError};
pub(crate) use wal_prefix::wal_of;
pub use wal_prefix::wal_prefix;
