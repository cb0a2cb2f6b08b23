//! Gives a new bundle the files of the one that it replaces; see [`ogel_extensions::superseded`].

use axum::body::Bytes;
use control_plane_catalog::{bundles::StoredBundle, problem::Problem};
use ogel_api::extensions::{Bundle, MAX_BYTES};
use ogel_extensions::superseded;

use super::Extensions;

impl Extensions {
    /// The caller holds the lock `changing`.
    pub(super) async fn with_superseded_files(
        &self,
        bundle: Bundle,
        content: Bytes,
    ) -> Result<(Bundle, Bytes), Problem> {
        let stored = self.store.with_late_copy(StoredBundle::list).await?;
        let Some(previous) = stored.into_iter().find(|stored| bundle.replaces(&stored.bundle)) else {
            return Ok((bundle, content));
        };
        let refused = |cause: String| {
            Problem::rule(format!(
                "could not keep the libraries of the earlier versions of {0}: {cause}; hint: if no database needs them, \
                 run `ogel extension remove {0} --force` first",
                bundle.name
            ))
        };
        let Some(previous_content) = self.spares.read(self.hosts.bundles.objects()?, &previous).await? else {
            // Adding an extension again is how a lost bundle is repaired.
            let lost = superseded::modules(&bundle, &previous.bundle).join(", ");
            if !lost.is_empty() {
                return Err(refused(format!(
                    "the stored bundle with {lost} is missing or corrupt; copy {} back from a backup repository",
                    previous.object
                )));
            }
            return Ok((bundle, content));
        };
        let new = content.clone();
        let merged = ogel_service::task::spawn_blocking(move || superseded::merge(&new, &previous_content)).await;
        let merged = merged.map_err(Problem::internal)?;
        let merged = merged.map_err(|error| Problem::rule(format!("could not read the bundle: {error:#}")))?;
        let content = merged.map_or(content, Bytes::from);
        if content.len() > MAX_BYTES {
            return Err(refused("the bundle would exceed 1 GiB".into()));
        }
        Ok((Bundle::of(&content).unwrap_or(bundle), content))
    }
}
