//! Errors and notices that the proxy itself sends to clients.

use std::collections::BTreeMap;

use bytes::BytesMut;
use ogel_pgwire::{ServerMessage, Startup, put_server_message, sqlstate};
use tokio::io::AsyncWriteExt;

use crate::greeting::Stream;

/// Sends an error or a notice.
pub async fn say(stream: &mut Stream, message: &ServerMessage) -> std::io::Result<()> {
    let mut out = BytesMut::new();
    put_server_message(&mut out, message);
    stream.write_all_buf(&mut out).await?;
    stream.flush().await
}

/// Whether a client with these start-up parameters wants to hear notices.
pub fn wants_notices(parameters: &BTreeMap<String, String>) -> bool {
    const NAME: &str = "client_min_messages";
    let in_options = Startup::new(parameters.clone()).map(|startup| startup.settings).unwrap_or_default();
    let is_meant = |name: &str| name.replace('-', "_").eq_ignore_ascii_case(NAME);
    // PostgreSQL takes the parameter after the options.
    let mut said = parameters.iter().chain(&in_options).filter(|(name, _)| is_meant(name));
    said.next().is_none_or(|(_, level)| !["warning", "error"].iter().any(|quiet| level.eq_ignore_ascii_case(quiet)))
}

/// The database cannot be had at the moment: clients try again.
pub fn not_now(reason: String) -> ServerMessage {
    ServerMessage::fatal(sqlstate::CANNOT_CONNECT_NOW, reason).with_hint("Try again later.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_wants_no_notices_says_so_at_the_login() {
        for (name, value, expected) in [
            ("user", "me", true),
            ("client_min_messages", "notice", true),
            ("client_min_messages", "WARNING", false),
            ("options", "-c statement_timeout=5 -c client_min_messages=error", false),
            ("options", "--client-min-messages=warning", false),
            ("options", "-c client_min_messages=log", true),
        ] {
            let parameters = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            assert_eq!(wants_notices(&parameters), expected, "{name}={value}");
        }
    }
}
