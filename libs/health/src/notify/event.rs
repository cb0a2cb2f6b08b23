//! The contents of a notification. Webhooks receive these fields, and the catalog stores them.

use jiff::Timestamp;
use ogel_diagnostics::cluster::{DiagnosticCheck, DiagnosticStatus};
use ring::digest;
use serde::{Deserialize, Serialize};

use crate::findings::Finding;

const MAX_SUBJECT_CHARS: usize = 200;
const MAX_TEXT_CHARS: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FindingState {
    Open,
    Resolved,
}

/// The beginning or the end of a finding.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Event {
    /// Depends only on the status, the check, the subject and the project.
    pub id: String,
    pub state: FindingState,
    pub status: DiagnosticStatus,
    pub check: String,
    pub subject: String,
    /// The ID of the project; null for a finding about the cluster.
    pub project: Option<String>,
    pub detail: String,
    pub hint: Option<String>,
    pub began_at: Timestamp,
    pub ended_at: Option<Timestamp>,
}

impl Event {
    pub(super) fn opening(Finding { project, result }: Finding, now: Timestamp) -> Self {
        let DiagnosticCheck { check, subject, status, detail, hint } = result;
        let kind = if status == DiagnosticStatus::Failed { "failed" } else { "warning" };
        Self {
            id: id("fnd", [kind, &check, project.as_deref().unwrap_or_default(), &subject]),
            state: FindingState::Open,
            status,
            check,
            subject: plain(&subject, MAX_SUBJECT_CHARS),
            project,
            detail: plain(&detail, MAX_TEXT_CHARS),
            hint: hint.map(|hint| plain(&hint, MAX_TEXT_CHARS)),
            began_at: now,
            ended_at: None,
        }
    }

    /// Adds another finding with the same ID, such as a second replication slot of the branch.
    pub(super) fn merge(&mut self, other: &Self) {
        self.detail = plain(&format!("{}; {}", self.detail, other.detail), MAX_TEXT_CHARS);
    }
}

/// Every attempt to deliver a message has the same ID and the same contents.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Message {
    pub id: String,
    pub created_at: Timestamp,
    /// Open findings precede resolved ones, and failures precede warnings. A test message has none.
    pub events: Vec<Event>,
    /// The number of events that a full queue has dropped.
    pub dropped: u64,
}

impl Message {
    pub(super) fn new(destination: i64, now: Timestamp, mut events: Vec<Event>, dropped: u64) -> Self {
        let order = |one: &Event| (one.state, one.status != DiagnosticStatus::Failed, one.project.is_some());
        events.sort_by(|one, other| (order(one), &one.subject).cmp(&(order(other), &other.subject)));
        let contents = Vec::from_iter(events.iter().map(|one| format!("{} {:?} {}", one.id, one.state, one.began_at)));
        let id = id("msg", [destination.to_string().as_str(), &contents.join(" ")]);
        Self { id, created_at: now, events, dropped }
    }

    pub fn test(destination: i64, now: Timestamp) -> Self {
        let id = id("msg", [destination.to_string().as_str(), &now.to_string()]);
        Self { id, created_at: now, events: Vec::new(), dropped: 0 }
    }
}

fn id<const N: usize>(prefix: &str, parts: [&str; N]) -> String {
    let digest = digest::digest(&digest::SHA256, parts.join("\0").as_bytes());
    format!("{prefix}_{}", hex::encode(&digest.as_ref()[..12]))
}

/// One line of limited length, without the characters that break lines or reorder text (G5).
fn plain(text: &str, max_chars: usize) -> String {
    let is_unsafe = |one: char| one.is_control() || matches!(one, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let kept = text.chars().take(max_chars).map(|one| if is_unsafe(one) { ' ' } else { one });
    kept.chain(text.chars().nth(max_chars).map(|_| '…')).collect()
}
