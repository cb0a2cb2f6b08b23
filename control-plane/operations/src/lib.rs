//! The operations that build on the resources of `control-plane-core`, each with its background job: imports, major
//! upgrades, masked projects, row history, restore tests, SQL sessions, charts and notifications.

pub mod advice;
mod assembly;
pub mod history;
mod imports;
pub mod jobs;
mod masked;
mod notifications;
mod restore_tests;
pub mod series;
pub mod sql;
pub mod upgrades;

pub use self::assembly::Parts;
