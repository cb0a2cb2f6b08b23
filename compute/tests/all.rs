//! The crate's integration tests. One executable compiles faster than one for each file.

mod duel;
mod limits;
mod start_from_checkpoint;
