//! `/ogel/v1`: the role passwords that an API key has read.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{password_reads, problem::Problem};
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

/// Also returns the verifier of each password.
async fn read(parts: &Parts, key: String) -> Result<(KeyPasswords, Vec<String>), Problem> {
    let found = parts.store.with(move |tx| {
        let key = password_reads::issued_key(tx, &key)?;
        let (passwords, verifiers) = password_reads::valid(tx, key)?.into_iter().unzip();
        Ok((KeyPasswords { passwords, is_incomplete: password_reads::is_incomplete(tx, key)? }, verifiers))
    });
    found.await
}

async fn list(State(parts): Server, Path(id): Path<String>) -> Result<Json<KeyPasswords>, Problem> {
    Ok(Json(read(&parts, id).await?.0))
}

async fn replace(parts: &Parts, password: &mut KeyPassword, verifier: &str) {
    let replaced = parts.roles.replace_one_password(&password.project, &password.role, verifier).await;
    (password.replaced, password.error) = match replaced {
        Ok(compute_error) => (true, compute_error),
        Err(problem) => (false, Some(problem.message)),
    };
}

/// A failure does not stop the replacement of the other passwords. Those that only earlier data has are listed only if
/// their revocation fails.
async fn replace_all(State(parts): Server, Path(id): Path<String>, _: NoBody) -> Result<Json<KeyPasswords>, Problem> {
    run_to_completion(async move {
        let (mut found, verifiers) = read(&parts, id.clone()).await?;
        for (password, verifier) in found.passwords.iter_mut().zip(verifiers) {
            replace(&parts, password, &verifier).await;
        }
        let earlier = parts.store.with(move |tx| password_reads::unrevoked(tx, password_reads::issued_key(tx, &id)?));
        for (mut password, verifier) in earlier.await? {
            if found.passwords.iter().all(|one| (&one.project, &one.role) != (&password.project, &password.role)) {
                replace(&parts, &mut password, &verifier).await;
                found.passwords.extend(password.error.is_some().then_some(password));
            }
        }
        Ok(Json(found))
    })
    .await
}
