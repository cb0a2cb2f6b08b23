//! `pageserver check`: its arguments, and its report in words.

use std::{
    io::{self, IsTerminal},
    path::Path,
    process::ExitCode,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, ensure};
use clap::Args;
use ogel_ids::TenantId;
use ogel_object_store::{ObjectStore, RemoteArgs, StoreMetrics};
use pageserver::remote::check::{Problem, Report, check};

use super::print_line;

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    #[command(flatten)]
    remote: RemoteArgs,
    /// Check only this tenant
    #[arg(long, value_name = "ID")]
    tenant: Option<TenantId>,
    /// Also read every layer file and check all its checksums
    #[arg(long)]
    deep: bool,
    /// Also check that the archived WAL continues from the end of each timeline's layers
    #[arg(long)]
    wal: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &CheckArgs) -> anyhow::Result<ExitCode> {
    let url = args.remote.remote.as_deref().context("no object store was specified: use --remote URL")?;
    if let Some(folder) = url.strip_prefix("file:") {
        let folder = folder.strip_prefix("//").unwrap_or(folder);
        ensure!(
            Path::new(folder).is_dir(),
            "directory {folder} does not exist: specify the directory that the pageserver writes to"
        );
    }
    let store = ObjectStore::open(&args.remote, Path::new("."), StoreMetrics::default())?;
    ogel_object_store::transfer::use_own_threads();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
    let progress = !args.json && io::stderr().is_terminal();
    let mut report = runtime.block_on(check(&store, args.tenant, args.deep, now_s, progress))?;
    if args.wal {
        runtime.block_on(report.check_wal(&store))?;
    }
    runtime.block_on(report.spare_fresh(&store));
    if args.json {
        print_line(serde_json::to_string_pretty(&report)?)?;
    } else {
        for Problem { object, kind, what, .. } in &report.problems {
            print_line(format!("{kind:<8} {object}: {what}"))?;
        }
        let Report { tenants, timelines, objects, bytes, layers_read, problems, .. } = &report;
        let problems = match problems.len() {
            0 => "no problems".to_owned(),
            count => format!("{count} problems"),
        };
        let how = match args.deep {
            true => format!("{layers_read} layers read in full"),
            false => "only layer sizes checked (--deep reads their contents)".to_owned(),
        };
        print_line(format!(
            "{problems}: {tenants} tenants, {timelines} timelines, {objects} objects, {bytes} bytes, {how}"
        ))?;
    }
    Ok(if report.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
