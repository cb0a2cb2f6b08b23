//! `/ogel/v1`: the role passwords that an API key has read.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{find, password_reads, problem::Problem};
use control_plane_operations::Parts;
use ogel_api::keys::{KeyPassword, KeyPasswords};
use ogel_service::http::described::{get, post};

use super::{Routes, Server, run_to_completion};
use crate::request::NoBody;

pub fn routes() -> Routes {
    let lists = "Lists the role passwords that a current or revoked API key has read, and that are still valid.";
    let replaces = "Replaces those passwords on the branches that have them. The new passwords are not returned.";
    Routes::default()
        .at("/api_keys/{id}/passwords", get(lists, list))
        .at("/api_keys/{id}/reset_passwords", post(replaces, replace_all))
}

async fn list(State(parts): Server, Path(id): Path<String>) -> Result<Json<KeyPasswords>, Problem> {
    let valid = parts.store.with(move |tx| password_reads::valid(tx, &id)).await?;
    Ok(Json(KeyPasswords { passwords: valid.into_iter().map(|(password, _)| password).collect() }))
}

/// A failure does not stop the replacement of the other passwords.
async fn replace_all(State(parts): Server, Path(id): Path<String>, _: NoBody) -> Result<Json<KeyPasswords>, Problem> {
    run_to_completion(async move {
        let mut passwords = Vec::new();
        for (mut password, verifier) in parts.store.with(move |tx| password_reads::valid(tx, &id)).await? {
            (password.replaced, password.error) = match replace(&parts, &password, &verifier).await {
                Ok(compute_error) => (true, compute_error),
                Err(problem) => (false, Some(problem.message)),
            };
            passwords.push(password);
        }
        Ok(Json(KeyPasswords { passwords }))
    })
    .await
}

/// Returns the error of a running compute that could not be changed.
async fn replace(parts: &Parts, password: &KeyPassword, verifier: &str) -> Result<Option<String>, Problem> {
    let (project, name) = (password.project.clone(), password.branches.first().cloned().unwrap_or_default());
    let branch = parts.store.with(move |tx| find::branch(tx, &project, &name)).await?;
    let report = parts.roles.replace_password_everywhere(branch, &password.role, Some(verifier)).await?;
    Ok(report.branches.into_iter().find_map(|one| Some(format!("branch {}: {}", one.branch, one.error?))))
}
