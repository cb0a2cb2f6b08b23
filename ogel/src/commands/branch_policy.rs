//! Protection, expiration and own passwords of branches.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use jiff::{Span, Timestamp, tz::TimeZone};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::branch_outcome::Policy;
use crate::{
    platform::{
        Refused,
        responses::{BranchFeaturesList, BranchResponse, CreatedBranch},
    },
    received::parse,
    target::Project,
};

// Options of `ogel branch create`.
#[derive(clap::Args)]
pub struct CreateOptions {
    /// If the branch exists, leave it unchanged and print its connection string
    #[arg(long)]
    pub if_not_exists: bool,
    /// Delete the branch automatically, after a duration (7d, "12 hours") or at a time (2027-12-31T00:00Z)
    #[arg(long, value_name = "DURATION|TIME", value_parser = Expiration::parse)]
    pub expires: Option<Expiration>,
    /// In addition to generating new role passwords, remove the credentials of user mappings and subscriptions, so that
    /// a `branches` key can connect
    #[arg(long)]
    pub own_passwords: bool,
    /// Keep the parent's role passwords; the branch's connection string then also opens the parent
    #[arg(long, conflicts_with = "own_passwords")]
    pub parent_passwords: bool,
}

/// When a branch is deleted. `None` is never.
#[derive(Clone, Copy)]
pub struct Expiration(pub Option<Timestamp>);

impl Expiration {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        Self::parse_at(text.trim(), Timestamp::now())
    }

    fn parse_at(text: &str, now: Timestamp) -> anyhow::Result<Self> {
        if text == "never" {
            return Ok(Self(None));
        }
        // "12:00" parses as a duration, but looks like a time of day.
        let span = text.trim_start_matches("in ").parse::<Span>().ok().filter(|_| !text.contains(':'));
        let time: Timestamp = match span {
            Some(span) => {
                let end = now.to_zoned_datetime(TimeZone::UTC).checked_add(span).ok();
                end.context("the expiration time must be before the year 10000")?.timestamp()
            }
            None => text.parse().context("use a duration (7d), a time with a zone (2027-12-31T00:00Z), or never")?,
        };
        ensure!(time > now, "the expiration time must be in the future");
        Ok(Self(Some(time)))
    }
}

/// The result of [`create`].
pub struct Outcome {
    pub id: String,
    pub is_new: bool,
    /// Absent if the key may not read the password, or the password is unknown.
    pub url: Option<String>,
}

/// Sends a request to create a branch, with the options applied. `branch` has the fields that name its source.
pub async fn create(
    project: &Project,
    name: &str,
    mut branch: Value,
    options: &CreateOptions,
) -> anyhow::Result<Outcome> {
    let parent = branch["parent_id"].as_str().map(str::to_owned);
    branch["name"] = name.into();
    branch["expires_at"] = json!(options.expires.and_then(|expiration| expiration.0));
    if options.own_passwords || options.parent_passwords {
        branch["own_passwords"] = options.own_passwords.into();
    }
    // A branch of `ogel up` has a port in any case, and starts when somebody connects there.
    let endpoints = if project.is_local { json!([]) } else { json!([{ "type": "read_write" }]) };
    let (path, request) =
        (format!("/projects/{}/branches", project.id), json!({ "branch": branch, "endpoints": endpoints }));
    // Looking only after a failure is safe against a concurrent creation. A full quota is reported before a conflict.
    let (branch, uris) = match project.api.ask(Method::POST, &path, Some(&request)).await {
        Ok(response) => {
            let CreatedBranch { branch, connection_uris } = parse(response)?;
            (branch, Some(connection_uris.unwrap_or_default()))
        }
        Err(error)
            if options.if_not_exists && is_any(&error, [StatusCode::CONFLICT, StatusCode::UNPROCESSABLE_ENTITY]) =>
        {
            let BranchFeaturesList { branches } = parse(project.api.get(&path).await?)?;
            (branches.into_iter().find(|branch| branch.name == name).ok_or(error)?, None)
        }
        Err(error) => return Err(error),
    };
    if options.own_passwords && branch.own_passwords != Some(true) {
        let hint = if branch.own_passwords.is_none() { "upgrade the cluster, and " } else { "" };
        bail!(
            "branch {name:?} exists, but does not have its own passwords; hint: {hint}create a branch with a new name"
        );
    }
    ensure!(
        !options.own_passwords || branch.keeps_credentials != Some(true),
        "branch {name:?} exists, but was not created with --own-passwords; hint: create a branch with a new name"
    );
    if options.parent_passwords && branch.own_passwords == Some(true) {
        // A branch that shares the passwords of such a parent is marked like that parent.
        let is_shared = branch.keeps_credentials == Some(true)
            && (uris.is_some() || have_same_password(project, [Some(branch.id.as_str()), parent.as_deref()]).await?);
        ensure!(is_shared, "branch {name:?} exists, but has its own passwords; hint: omit --parent-passwords");
    }
    let id = branch.id;
    let url = match &uris {
        Some(uris) => uris.first().map(|first| first.connection_uri.clone()),
        None => match project.reach(Some(&id), false).await {
            Err(error) if is_any(&error, [StatusCode::FORBIDDEN, StatusCode::PRECONDITION_FAILED]) => None,
            reached => Some(reached?.connection_string),
        },
    };
    Ok(Outcome { id, is_new: uris.is_some(), url })
}

