//! Decides what a masked project receives, and masks it. Pure: `compute import` runs the SQL and moves the rows.
//!
//! - [`rules`]: the rules file.
//! - [`schema`]: the source's tables and constraints.
//! - [`plan`]: the rule of each column. `constraints` checks those rules.
//! - `links`: the columns that must stay equal. [`conditions`]: the rows that are omitted or not masked.
//! - [`partitions`]: detached partitions.
//! - [`select`]: the expressions that read the source.
//! - [`propose`]: a first rules file.
//! - [`record`]: what a refresh must know about the previous one. [`review`] compares a plan with it.
//! - [`credentials`]: passwords in definitions.
//! - [`transform`]: the keyed functions.
//!
//! The numbers M1 to M15 refer to `docs/hazards.md`.

pub mod conditions;
mod constraints;
pub mod credentials;
mod links;
pub mod partitions;
pub mod plan;
pub mod propose;
pub mod record;
pub mod review;
pub mod rules;
pub mod schema;
pub mod select;
pub mod transform;
