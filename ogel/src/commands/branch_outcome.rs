//! The results of `ogel branch …`, which `--json` prints.

use jiff::Timestamp;
use ogel_api::{
    copies::{PausedJobs, StartedWorkers},
    deleted::{Deleted, Undeleted},
    storage::pageserver::Ancestor,
};
use ogel_ids::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::received::Received;

#[derive(Serialize)]
#[serde(untagged)]
pub enum Outcome {
    Created(Created),
    Policy(Policy),
    /// A [`Listing`] of the daemon or of the control plane.
    List(Value),
    DeletedList {
        deleted: Vec<Received<Deleted>>,
    },
    Deleted(Deletion),
    /// `delete --if-exists` has found no branch.
    Absent {
        branch: String,
        exists: bool,
    },
    Undeleted {
        #[serde(flatten)]
        branch: Received<Undeleted>,
        connection_string: Option<String>,
    },
    WorkersStarted(Received<StartedWorkers>),
    Renamed {
        branch: String,
        was: String,
        connection_string: Option<String>,
    },
    Reset(Reset),
}

impl Outcome {
    /// The branch point of a new or reset branch.
    pub fn lsn(&self) -> Option<Lsn> {
        match self {
            Self::Created(Created { lsn, .. }) | Self::Reset(Reset { lsn, .. }) => *lsn,
            _ => None,
        }
    }
}

#[derive(Serialize)]
pub struct Created {
    pub branch: String,
    pub from: Option<String>,
    pub timeline: TimelineId,
    pub lsn: Option<Lsn>,
    pub ancestor: Option<Ancestor>,
    pub newest_commit: Option<String>,
    pub connection_string: Option<String>,
    /// False if `--if-not-exists` has found the branch.
    pub created: bool,
    pub expires_at: Option<Timestamp>,
    pub own_passwords: bool,
}

#[derive(Serialize)]
pub struct Policy {
    pub branch: String,
    pub protected: bool,
    pub expires_at: Option<Timestamp>,
}

#[derive(Default, Serialize)]
pub struct Deletion {
    pub branch: String,
    pub id: String,
    /// Absent if the branch was already soft-deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<TimelineId>,
    /// The branches that depend on its data.
    pub read_by: Vec<String>,
    pub kept_until: Option<Timestamp>,
    pub undo: Option<String>,
    /// Its preserved states that remain.
    pub kept: Vec<String>,
}

#[derive(Serialize)]
pub struct Reset {
    pub branch: String,
    pub from: String,
    /// The recovery target, if the command had one.
    pub to: Option<String>,
    pub timeline: TimelineId,
    pub lsn: Option<Lsn>,
    pub kept_as: Option<String>,
    pub newest_commit: Option<String>,
    pub undo: Option<String>,
    pub connection_string: Option<String>,
    pub paused: Option<PausedJobs>,
    pub revived_roles: Option<Vec<String>>,
    pub added_roles: Option<Vec<String>>,
    pub roles_error: Option<String>,
}

#[derive(Deserialize)]
pub struct Listing {
    pub branches: Vec<Listed>,
}

/// The fields that tables show of the API's `BranchState` and of the daemon's `ListedBranch`. Each lacks some.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Listed {
    pub name: String,
    pub id: Option<String>,
    pub default: bool,
    pub protected: bool,
    pub own_passwords: bool,
    pub expires_at: Option<Timestamp>,
    pub pg_version: Option<u32>,
    pub parent: Option<String>,
    pub branched_at: Option<Lsn>,
    pub made_at: Option<String>,
    pub resets_to: Option<String>,
    pub kept_from: Option<String>,
    pub kept_at: Option<String>,
    pub last_record_lsn: Option<Lsn>,
    pub logical_size_bytes: Option<u64>,
    pub compute: Option<String>,
    pub is_off: Option<bool>,
    pub connection_string: Option<String>,
    pub first_moment: Option<String>,
}
