//! The service variables of a local cluster, which `ogel up` takes from the shell, from `service.env`, and from the
//! previous start, in that order of precedence.
//!
//! They describe this machine, such as its certificate and memory, so they are not in `ogel.json`, which backups
//! contain. Secrets are never saved.

use std::{
    collections::BTreeMap,
    env, fs,
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::{self, Path},
};

use anyhow::{Context, bail};
use ogel_service::durable_file;

use super::environment;
use crate::{
    layout::{Layout, PROXY},
    progress::say,
};

/// The saved variables, as a JSON object.
pub const SAVED_FILE: &str = "variables.json";
/// The operator's file, in the format of systemd's `EnvironmentFile`.
pub const SERVICE_FILE: &str = "service.env";

/// Every variable with one of these units is saved, so that most new settings need no entry here.
const UNITS: [&str; 3] = ["_BYTES", "_MB", "_S"];
const PATHS: [&str; 6] = ["CLUSTER_TLS_DIR", "CONFIG", "EXTENSION_APT_SOURCES", "PRICES_FILE", "TLS_CERT", "TLS_KEY"];
const OTHERS: [&str; 13] = [
    "ALLOW_PLAINTEXT",
    "CLUSTER_TLS",
    "COMPACTION_WORKERS",
    "LOG_FORMAT",
    "MANUAL_REJOIN",
    "NO_COMPRESSION",
    "POOL_SIZE",
    "PORT_RANGE",
    "PROXY_PROTOCOL",
    "RUN_UIDS",
    "RUN_USER",
    "STOP_TIMEOUT",
    "TIME_ZONE",
];

/// The certificate and its key as text, and as files. The proxy accepts only one of the two forms.
const TLS_PEM: &str = "OGEL_TLS_PEM";
const TLS_FILES: [&str; 2] = ["OGEL_TLS_CERT", "OGEL_TLS_KEY"];

type Variables = BTreeMap<String, String>;

fn is_path(name: &str) -> bool {
    name.strip_prefix("OGEL_").is_some_and(|name| PATHS.contains(&name))
}

fn is_saved(name: &str) -> bool {
    let is_setting = |name: &str| OTHERS.contains(&name) || UNITS.iter().any(|unit| name.ends_with(unit));
    !environment::is_kept(name) && (is_path(name) || name.strip_prefix("OGEL_").is_some_and(is_setting))
}

/// Those of this process that are saved.
fn of_this_process() -> Variables {
    let all = env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    all.filter(|(name, _)| is_saved(name)).collect()
}

/// Completes the environment of this process, which the services inherit. An empty value restores the default.
///
/// # Safety
///
/// No other thread may be running.
pub unsafe fn load(layout: &Layout) -> anyhow::Result<()> {
    let mut added = read_service_file(layout).unwrap_or_else(|error| {
        // systemd has read the file as root.
        if env::var_os("INVOCATION_ID").is_none() {
            say(&format!("warning: {error:#}"));
        }
        Variables::new()
    });
    added.retain(|name, _| env::var_os(name).is_none());
    let mut saved = read_saved(layout)?;
    saved.retain(|name, _| is_saved(name) && env::var_os(name).is_none() && !added.contains_key(name));
    if env::var_os(TLS_PEM).is_some() || added.contains_key(TLS_PEM) {
        saved.retain(|name, _| !TLS_FILES.contains(&name.as_str()));
    }
    if let Some((name, path)) = saved.iter().find(|(name, path)| is_path(name) && !Path::new(path).exists()) {
        bail!(
            "could not find {path}, the saved value of {name}; nothing was changed; hint: restore the file, or set \
             {name} to another path, or to an empty value for the default"
        );
    }
    if !saved.is_empty() {
        let values: Vec<_> = saved.iter().map(|(name, value)| format!("{name}={value}")).collect();
        say(&format!("using the saved variables {}", values.join(" ")));
    }
    for (name, value) in added.into_iter().chain(saved) {
        // SAFETY: guaranteed by the caller.
        unsafe { env::set_var(name, value) };
    }
    for (name, _) in of_this_process().into_iter().filter(|(_, value)| value.is_empty()) {
        // SAFETY: guaranteed by the caller.
        unsafe { env::remove_var(name) };
    }
    Ok(())
}

