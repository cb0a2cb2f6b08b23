//! The settings.

use std::{fmt, fs, net::ToSocketAddrs, path::PathBuf, sync::OnceLock};

use anyhow::{Context, ensure};
use clap::Args;

use super::{Claims, SigningKey, Verifier, sign, token};
use crate::health::credentials::{Credential, CredentialKind, TOKEN_NOTICE_S, Watch};

/// The environment variables that may hold a secret itself; not flags, because others see a process's flags.
const TOKEN_VARIABLE: &str = "OGEL_AUTH_TOKEN";
const API_KEY_VARIABLE: &str = "OGEL_API_KEY";

/// Settings of a server that checks tokens.
#[derive(Debug, Clone, Args)]
pub struct AuthArgs {
    /// Ed25519 public keys (PEM) used to verify tokens; specify several during key rotation. Without a key,
    /// authentication is disabled and the server listens only on loopback
    #[arg(long = "auth-keys", env = "OGEL_AUTH_KEYS", value_name = "FILE,…", value_delimiter = ',')]
    pub keys: Vec<String>,
    /// Accept remote connections without authentication; use only on a private network. Also applies when keys are
    /// configured, so that tokens can be rolled out gradually
    #[arg(long, env = "OGEL_ALLOW_UNAUTHENTICATED")]
    pub allow_unauthenticated: bool,
    /// What this server shows to others.
    #[command(flatten)]
    pub token: TokenArgs,
}

/// Settings of a process that shows a token.
#[derive(Debug, Clone, Args)]
pub struct TokenArgs {
    /// File with the token used to authenticate to other servers, read for each connection (or set OGEL_AUTH_TOKEN)
    #[arg(long = "auth-token-file", env = "OGEL_AUTH_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

/// Settings of a process that asks the control plane.
#[derive(Debug, Clone, Args)]
pub struct ApiKeyArgs {
    /// File with the API key for the control plane, read at each use (or set OGEL_API_KEY). Create a key with `ogel key
    /// create NAME --for hosts` or `--for proxies`
    #[arg(long = "api-key-file", env = "OGEL_API_KEY_FILE", value_name = "FILE")]
    pub api_key_file: Option<PathBuf>,
}

impl ApiKeyArgs {
    /// Where the key is, and that it can be read now.
    pub fn checked_source(&self) -> anyhow::Result<TokenSource> {
        let source = TokenSource::find(self.api_key_file.as_ref(), API_KEY_VARIABLE);
        let key = source.current().context("OGEL_API_KEY_FILE (--api-key-file)")?;
        ensure!(
            key.is_some_and(|key| !key.is_empty()),
            "no API key for the control plane is configured: set OGEL_API_KEY_FILE (--api-key-file) or \
             {API_KEY_VARIABLE}; create a key with `ogel key create NAME --for hosts` or `--for proxies`"
        );
        Ok(source)
    }
}

impl AuthArgs {
    /// Reads the keys.
    pub fn verifier(&self) -> anyhow::Result<Verifier> {
        let verifier = Verifier::load(&self.keys).context("OGEL_AUTH_KEYS (--auth-keys)")?;
        if self.allow_unauthenticated && verifier.is_on() {
            tracing::warn!(
                "authentication is disabled although keys are configured: unset OGEL_ALLOW_UNAUTHENTICATED once all \
                 services send tokens"
            );
            return Ok(Verifier::default());
        }
        Ok(verifier)
    }

    /// Where to listen: as said, or on `port`, everywhere when that is safe. `setting` is for the text of a refusal.
    pub fn listen_address(&self, setting: &str, said: Option<&str>, port: u16) -> anyhow::Result<String> {
        let open = self.allow_unauthenticated || !self.keys.is_empty();
        let Some(address) = said else {
            return Ok(if open { format!("[::]:{port}") } else { format!("127.0.0.1:{port}") });
        };
        let form = || format!("invalid value for {setting}: {address:?}; expected HOST:PORT, such as [::]:{port}");
        address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()).with_context(form)?;
        let is_loopback = || address.to_socket_addrs().is_ok_and(|mut all| all.all(|one| one.ip().is_loopback()));
        ensure!(
            open || is_loopback(),
            "{setting} {address} accepts remote connections, but authentication is disabled, so any client could \
             read and write all data; set the public keys in OGEL_AUTH_KEYS (--auth-keys), listen on 127.0.0.1, or \
             set OGEL_ALLOW_UNAUTHENTICATED=true (--allow-unauthenticated) if the network is private"
        );
        Ok(address.to_owned())
    }
}

