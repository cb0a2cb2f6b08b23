//! An empty development dependency of every crate, which depends on all external crates of the workspace.
//!
//! Cargo derives the features of a dependency from the packages that a command selects. With this crate,
//! `cargo test -p CRATE` selects the same features as `make test`, and reuses what that has compiled.
//! `test_runner/tests/test_rust_tests.py` checks the result.
