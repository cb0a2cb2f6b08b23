//! Finds the API key of a request or of a console login.

use control_plane_catalog::{ApiKey, Record, Store, problem::Problem, secrets};
use jiff::Timestamp;

use crate::audit;

/// Returns `None` for an unknown key.
pub async fn by_secret(store: &Store, secret: &str) -> Result<Option<ApiKey>, Problem> {
    let hash = secrets::hash(secret.trim());
    // The time of the last use may be lost, so the request does not wait for its upload.
    store.with_late_copy(move |tx| ApiKey::used(tx, &hash, Timestamp::now())).await?.map(accept).transpose()
}

pub async fn by_id(store: &Store, id: i64) -> Result<ApiKey, Problem> {
    let key = store.with_late_copy(move |tx| ApiKey::one(tx, "SELECT * FROM api_key WHERE id = ?", [id])).await?;
    accept(key.ok_or_else(Problem::unauthorized)?)
}

fn accept(key: ApiKey) -> Result<ApiKey, Problem> {
    audit::note_caller(Some(&key));
    if key.has_expired(Timestamp::now()) {
        let message = format!("key {:?} has expired; hint: ask for a new key", key.name);
        return Err(Problem { message, ..Problem::unauthorized() });
    }
    Ok(key)
}
