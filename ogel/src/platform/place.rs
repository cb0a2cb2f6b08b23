//! Where the API is that commands ask. What is said nearest to the command counts: OGEL_API, else `--dir` or OGEL_DIR, else `ogel login`, else the cluster in
//! the folder `.ogel`.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use ogel_service::auth::ApiKeyArgs;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::personal::Personal;

/// Address of a control plane, or of the proxy before it.
const ADDRESS: &str = "OGEL_API";
/// What holds a key for it, or names its file.
pub const KEYS: [&str; 2] = ["OGEL_API_KEY", "OGEL_API_KEY_FILE"];
/// HOST:PORT of the proxy, where connection strings name it as others reach it.
const CONNECT: &str = "OGEL_CONNECT";
/// Where a proxy listens unless it is told otherwise.
const USUAL_PORT: u16 = 55432;

/// Whether this command names the folder of a cluster.
static FOLDER_IS_NAMED: AtomicBool = AtomicBool::new(false);

/// From now on, a login does not count: this command names a folder.
pub fn name_folder() {
    FOLDER_IS_NAMED.store(true, Ordering::Relaxed);
}

/// Whether it does.
pub fn folder_is_named() -> bool {
    FOLDER_IS_NAMED.load(Ordering::Relaxed)
}

/// A cluster elsewhere that this user's commands work on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// `https://HOST:PORT`
    pub address: String,
    /// Opens its API.
    pub key: String,
    /// Fingerprint of the certificate that somebody has compared; none where the system trusts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
}

impl Login {
    fn file() -> Option<Personal> {
        Personal::named("login.json")
    }

    /// The one that is kept, whether it counts for this command or not.
    pub fn kept() -> anyhow::Result<Option<Self>> {
        let Some(file) = Self::file() else { return Ok(None) };
        let damaged = || format!("login file {} is corrupt; hint: delete it, and log in again", file.file.display());
        file.read()?.map(|text| serde_json::from_slice(&text).with_context(damaged)).transpose()
    }

    /// The one that counts for this command.
    pub fn current() -> anyhow::Result<Option<Self>> {
        if named().is_some() || folder_is_named() { Ok(None) } else { Self::kept() }
    }

    /// Keeps it.
    pub fn keep(&self) -> anyhow::Result<()> {
        let file = Self::file().context("could not save the login: HOME is not set")?;
        file.write(&serde_json::to_vec_pretty(self)?)
    }

    /// Forgets the one that is kept.
    pub fn forget() -> anyhow::Result<()> {
        Self::file().map_or(Ok(()), |file| file.remove())
    }
}

/// What OGEL_API says.
pub fn named() -> Option<String> {
    std::env::var(ADDRESS).ok().filter(|address| !address.is_empty())
}

/// The address of the API, unless it is that of the cluster in the folder.
pub fn elsewhere() -> anyhow::Result<Option<String>> {
    Ok(match named() {
        Some(address) => Some(address),
        None => Login::current()?.map(|login| login.address),
    })
}

/// How to reach an API that is not the local cluster's.
pub struct Place {
    /// `http://HOST:PORT` or `https://HOST:PORT`
    pub root: String,
    pub key: String,
    /// Fingerprint of the certificate that is believed, whatever the system says.
    pub certificate: Option<String>,
    /// Where SQL is reached from here.
    pub sql: Option<Sql>,
    /// Whether `ogel login` leads there.
    pub is_login: bool,
}

