//! Finds the databases that use extensions, in all projects of a local cluster. No compute is woken.

use std::{collections::BTreeMap, time::Duration};

use ogel_api::{client::http::Http, deleted::DeletedKind, host::UsedExtensions};
use ogel_service::auth::TokenSource;
use serde_json::Value;

use super::Kept;
use crate::{
    cluster::Cluster,
    layout::Layout,
    platform::{Api, deleted::Bin, is_of_ogel_up},
};

/// For all databases of one compute.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Which databases use which extensions.
#[derive(Default)]
pub struct Users {
    /// By extension: the databases, with their branches.
    found: BTreeMap<String, Vec<String>>,
    /// Branches that could not be checked.
    pub asleep: Vec<String>,
}

impl Users {
    /// Asks the primary of each branch.
    pub async fn find(layout: &Layout) -> anyhow::Result<Self> {
        let (cluster, mut users) = (Cluster::load_existing(layout)?, Self::default());
        let http = Http::new(&layout.token("admin").map_or(TokenSource::None, TokenSource::File))?.within(TIMEOUT);
        let host = format!("127.0.0.1:{}", cluster.platform.host_port);
        let is_running = crate::client::Client::connect(layout).await?.is_some();
        let local =
            cluster.local.branches.iter().map(|branch| (branch.name.clone(), is_running.then(|| branch.node())));
        let others = match is_running {
            true => project_branches(&Api::as_it_runs(layout, cluster.platform.control_plane_port)?).await,
            false => Ok(Vec::new()),
        };
        let others = others.unwrap_or_else(|error| vec![(format!("those of other projects ({error})"), None)]);
        for (branch, compute) in local.chain(others) {
            let used = match compute {
                Some(id) => http.get::<UsedExtensions>(&host, &format!("/v1/computes/{id}/extensions")).await.ok(),
                None => None,
            };
            users.asleep.extend(used.is_none().then(|| branch.clone()));
            for extension in used.into_iter().flat_map(|used| used.extensions) {
                users.found.entry(extension.name).or_default().push(format!("{} of {branch}", extension.database));
            }
        }
        Ok(users)
    }

    /// The databases that use any extension of this build.
    pub fn of(&self, kept: &Kept) -> Vec<String> {
        kept.provides.keys().filter_map(|name| self.found.get(name)).flatten().cloned().collect()
    }
}

/// Each branch outside the local project, as `PROJECT/BRANCH`, with the ID of its primary.
async fn project_branches(api: &Api) -> anyhow::Result<Vec<(String, Option<String>)>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut all = Vec::new();
    for project in api.projects().await?.iter().filter(|project| !is_of_ogel_up(project)) {
        let list = async |what: &str| {
            let mut response = api.get(&format!("/projects/{}/{what}", text(&project["id"]))).await?;
            anyhow::Ok(serde_json::from_value::<Vec<Value>>(response[what].take())?)
        };
        let endpoints = list("endpoints").await?;
        for branch in list("branches").await? {
            let primary = endpoints.iter().find(|one| one["branch_id"] == branch["id"] && one["type"] == "read_write");
            let name = format!("{}/{}", text(&project["name"]), text(&branch["name"]));
            all.push((name, primary.map(|endpoint| text(&endpoint["id"]))));
        }
    }
    // These can be undeleted.
    for kind in [DeletedKind::Project, DeletedKind::Branch] {
        let deleted = Bin::open(api, kind, None).await?.deleted;
        all.extend(deleted.iter().map(|one| (format!("deleted {kind} {}", one.name), None)));
    }
    Ok(all)
}
