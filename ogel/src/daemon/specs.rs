//! The command line of each node.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use ogel_object_store::encryption::KeySettings;
use ogel_process::{node::Spec, ports::FreePorts};

use crate::{
    cluster::Cluster,
    install::Install,
    layout::{CONTROL_PLANE, COPIER, HOST, Layout, PROXY},
    service_settings::{behind, copier_settings, node_variables, remote, safekeepers, token_file, words},
};

/// How long the host may take: its computes stop first.
const HOST_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long other nodes may take to stop cleanly.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// A host is told by the daemon alone, whatever the shell has for another one.
const OF_OTHER_HOSTS: [&str; 3] = ["OGEL_CONTROL_PLANE", "OGEL_ADVERTISE", "OGEL_SQL_HOST"];

/// All nodes of the cluster.
pub fn all(layout: &Layout, cluster: &Cluster, install: &Install) -> anyhow::Result<Vec<Spec>> {
    let mut specs = Vec::new();
    let environment = cluster.environment();
    let mut add = |name: String, program: &str, http_port: u16, args: Vec<OsString>| -> anyhow::Result<()> {
        let (data, log) = (layout.data(&name), layout.log(&name));
        let args = [OsString::from("--data-dir"), data.clone().into()].into_iter().chain(args).collect();
        let program = install.program(program)?;
        let environment = node_variables(layout, cluster);
        specs.push(Spec { name, program, args, environment, data, log, stop_timeout: STOP_TIMEOUT, http_port });
        Ok(())
    };
    for node in &cluster.safekeepers {
        let peers: Vec<_> = cluster
            .safekeepers
            .iter()
            .filter(|peer| peer.id != node.id)
            .map(|peer| format!("{}=127.0.0.1:{}", peer.id, peer.pg_port))
            .collect();
        let mut args = words([
            ("--node-id", node.id.to_string()),
            ("--listen-pg", format!("127.0.0.1:{}", node.pg_port)),
            ("--listen-http", format!("127.0.0.1:{}", node.http_port)),
            ("--peers", peers.join(",")),
        ]);
        args.extend(remote(layout, &environment));
        args.extend(auth(layout, "safekeeper"));
        add(format!("safekeeper-{}", node.id), "safekeeper", node.http_port, args)?;
    }
    let safekeepers: Vec<_> = cluster.safekeepers.iter().map(|node| format!("127.0.0.1:{}", node.pg_port)).collect();
    let mut args = words([
        ("--node-id", cluster.pageserver.id.to_string()),
        ("--listen-pg", format!("127.0.0.1:{}", cluster.pageserver.pg_port)),
        ("--listen-http", format!("127.0.0.1:{}", cluster.pageserver.http_port)),
        ("--safekeepers", safekeepers.join(",")),
    ]);
    args.extend(install.all().flat_map(|postgres| ["--template".into(), postgres.template.clone().into()]));
    args.extend(remote(layout, &environment));
    args.extend(auth(layout, "pageserver"));
    add("pageserver".into(), "pageserver", cluster.pageserver.http_port, args)?;

    specs.push(host(layout, cluster, install, cluster.platform.host_port)?);
    let copier_port = environment.second_remote().map(|_| FreePorts::besides(cluster.ports()).take()).transpose()?;
    for spec in platform_nodes(layout, cluster, install, copier_port) {
        specs.push(spec?);
    }
    if let Some(port) = copier_port {
        specs.push(copier(layout, cluster, install, port)?);
    }
    Ok(specs)
}

/// Only the daemon asks it anything, so its port is another one each time.
fn copier(layout: &Layout, cluster: &Cluster, install: &Install, http_port: u16) -> anyhow::Result<Spec> {
    let mut args = vec!["store".into(), "copier".into(), format!("--listen-http=127.0.0.1:{http_port}").into()];
    args.extend(copier_settings(layout, cluster));
    Ok(Spec {
        name: COPIER.into(),
        program: install.program("pageserver")?,
        args,
        environment: [
            cluster.environment().for_copier(),
            vec![behind(layout)],
            KeySettings::default().variables().into(),
        ]
        .concat(),
        data: layout.data(COPIER),
        log: layout.log(COPIER),
        stop_timeout: STOP_TIMEOUT,
        http_port,
    })
}

/// What the proxy shows to the control plane, which has made it.
pub fn proxy_key(layout: &Layout) -> PathBuf {
    layout.data(CONTROL_PLANE).join("proxy.key")
}

