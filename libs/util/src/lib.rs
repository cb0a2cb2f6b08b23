//! Quoting, sizes and retry delays, without I/O or dependencies.

#![warn(missing_docs)]

mod backoff;
pub mod quote;
mod size;

pub use backoff::Backoff;
pub use size::size;
