//! The warnings about extensions in the health model.

use control_plane_catalog::{find, problem::Problem};
use ogel_api::extensions::OutdatedExtension;

use super::Extensions;
use crate::access;

impl Extensions {
    /// Returns the check, the project's ID, the subject and the text of each warning that the caller's key may see.
    pub async fn notices(&self) -> Result<Vec<(&'static str, Option<String>, String, String)>, Problem> {
        let (reports, mut all) = (&self.hosts.extension_reports, Vec::new());
        let hosts: Vec<_> = self.hosts.known().into_iter().map(|host| host.address).collect();
        for OutdatedExtension { name, pg_version, version, min_version } in reports.outdated(&hosts) {
            let text = format!(
                "{name} {version} for PostgreSQL {pg_version} lacks security fixes, so the databases that have it are \
                 at risk, and owners cannot create it; hint: update it to {min_version} or later with `ogel extension \
                 add {name}`"
            );
            all.push(("extension", None, format!("{name} for PostgreSQL {pg_version}"), text));
        }
        for (id, workers) in reports.failing_workers() {
            let Some((endpoint, project)) = find::endpoint_and_project(&self.store, &id).await? else {
                reports.forget_endpoint(&id);
                continue;
            };
            if !access::sees(&project) {
                continue;
            }
            let project_id = project.clone();
            let names = self.store.with_late_copy(move |tx| {
                Ok((find::project(tx, &project)?.name, find::branch(tx, &project, &endpoint.branch)?.name))
            });
            let (project, branch) = names.await?;
            let text = format!(
                "background workers of {project}/{branch} keep exiting, so their jobs do not run: {}; hint: see `ogel \
                 server-log` for that branch",
                workers.join(", ")
            );
            all.push(("worker", Some(project_id), format!("{project}/{branch}"), text.replace(char::is_control, " ")));
        }
        Ok(all)
    }
}
