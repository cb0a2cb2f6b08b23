//! A major upgrade as a host does it, and what a host asks of a running PostgreSQL before and after one.
//!
//! | request to a host | body | answer |
//! |---|---|---|
//! | `PUT` [`path`] | [`UpgradeSpec`] | [`Upgraded`] |
//! | `DELETE` [`path`] | | [`Cancelled`] |
//! | `GET` [`findings_path`] | | [`Findings`] |
//! | `POST` [`aftercare_path`] | [`Aftercare`] | [`AftercareReport`] |
//! | `GET` [`statements_path`] | | [`Statements`] |
//! | `POST` [`trial_path`] | [`TrialSpec`] | [`Trial`] |

use std::{collections::BTreeMap, time::Duration};

use ogel_ids::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A host ends an upgrade that takes longer, unless its request names another limit.
pub const TIME_LIMIT: Duration = Duration::from_secs(30 * 60);

/// The [`Finding::kind`] of a logical slot whose consumer has not confirmed all changes. It is a warning while the
/// consumer is connected, and a refusal otherwise.
pub const LAGGING_SLOT: &str = "logical_slot";

/// The upgrade that makes this timeline. `PUT` answers when the pageserver has the timeline, or `pg_upgrade` has
/// refused; it can be repeated for the same position. The work ends when its caller goes away, and at `DELETE`.
pub fn path(new_timeline: TimelineId) -> String {
    format!("/v1/upgrades/{new_timeline}")
}

/// What refuses an upgrade of this running compute to a major version, and what needs care after it. It only reads.
pub fn findings_path(compute: &str, pg_version: u32) -> String {
    format!("/v1/computes/{compute}/upgrade/findings?pg_version={pg_version}")
}

/// The care of a running compute of the new version. It takes as long as its indexes take to build.
pub fn aftercare_path(compute: &str) -> String {
    format!("/v1/computes/{compute}/upgrade/aftercare")
}

/// The statements that took this running compute the most time.
pub fn statements_path(compute: &str, limit: u32) -> String {
    format!("/v1/computes/{compute}/upgrade/statements?limit={limit}")
}

/// Runs a statement. A host refuses that for a compute that was not started with [`crate::copies::NO_WORKERS`].
pub fn trial_path(compute: &str) -> String {
    format!("/v1/computes/{compute}/upgrade/trial")
}

/// What is upgraded. The host finds in the catalogs at `lsn` which relations both timelines share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UpgradeSpec {
    /// The owner of both timelines.
    pub tenant: TenantId,
    /// The timeline of the old version. It is only read, and its compute may continue.
    pub ancestor: TimelineId,
    /// The newest commit that ends at or before this position. Without it: all that is acknowledged by now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lsn: Option<Lsn>,
    /// The new major version.
    pub pg_version: u32,
    /// The host's storage token: it must allow reading `ancestor` and creating a timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The PostgreSQL settings of the branch's compute. They tell which libraries are preloaded.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Instead of [`TIME_LIMIT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_s: Option<u32>,
    /// HOST:PORT of the tenant's pageserver, instead of the host's own setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pageserver: Option<String>,
}

/// The result of an upgrade. A transient failure is reported as an HTTP error instead.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Upgraded {
    /// Why no timeline was created: another try ends the same way until the database is changed. None: it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The position in the ancestor that was upgraded.
    pub ancestor_lsn: Lsn,
    /// What `pg_upgrade` has printed. Empty where the upgrade was refused before it ran.
    #[serde(default)]
    pub report: String,
    /// The files that the report names, by name.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
    /// The logical replication slots that the ancestor has at that position, and the new timeline lacks.
    #[serde(default)]
    pub logical_slots: Vec<String>,
    /// How many relations the new timeline reads in its ancestor.
    #[serde(default)]
    pub shared_relations: u64,
    /// How much the host has read of the ancestor: its catalogs, and no table.
    #[serde(default)]
    pub read_bytes: u64,
    /// What took how long, in order.
    #[serde(default)]
    pub steps: Vec<Timed>,
}

/// A step of an upgrade on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Timed {
    /// Such as `pg_upgrade`.
    pub step: String,
    /// How long it took.
    pub ms: u64,
}

/// No process and no directory of the upgrade is left. Its timeline may have been made all the same.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct Cancelled {
    /// Whether it was in progress.
    pub cancelled: bool,
}

