//! The variables and options that the local cluster's services have in common with the tools that commands run.

use std::{ffi::OsString, path::PathBuf};

use ogel_object_store::{BEHIND_VARIABLE, CREDENTIALS};

use crate::{
    cluster::{
        Cluster, StorageNode,
        environment::{AUTH, Environment, SCRAM},
    },
    encryption,
    layout::Layout,
    restore::follow::FOLLOWS_COPIES,
};

/// What the services, and their tools, see of the variables: each with its value, or none to hide the shell's.
pub fn node_variables(layout: &Layout, cluster: &Cluster) -> Vec<(&'static str, Option<String>)> {
    let mut all = cluster.environment().for_nodes();
    all.extend([behind(layout), (FOLLOWS_COPIES, cluster.follows.as_ref().map(|_| "true".to_owned()))]);
    all.extend(encryption::of_services(layout).variables());
    // Its store is a folder, beside which they would be refused.
    all.extend(CREDENTIALS.map(|name| (name, None)).into_iter().filter(|_| cluster.follows.is_some()));
    if cluster.listen.is_set() {
        // A loopback address in OGEL_PUBLISHED_ON would make the proxy accept remote clients without TLS.
        all.extend([(AUTH, Some(SCRAM.to_owned())), ("OGEL_PUBLISHED_ON", None)]);
    }
    all
}

pub fn behind(layout: &Layout) -> (&'static str, Option<String>) {
    (BEHIND_VARIABLE, Some(layout.behind()).filter(|file| file.exists()).map(|file| file.display().to_string()))
}

/// Where whoever copies finds the cluster's store and safekeepers. The pageserver's token lets nothing be changed.
pub fn copier_settings(layout: &Layout, cluster: &Cluster) -> Vec<OsString> {
    let safekeepers = words([("--safekeepers-http", safekeepers(cluster, true))]);
    [safekeepers, remote(layout, &cluster.environment()), token_file(layout.token("pageserver"))].concat()
}

/// Addresses of the safekeepers, for those who speak HTTP with them or the wire protocol.
pub fn safekeepers(cluster: &Cluster, http: bool) -> String {
    let port = |node: &StorageNode| if http { node.http_port } else { node.pg_port };
    let number = |node: &StorageNode| if http { String::new() } else { format!("{}=", node.id) };
    let all = cluster.safekeepers.iter().map(|node| format!("{}127.0.0.1:{}", number(node), port(node)));
    all.collect::<Vec<_>>().join(",")
}

/// The object store in the cluster's folder; another one is named in the nodes' environment.
pub fn remote(layout: &Layout, environment: &Environment) -> Vec<OsString> {
    match environment.remote() {
        Some(_) => Vec::new(),
        None => words([("--remote", layout.remote_url())]),
    }
}

pub fn token_file(file: Option<PathBuf>) -> Vec<OsString> {
    file.map_or(Vec::new(), |file| vec!["--auth-token-file".into(), file.into()])
}

pub fn words<const N: usize>(pairs: [(&str, String); N]) -> Vec<OsString> {
    pairs.into_iter().flat_map(|(flag, value)| [OsString::from(flag), OsString::from(value)]).collect()
}
