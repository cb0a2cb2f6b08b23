//! The crate's integration tests. One executable compiles faster than one for each file.

mod behind;
mod clouds;
mod conformance;
mod hostile_server;
mod multipart;
