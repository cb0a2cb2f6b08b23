//! The result of an attempt to deliver a message.

/// Decides whether a message is retried as it is, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The failure does not depend on the message.
    Unavailable,
    /// The server has asked for a pause of this many seconds.
    Throttled(u32),
    /// The server has asked for no further requests.
    Gone,
    /// The SMTP server has permanently refused the recipient.
    NoMailbox,
    /// The server has refused this message, and may accept others.
    Refused,
}

#[derive(Debug, Clone)]
pub struct Failure {
    pub kind: FailureKind,
    pub reason: String,
}

impl<T: Into<String>> From<T> for Failure {
    fn from(reason: T) -> Self {
        Self { kind: FailureKind::Unavailable, reason: reason.into() }
    }
}

/// `Ok` if at least one recipient has accepted the message. It lists the others, by their index in the destination.
pub type Outcome = Result<Vec<(usize, Failure)>, Failure>;
