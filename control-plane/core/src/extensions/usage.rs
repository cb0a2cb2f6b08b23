//! Finds the databases that use extensions, in all projects. No compute is woken.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use ogel_api::{client::optional, extensions::ExtensionUsers, host::UsedExtensions};

use super::Extensions;
use crate::storage::Storage;

/// For all databases of one compute.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The name of everything that can become a running branch, with the ID of its primary if that may be running.
const BRANCHES: &str = "
    SELECT * FROM (
        SELECT iif(is_builtin, '', project.name || '/') || branch.name, endpoint.id, project.tenant
        FROM branch JOIN project ON project.id = project
        LEFT JOIN endpoint ON endpoint.branch = branch.id AND NOT is_read_only AND (is_awake OR direct_ports IS NOT NULL)
        ORDER BY NOT is_builtin, branch.rowid)
    UNION ALL SELECT 'snapshot ' || name, NULL, NULL FROM snapshot
    UNION ALL SELECT 'deleted ' || trim(kind, '\"') || ' ' || name, NULL, NULL FROM deletion WHERE kept_until > deleted_at";

impl Extensions {
    pub async fn users(&self, storage: &Storage) -> Result<ExtensionUsers, Problem> {
        let branches = self.store.with_late_copy(|tx| {
            Ok(tx
                .prepare_cached(BRANCHES)?
                .query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?
                .collect::<Result<Vec<(String, Option<String>, Option<String>)>, _>>()?)
        });
        let (http, mut users) = (self.hosts.http(), ExtensionUsers::default());
        for (branch, endpoint, tenant) in branches.await? {
            let used = match endpoint.as_ref().and_then(|id| Some((id, self.hosts.place(id, "/extensions").ok()?))) {
                Some((id, (host, path))) => {
                    let pageserver = tenant.and_then(|tenant| storage.source(tenant.parse().ok()?));
                    let sources = Vec::from_iter(self.hosts.source(id).into_iter().chain(pageserver));
                    let used = http.get::<UsedExtensions>(&host, &path);
                    optional::wait("extensions in use", &sources, TIMEOUT, used).await.and_then(Result::ok)
                }
                None => None,
            };
            users.unchecked.extend(used.is_none().then(|| branch.clone()));
            for extension in used.into_iter().flat_map(|used| used.extensions) {
                users.databases.entry(extension.name).or_default().push(format!("{} of {branch}", extension.database));
            }
        }
        Ok(users)
    }
}
