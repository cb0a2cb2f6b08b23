//! `ogel down`.

use std::process::ExitCode;

use serde_json::json;

use super::print;
use crate::{client::stop_daemon, cluster::Cluster, layout::Layout};

/// Options of `ogel down`.
#[derive(clap::Args)]
pub struct Args {
    /// Kill all processes immediately; the next start performs crash recovery
    #[arg(long)]
    immediate: bool,
}

/// Stops the cluster, if it runs.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    Cluster::load_existing(layout)?;
    let was_running = stop_daemon(layout, args.immediate).await?;
    print(json, &json!({ "was_running": was_running }), |_| {
        if was_running { "stopped the cluster; its data is kept".into() } else { "the cluster was not running".into() }
    });
    Ok(ExitCode::SUCCESS)
}
