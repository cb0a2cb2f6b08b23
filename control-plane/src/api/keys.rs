//! Creates, lists and revokes API keys.

use std::time::Duration;

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{ApiKey, Record, caller, find, problem::Problem, secrets};
use control_plane_core::access::ended_keys::{self, EndedKeys};
use control_plane_operations::Parts;
use jiff::Timestamp;
use ogel_api::v2::{
    CreateApiKey, KeyScope, Right,
    answers::{KeyOwner, ListedKey, NewKey, RevokedKey},
};
use ogel_service::{
    auth::new_api_key,
    http::described::{delete, get},
};
use tokio::time::timeout;

use super::{Routes, Server, account::NAME, run_to_completion, view::USER};
use crate::{audit, request::JsonBody};

/// How long a revocation waits for the key's sessions to end.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(30);

pub fn routes() -> Routes {
    Routes::default()
        .at(
            "/api_keys",
            get("Lists API keys.", list_keys)
                .post("Creates an API key. The key is returned only in this response.", create_key),
        )
        .at("/api_keys/{id}", delete("Revokes an API key.", revoke_key))
}

fn shown(key: ApiKey) -> ListedKey {
    ListedKey {
        id: key.id,
        name: key.name,
        created_at: key.created_at,
        created_by: KeyOwner { id: USER.into(), name: NAME.into(), image: String::new() },
        last_used_at: key.used_at,
        last_used_from_addr: String::new(),
        scope: key.scope,
        right: key.right,
        projects: key.projects,
        expires_at: key.expires_at,
        own_branches: key.own_branches,
        on_call: key.scope == KeyScope::OnCall,
        server_log: key.server_log,
    }
}

/// Hashes of the keys that this installation works with, each with what brings another one.
fn own_keys(parts: &Parts) -> Vec<(String, String)> {
    let first = parts.keys.in_files().into_iter().map(|(file, key)| {
        let advice = format!("to replace it, delete {file} in the control plane's directory and restart the cluster");
        (secrets::hash(&key), advice)
    });
    let given = parts.config.given_keys().unwrap_or_default().into_iter();
    first.chain(given.map(|(_, key)| (secrets::hash(&key), "remove it from OGEL_API_KEYS first".into()))).collect()
}

async fn list_keys(State(parts): Server) -> Result<Json<Vec<ListedKey>>, Problem> {
    let own = own_keys(&parts);
    let keys = parts.store.with(move |tx| {
        let mut keys = ApiKey::all(tx, "SELECT * FROM api_key ORDER BY id", [])?;
        // The keys that the installation's services show each other are not listed: nobody may give or take them.
        for (hash, _) in &own {
            let key = ApiKey::one(tx, "SELECT * FROM api_key WHERE hash = ?", [hash])?;
            let id = key.filter(|key| key.scope.is_service()).map(|key| key.id);
            keys.retain(|key| Some(key.id) != id);
        }
        Ok(keys)
    });
    Ok(Json(keys.await?.into_iter().map(shown).collect()))
}

fn check_expiration(scope: KeyScope, expires_at: Option<Timestamp>) -> Result<(), Problem> {
    if expires_at.is_some_and(|at| at <= Timestamp::now()) {
        return Err(Problem::bad_request("the expiration time of a key must be in the future"));
    }
    if expires_at.is_some() && scope.is_service() {
        return Err(Problem::bad_request("a key for hosts or proxies cannot expire; hint: omit `expires_at`"));
    }
    match caller::key().and_then(|key| key.expires_at) {
        Some(end) if expires_at.is_none_or(|at| at > end) => Err(Problem::forbidden(format!(
            "a key cannot create a key that outlasts it; hint: specify an expiration time before {end:.0}"
        ))),
        _ => Ok(()),
    }
}

fn check_on_call(wanted: &CreateApiKey) -> Result<(), Problem> {
    match wanted.scope {
        KeyScope::OnCall if wanted.right != Right::default() || wanted.own_branches => Err(Problem::bad_request(
            "an on-call key cannot have a permission level or its own branches; hint: omit `right` and `own_branches`",
        )),
        scope if scope != KeyScope::OnCall && wanted.server_log => Err(Problem::bad_request(
            "only an on-call key can have `server_log`; hint: other keys read the log with the level `write`",
        )),
        _ => Ok(()),
    }
}

