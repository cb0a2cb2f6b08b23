//! The lifecycle of computes. `fleet::placement` chooses the host, through [`crate::hosts`].
//!
//! [`start`] enforces limits, sets passwords and updates the catalog; `launch` only sends the request to the host.

pub mod failed_cron_jobs;
pub(crate) mod followers;
pub(crate) mod hand_over;
pub(crate) mod launch;
pub mod moves;
pub mod pauses;
pub mod quiesce;
pub mod runs;
pub(crate) mod scheduled_jobs;
pub(crate) mod setting_rules;
pub mod settings;
pub mod start;
pub(crate) mod start_failures;
pub(crate) mod start_missing;
pub mod state_changes;
pub(crate) mod state_feed;
pub mod stop;
pub(crate) mod stop_stray;
pub mod suspend;
pub mod temporary;
#[cfg(test)]
mod tests;
pub(crate) mod tier_review;
pub(crate) mod tiers;
pub mod waiting_clients;
pub mod wake;
pub(crate) mod wake_ahead;
pub(crate) mod wake_for_jobs;
