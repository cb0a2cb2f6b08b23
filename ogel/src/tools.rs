//! Command lines of the storage services' tools, which work on the local cluster's object store.

use std::process::Stdio;

use tokio::process::Command;

use crate::{
    cluster::{Cluster, environment::Environment},
    install::Install,
    layout::Layout,
    service_settings::node_variables,
};

/// Address of the cluster's object store.
pub fn remote(layout: &Layout, cluster: &Cluster) -> String {
    cluster.environment().remote().map_or_else(|| layout.remote_url(), str::to_owned)
}

/// A tool of a storage node's program, on the cluster's object store.
pub fn tool(layout: &Layout, cluster: &Cluster, program: &str, words: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(Install::find()?.program(program)?);
    command.args(words).args(["--remote", &remote(layout, cluster)]).stdin(Stdio::null());
    ogel_process::node::give(&mut command, &node_variables(layout, cluster));
    Ok(command)
}

/// A tool of the pageserver that also uses the backup repository, with the shell's credentials for it.
pub fn tool_with_repository(layout: &Layout, cluster: &Cluster, words: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(Install::find()?.program("pageserver")?);
    command.args(words).args(["--remote", &remote(layout, cluster)]).stdin(Stdio::null());
    let mut variables = node_variables(layout, cluster);
    variables.retain(|(name, _)| !name.starts_with("OGEL_SECOND_"));
    variables.extend(cluster.environment().with_second_store_of(&Environment::of_this_process()?).for_copier());
    ogel_process::node::give(&mut command, &variables);
    Ok(command)
}