impl Place {
    /// The one that counts for this command.
    pub fn find() -> anyhow::Result<Option<Self>> {
        let Some(address) = named() else { return Login::current()?.map(|login| Self::of(login, true)).transpose() };
        let is_far = address.starts_with("https://");
        let root = match is_far {
            true => read_address(&address)?,
            false => {
                let root = address.trim_end_matches('/').trim_end_matches("/api/v2");
                if root.contains("://") { root.to_owned() } else { format!("http://{root}") }
            }
        };
        // Who is logged in there need not say certificate and key again.
        let kept = if is_far { Login::kept()?.filter(|login| login.address == root) } else { None };
        let certificate = match std::env::var_os("OGEL_API_CERT").filter(|file| !file.is_empty()) {
            Some(_) if !is_far => bail!("OGEL_API_CERT requires an https:// address in OGEL_API"),
            Some(file) => {
                Some(super::trust::fingerprint(&ogel_tls::read_chain(file.as_ref()).context("OGEL_API_CERT")?[0]))
            }
            None => kept.as_ref().and_then(|login| login.certificate.clone()),
        };
        let key = match kept {
            Some(login) if KEYS.iter().all(|name| std::env::var_os(name).is_none()) => login.key,
            _ => {
                let key = ApiKeyArgs { api_key_file: std::env::var_os(KEYS[1]).map(Into::into) };
                key.checked_source()?.current()?.unwrap_or_default()
            }
        };
        let sql = match std::env::var(CONNECT).ok().filter(|address| !address.is_empty()) {
            Some(address) => Some(Sql::named(&address, is_far)?),
            None if is_far => Some(Sql::beside(&root)?),
            None => None,
        };
        Ok(Some(Self { root, key, certificate, sql, is_login: false }))
    }

    /// An address of which nothing more is known.
    pub fn without_key(address: &str) -> Self {
        Self { root: address.to_owned(), key: String::new(), certificate: None, sql: None, is_login: false }
    }

    /// That of a login.
    pub fn of(login: Login, is_login: bool) -> anyhow::Result<Self> {
        let sql = Some(Sql::beside(&login.address)?);
        Ok(Self { root: login.address, key: login.key, certificate: login.certificate, sql, is_login })
    }
}

/// Where programs of PostgreSQL connect to, whatever a connection string says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sql {
    pub host: String,
    pub port: u16,
    /// Whether others may be on the way.
    pub is_far: bool,
}

impl Sql {
    /// The proxy serves SQL where it serves the API.
    fn beside(address: &str) -> anyhow::Result<Self> {
        let url = Url::parse(address).with_context(|| format!("invalid URL {address:?}"))?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port: url.port_or_known_default().unwrap_or(USUAL_PORT), is_far: true })
    }

    fn named(address: &str, is_far: bool) -> anyhow::Result<Self> {
        let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) =
            parts.with_context(|| format!("invalid value for {CONNECT}: {address:?}; hint: use the form HOST:PORT"))?;
        Ok(Self { host: host.trim_matches(['[', ']']).to_owned(), port, is_far })
    }
}

/// The address that somebody has typed, as it is kept.
pub fn read_address(typed: &str) -> anyhow::Result<String> {
    let form = || format!("invalid cluster address {typed:?}; hint: use the form https://HOST:{USUAL_PORT}");
    if typed.starts_with("http://") {
        bail!(
            "cannot send an API key to {typed}: the connection is not encrypted; hint: use https:// with the SQL port"
        );
    }
    let url = if typed.contains("://") { typed.to_owned() } else { format!("https://{typed}") };
    let url = Url::parse(&url).with_context(form)?;
    let is_plain = url.username().is_empty() && url.password().is_none() && url.query().is_none();
    let is_root = ["", "/api/v2"].contains(&url.path().trim_end_matches('/'));
    ensure!(url.scheme() == "https" && url.host_str().is_some() && is_plain && is_root, form());
    Ok(url.origin().ascii_serialization())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_kept_in_one_form() {
        for typed in ["db.example.com:55432", "https://db.example.com:55432/", "https://DB.example.com:55432/api/v2"] {
            assert_eq!(read_address(typed).expect("an address"), "https://db.example.com:55432");
        }
        assert_eq!(read_address("https://[::1]:5").expect("an address"), "https://[::1]:5");
        for typed in
            ["http://a:1", "postgresql://a:1", "https://user@a:1", "https://a:1/projects", "a b", "", "https://"]
        {
            assert!(read_address(typed).is_err(), "{typed}");
        }
    }

    #[test]
    fn sql_is_beside_the_api() {
        let far = |host: &str, port| Sql { host: host.into(), port, is_far: true };
        assert_eq!(Sql::beside("https://db.example.com").expect("an address"), far("db.example.com", 443));
        assert_eq!(Sql::beside("https://[::1]:5").expect("an address"), far("::1", 5));
        assert_eq!(Sql::named("proxy:5", false).expect("an address"), Sql { is_far: false, ..far("proxy", 5) });
        assert!(Sql::named("proxy", false).is_err());
    }
}
