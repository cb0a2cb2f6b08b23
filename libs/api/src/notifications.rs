//! The destinations of notifications. The types that contain secrets do not implement `Debug`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a destination receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DestinationType {
    /// JSON with a signature, as Standard Webhooks specifies.
    Webhook,
    /// Text for an incoming webhook of Slack or a compatible service.
    Slack,
    /// E-mail through an SMTP server.
    Email,
    /// A GET request every minute while the cluster is healthy.
    Heartbeat,
}

impl DestinationType {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Slack => "slack",
            Self::Email => "email",
            Self::Heartbeat => "heartbeat",
        }
    }
}

/// How the connection to an SMTP server is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SmtpTls {
    /// The server must offer STARTTLS.
    Starttls,
    /// The connection begins with TLS.
    Implicit,
    /// No encryption, and no password.
    Off,
}

/// The server that sends a destination's e-mail.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct SmtpSettings {
    /// `HOST:PORT`
    pub server: String,
    /// The sender's address.
    pub from: String,
    /// [default: `implicit` on port 465, and otherwise `starttls`]
    pub tls: Option<SmtpTls>,
    /// The user name, if the server requires authentication.
    pub user: Option<String>,
    /// The user's password. It is never returned.
    pub password: Option<String>,
}

/// `POST /ogel/v1/notifications/destinations`
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct NewDestination {
    /// An HTTP or HTTPS URL, or `mailto:` with addresses that commas separate. It is never returned.
    pub url: String,
    /// [default: `email` for `mailto:`, `slack` for hooks.slack.com, and otherwise `webhook`]
    #[serde(rename = "type")]
    pub kind: Option<DestinationType>,
    /// Appears in each message [default: the type]
    pub name: Option<String>,
    /// The ID of the only project to notify of [default: the cluster and all projects]
    pub project: Option<String>,
    /// Omits warnings.
    #[serde(default)]
    pub failures_only: bool,
    /// Required for e-mail.
    pub smtp: Option<SmtpSettings>,
}

/// A destination, without its secrets.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Destination {
    /// Its ID, which is never reused.
    pub id: i64,
    /// Its name.
    pub name: String,
    /// What it receives.
    #[serde(rename = "type")]
    pub kind: DestinationType,
    /// The ID of its project; null if it is notified of the cluster and all projects.
    pub project: Option<String>,
    /// The name of that project; null while the project is deleted.
    pub project_name: Option<String>,
    /// Whether it receives no warnings.
    pub failures_only: bool,
    /// False after a restore or a takeover, and on a follower.
    pub enabled: bool,
    /// When it was added.
    pub created_at: Timestamp,
    /// The last successful delivery since the control plane started.
    pub delivered_at: Option<Timestamp>,
    /// Why the last delivery failed.
    pub error: Option<String>,
    /// The number of begun or ended findings that it has not received yet.
    pub waiting: u64,
}

/// `GET /ogel/v1/notifications/destinations`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Destinations {
    /// In order of creation.
    pub destinations: Vec<Destination>,
}

/// A destination that was just added.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct AddedDestination {
    /// The destination.
    pub destination: Destination,
    /// The key of a webhook's signatures. It is returned only in this response.
    pub signing_secret: Option<String>,
}

/// The outcome of a test message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DestinationTest {
    /// The ID of the destination.
    pub id: i64,
    /// Whether the destination has accepted the message.
    pub delivered: bool,
    /// Why it has not.
    pub error: Option<String>,
}
