//! The operator's key: 32 bytes, or a command that asks a key management service (KMS).

use std::{process::Stdio, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::hmac;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{io::AsyncWriteExt, process::Command};

use super::envelope::{self, DataKey, KeyId};

const KEY: &str = "OGEL_KEY";
const OLD_KEY: &str = "OGEL_OLD_KEY";
const MODE: &str = "OGEL_ENCRYPTION";
const REQUIRED: &str = "required";
/// The variables of [`KeySettings`].
pub const KEY_VARIABLES: [&str; 3] = [KEY, OLD_KEY, MODE];
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_WRAPPED_BYTES: usize = 16 << 10;

/// The encryption settings of a process. They can contain secrets, so this type has no `Debug`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeySettings {
    /// `OGEL_KEY`: 32 bytes in base64, `file:PATH` or `command:TEXT`.
    pub key: Option<String>,
    /// `OGEL_OLD_KEY`: the previous key, during a rotation.
    pub old_key: Option<String>,
    /// `OGEL_ENCRYPTION`: `optional` or `required`.
    pub mode: Option<String>,
}

impl KeySettings {
    /// Reads the environment. An empty variable counts as unset, as Docker Compose passes it.
    pub fn from_environment() -> Self {
        let [key, old_key, mode] = KEY_VARIABLES.map(|name| {
            let value = std::env::var_os(name)?;
            Some(value.to_string_lossy().trim().to_owned()).filter(|value| !value.is_empty())
        });
        Self { key, old_key, mode }
    }

    /// The environment of a child process with these settings.
    pub fn variables(&self) -> [(&'static str, Option<String>); 3] {
        [(KEY, self.key.clone()), (OLD_KEY, self.old_key.clone()), (MODE, self.mode.clone())]
    }

    /// The current key first, and whether unencrypted objects are refused. No error contains a secret.
    pub(super) fn load(&self) -> Result<(Vec<OperatorKey>, bool), String> {
        let is_required = match self.mode.as_deref() {
            None | Some("optional") => false,
            Some(REQUIRED) => true,
            Some(_) => return Err(format!("{MODE} must be optional or {REQUIRED}")),
        };
        if self.key.is_none() && (is_required || self.old_key.is_some()) {
            return Err(format!("{} is set, but {KEY} is not", if is_required { MODE } else { OLD_KEY }));
        }
        let texts = [(KEY, &self.key), (OLD_KEY, &self.old_key)];
        let keys = texts.iter().filter_map(|(variable, text)| Some(OperatorKey::parse(variable, text.as_ref()?)));
        let mut keys = keys.collect::<Result<Vec<_>, _>>()?;
        keys.dedup_by_key(|key| key.fingerprint);
        Ok((keys, is_required))
    }
}

pub(super) struct OperatorKey {
    variable: &'static str,
    /// Of a command, the fingerprint of its text: the KMS never reveals its key.
    pub fingerprint: [u8; 8],
    source: Source,
}

enum Source {
    Secret(DataKey),
    Command(String),
}

/// The first bytes of an HMAC.
pub(super) fn digest(secret: &[u8], context: &str) -> [u8; 8] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), context.as_bytes());
    std::array::from_fn(|at| tag.as_ref()[at])
}

impl OperatorKey {
    fn parse(variable: &'static str, text: &str) -> Result<Self, String> {
        if let Some(command) = text.strip_prefix("command:").map(str::trim).filter(|command| !command.is_empty()) {
            let fingerprint = digest(command.as_bytes(), "command");
            return Ok(Self { variable, fingerprint, source: Source::Command(command.to_owned()) });
        }
        let (encoded, invalid) = match text.strip_prefix("file:") {
            Some(path) => (
                std::fs::read(path)
                    .map_err(|error| format!("could not read the file {path} of {variable}: {error}"))?,
                format!("the file {path} of {variable} does not contain 32 bytes in base64"),
            ),
            None => (text.into(), format!("{variable} is neither 32 bytes in base64, file:PATH nor command:TEXT")),
        };
        let secret = STANDARD.decode(encoded.trim_ascii()).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
        let secret = secret.ok_or(invalid)?;
        let fingerprint = digest(&secret, "fingerprint");
        let source = Source::Secret(DataKey { id: KeyId { number: 0, digest: fingerprint }, secret });
        Ok(Self { variable, fingerprint, source })
    }

    pub fn is_command(&self) -> bool {
        matches!(self.source, Source::Command(_))
    }

    /// Encrypts a data key for the object `name`. An object that nobody can unwrap would block its scope for good.
    pub async fn wrap_and_verify(&self, name: &str, secret: &[u8; 32]) -> Result<Vec<u8>, String> {
        let wrapped = match &self.source {
            Source::Secret(key) => envelope::encrypt(key, name, secret).map_err(|error| error.to_string())?,
            Source::Command(command) => self.run(command, "wrap", secret).await?,
        };
        let contains = |part: &[u8]| wrapped.windows(part.len()).any(|window| window == part);
        if contains(secret) || contains(STANDARD.encode(secret).as_bytes()) {
            return Err(format!("the command of {} returned the key unencrypted", self.variable));
        }
        if self.unwrap(name, &wrapped).await? != Some(*secret) {
            return Err(format!("the command of {} does not unwrap the key that it has wrapped", self.variable));
        }
        Ok(wrapped)
    }

    /// Returns `None` if the bytes were not wrapped by this key. The caller must verify what a command returns.
    pub async fn unwrap(&self, name: &str, wrapped: &[u8]) -> Result<Option<[u8; 32]>, String> {
        let secret = match &self.source {
            Source::Secret(key) => envelope::decrypt(key, name, wrapped.to_vec()).unwrap_or_default(),
            Source::Command(command) => self.run(command, "unwrap", wrapped).await?,
        };
        Ok(secret.try_into().ok())
    }

    async fn run(&self, text: &str, verb: &str, input: &[u8]) -> Result<Vec<u8>, String> {
        let failed = |what: String| format!("the command of {} {what}", self.variable);
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(format!("{text} {verb}")).env_remove(KEY).env_remove(OLD_KEY).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| failed(format!("could not be started: {error}")))?;
        let mut group = KillOnDrop(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
        let output = tokio::time::timeout(COMMAND_TIMEOUT, async {
            if let Some(mut stdin) = child.stdin.take() {
                let _the_exit_status_tells = stdin.write_all(input).await;
            }
            child.wait_with_output().await
        });
        let output = output.await.map_err(|_| failed(format!("did not finish within {COMMAND_TIMEOUT:?}")))?;
        group.0 = None;
        let output = output.map_err(|error| failed(format!("failed: {error}")))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            let last: String = errors.trim().lines().last().unwrap_or("no message").chars().take(300).collect();
            return Err(failed(format!("failed ({}): {last}", output.status)));
        }
        match output.stdout.len() {
            1..=MAX_WRAPPED_BYTES => Ok(output.stdout),
            length => Err(failed(format!("printed {length} bytes, but 1 to {MAX_WRAPPED_BYTES} are expected"))),
        }
    }
}

/// Kills a command that has timed out or been canceled, together with its children.
struct KillOnDrop(Option<Pid>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            _ = kill_process_group(group, Signal::KILL);
        }
    }
}