async fn create_key(State(parts): Server, JsonBody(wanted): JsonBody<CreateApiKey>) -> Result<Json<NewKey>, Problem> {
    check_on_call(&wanted)?;
    let CreateApiKey { key_name, scope, right, projects, expires_at, own_branches, server_log } = wanted;
    if key_name.trim().is_empty() || key_name.contains(char::is_control) {
        return Err(Problem::bad_request(format!(
            "invalid key name {key_name:?}; hint: use a name that is not blank, without control characters"
        )));
    }
    check_expiration(scope, expires_at)?;
    if own_branches && right != Right::Branches {
        return Err(Problem::bad_request(
            "a key that is limited to its own branches must have the permission level `branches`",
        ));
    }
    if scope.is_service() && (right != Right::All || projects.is_some()) {
        return Err(Problem::bad_request(
            "a key for hosts or proxies cannot have a permission level or projects; hint: omit `right` and `projects`",
        ));
    }
    if projects.as_ref().is_some_and(Vec::is_empty) {
        return Err(Problem::bad_request(
            "`projects` cannot be empty; hint: specify a project, or omit `projects` to allow all projects",
        ));
    }
    let on_call = scope == KeyScope::OnCall;
    // A handler that checks the level must treat an on-call key as the weakest.
    let right = if on_call { Right::Read } else { right };
    let key = new_api_key();
    let hash = secrets::hash(&key);
    let entered = parts.store.with(move |tx| {
        projects.iter().flatten().try_for_each(|id| find::project(tx, id).map(drop))?;
        ApiKey {
            right,
            projects,
            expires_at,
            own_branches,
            server_log,
            ..ApiKey::new(&key_name, scope, Timestamp::now())
        }
        .enter(tx, &hash)
    });
    let ApiKey { id, name, created_at, right, projects, .. } = entered.await?;
    audit::note_object("id", &id.to_string());
    audit::note_object("key", &name);
    Ok(Json(NewKey {
        id,
        key,
        name,
        created_at,
        created_by: USER.into(),
        right,
        projects,
        expires_at,
        own_branches,
        on_call,
        server_log,
    }))
}

async fn revoke_key(State(parts): Server, Path(id): Path<String>) -> Result<Json<RevokedKey>, Problem> {
    let own = own_keys(&parts);
    let (temporary, sessions) = (parts.point_in_time.temporary.clone(), parts.sql.clone());
    let runtime = tokio::runtime::Handle::current();
    let revoked = parts.store.with(move |tx| {
        let key = ApiKey::one(tx, "SELECT * FROM api_key WHERE id = ?", [&id])?;
        let key = key.ok_or_else(|| Problem::not_found("API key", &id))?;
        for (hash, advice) in &own {
            if ApiKey::one(tx, "SELECT * FROM api_key WHERE hash = ?", [hash])?.is_some_and(|own| own.id == key.id) {
                let whose = match key.scope {
                    KeyScope::All | KeyScope::OnCall => "the cluster administrator",
                    KeyScope::Hosts => "the hosts, which need it to start computes",
                    KeyScope::Proxies => "the proxy, which needs it to authenticate clients",
                };
                return Err(Problem::rule(format!("cannot revoke the key of {whose}; hint: {advice}")));
            }
        }
        tx.execute("DELETE FROM api_key WHERE id = ?", [id])?;
        if key.own_branches {
            ended_keys::mark_branches(tx, key.id)?;
        }
        // Not after the transaction: it also commits if the client disconnects or the object store is unavailable.
        let _entered = runtime.enter();
        temporary.revoke(key.id);
        sessions.close_all_of(key.id);
        Ok(key)
    });
    let key = revoked.await?;
    audit::note_object("key", &key.name);
    let (id, own_branches) = (key.id, key.own_branches);
    let ended = run_to_completion(async move {
        match own_branches {
            true => EndedKeys::new(&parts).lock_out().await,
            false => parts.roles.end_superuser_sessions(Some(id)).await,
        }
    });
    let ended = timeout(SESSIONS_TIMEOUT, ended).await.unwrap_or_else(|_| Err(Problem::not_now("timed out")));
    ended.map_err(|problem| {
        Problem::not_now(format!(
            "revoked the key, but could not end its sessions: {}; hint: the control plane retries, and `ogel \
             key passwords {id}` lists the passwords that the key has read",
            problem.message.split("; hint:").next().unwrap_or_default()
        ))
    })?;
    Ok(Json(RevokedKey {
        id: key.id,
        name: key.name,
        created_at: key.created_at,
        created_by: USER.into(),
        last_used_at: key.used_at,
        last_used_from_addr: String::new(),
        revoked: true,
    }))
}