/// Saves the variables with which this process has started the cluster. Those of `service.env` are omitted, so that
/// deleting a line there has an effect.
pub fn save(layout: &Layout) -> anyhow::Result<()> {
    let (mut variables, in_file) = (of_this_process(), read_service_file(layout).unwrap_or_default());
    if env::var_os(TLS_PEM).is_some_and(|pem| !pem.is_empty()) && !in_file.contains_key(TLS_PEM) {
        // The proxy has copied the text to this file.
        let copy = layout.data(PROXY).join("configured.pem").display().to_string();
        variables.extend(TLS_FILES.map(|name| (name.to_owned(), copy.clone())));
    }
    variables.retain(|name, value| !in_file.contains_key(name) && (!is_path(name) || Path::new(value).exists()));
    for (_, value) in variables.iter_mut().filter(|(name, _)| is_path(name)) {
        // Links are not resolved, because a renewal of a certificate can replace them.
        *value = path::absolute(value.as_str())?.display().to_string();
    }
    if variables == read_saved(layout)? {
        return Ok(());
    }
    let path = layout.root().join(SAVED_FILE);
    durable_file::replace_secret(&path, &serde_json::to_vec_pretty(&variables)?)
        .with_context(|| format!("the cluster is running, but could not save its variables in {}", path.display()))
}

fn read_saved(layout: &Layout) -> anyhow::Result<Variables> {
    let path = layout.root().join(SAVED_FILE);
    if !path.exists() {
        return Ok(Variables::new());
    }
    let text = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(layout.belongs_to()),
        text => text.with_context(|| format!("could not read {}", path.display()))?,
    };
    serde_json::from_slice(&text).with_context(|| {
        format!("{} is corrupt; hint: delete the file, and set the service variables again", path.display())
    })
}

fn read_service_file(layout: &Layout) -> anyhow::Result<Variables> {
    let path = layout.root().join(SERVICE_FILE);
    let Ok(metadata) = fs::metadata(&path) else { return Ok(Variables::new()) };
    // Variables such as LD_PRELOAD would let its owner run code as this user.
    if ![0, nix::unistd::geteuid().as_raw()].contains(&metadata.uid()) {
        bail!("ignoring {}, which belongs to another user", path.display());
    }
    Ok(parse(&fs::read_to_string(&path).with_context(|| format!("could not read {}", path.display()))?))
}

/// As systemd does, this ignores lines without an assignment, and permits quoted values of several lines.
fn parse(mut text: &str) -> Variables {
    let mut variables = Variables::new();
    while !text.is_empty() {
        let (line, next_line) = text.split_once('\n').unwrap_or((text, ""));
        let Some((name, _)) = line.split_once('=').filter(|_| !line.trim_start().starts_with(['#', ';'])) else {
            text = next_line;
            continue;
        };
        let value;
        (value, text) = parse_value(text[name.len() + 1..].trim_start_matches([' ', '\t']));
        let name = name.trim();
        if !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && !value.contains('\0') {
            variables.insert(name.to_owned(), value);
        }
    }
    variables
}

/// Returns the value at the start of `text`, and the lines after it.
fn parse_value(text: &str) -> (String, &str) {
    let quote = text.chars().next().filter(|c| ['"', '\''].contains(c));
    let (mut value, mut chars) = (String::new(), text[usize::from(quote.is_some())..].chars());
    while let Some(c) = chars.next() {
        match c {
            '\n' if quote.is_none() => break,
            c if Some(c) == quote => return (value, chars.as_str().split_once('\n').map_or("", |(_, rest)| rest)),
            '\\' if quote != Some('\'') => match chars.next() {
                None | Some('\n') => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend([c, next]),
            },
            c => value.push(c),
        }
    }
    (value.trim_end().to_owned(), chars.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_saved_and_secrets_are_not() {
        assert_eq!(["OGEL_TLS_KEY", "OGEL_POOL_SIZE", "OGEL_KEEP_DELETED_S"].map(is_saved), [true; 3]);
        let others = ["OGEL_KEY", "OGEL_PASSWORD", "OGEL_S3_SECRET_ACCESS_KEY", "OGEL_RETENTION_S", "TIMEOUT_S"];
        assert_eq!(others.map(is_saved), [false; 5]);
    }

    #[test]
    fn the_service_file_has_the_format_of_systemd() {
        let text = "# A=0\n\nB = one two \r\nC='x\ny=\\'\nD=\"a\\\"\\n \"\nno assignment\nexport E=1\nF=a\\\nb\nG=";
        let expected = [("B", "one two"), ("C", "x\ny=\\"), ("D", "a\"\\n "), ("F", "ab"), ("G", "")];
        assert_eq!(parse(text), Variables::from(expected.map(|(name, value)| (name.to_owned(), value.to_owned()))));
    }
}
