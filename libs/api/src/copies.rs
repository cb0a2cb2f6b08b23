//! Copies of a branch contain its subscriptions, scheduled jobs and credentials, and must not act on other systems.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Turns off subscriptions and the background workers of extensions. The branch that a trial upgrade leaves has these
/// settings until its owner overrides them.
pub const NO_WORKERS: [(&str, &str); 2] = [("max_logical_replication_workers", "0"), ("ogel.rehearsal", "on")];
/// The setting that marks a [`Disposable`] compute. `compute-ext/branching/disposable.c` enforces it.
pub const DISPOSABLE: &str = "ogel.disposable";
/// The setting with which a compute refuses its clients' writes. `compute-ext/replica/read_only.c` enforces it. It is
/// off only on the temporary computes on which OgelBase itself runs SQL.
pub const READ_ONLY: &str = "ogel.read_only";
/// The setting that marks a session which replays recorded statements on a disposable compute.
pub const REPLAY: &str = "ogel.replay";
/// The setting with which a disposable compute removes stored credentials for other systems before it accepts clients.
/// Any other compute only discards the statements that `pg_stat_statements` has saved.
pub const REDACT_CREDENTIALS: &str = "ogel.redact_credentials";
/// The setting that marks the compute of a state that a reset or an upgrade has kept.
pub const KEPT_STATE: &str = "ogel.kept_state";
/// The setting that identifies a branch other than the default one. A reset does not change its value, so a compute can
/// tell whether its data comes from the same branch or from another one.
pub const BRANCH_KEY: &str = "ogel.branch_key";

const NO_WRITES: [(&str, &str); 2] = [("default_transaction_read_only", "on"), ("autovacuum", "off")];

/// A compute on a temporary copy of a branch. It has no effect on other systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposable {
    /// Serves a point-in-time query, a schema request, a restore test or a point-in-time replica.
    PointInTime,
    /// Runs statements on one side of a trial upgrade.
    TrialUpgrade,
}

impl Disposable {
    /// The compute's settings. They must override the user's.
    pub fn settings(self) -> impl Iterator<Item = (String, String)> {
        let read_only = NO_WRITES.into_iter().filter(move |_| self == Self::PointInTime);
        let all = NO_WORKERS.into_iter().chain([(DISPOSABLE, "on")]).chain(read_only);
        all.map(|(name, value)| (name.to_owned(), value.to_owned()))
    }
}

/// The background jobs that do not run on a branch until its owner enables them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PausedJobs {
    /// The subscriptions that are disabled.
    pub subscriptions: Vec<DisabledSubscription>,
    /// The preloaded libraries whose background workers are paused.
    pub workers: Vec<String>,
}

/// A subscription that `ALTER SUBSCRIPTION … ENABLE` would start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DisabledSubscription {
    /// The database that contains it.
    pub database: String,
    /// Its name.
    pub name: String,
}

/// The response to `POST /ogel/v1/projects/ID/branches/BRANCH/start-workers`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StartedWorkers {
    /// The preloaded libraries whose background workers were paused until now.
    pub started: Vec<String>,
}
