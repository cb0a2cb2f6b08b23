//! What the daemon answers with. Most of it is printed by `--json` as it is, so no field goes or changes its name.
//!
//! A daemon outlives an update of `ogel`: a field that the last release did not have needs a default.

use std::path::PathBuf;

use jiff::Timestamp;
use ogel_api::{
    platform::Why,
    postgres::{Newer, PgMajor},
    process::{Phase, State},
    storage::{restore::TakenOver, safekeeper::Rejoining},
};
use ogel_diagnostics::{cluster::DiagnosticCheck, health::ServiceJobs};
use ogel_health::process::ProcessReport;
use ogel_ids::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::backups::BackupStatus;
use crate::received::Received;

/// The daemon's side of all answers. No name of a variant is sent: who has asked knows which one comes.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Answer {
    Up(Started),
    Down(Stopped),
    Status(Box<Status>),
    Connect(Address),
    Why(Box<WhyAnswer>),
    ReplaceSafekeeper(Rejoining),
    Platform(ServedApi),
    Branches { branches: Vec<ListedBranch> },
    ApplyKeys(Restarted),
    Node(NodeState),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Restarted {
    pub restarted: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Started {
    /// `None` during a restore, when no branch may be connected to.
    #[serde(flatten)]
    pub main: Option<Address>,
    pub data: PathBuf,
    pub logs: PathBuf,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stopped {
    pub stopped: bool,
    /// Nodes that took too long, and were killed.
    pub cut_short: Vec<String>,
}

/// Where the clients of a branch connect.
#[derive(Debug, Serialize, Deserialize)]
pub struct Address {
    pub branch: String,
    pub connection_string: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct WhyAnswer {
    pub why: Received<Why>,
    /// Whether the compute sleeps, and a client would wake it.
    pub wakes: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ServedApi {
    /// The address, with `/api/v2`.
    pub api: String,
    pub key_file: PathBuf,
}

/// A node after something was done to it.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeState {
    pub node: String,
    pub state: State,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub dir: PathBuf,
    pub tenant: Option<TenantId>,
    /// Whether the first start has made the timeline of `main`.
    pub created: bool,
    pub nodes: Vec<NodeStatus>,
    pub branches: Vec<BranchStatus>,
    pub free_bytes: Option<u64>,
    pub postgres: Option<Newer>,
    /// The releases of PostgreSQL that are installed, oldest first.
    pub pg_versions: Vec<String>,
    /// The copier's own status, handed on as it came.
    pub second_store: Value,
    /// Of a follower.
    pub follows: Option<Following>,
    /// After a takeover, while the cluster needs the store that it has taken over from.
    pub bringing_over: Option<BringingOver>,
    /// Why the safekeepers take no WAL any more.
    pub writes_stopped: Option<String>,
    /// Commits wait for a copy, as `OGEL_STOP_WITHOUT_COPY_S` demands.
    pub is_copy_overdue: bool,
    /// Databases that do not start, handed on from the control plane.
    pub troubles: Value,
    /// Replication slots in trouble, handed on from the control plane.
    pub slot_troubles: Value,
    /// Failed statements of post-upgrade maintenance, as the control plane reports them.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub upgrade_troubles: Value,
    /// Stored settings that the computes of projects ignore, as the control plane reports them.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub setting_problems: Value,
    pub healthy: bool,
    /// The consequence, all `problems` and all `warnings`, for people.
    pub health: String,
    /// What puts durability or availability at risk.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    /// The findings of the health rules, from the facts of the daemon and of the control plane.
    pub findings: Vec<DiagnosticCheck>,
    pub jobs: Vec<ServiceJobs>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Following {
    pub store: String,
    /// When the open copy was begun: reads see every commit from before.
    pub copied_at: Option<Timestamp>,
    pub age_s: Option<i64>,
    /// What that copy lacks.
    pub lacks: Vec<String>,
    pub taken_over: Option<TakenOver>,
    /// What its owner should know, although all is well.
    pub warning: Option<String>,
    /// Why no newer copy is opened.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct BringingOver {
    pub store: String,
    /// `None` until they are counted.
    pub left_bytes: Option<u64>,
    /// Why the last try has not brought all.
    pub failure: Option<String>,
}

impl Status {
    pub fn backups(&self) -> BackupStatus {
        BackupStatus::of(&self.second_store)
    }

    /// Whether there is a node of this name, and its process runs.
    pub fn is_running(&self, node: &str) -> bool {
        self.nodes.iter().any(|one| one.name == node && one.process.phase == Phase::Running)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeStatus {
    pub name: String,
    /// `None` unless the node is a compute.
    pub branch: Option<String>,
    pub process: State,
    pub http_port: u16,
    /// What the node says of itself, handed on as it came: each kind of node has other fields.
    pub detail: Value,
}

impl NodeStatus {
    pub fn report(&self) -> ProcessReport {
        ProcessReport::of(&self.detail)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BranchStatus {
    pub name: String,
    pub timeline: Option<TimelineId>,
    #[serde(default)]
    pub pg_version: PgMajor,
    /// The branch whose timeline this one reads through.
    pub parent: Option<String>,
    pub branched_at: Option<Lsn>,
    pub made_at: Option<Timestamp>,
    /// The branch to whose present a reset without a moment goes.
    pub resets_to: Option<String>,
    /// The branch whose state this was, until a reset at `kept_at`.
    pub kept_from: Option<String>,
    pub kept_at: Option<Timestamp>,
    pub last_record_lsn: Option<Lsn>,
    pub logical_size_bytes: Option<u64>,
    pub compute: Phase,
    /// The compute is stopped, so a connection does not resume it.
    pub is_off: Option<bool>,
    #[serde(default)]
    pub protected: bool,
    pub expires_at: Option<Timestamp>,
    #[serde(default)]
    pub own_passwords: bool,
    pub connection_string: String,
}

#[derive(Debug, Serialize)]
pub struct ListedBranch {
    #[serde(flatten)]
    pub status: BranchStatus,
    /// How far back one can go.
    pub first_moment: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;

    /// Reads what the last release's daemon answers, and has to give all of it to the last release's commands again.
    fn check<T: DeserializeOwned>(released: &Value, answer: impl Fn(T) -> Answer) {
        let read = serde_json::from_value(released.clone()).unwrap_or_else(|error| panic!("{error}: {released}"));
        let sent = serde_json::to_value(answer(read)).expect("plain fields");
        assert!(has_all(&sent, released), "{sent} lacks some of {released}");
    }

    fn has_all(now: &Value, before: &Value) -> bool {
        match (now, before) {
            (Value::Object(now), Value::Object(before)) => {
                before.iter().all(|(name, before)| now.get(name).is_some_and(|now| has_all(now, before)))
            }
            (Value::Array(now), Value::Array(before)) => {
                now.len() == before.len() && now.iter().zip(before).all(|(now, before)| has_all(now, before))
            }
            _ => now == before,
        }
    }

    #[test]
    fn the_last_release_is_understood_and_understands() {
        let (url, id, time) = ("postgresql://postgres@127.0.0.1:5/postgres", "ab".repeat(16), "2026-12-20T08:10:42.5Z");
        let state = json!({
            "phase": "running", "pid": 7, "restarts": 0, "last_exit": null, "last_words": null, "cut_short": false,
        });
        check(&json!({ "branch": "main", "connection_string": url, "data": "/db", "logs": "/db/logs" }), Answer::Up);
        check(&json!({ "data": "/db", "logs": "/db/logs" }), Answer::Up);
        check(&json!({ "stopped": true, "cut_short": ["compute-main"] }), Answer::Down);
        check(&json!({ "branch": "main", "connection_string": url }), Answer::Connect);
        check(&json!({ "api": "http://127.0.0.1:6/api/v2", "key_file": "/db/api.key" }), Answer::Platform);
        check(&json!({ "node": "pageserver", "state": state }), Answer::Node);
        let why = json!({ "endpoint": "compute-a", "branch": "a", "is_awake": false, "reason": "so", "since": time });
        check(&json!({ "why": why, "wakes": true }), Answer::Why);
        let node =
            json!({ "name": "pageserver", "branch": null, "process": state, "http_port": 8, "detail": { "a": 1 } });
        let branch = json!({
            "name": "a", "timeline": id, "parent": "main", "branched_at": "0/203A028", "made_at": time,
            "resets_to": "main", "kept_from": null, "kept_at": null, "last_record_lsn": null,
            "logical_size_bytes": 9, "compute": "stopped", "connection_string": url,
        });
        let status = json!({
            "dir": "/db", "tenant": id, "created": true, "nodes": [node], "branches": [branch],
            "healthy": true, "health": "The cluster is healthy.", "problems": [],
        });
        check(&status, Answer::Status);
    }
}