/// What a running compute says about its upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Findings {
    /// The upgrade would be refused for each of these.
    pub refusals: Vec<Finding>,
    /// Warnings that do not block the upgrade.
    pub warnings: Vec<Finding>,
    /// To be rebuilt afterwards.
    pub indexes: Vec<IndexToRebuild>,
    /// To be updated afterwards.
    pub extensions: Vec<ExtensionToUpdate>,
}

/// One thing that refuses an upgrade, or deserves a warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// For programs: `prepared_transaction`, `logical_slot`, `missing_extension`, `md5_password` and others.
    pub kind: String,
    /// Where it is; none for what belongs to all databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The name of the slot, role, extension or the like.
    pub object: String,
    /// What follows from it and what to do, in a sentence or two that name the object.
    pub message: String,
}

/// An index whose entries the new version may compute differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IndexToRebuild {
    /// Where it is.
    pub database: String,
    /// With its schema, as SQL writes it.
    pub name: String,
    /// An upgrade preserves the OID and a rebuild changes it, so repeated maintenance skips a rebuilt index.
    pub oid: u32,
    /// Its `relfilenode`, which also changes when the index is rebuilt without `CONCURRENTLY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_number: Option<u32>,
    /// It enforces an exclusion constraint, so PostgreSQL cannot rebuild it concurrently.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusion: bool,
    /// Its size.
    pub size_bytes: u64,
    /// Why it is rebuilt.
    pub reason: String,
}

impl IndexToRebuild {
    /// The statement that rebuilds it.
    pub fn statement(&self) -> String {
        format!("REINDEX INDEX {}{}", if self.is_exclusion { "" } else { "CONCURRENTLY " }, self.name)
    }
}

/// An extension of which the new version has a newer release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExtensionToUpdate {
    /// Where it is created.
    pub database: String,
    /// Its name.
    pub name: String,
    /// The release that is created.
    pub from: String,
    /// The new version's default.
    pub to: String,
}

/// What to do after an upgrade, in this order. Each part can be requested alone, and again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Aftercare {
    /// Update every extension to the installed default.
    pub update_extensions: bool,
    /// Analyse the tables that lack statistics.
    pub analyze: bool,
    /// Only report the statements that remain to be run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Rebuild these: [`Findings::indexes`], or some of them.
    pub indexes: Vec<IndexToRebuild>,
}

/// The post-upgrade maintenance statements that were needed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AftercareReport {
    /// In order. One that fails does not keep the next from running.
    pub tasks: Vec<AftercareTask>,
}

/// One statement of post-upgrade maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AftercareTask {
    /// Where it ran.
    pub database: String,
    /// The statement, which a user can run again if it failed.
    pub sql: String,
    /// How long it took.
    pub ms: u64,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The statements that took the most time, by `pg_stat_statements`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Statements {
    /// The one with the largest total time first. Only those that have a plan.
    pub statements: Vec<Statement>,
    /// Why none are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<String>,
}

/// A statement as `pg_stat_statements` knows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Statement {
    /// Where it ran.
    pub database: String,
    /// Who ran it.
    pub role: String,
    /// With `$1` and so on for its constants.
    pub query: String,
    /// How often it ran.
    pub calls: u64,
    /// How long it took on average.
    pub mean_ms: f64,
    /// The rows that it returned or changed on average.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_rows: Option<f64>,
    /// The shared buffers that it accessed on average.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_pages: Option<f64>,
}

/// A statement to try, as its role and in a transaction that is rolled back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialSpec {
    /// What is tried.
    pub statement: Statement,
    /// For its parameters: [`Trial::values`] of the other side, so that both run the same. Without any the host looks
    /// for samples.
    #[serde(default)]
    pub values: Vec<String>,
    /// For each run of the statement.
    pub time_limit_ms: u32,
}

/// How a statement was tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrialMethod {
    /// It has no parameters, and ran as it is.
    Run,
    /// It ran with sample values, which are not those that its clients sent.
    RunWithSamples,
    /// It did not run: the plan is the one for any values, and there is no time.
    GenericPlan,
    /// It has no plan: see the error.
    Failed,
}

/// What came of a trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Trial {
    /// What was done.
    pub method: TrialMethod,
    /// What stood for `$1` and so on.
    #[serde(default)]
    pub values: Vec<String>,
    /// As `EXPLAIN` prints it.
    #[serde(default)]
    pub plan: String,
    /// Planning and execution. It runs twice and the second run counts, because the first fills the caches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<f64>,
    /// Why it failed, or did not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
