//! Validates the settings of a new destination. Pure. No error repeats a value, which may be a misplaced secret.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use control_plane_catalog::secrets;
use ogel_api::notifications::{DestinationType, NewDestination, SmtpSettings, SmtpTls};
use reqwest::Url;
use serde::{Deserialize, Serialize};

pub const SECRET_PREFIX: &str = "whsec_";
const MAX_URL_BYTES: usize = 2048;
const MAX_RECIPIENTS: usize = 20;
const MAX_ADDRESS_BYTES: usize = 254;
const MAX_NAME_CHARS: usize = 40;
const IMPLICIT_TLS_PORT: u16 = 465;

/// Everything about a destination that is stored encrypted.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    Webhook { url: String, secret: String },
    Slack { url: String },
    Heartbeat { url: String },
    Email { to: Vec<String>, smtp: SmtpSettings },
}

impl Target {
    pub fn new(wanted: &NewDestination) -> Result<(DestinationType, Self), &'static str> {
        let url = Url::parse(wanted.url.trim()).ok().filter(|url| url.as_str().len() <= MAX_URL_BYTES);
        let url = url.filter(|url| ["http", "https", "mailto"].contains(&url.scheme()));
        let url = url.filter(|_| !wanted.url.trim().contains(|one: char| one.is_control() || one == ' '));
        let url = url.ok_or("invalid URL; hint: specify one URL that begins with https://, http:// or mailto:")?;
        let is_mail = url.scheme() == "mailto";
        let kind = wanted.kind.unwrap_or(match url.host_str() {
            _ if is_mail => DestinationType::Email,
            Some("hooks.slack.com") => DestinationType::Slack,
            _ => DestinationType::Webhook,
        });
        if is_mail != (kind == DestinationType::Email) {
            return Err("the type `email` requires a mailto: URL, and the other types an HTTP or HTTPS URL");
        }
        if !is_mail && wanted.smtp.is_some() {
            return Err("SMTP settings apply only to a mailto: URL");
        }
        let target = match kind {
            DestinationType::Webhook => {
                let secret = format!("{SECRET_PREFIX}{}", BASE64.encode(secrets::random::<32>()));
                Self::Webhook { url: url.into(), secret }
            }
            DestinationType::Slack => Self::Slack { url: url.into() },
            DestinationType::Heartbeat if wanted.failures_only => {
                return Err("a heartbeat ignores warnings in any case; hint: omit --failures-only");
            }
            DestinationType::Heartbeat => Self::Heartbeat { url: url.into() },
            DestinationType::Email => {
                let smtp = wanted.smtp.as_ref().ok_or("e-mail requires a server; hint: specify --smtp and --from")?;
                Self::Email { to: recipients(&url)?, smtp: checked(smtp)? }
            }
        };
        Ok((kind, target))
    }
}

/// Messages contain the name without escaping it.
pub fn name(wanted: Option<&str>, kind: DestinationType) -> Result<String, &'static str> {
    let name = wanted.unwrap_or(kind.name());
    let is_valid = name.starts_with(char::is_alphabetic)
        && name.chars().count() <= MAX_NAME_CHARS
        && name.chars().all(|one| one.is_alphanumeric() || " -_".contains(one));
    let rule = "invalid name; hint: begin with a letter, and use at most 40 letters, digits, spaces, `-` and `_`";
    is_valid.then(|| name.to_owned()).ok_or(rule)
}

/// Accepts only characters that need no quoting in an SMTP command or a header.
fn is_address(text: &str) -> bool {
    let consists_of = |part: &str, others: &str| {
        !part.is_empty() && part.chars().all(|one| one.is_ascii_alphanumeric() || others.contains(one))
    };
    let parts = text.split_once('@').filter(|_| text.len() <= MAX_ADDRESS_BYTES);
    parts.is_some_and(|(local, domain)| consists_of(local, ".-_+='") && consists_of(domain, ".-"))
}

fn recipients(url: &Url) -> Result<Vec<String>, &'static str> {
    let all = Vec::from_iter(url.as_str().trim_start_matches("mailto:").split(',').map(str::to_owned));
    let is_valid = all.len() <= MAX_RECIPIENTS && all.iter().all(|address| is_address(address));
    is_valid.then_some(all).ok_or("invalid recipients; hint: specify mailto:NAME@DOMAIN, or up to 20 with commas")
}

/// The host is returned without the brackets of an IPv6 address.
pub fn host_and_port(server: &str) -> Result<(&str, u16), &'static str> {
    let parsed = server.rsplit_once(':').and_then(|(host, port)| {
        let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_valid = match address {
            Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
            None => !host.is_empty() && host.chars().all(|one| one.is_ascii_alphanumeric() || ".-_".contains(one)),
        };
        Some((address.unwrap_or(host), port.parse().ok().filter(|port| is_valid && *port != 0)?))
    });
    parsed.ok_or("invalid SMTP server; hint: specify HOST:PORT, such as mail.example.com:587")
}

/// Also fills in the default of `tls`.
fn checked(smtp: &SmtpSettings) -> Result<SmtpSettings, &'static str> {
    let (_, port) = host_and_port(&smtp.server)?;
    let tls = smtp.tls.unwrap_or(if port == IMPLICIT_TLS_PORT { SmtpTls::Implicit } else { SmtpTls::Starttls });
    let is_invalid = |text: &String| text.is_empty() || text.len() > MAX_URL_BYTES || text.contains(char::is_control);
    if !is_address(&smtp.from) {
        Err("invalid sender; hint: specify NAME@DOMAIN")
    } else if smtp.user.is_some() != smtp.password.is_some() {
        Err("SMTP authentication requires a user and a password; hint: specify --smtp-user and --smtp-password-file")
    } else if smtp.user.iter().chain(&smtp.password).any(is_invalid) {
        Err("the SMTP user and password must each be one line that is not empty")
    } else if smtp.password.is_some() && tls == SmtpTls::Off {
        Err("cannot send a password without TLS; hint: omit --smtp-tls")
    } else {
        Ok(SmtpSettings { tls: Some(tls), ..smtp.clone() })
    }
}
