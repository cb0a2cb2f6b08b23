//! Decides what a masked project receives, and masks it. Pure: `compute import` runs the SQL and moves the rows.
//!
//! - [`rules`]: the rules file.
//! - [`schema`]: the source's tables and constraints.
//! - [`plan`]: the rule of each column. `constraints` checks those rules.
//! - [`propose`]: a first rules file.
//! - [`record`]: what a refresh must know about the previous one.
//! - [`transform`]: the keyed functions.
//!
//! The numbers M1 to M11 refer to `docs/hazards.md`.

mod constraints;
pub mod plan;
pub mod propose;
pub mod record;
pub mod rules;
pub mod schema;
pub mod transform;
