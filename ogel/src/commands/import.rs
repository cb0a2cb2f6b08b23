//! `ogel import`.

use std::{path::PathBuf, process::ExitCode};

use super::import_csv;
use crate::{layout::Layout, target::Named};

/// Options of `ogel import`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// File to import, optionally compressed with gzip; - reads standard input
    #[arg(requires = "table")]
    file: PathBuf,
    /// Branch to import into [default: the project's default branch]
    #[arg(long)]
    branch: Option<String>,
    /// Database to import into [default: the first database of the branch]
    #[arg(long)]
    database: Option<String>,
    #[command(flatten)]
    csv: import_csv::CsvArgs,
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let into = import_csv::Destination {
        project: args.named.project.as_deref(),
        branch: args.branch.as_deref(),
        database: args.database.as_deref(),
    };
    import_csv::run(layout, &args.file, into, &args.csv, json).await
}
