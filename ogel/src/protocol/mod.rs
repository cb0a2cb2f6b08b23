//! What the commands and the daemon say to each other: one JSON value a line, over the socket in the cluster's folder.
//! A request is answered by any number of `progress` lines and one `done` or `failed`.

pub mod answers;
pub mod backups;

use serde::{Deserialize, Serialize};

/// How the daemons of all versions begin to refuse a request that they do not know.
pub const UNKNOWN_REQUEST: &str = "the request is not understood";

/// What a command asks of the daemon. The variant of [`answers::Answer`] with the same name has the answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub enum Request {
    /// Bring everything up, and answer when SQL works.
    Up {
        /// Whether the compute of `main` is wanted too.
        compute: bool,
    },
    /// Stop everything in order, then the daemon itself.
    Down {
        /// Kill at once instead.
        immediate: bool,
    },
    /// Each node's state.
    Status,
    /// Whether the compute of a branch serves, and where.
    Connect {
        branch: String,
        /// Whether a stopped one is started first.
        start: bool,
    },
    /// Why the compute of a branch runs or sleeps.
    Why { branch: String },
    /// Give a safekeeper that lost its data its place again.
    ReplaceSafekeeper { number: u64 },
    /// Have projects served, and say where and with which key.
    Platform,
    /// The same for who needs no proxy: one that does not start is told of, and no failure.
    ControlPlane,
    /// The status of the computes behind direct ports.
    Branch(BranchRequest),
    /// Restart the services that need the encryption keys, one at a time, with the saved settings.
    ApplyKeys,
    /// Do something to one node.
    Node {
        node: String,
        action: NodeAction,
        /// Stop a compute even if that empties its unlogged tables.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        accept_loss: bool,
    },
}

/// What the daemon tells of branches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "branch", rename_all = "kebab-case")]
pub enum BranchRequest {
    /// All of them, with their positions.
    List,
}

/// What can be done to one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeAction {
    /// Start it, or wake it when it is frozen; answers when it serves.
    Start,
    /// Stop it cleanly and keep it stopped.
    Stop,
    /// `kill -9` it with all its descendants, and keep it dead.
    Kill,
    /// Freeze it (SIGSTOP). Its descendants go on.
    Freeze,
    /// Kill it, delete its folder, start it again.
    Wipe,
    /// Kill it and delete its folder, and keep it dead.
    KillAndForget,
}

/// One line of an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Reply<T> {
    /// What is being done now.
    Progress {
        /// For a person.
        text: String,
    },
    /// It is done.
    Done {
        /// One of [`answers`].
        value: T,
    },
    /// It could not be done.
    Failed {
        /// Cause, consequence and next step.
        error: String,
    },
}
