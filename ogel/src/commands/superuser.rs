//! The warning before a command marks a project as one with a superuser.

use anyhow::ensure;
use ogel_api::v2::Right;
use reqwest::StatusCode;

use super::{confirm, say};
use crate::{
    platform::{Api, Refused, responses::ApiKey},
    received::parse,
    target::Project,
};

/// Lists the keys that lose access to a project, or that will have none to a new one, and returns their names. At a
/// terminal, the user must agree.
pub async fn announce(api: &Api, project: Option<&Project>) -> anyhow::Result<Vec<String>> {
    let keys = api.get("/api_keys").await;
    let keys = keys
        .map_err(|error| Refused::with_hint(error, StatusCode::FORBIDDEN, "superusers require an unrestricted key"))?;
    if let Some(project) = project
        && project.details().await?.superuser
    {
        return Ok(Vec::new());
    }
    let loses_access = |key: &ApiKey| match &key.projects {
        _ if key.on_call == Some(true) => false,
        Some(ids) => project.is_some_and(|project| ids.contains(&project.id)),
        None => key.right.is_some_and(|right| right != Right::All),
    };
    let names: Vec<_> = parse::<Vec<ApiKey>>(keys)?.into_iter().filter(loses_access).map(|key| key.name).collect();
    say(
        "this permanently marks the project: its SQL, passwords, role changes, row history and imports require an unrestricted key",
    );
    if !names.is_empty() {
        say(&format!("these keys lose that access: {}", names.join(", ")));
        if project.is_some() {
            say("passwords that they have read stay valid; hint: replace those with `ogel role password ROLE --new`");
            ensure!(!confirm::can_ask() || confirm::is_agreed("Continue?")?, "nothing was changed");
        }
    }
    Ok(names)
}
