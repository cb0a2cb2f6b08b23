//! What the clients of all providers have in common.

use std::{path::Path, time::Duration};

use object_store::{RetryConfig, client::ClientOptions};

use crate::{
    RemoteArgs, StoreError,
    settings::{Settings, Variables},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration of one bucket.
pub(super) struct Bucket<'a> {
    pub url: &'a str,
    pub args: &'a RemoteArgs,
    pub settings: Settings,
    pub variables: Variables<'a>,
}

impl Bucket<'_> {
    pub fn refused(&self, cause: impl ToString, remedy: &str) -> StoreError {
        StoreError::Refused { store: self.url.to_owned(), cause: cause.to_string(), remedy: remedy.to_owned() }
    }

    pub fn variable(&self, name: &str) -> Option<String> {
        self.settings.variable(self.variables, name)
    }

    /// The contents of `file`, or without a file the value of the variable `name`.
    pub fn secret(&self, name: &str, file: Option<&Path>) -> Result<Option<String>, StoreError> {
        let Some(file) = file else { return Ok(self.variable(name).map(|secret| secret.trim().to_owned())) };
        let cause = match std::fs::read_to_string(file) {
            Ok(text) if !text.trim().is_empty() => return Ok(Some(text.trim().to_owned())),
            Ok(_) => "it is empty".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(self.refused(
            format!("could not read the key from {} ({name}_FILE): {cause}", file.display()),
            "check that the file exists and is readable",
        ))
    }

    /// Validates the value of the variable `name`. Docker Compose passes an unset variable as empty.
    pub fn endpoint<'a>(&self, name: &str, value: Option<&'a str>) -> Result<Option<&'a str>, StoreError> {
        let Some(endpoint) = value.filter(|value| !value.is_empty()) else { return Ok(None) };
        let endpoint = endpoint.trim_end_matches('/');
        let is_url = ["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme));
        // The value is not quoted, because a pasted URL can contain a signature.
        if !is_url || endpoint.contains(|character: char| character.is_whitespace() || character == '?') {
            return Err(self.refused(format!("{name} is not a valid URL"), "use the form https://HOST[:PORT][/PATH]"));
        }
        Ok(Some(endpoint))
    }
}

/// The library's retries would hide lost replies from [`crate::ObjectStore`], which retries by itself.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Without a request timeout, because each operation has its own.
pub(super) fn client_options(endpoint: Option<&str>) -> ClientOptions {
    let allows_http = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
    ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT).with_allow_http(allows_http)
}

/// A variable with which the platform describes the identity of this process. It applies to both stores.
pub(super) fn platform_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
