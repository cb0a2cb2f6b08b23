//! The crate's integration tests. One executable compiles faster than one for each file.

mod acceptor;
mod proposer;
mod repair;
mod replacement;
mod wire;
