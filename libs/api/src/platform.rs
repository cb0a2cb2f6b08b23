//! The control plane's `/ogel/v1`: what the Neon API has no words for. See also [`crate::host`].

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    reasons::ComputeReason,
    suspension::{Loss, ObstacleKind},
};

/// Whether a compute runs, and why: `GET /ogel/v1/projects/ID/why`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Why {
    /// The compute.
    pub endpoint: String,
    /// Name of its branch.
    pub branch: String,
    /// Whether it is a read replica. A branch can have several in addition to its primary.
    #[serde(default)]
    pub is_read_only: bool,
    /// Whether the compute is running.
    pub is_awake: bool,
    /// Stopped explicitly: connections are refused.
    #[serde(default)]
    pub is_off: bool,
    /// The end of a sentence that begins with "because".
    pub reason: String,
    /// The code of `reason`.
    #[serde(default)]
    pub reason_code: ComputeReason,
    /// Since when.
    pub since: Timestamp,
    /// Idle time before suspension; null if it is never suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleeps_after_s: Option<u64>,
    /// The next state change predicted from usage patterns; null while the compute is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<Outlook>,
    /// What currently prevents suspension, as a clause that follows "because".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy: Option<String>,
    /// Set if the compute fails to start, which makes it unavailable in any state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<Trouble>,
    /// What a stop or restart would lose now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_warning: Option<String>,
    /// The code of `busy`, if a suspension would lose data now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<ObstacleKind>,
    /// The last shutdown within seven days that did not save the compute's state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_loss: Option<Loss>,
}

/// Why a compute fails to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trouble {
    /// Since when.
    pub since: Timestamp,
    /// The last attempt. A suspended compute is retried when a client connects.
    pub tried_at: Timestamp,
    /// One sentence, such as "shared_buffers is too large for this host".
    pub reason: String,
    /// What to do, with the command.
    pub next: String,
}

/// A compute that does not start.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Troubled {
    /// The compute.
    pub endpoint: String,
    /// The project's id.
    pub project: String,
    /// `PROJECT/BRANCH`
    pub name: String,
    /// What keeps it from starting.
    pub trouble: Trouble,
}

/// `GET /ogel/v1/troubles`: all computes that do not start.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Troubles {
    /// Longest-failing first.
    pub troubles: Vec<Troubled>,
    /// Replication slots that are lost, or near that.
    #[serde(default)]
    pub slots: Vec<crate::slots::SlotTrouble>,
    /// Statements of post-upgrade maintenance that have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upgrades: Vec<crate::upgrades::UpgradeTrouble>,
    /// Running computes whose roles the control plane cannot read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<Troubled>,
    /// Stored settings that running computes ignore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<crate::ignored_settings::SettingProblem>,
    /// A PostgreSQL that branches have is not the newest release of its major version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<crate::postgres::Newer>,
}

/// How long a compute stays running or suspended if no client connects.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Outlook {
    /// When it is suspended or resumed automatically.
    pub until: Timestamp,
    /// The evidence.
    pub because: String,
}

/// A project's limits. An omitted field means no limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Branches, the default one included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branches: Option<u32>,
    /// Computes that run at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub computes_awake: Option<u32>,
    /// Clients that are connected at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<u32>,
    /// Allowed client addresses and networks (`192.0.2.7`, `10.0.0.0/8`); empty allows all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Monthly budget of compute hours. Near and above it, computes are suspended sooner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awake_hours: Option<u32>,
    /// Monthly cost budget, with the same effect: a decimal in the currency of the price list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<String>,
    /// Whether to refuse connections until next month once a budget is exhausted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops: bool,
}

/// A project's budget status: `GET /ogel/v1/projects/ID/budget`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Budget {
    /// What that means for its computes.
    pub stage: BudgetStage,
    /// Hours of this month in which its computes have run.
    pub awake_hours: f64,
    /// What this month has cost, an exact decimal.
    pub cost: String,
    /// Three-letter currency code.
    pub currency: String,
    /// A one-sentence summary.
    pub because: String,
}

/// How much of a budget is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BudgetStage {
    /// No budget is set.
    None,
    /// Less than 80% is used.
    Within,
    /// At least 80% is used: computes are suspended sooner.
    Near,
    /// Exhausted: computes are suspended as soon as possible.
    Beyond,
    /// Exhausted: connections are refused, as configured.
    Stopped,
}

/// The memory tier of a compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Level)]
pub enum Tier {
    /// Suspended.
    Cold,
    /// A small cache.
    Warm,
    /// The working set is cached.
    Hot,
    /// The largest cache; the compute is never suspended.
    Persistent,
}

/// A compute's tier: `GET /ogel/v1/projects/ID/tier`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Tier)]
pub struct ComputeTier {
    /// The compute.
    pub endpoint: String,
    /// Name of its branch.
    pub branch: String,
    /// The current tier; cold while suspended.
    pub level: Tier,
    /// The tier while running.
    pub awake_level: Tier,
    /// Since when.
    pub since: Timestamp,
    /// The evidence.
    pub because: String,
    /// Whether the tier was set manually.
    pub is_set: bool,
    /// The tier that usage suggests, if it differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proposed: Option<Tier>,
    /// Pages on its host's disk, at most.
    pub file_cache_mb: u32,
    /// Whether that size comes from the setting `ogel.file_cache_size` instead of the tier.
    #[serde(default)]
    pub is_file_cache_set: bool,
    /// The factor by which a running compute of a large branch multiplies the tier's cache size. Omitted if it is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_cache_scale: Option<u32>,
    /// CPU share under contention while running, as a percentage of a persistent compute's share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
}

/// `PUT /ogel/v1/projects/ID/tier`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetTier {
    /// `null` selects the tier automatically from usage.
    pub level: Option<Tier>,
    /// Of this branch only, by id or name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
}

/// A restore test, which restores a branch to a temporary copy and reads all its data. `POST /ogel/v1/drills` starts
/// one.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Drill {
    /// Its id.
    pub id: String,
    /// The project's id.
    pub project: String,
    /// `PROJECT/BRANCH`, as they were called then.
    pub name: String,
    /// The recovery target.
    pub at: Timestamp,
    /// When the test started.
    pub began_at: Timestamp,
    /// None while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Timestamp>,
    /// Size of the SQL dump of all databases.
    pub dumped_bytes: u64,
    /// Why the branch could not be restored or read; null on success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Name of the requesting key; null for a scheduled test.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// `GET /ogel/v1/drills`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Drills {
    /// The last hundred, the newest first.
    pub drills: Vec<Drill>,
}

/// `POST /ogel/v1/drills`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDrill {
    /// Project id; by default the least recently tested project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// By id or name; else the default branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    /// The recovery target; by default one hour ago, or the current state of a newer branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Instead of `at`: the oldest retained point in time, once history has begun to expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub oldest: bool,
}

/// `GET /ogel/v1/habits`: when databases were used, as far as that is remembered.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Histories {
    /// The time zone in which usage patterns are learned.
    pub time_zone: String,
    /// By compute.
    pub databases: Vec<History>,
}

/// A database's last four weeks.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// Its compute.
    pub endpoint: String,
    /// The hours in which it was used, in order.
    pub hours: Vec<UsedHour>,
}

/// An hour in which a database was used.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct UsedHour {
    /// The first minute of use.
    pub at: Timestamp,
    /// Number of client requests.
    pub statements: u32,
}
