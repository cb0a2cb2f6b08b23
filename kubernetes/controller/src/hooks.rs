//! The chart's hooks. Helm does not own what they create, so `helm uninstall` keeps it.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use k8s_openapi::{
    ByteString,
    api::core::v1::{ConfigMap, PersistentVolumeClaim, Secret},
};
use kube::{
    Api, Client,
    api::{ObjectMeta, Patch, PatchParams, PostParams},
};
use serde_json::json;

use crate::{api::ControlPlanes, connection};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// For images to be pulled, and volumes to be provisioned.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(900);

fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() }
}

/// One Secret holds all keys, so that they are created and backed up together. `A/B` becomes the key `A.B`.
pub async fn store_keys(
    client: Client,
    name: &str,
    directory: &Path,
    claim: &str,
    connection_secret: Option<&str>,
) -> anyhow::Result<()> {
    let secrets = Api::<Secret>::default_namespaced(client.clone());
    if secrets.get_opt(name).await?.is_some() {
        println!("keeping the keys in Secret {name}");
        return Ok(());
    }
    ensure!(
        Api::<PersistentVolumeClaim>::default_namespaced(client).get_opt(claim).await?.is_none(),
        "volume {claim} exists, but Secret {name} does not; hint: restore the Secret; to erase the cluster \
         instead, delete its volumes"
    );
    if let Some(stale) = connection_secret {
        ensure!(
            secrets.get_opt(stale).await?.is_none(),
            "Secret {stale} belongs to an erased cluster, and would prevent the creation of the first project; hint: \
             delete it"
        );
    }
    let mut data = BTreeMap::new();
    for service in fs::read_dir(directory)? {
        for file in fs::read_dir(service?.path())? {
            let path = file?.path();
            data.insert(
                path.strip_prefix(directory)?.to_string_lossy().replace('/', "."),
                ByteString(fs::read(&path)?),
            );
        }
    }
    secrets
        .create(&PostParams::default(), &Secret { metadata: named(name), data: Some(data), ..Secret::default() })
        .await?;
    println!("created Secret {name}");
    Ok(())
}

pub async fn check_version(client: Client, name: &str) -> anyhow::Result<()> {
    let maps = Api::<ConfigMap>::default_namespaced(client);
    let minor = |version: &str| version.split('.').take(2).map(str::parse).collect::<Result<Vec<u32>, _>>();
    if let Some(installed) = maps.get_opt(name).await?.and_then(|map| map.data?.remove("version")) {
        ensure!(
            minor(&installed).with_context(|| format!("ConfigMap {name} has an invalid version"))? <= minor(VERSION)?,
            "cannot downgrade from {installed} to {VERSION}, which may not read the migrated data; hint: restore a \
             backup, or if no service of {installed} has started, delete ConfigMap {name}"
        );
    }
    write(&maps, name, [("version".into(), VERSION.into())].into()).await
}

/// Records where the data is stored. The volumes of a stopped cluster are useless with another bucket or catalog.
/// `new` is `None` for a restore.
pub async fn check_location(
    client: Client,
    release: &str,
    new: Option<String>,
    is_stopped: bool,
) -> anyhow::Result<()> {
    let (maps, name) = (Api::<ConfigMap>::default_namespaced(client.clone()), format!("{release}-storage"));
    let old = maps.get_opt(&name).await?.and_then(|map| map.data?.remove("location"));
    let claims = Api::<PersistentVolumeClaim>::default_namespaced(client);
    if let (Some(old), Some(_)) = (old, claims.get_opt(&format!("data-{release}-safekeeper-1")).await?) {
        let new = new.as_ref().with_context(|| {
            format!(
                "cannot set restore=true, because the existing volumes belong to {old}; hint: set restore=false to keep \
                 that cluster; to replace it and lose its changes since the backup, uninstall the chart and delete its \
                 volumes"
            )
        })?;
        ensure!(
            !is_stopped || old == *new,
            "the existing volumes belong to {old}, not to {new}; hint: use the earlier values; if they were wrong, or \
             you have copied the bucket, delete ConfigMap {name}"
        );
    }
    write(&maps, &name, new.into_iter().map(|new| ("location".into(), new)).collect()).await
}

async fn write(maps: &Api<ConfigMap>, name: &str, data: BTreeMap<String, String>) -> anyhow::Result<()> {
    let map = ConfigMap { metadata: named(name), data: Some(data), ..ConfigMap::default() };
    maps.patch(name, &PatchParams::apply("ogelbase").force(), &Patch::Apply(map)).await?;
    Ok(())
}

/// Argo CD runs this hook after every sync. The project may have been renamed or deleted by then, or have another
/// password, so the Secret records that the hook has run.
pub async fn first_project(client: Client, api: &ControlPlanes, name: &str, secret: &str) -> anyhow::Result<()> {
    let secrets = Api::default_namespaced(client);
    if connection::existing(&secrets, secret, None).await?.is_some() {
        println!("keeping Secret {secret}");
        return Ok(());
    }
    let began = Instant::now();
    let project = loop {
        match api.ensure_project(name, json!({})).await {
            Err(error) if began.elapsed() < STARTUP_TIMEOUT => println!("waiting for the cluster: {error:#}"),
            outcome => break outcome?,
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    };
    let uri = api.connection_string(&project, None).await?;
    connection::write(&secrets, secret, None, &uri, api.proxy_ca.as_deref()).await
}
