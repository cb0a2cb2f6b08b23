//! Data of a running compute that a response can omit; see [`ogel_api::client::optional`].

use std::time::Duration;

use control_plane_catalog::{Branch, find, problem::Problem};
use control_plane_operations::Parts;
use ogel_api::client::optional::{self, Source};

use super::run_to_completion;

/// The services without which a query on this endpoint may hang.
pub async fn sources(parts: &Parts, project: &str, endpoint: &str) -> Result<Vec<Source>, Problem> {
    let project = project.to_owned();
    let tenant = parts.store.with(move |tx| Ok(find::project(tx, &project)?.tenant)).await?;
    Ok(parts.hosts.source(endpoint).into_iter().chain(parts.storage.source(tenant)).collect())
}

/// Waits for `update`, which reads from the primary of a branch, unless a failed service would delay it. An update that
/// is given up continues in the background.
pub async fn from_primary(
    parts: &Parts,
    branch: &Branch,
    (what, limit): (&'static str, Duration),
    update: impl Future<Output = Result<(), Problem>> + Send + 'static,
) -> Result<(), Problem> {
    let id = branch.id.clone();
    let primary = parts.store.with(move |tx| find::writer_of(tx, &id)).await?;
    let Some(primary) = primary.filter(|primary| primary.is_awake) else { return update.await };
    let sources = sources(parts, &branch.project, &primary.id).await?;
    optional::wait(what, &sources, limit, run_to_completion(update)).await.unwrap_or(Ok(()))
}
