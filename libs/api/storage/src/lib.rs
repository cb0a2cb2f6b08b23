//! What safekeepers and the pageserver say over HTTP, as types. They are apart from the platform's, which change more often than storage is built.
//!
//! Answers may have more fields than their readers know, and lack those that an older service does not send yet.

#![warn(missing_docs)]

pub mod continuity;
pub mod history;
pub mod ownership;
pub mod pageserver;
pub mod restore;
pub mod retention;
pub mod safekeeper;
pub mod store;
pub mod upgrade;
