//! Tests of a pageserver that runs in the test: one program, since each one more takes as long to build as these together.
//! Files of their own change or measure what all of a process shares.
#![allow(clippy::unwrap_used)] // a test that panics has failed

mod activity;
mod bad_days;
mod branches;
mod handover;
mod ingest;
mod layer_file;
mod layer_model;
mod object_store;
mod stock_cluster;
mod support;
