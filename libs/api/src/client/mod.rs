//! Requests to the services.

pub mod doors;
pub mod http;
pub mod mandate;
pub mod optional;
pub mod planes;
pub mod timelines;
