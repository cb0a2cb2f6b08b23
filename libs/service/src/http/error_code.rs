//! The causes of errors on which another process bases a decision, so that no decision depends on a message.

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};

/// The field `code` of an error response. A released value never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ErrorCode {
    /// The safekeeper had the timeline, and has deleted it.
    TimelineDeleted,
    /// The requested point in time is before the retained history.
    BeforeHistory,
    /// The request has a field or a value that this release does not know.
    Unsupported,
    /// The pageserver is too old to serve a streaming replica.
    OlderPageserver,
    /// The host is shutting down, and starts no further computes.
    HostLeaving,
    /// Any other cause, including the codes of newer releases.
    #[serde(other)]
    Other,
}

impl ErrorCode {
    /// Releases up to 0.4 send no code, so their messages are the only evidence.
    pub fn of_released(status: StatusCode, message: &str) -> Self {
        let phrases = [
            (StatusCode::NOT_FOUND, "was deleted", Self::TimelineDeleted),
            (StatusCode::CONFLICT, "before the retained history", Self::BeforeHistory),
            (StatusCode::BAD_REQUEST, "unknown field", Self::Unsupported),
            (StatusCode::BAD_REQUEST, "unknown variant", Self::Unsupported),
            (StatusCode::SERVICE_UNAVAILABLE, "serves no replicas that follow", Self::OlderPageserver),
        ];
        let found = phrases.into_iter().find(|(sent, phrase, _)| *sent == status && message.contains(phrase));
        found.map_or(Self::Other, |(.., code)| code)
    }
}
