//! `ogel role … --all-branches`, and the warning without that option.

use std::process::ExitCode;

use anyhow::ensure;
use ogel_api::roles::{RevocationState, RevokedRole, RoleBranches};
use reqwest::Method;
use serde_json::json;

use super::{place::segment, print, say};
use crate::{
    received::{Received, parse},
    target::Project,
};

fn path(project: &Project, role: &str) -> String {
    format!("/ogel/v1/projects/{}/roles/{}", project.id, segment(role))
}

pub async fn delete(project: &Project, role: &str, branch: Option<&str>, json: bool) -> anyhow::Result<ExitCode> {
    ensure!(branch.is_none(), "cannot combine --branch with --all-branches");
    let response: Received<RevokedRole> = parse(project.api.ask(Method::DELETE, &path(project, role), None).await?)?;
    print(json, &response.raw, |_| format!("removed role {role} from all branches"));
    Ok(report(&response, "dropped"))
}

pub async fn replace_password(
    project: &Project,
    role: &str,
    branch: Option<&str>,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let path = format!("{}/reset_password", path(project, role));
    let response: Received<RevokedRole> =
        parse(project.api.ask(Method::POST, &path, Some(&json!({ "branch": branch }))).await?)?;
    print(json, &response.raw, |_| response.password.clone().unwrap_or("-".into()));
    Ok(report(&response, "password replaced"))
}

fn report(RevokedRole { branches, .. }: &RevokedRole, applied: &str) -> ExitCode {
    for result in branches {
        let text = match (&result.error, result.state) {
            (Some(error), _) => {
                &format!("the proxy refuses the old password, but could not change the compute: {error}")
            }
            (None, RevocationState::Applied) => applied,
            (None, RevocationState::Disabled) => {
                "disabled but not dropped; hint: `ogel role delete` on that branch shows why"
            }
            (None, RevocationState::Pending) => {
                "the proxy refuses the old password; the compute is changed when it starts"
            }
        };
        say(&format!("{}: {text}", result.branch));
    }
    if branches.iter().any(|result| result.error.is_some()) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// After a change to a role on the branch with this name, lists the other branches that have the role.
pub async fn warn_of_others(project: &Project, role: &str, changed: &str) {
    let found = project.api.get(&path(project, role)).await.and_then(parse);
    let others = match found {
        Ok(RoleBranches { branches }) => Vec::from_iter(branches.into_iter().filter(|name| name != changed)).join(", "),
        // Earlier releases have no such route.
        Err(_) => return say(&format!("role {role} was changed only on {changed}, not on other branches")),
    };
    if !others.is_empty() {
        say(&format!("role {role} is unchanged on other branches: {others}; hint: add --all-branches"));
    }
}