impl TokenArgs {
    /// Where the token is. Also includes its expiry in the health of this process.
    pub fn source(&self) -> TokenSource {
        static EXPIRY: OnceLock<Watch> = OnceLock::new();
        let source = TokenSource::find(self.token_file.as_ref(), TOKEN_VARIABLE);
        EXPIRY.get_or_init(|| source.clone().watch_expiry());
        source
    }

    /// Where the token is, and that it can be read now.
    pub fn checked_source(&self) -> anyhow::Result<TokenSource> {
        let source = self.source();
        source.current().context("OGEL_AUTH_TOKEN_FILE (--auth-token-file)")?;
        Ok(source)
    }
}

/// The token that this process shows.
#[derive(Clone, Default)]
pub enum TokenSource {
    /// It has none.
    #[default]
    None,
    /// In a file, which may be replaced at any time.
    File(PathBuf),
    /// This one.
    Text(String),
    /// Signed for each use with this private key, which may be replaced at any time.
    Signed(PathBuf, Claims),
}

impl TokenSource {
    fn find(file: Option<&PathBuf>, variable: &str) -> Self {
        match (file, std::env::var(variable)) {
            (Some(file), _) => Self::File(file.clone()),
            (None, Ok(text)) if !text.trim().is_empty() => Self::Text(text.trim().to_owned()),
            _ => Self::None,
        }
    }

    /// Includes the token's expiry in the health of this process, until the result is dropped.
    pub fn watch_expiry(self) -> Watch {
        Watch::new(move || {
            let expires_unix_s = token::expiry(&self.current().ok()??)?;
            Credential::if_due("the service's token", CredentialKind::ServiceToken, expires_unix_s, TOKEN_NOTICE_S)
        })
    }

    /// The token as it is now.
    pub fn current(&self) -> std::io::Result<Option<String>> {
        match self {
            Self::None => Ok(None),
            Self::Signed(key, claims) => Ok(Some(sign(&SigningKey::load(key).map_err(std::io::Error::other)?, claims))),
            Self::Text(token) => Ok(Some(token.clone())),
            Self::File(path) => fs::read_to_string(path).map(|text| Some(text.trim().to_owned())).map_err(|error| {
                std::io::Error::new(error.kind(), format!("could not read the token file {}: {error}", path.display()))
            }),
        }
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "no token",
            Self::File(_) => "a token in a file",
            Self::Text(_) | Self::Signed(..) => "a token",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_served_without_keys() {
        let token = TokenArgs { token_file: None };
        let closed = AuthArgs { keys: Vec::new(), allow_unauthenticated: false, token };
        let listen = |args: &AuthArgs, said| args.listen_address("--listen-pg", said, 5454).ok();
        assert_eq!(listen(&closed, None).as_deref(), Some("127.0.0.1:5454"));
        assert_eq!(listen(&closed, Some("127.0.0.1:7")).as_deref(), Some("127.0.0.1:7"));
        for open_to_others in ["[::]:5454", "0.0.0.0:5454", "192.0.2.1:5454", "127.0.0.1", "no.such.host.invalid:5"] {
            assert_eq!(listen(&closed, Some(open_to_others)), None, "{open_to_others}");
        }
        for open in [
            AuthArgs { allow_unauthenticated: true, ..closed.clone() },
            AuthArgs { keys: vec!["key.pem".into()], ..closed.clone() },
        ] {
            assert_eq!(listen(&open, None).as_deref(), Some("[::]:5454"));
            assert_eq!(listen(&open, Some("0.0.0.0:1")).as_deref(), Some("0.0.0.0:1"));
        }
    }

    #[test]
    fn tokens_can_be_introduced_before_they_are_asked_for() {
        let keys = vec![super::super::SigningKey::generate().1];
        let asks = AuthArgs { keys, allow_unauthenticated: false, token: TokenArgs { token_file: None } };
        assert!(asks.verifier().unwrap().is_on());
        assert!(!AuthArgs { allow_unauthenticated: true, ..asks }.verifier().unwrap().is_on());
    }
}
