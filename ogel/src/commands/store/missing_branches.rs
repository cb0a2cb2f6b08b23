//! Finds the branches that the cluster has and the object store lacks. The store alone cannot show that.

use std::{collections::BTreeMap, fs, path::Path, str::FromStr};

use futures::{StreamExt, TryStreamExt, stream};
use ogel_api::storage::store::TimelineNames;
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::item::{self, Item};
use serde::Serialize;

use crate::{
    cluster::{Cluster, stored},
    layout::Layout,
    platform::Api,
};

const PARALLEL_LISTINGS: usize = 16;
const SAFEKEEPERS: [&str; 3] = ["safekeeper-1", "safekeeper-2", "safekeeper-3"];

type Id = (TenantId, TimelineId);

/// It has the fields of a problem of `pageserver check`.
#[derive(Serialize)]
pub struct MissingBranch {
    pub object: String,
    pub kind: &'static str,
    pub what: String,
}

pub async fn find(layout: &Layout, cluster: &Cluster) -> anyhow::Result<Vec<MissingBranch>> {
    let store = &stored::open_store(layout, &cluster.environment())?;
    let listings = stream::iter(expected(layout, cluster).await.into_keys()).map(|(tenant, timeline)| async move {
        let log = store.list_all(&Item::Manifest.of_timeline(tenant, timeline)).await?;
        anyhow::Ok((!log.iter().any(|object| object.key.ends_with(".base"))).then_some((tenant, timeline)))
    });
    let absent: Vec<Option<Id>> = listings.buffered(PARALLEL_LISTINGS).try_collect().await?;
    // Some may have been deleted meanwhile.
    let current = expected(layout, cluster).await;
    let problem = |id: Id| {
        let what = format!(
            "the object store lacks {}; hint: run `ogel recover`, and see docs/troubleshooting.md#rollback",
            current.get(&id)?
        );
        Some(MissingBranch { object: item::timeline(id.0, id.1), kind: "missing", what })
    };
    Ok(absent.into_iter().flatten().filter_map(problem).collect())
}

/// The timelines of the catalog with their descriptions. Without the control plane, those of most safekeepers.
async fn expected(layout: &Layout, cluster: &Cluster) -> BTreeMap<Id, String> {
    let ask = async {
        let answer = Api::as_it_runs(layout, cluster.platform.control_plane_port)?.get("/ogel/v1/timelines").await?;
        anyhow::Ok(serde_json::from_value::<TimelineNames>(answer)?.timelines)
    };
    if let Ok(names) = ask.await {
        let named = names.into_iter().map(|one| {
            let kind = if one.is_snapshot { "snapshot" } else { "branch" };
            ((one.tenant, one.timeline), format!("the {kind} {}/{}", one.project, one.name))
        });
        return named.collect();
    }
    let mut counts = BTreeMap::<Id, usize>::new();
    for directory in SAFEKEEPERS.map(|name| layout.data(name)) {
        for tenant in ids_in::<TenantId>(&directory.join(item::TENANTS)) {
            for timeline in ids_in(&directory.join(item::timelines(tenant))) {
                *counts.entry((tenant, timeline)).or_default() += 1;
            }
        }
    }
    let on_majority = counts.into_iter().filter(|(_, count)| 2 * count > SAFEKEEPERS.len());
    on_majority.map(|(id, _)| (id, "this timeline, which the safekeepers have".to_owned())).collect()
}

fn ids_in<T: FromStr>(directory: &Path) -> Vec<T> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}
