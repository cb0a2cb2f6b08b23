//! Refuses values that conflict with the pods that already run. Unlike a template's `lookup`, a hook also runs for
//! `helm rollback` and for rendered manifests.

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, ResourceExt, api::ListParams};

/// Only services in the same or in adjacent stages can communicate.
const TLS_STAGES: [&str; 4] = ["off", "accept", "connect", "require"];

#[derive(clap::Args)]
pub struct NewValues {
    /// Name of the Helm release
    release: String,
    /// The value tls.mode
    #[arg(long)]
    tls_mode: String,
    /// URL of the object store
    #[arg(long)]
    remote: String,
    /// Name of the catalog
    #[arg(long)]
    catalog: String,
    /// A restore is pending, and will determine the catalog
    #[arg(long)]
    restore: bool,
}

fn variable<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let mut variables = pod.spec.as_ref()?.containers.iter().flat_map(|container| container.env.iter().flatten());
    variables.find(|variable| variable.name == name)?.value.as_deref()
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn stage(mode: &str) -> anyhow::Result<usize> {
    TLS_STAGES.iter().position(|stage| *stage == mode).with_context(|| format!("invalid TLS mode {mode:?}"))
}

pub async fn check(client: Client, new: &NewValues) -> anyhow::Result<()> {
    let labels = format!("app.kubernetes.io/name=ogelbase,app.kubernetes.io/instance={}", new.release);
    let running = ListParams::default().labels(&labels).fields("status.phase=Running");
    let pods = Api::<Pod>::default_namespaced(client.clone()).list(&running).await?;
    // Only services have a data directory. Terminating pods count, because a proxy serves clients while it drains.
    let services = Vec::from_iter(pods.iter().filter(|pod| variable(pod, "OGEL_DATA_DIR").is_some()));
    services.iter().try_for_each(|pod| check_pod(pod, new))?;
    let location = (!new.restore).then(|| format!("catalog {} in {}", new.catalog, new.remote));
    let has_control_plane =
        services.iter().any(|pod| variable(pod, "OGEL_CATALOG").is_some() && pod.metadata.deletion_timestamp.is_none());
    crate::hooks::check_location(client, &new.release, location, !has_control_plane).await
}

fn check_pod(pod: &Pod, new: &NewValues) -> anyhow::Result<()> {
    let (name, mode) = (pod.name_any(), variable(pod, "OGEL_CLUSTER_TLS").unwrap_or("off"));
    ensure!(
        stage(mode)?.abs_diff(stage(&new.tls_mode)?) <= 1,
        "cannot set tls.mode={} while pod {name} runs with {mode}; hint: change it by one step per upgrade ({}), and \
         wait until the replaced pods have exited",
        new.tls_mode,
        TLS_STAGES.join(", ")
    );
    // Until a control plane is ready, an upgrade can still correct a mistyped bucket.
    if let (Some(remote), Some(catalog), true) =
        (variable(pod, "OGEL_REMOTE"), variable(pod, "OGEL_CATALOG"), is_ready(pod))
    {
        ensure!(
            remote == new.remote && catalog == new.catalog,
            "cannot change from catalog {catalog} in {remote} to catalog {} in {}, because an upgrade moves no data; \
             hint: keep the values bucket.url, trial and catalog, or restore a backup into a new installation",
            new.catalog,
            new.remote
        );
    }
    Ok(())
}
