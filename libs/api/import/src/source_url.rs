//! A connection string comes from an API request, and the cluster connects with it. Parameters that name files or other
//! hosts, such as `passfile` and `hostaddr`, are therefore refused (H118).

use std::fmt;

use percent_encoding::percent_decode_str;
use url::Url;

/// Whether a connection uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    /// Never.
    Disable,
    /// If the server supports it.
    Prefer,
    /// Always.
    Require,
    /// Always, with a certificate that the system trusts for the host name.
    VerifyFull,
}

/// A parsed connection string.
#[derive(Clone, PartialEq, Eq)]
pub struct SourceUrl {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Role name.
    pub user: String,
    /// The role's password.
    pub password: String,
    /// Database name.
    pub database: String,
    /// Use of TLS.
    pub ssl: SslMode,
}

/// Whether a command-line argument is a connection string.
pub fn is_url(text: &str) -> bool {
    text.starts_with("postgres://") || text.starts_with("postgresql://")
}

fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8().ok().filter(|text| !text.contains('\0'));
    decoded.map(String::from).ok_or_else(|| "the connection string contains an invalid percent-encoded value".into())
}

impl SourceUrl {
    /// Parses a URL. Error messages contain no part of the password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = || {
            "invalid connection string; hint: use postgres://USER:PASSWORD@HOST:PORT/DATABASE, and percent-encode \
             special characters in the password"
                .to_owned()
        };
        let url = Url::parse(text).ok().filter(|url| is_url(text) && url.fragment().is_none()).ok_or_else(invalid)?;
        let host = decode(url.host_str().ok_or_else(invalid)?.trim_matches(['[', ']']))?;
        let (user, mut password) = (decode(url.username())?, decode(url.password().unwrap_or_default())?);
        if user.is_empty() || host.is_empty() || host.contains(['/', ',', '@']) {
            return Err(invalid());
        }
        let (mut ssl, mut needs_binding) = (SslMode::Prefer, false);
        for pair in url.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            match pair.split_once('=').ok_or_else(invalid)? {
                ("sslmode", "disable") => ssl = SslMode::Disable,
                ("sslmode", "allow" | "prefer") => ssl = SslMode::Prefer,
                ("sslmode", "require") => ssl = SslMode::Require,
                ("sslmode", "verify-full") => ssl = SslMode::VerifyFull,
                ("channel_binding", value) => needs_binding = value == "require",
                ("password", value) => password = decode(value)?,
                ("application_name" | "connect_timeout", _) | ("sslrootcert", "system") => {}
                (name, _) => {
                    return Err(format!(
                        "unsupported connection parameter or value for {name:?}; hint: specify only sslmode (disable, \
                         prefer, require or verify-full) and channel_binding"
                    ));
                }
            }
        }
        if password.is_empty() {
            return Err("the connection string has no password; hint: an import must authenticate by password".into());
        }
        let database = Some(decode(url.path().trim_start_matches('/'))?).filter(|name| !name.is_empty());
        // Certificate verification protects against the same interception as channel binding.
        let ssl = if needs_binding { SslMode::VerifyFull } else { ssl };
        let (port, database) = (url.port().unwrap_or(5432), database.unwrap_or_else(|| user.clone()));
        Ok(Self { host, port, user, password, database, ssl })
    }
}

/// Omits the credentials.
impl fmt::Display for SourceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.host, self.port, self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_are_decoded() {
        let url = SourceUrl::parse("postgresql://a%40b:p%2F+w@[::1]:6/my%20db?sslmode=require").unwrap();
        assert_eq!([&url.host, &url.user, &url.password, &url.database], ["::1", "a@b", "p/+w", "my db"]);
        assert_eq!((url.port, url.ssl), (6, SslMode::Require));
        let bound = SourceUrl::parse("postgres://u:p@h?channel_binding=require&sslmode=require").unwrap();
        assert_eq!((bound.to_string().as_str(), bound.ssl), ("h:5432/u", SslMode::VerifyFull));
    }

    #[test]
    fn files_sockets_and_other_hosts_are_refused() {
        for rest in ["h/d?passfile=x", "h/d?hostaddr=192.0.2.1", "h/d?sslrootcert=x", "%2Ftmp/d", "a,b/d", "h/d%00"] {
            let error = SourceUrl::parse(&format!("postgres://u:secret@{rest}")).err().expect(rest);
            assert!(!error.contains("secret"));
        }
        assert!(SourceUrl::parse("postgres://u@h/d").is_err());
    }
}
