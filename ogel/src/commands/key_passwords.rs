//! `ogel key passwords`, and the part of `ogel key revoke` that lists or replaces those passwords.

use std::process::ExitCode;

use anyhow::Context;
use ogel_api::keys::{KeyPassword, KeyPasswords};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{print, say};
use crate::{
    platform::{Api, Refused, responses::ApiKey},
    received::{Received, parse},
};

async fn request(api: &Api, id: &str, replaces: bool) -> anyhow::Result<Received<KeyPasswords>> {
    let (method, route) = if replaces { (Method::POST, "reset_passwords") } else { (Method::GET, "passwords") };
    parse(api.ask(method, &format!("/ogel/v1/api_keys/{id}/{route}"), None).await?)
}

fn warn_of_unrecorded(id: &str) {
    say(&format!(
        "warning: key {id} is older than the records of password reads, so it may have read other passwords; hint: \
         replace those that it could read with `ogel role password ROLE --new --all-branches`"
    ));
}

fn line(KeyPassword { project_name, role, branches, restorable_on, replaced, error, .. }: &KeyPassword) -> String {
    let restorable = restorable_on.iter().map(|branch| format!("{branch} (after an undeletion or reset)"));
    let branches: Vec<_> = branches.iter().cloned().chain(restorable).collect();
    let result = match (replaced, error) {
        (false, None) => String::new(),
        (true, None) => ": replaced".into(),
        (false, Some(error)) => format!(": could not replace the password: {error}"),
        (true, Some(error)) => format!(": the proxy refuses the old password, but could not change {error}"),
    };
    let place = if branches.is_empty() { "in its history".to_owned() } else { format!("on {}", branches.join(", ")) };
    format!("role {} of project {project_name}, {place}{result}", role.escape_debug())
}

pub async fn list(api: &Api, id: &str, json: bool) -> anyhow::Result<()> {
    let found = request(api, id, false).await?;
    if found.is_incomplete {
        warn_of_unrecorded(id);
    }
    print(json, &found.raw, |_| match found.passwords.is_empty() {
        true if found.is_incomplete => format!("no password that is still valid is recorded for key {id}"),
        true => format!("key {id} has read no password that is still valid"),
        false => found.passwords.iter().map(line).collect::<Vec<_>>().join("\n"),
    });
    Ok(())
}

pub async fn revoke(api: &Api, id: &str, replaces: bool, json: bool) -> anyhow::Result<ExitCode> {
    let (mut output, text) = match api.ask(Method::DELETE, &format!("/api_keys/{id}"), None).await {
        Err(error) if replaces && Refused::is(&error, StatusCode::NOT_FOUND) => {
            (json!({ "id": id.parse::<i64>().ok(), "revoked": true }), format!("key {id} was already revoked"))
        }
        response => {
            let Received::<ApiKey> { typed, raw } = parse(response?)?;
            (raw, format!("revoked key {id} ({})", typed.name))
        }
    };
    let found = match request(api, id, replaces).await {
        // The control plane is of an earlier release, or the key has revoked itself.
        Err(error)
            if !replaces
                && [StatusCode::NOT_FOUND, StatusCode::UNAUTHORIZED].iter().any(|one| Refused::is(&error, *one)) =>
        {
            say("warning: could not list the passwords that the key has read; they stay valid until you replace them");
            None
        }
        found => {
            let verb = if replaces { "replace" } else { "list" };
            Some(found.with_context(|| format!("key {id} is not valid, but could not {verb} the passwords it read"))?)
        }
    };
    let is_incomplete = found.as_ref().is_none_or(|found| found.is_incomplete);
    if let Value::Object(fields) = &mut output {
        fields.insert("is_incomplete".into(), is_incomplete.into());
        fields.insert("passwords".into(), found.as_ref().map_or(Value::Null, |found| found.raw["passwords"].clone()));
    }
    print(json, &output, |_| text);
    if is_incomplete && found.is_some() {
        warn_of_unrecorded(id);
    }
    let passwords = found.map(|found| found.typed.passwords).unwrap_or_default();
    if !passwords.is_empty() {
        say(if replaces { "the key has read these passwords:" } else { "the key has read passwords that stay valid:" });
        passwords.iter().for_each(|password| say(&format!("  {}", line(password))));
        if passwords.iter().all(|password| password.replaced) {
            say("applications need the new passwords; hint: `ogel role password ROLE -p PROJECT` prints each one");
        } else {
            say(&format!("hint: Replace them with `ogel key revoke {id} --replace-passwords`."));
        }
    }
    let has_failed = replaces && is_incomplete || passwords.iter().any(|password| password.error.is_some());
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
