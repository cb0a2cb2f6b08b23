//! One file per command, or per family of commands.

pub mod advise;
pub mod api;
pub mod audit;
pub mod backup;
pub mod branch;
mod branch_outcome;
mod branch_policy;
mod branch_verb;
pub mod catalog;
pub mod check;
mod clock_skew;
pub mod compute;
mod confirm;
pub mod console;
pub mod create_timeline;
pub mod destroy;
pub mod diagnose;
mod direct_port;
pub mod doctor;
pub mod down;
mod drill;
pub mod encryption;
pub mod exec;
pub mod export;
pub mod extension;
pub mod generate;
pub mod history;
mod ignored_settings;
pub mod import;
mod import_csv;
pub mod install;
pub mod key;
mod key_passwords;
pub mod login;
pub mod logs;
pub mod mask;
pub mod node;
pub mod notify;
pub mod pageserver;
mod paused_jobs;
mod place;
mod privileges;
pub mod project;
mod project_branch;
pub mod psql;
pub mod recover;
pub mod replica;
pub mod restore;
mod revocation;
mod role_branches;
pub mod safekeeper;
pub mod server_log;
pub mod service;
pub mod session;
pub mod slot;
pub mod snapshot;
pub mod status;
pub mod store;
mod superuser;
pub mod takeover;
pub mod text;
pub mod tier;
pub mod token;
pub mod up;
pub mod upgrade;
pub mod usage;
pub mod use_project;
pub mod why;

use std::{
    io::{ErrorKind, Write},
    pin::pin,
};

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::{client::Client, layout::advise, progress::say, protocol::Request};

/// Prints an answer: as JSON for scripts, else as `text` says.
fn print(json: bool, value: &Value, text: impl FnOnce(&Value) -> String) {
    line(&if json { format!("{value:#}") } else { advise(&text(value)).into_owned() });
}

/// Prints to standard output. Tells whether anybody still reads it: `ogel logs | head` ends early, which is no error.
fn line(text: &str) -> bool {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => return false,
        Err(error) => eprintln!("ogel: could not write to standard output: {error}"),
        Ok(()) => {}
    }
    true
}

async fn ask_to_the_end<T: DeserializeOwned>(
    client: &mut Client,
    request: &Request,
    changes: bool,
) -> anyhow::Result<Option<T>> {
    to_the_end(client.ask(request, say), changes).await
}

/// What the daemon and the control plane have begun they finish, whoever goes away. So the first Ctrl-C says so and
/// waits for the answer, which tells how to undo it; the second one does not wait.
async fn to_the_end<T>(answer: impl Future<Output = anyhow::Result<T>>, changes: bool) -> anyhow::Result<Option<T>> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut answer = pin!(answer);
    if changes {
        tokio::select! {
            value = &mut answer => return value.map(Some),
            _ = interrupts.recv() => say("the operation cannot be cancelled; waiting for its result (press \
                 Ctrl-C again to stop waiting)"),
        }
    }
    tokio::select! {
        value = answer => value.map(Some),
        _ = interrupts.recv() => Ok(None),
    }
}