/// Compares the connection strings of two branches. `None` is the default branch.
async fn have_same_password(project: &Project, branches: [Option<&str>; 2]) -> anyhow::Result<bool> {
    let mut passwords = BTreeSet::new();
    for branch in branches {
        let url = reqwest::Url::parse(&project.reach(branch, false).await?.connection_string)?;
        passwords.insert(url.password().map(str::to_owned));
    }
    Ok(passwords.len() == 1)
}

fn is_any(error: &anyhow::Error, statuses: [StatusCode; 2]) -> bool {
    statuses.into_iter().any(|status| Refused::is(error, status))
}

/// Changes fields of a branch, and returns its protection and expiration.
pub async fn update(project: &Project, name: &str, changes: Value) -> anyhow::Result<Policy> {
    let path = format!("/projects/{}/branches/{}", project.id, project.branch(Some(name)).await?);
    let BranchResponse { branch } =
        parse(project.api.ask(Method::PATCH, &path, Some(&json!({ "branch": changes }))).await?)?;
    Ok(Policy { branch: branch.name, protected: branch.protected, expires_at: branch.expires_at })
}

fn expiration(expires_at: Option<Timestamp>) -> Option<String> {
    expires_at.map(|at| format!("expires at {at:.0}"))
}

/// Describes the result of [`update`], as the predicate of a sentence.
pub fn describe(policy: &Policy) -> String {
    match (policy.protected, expiration(policy.expires_at)) {
        (true, Some(expiration)) => format!("is protected; without protection, it {expiration}"),
        (true, None) => "is protected".into(),
        (false, expiration) => format!("is not protected, and {}", expiration.as_deref().unwrap_or("does not expire")),
    }
}

/// The suffix of a branch's row in a list.
pub fn labels(protected: bool, own_passwords: bool, expires_at: Option<Timestamp>) -> String {
    let flags = [protected.then_some("protected"), own_passwords.then_some("own passwords")];
    let labels: Vec<String> = flags.into_iter().flatten().map(str::to_owned).chain(expiration(expires_at)).collect();
    if labels.is_empty() { String::new() } else { format!(" ({})", labels.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiration_is_an_unambiguous_future_time() {
        let parse = |text| Expiration::parse_at(text, "2026-12-20T00:00:00Z".parse().unwrap());
        for text in ["2d", "48h", "in 2 days", "2026-12-22T00:00Z", "2026-12-22 01:00+01"] {
            assert_eq!(parse(text).unwrap().0.unwrap().to_string(), "2026-12-22T00:00:00Z", "{text}");
        }
        assert_eq!(parse("never").unwrap().0, None);
        for text in ["", "7", "0s", "2 days ago", "12:00:00", "2026-12-22", "2020-01-01T00:00Z", "19000 years"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
