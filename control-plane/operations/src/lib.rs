//! The operations that build on the resources of `control-plane-core`, each with its background job: imports, major
//! upgrades, masked projects, row history, restore tests, SQL sessions and charts.

mod assembly;
pub mod history;
mod imports;
pub mod jobs;
mod masked;
mod restore_tests;
pub mod series;
pub mod sql;
pub mod upgrades;

pub use self::assembly::Parts;