fn platform_node(
    layout: &Layout,
    cluster: &Cluster,
    install: &Install,
    (name, program, verb): (&str, &str, Option<&str>),
    (http_port, stop_timeout): (u16, Duration),
    args: Vec<OsString>,
) -> anyhow::Result<Spec> {
    let (data, log) = (layout.data(name), layout.log(name));
    let verb = verb.map(OsString::from).into_iter();
    let args = verb.chain(["--data-dir".into(), data.clone().into()]).chain(args).collect();
    let program = install.program(program)?;
    let mut environment = node_variables(layout, cluster);
    if name != CONTROL_PLANE {
        environment.extend(KeySettings::default().variables());
    }
    Ok(Spec { name: name.into(), program, args, environment, data, log, stop_timeout, http_port })
}

/// What runs the computes, those of the cluster's own branches and of projects.
fn host(layout: &Layout, cluster: &Cluster, install: &Install, port: u16) -> anyhow::Result<Spec> {
    let mut args = words([
        ("--http-listen", format!("127.0.0.1:{port}")),
        ("--safekeepers", safekeepers(cluster, false)),
        ("--pageserver", format!("127.0.0.1:{}", cluster.pageserver.pg_port)),
        ("--own", cluster.tenant.to_string()),
    ]);
    for postgres in install.all() {
        args.extend(["--pg-prefix".into(), postgres.prefix.clone().into()]);
        args.extend(["--ext-dir".into(), postgres.ext_dir.clone().into()]);
    }
    if layout.auth().join("key.pub").exists() {
        args.extend(["--auth-keys".into(), layout.auth().join("key.pub").into()]);
    }
    let mut spec =
        platform_node(layout, cluster, install, (HOST, "compute", Some("host")), (port, HOST_STOP_TIMEOUT), args)?;
    spec.environment.extend(OF_OTHER_HOSTS.map(|name| (name, None)));
    // The computes of branches inherit it, and are replicas. Those of projects are made so by the control plane.
    spec.environment.push(("OGEL_FOLLOW", cluster.follows.as_ref().map(|_| "true".to_owned())));
    Ok(spec)
}

/// What serves projects beside the host: the control plane and the proxy.
fn platform_nodes(
    layout: &Layout,
    cluster: &Cluster,
    install: &Install,
    copier_port: Option<u16>,
) -> [anyhow::Result<Spec>; 2] {
    let platform = &cluster.platform;
    let mut control_plane = words([
        ("--http-listen", format!("127.0.0.1:{}", platform.control_plane_port)),
        ("--safekeepers", safekeepers(cluster, true)),
        ("--pageserver", format!("127.0.0.1:{}", cluster.pageserver.http_port)),
        ("--host", format!("127.0.0.1:{}", platform.host_port)),
        ("--pg-version", cluster.pg_version().to_string()),
        ("--proxy", cluster.proxy_public_address()),
        ("--proxy-http", format!("127.0.0.1:{}", platform.proxy_http_port)),
    ]);
    control_plane.extend(copier_port.map(|port| format!("--backup-http=127.0.0.1:{port}").into()));
    control_plane.extend(words([("--catalog", cluster.tenant.to_string())]));
    control_plane.extend(words([("--local-tenant", cluster.tenant.to_string())]));
    control_plane.extend(["--local-cluster".into(), layout.root().into()]);
    control_plane.extend(cluster.sleeps_after().map(|after| format!("--local-sleep-after={}", after.as_secs()).into()));
    let ports: Vec<_> = cluster.service_ports().iter().map(u16::to_string).collect();
    control_plane.extend(words([("--local-reserved-ports", ports.join(","))]));
    control_plane.extend(["--passwords-key".into(), layout.passwords_key().into()]);
    control_plane.extend(remote(layout, &cluster.environment()));
    control_plane.extend(token_file(layout.token("admin")));
    // Where processes of this machine are asked who they are, the console asks too.
    match layout.auth().join("key") {
        key if key.exists() => control_plane.extend(["--signing-key".into(), key.into()]),
        _ if cluster.environment().asks_for_passwords() || cluster.listen.is_set() => {}
        _ => control_plane.push("--console-open".into()),
    }
    let mut proxy = words([
        ("--sql-listen", cluster.proxy_listen_address()),
        ("--http-listen", format!("127.0.0.1:{}", platform.proxy_http_port)),
        ("--control-plane", format!("127.0.0.1:{}", platform.control_plane_port)),
    ]);
    proxy.extend(["--api-key-file".into(), proxy_key(layout).into()]);
    let spec = |name: &str, port, args| {
        platform_node(layout, cluster, install, (name, name, None), (port, STOP_TIMEOUT), args)
    };
    [spec(CONTROL_PLANE, platform.control_plane_port, control_plane), spec(PROXY, platform.proxy_http_port, proxy)]
}

/// Keys to check tokens with, and the token to show.
fn auth(layout: &Layout, whom: &str) -> Vec<OsString> {
    let mut args = token_file(layout.token(whom));
    if !args.is_empty() {
        args.extend(["--auth-keys".into(), layout.auth().join("key.pub").into()]);
    }
    args
}
