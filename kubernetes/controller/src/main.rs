//! The only program of OgelBase that calls the Kubernetes API. It uses the control plane's public API.

mod api;
mod connection;
mod hooks;
mod objects;
mod reconcile;
mod running_pods;

use std::path::PathBuf;

use clap::Parser;

/// Manages OgelBase on Kubernetes. The Helm chart runs these commands.
#[derive(Parser)]
#[command(version)]
enum Command {
    /// Reconcile Project and Branch resources
    Controller {
        #[command(flatten)]
        api: api::ControlPlanes,
        /// Namespaces to watch, or * for all
        #[arg(long, value_delimiter = ',', required = true)]
        namespaces: Vec<String>,
    },
    /// Store the files of `ogel keys` in a Secret, unless it exists
    StoreKeys {
        /// Name of the Secret
        secret: String,
        /// Directory with the files
        directory: PathBuf,
        /// A PersistentVolumeClaim that shows that the cluster has had keys
        claim: String,
        /// A Secret that cannot belong to a cluster with new keys
        #[arg(long)]
        connection_secret: Option<String>,
    },
    /// Record the version in a ConfigMap, and fail if a newer minor version has been installed
    CheckVersion {
        /// Name of the ConfigMap
        config_map: String,
    },
    /// Fail if the new values conflict with running pods, or with the volumes of an uninstalled release
    CheckPods(running_pods::NewValues),
    /// Create a project and its connection Secret, unless that Secret exists
    FirstProject {
        #[command(flatten)]
        api: api::ControlPlanes,
        /// Name of the project
        name: String,
        /// Name of the Secret
        secret: String,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let command = Command::parse();
    #[allow(deprecated, reason = "the services use the same provider")]
    let _is_already_installed = rustls::crypto::ring::default_provider().install_default();
    let client = kube::Client::try_default().await?;
    match command {
        Command::Controller { api, namespaces } => reconcile::run(client, api, &namespaces).await,
        Command::StoreKeys { secret, directory, claim, connection_secret } => {
            hooks::store_keys(client, &secret, &directory, &claim, connection_secret.as_deref()).await?
        }
        Command::CheckVersion { config_map } => hooks::check_version(client, &config_map).await?,
        Command::CheckPods(new) => running_pods::check(client, &new).await?,
        Command::FirstProject { api, name, secret } => hooks::first_project(client, &api, &name, &secret).await?,
    }
    Ok(())
}
