//! `pageserver store scrub`.

use std::{path::PathBuf, process::ExitCode};

use anyhow::ensure;
use clap::Args;
use ogel_object_store::{RemoteArgs, SecondArgs};
use ogel_util::size;

use super::{Outcome, Repair, Scrubber, Source, Sources};
use crate::{answer, open_configured, open_first};

#[derive(Debug, Args)]
pub struct ScrubArgs {
    #[command(flatten)]
    remote: RemoteArgs,
    #[command(flatten)]
    second: SecondArgs,
    /// Data directory of a pageserver, whose layer files can replace objects
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl ScrubArgs {
    pub async fn run(&self) -> anyhow::Result<ExitCode> {
        let store = open_first(&self.remote)?;
        ensure!(store.identity().await?.is_some(), "{} is not the object store of a cluster", store.url());
        if let Some(directory) = &self.data_dir {
            ensure!(directory.is_dir(), "{} is not a directory: check OGEL_DATA_DIR (--data-dir)", directory.display());
        }
        let repository = open_configured(&self.second);
        let unsearched = [
            self.data_dir.is_none().then_some("no pageserver's disk was searched for copies: set OGEL_DATA_DIR"),
            repository.is_none().then_some("no backup was searched for copies: set OGEL_SECOND_REMOTE"),
        ];
        let mut scrubber = Scrubber::new(&store, Sources::new(self.data_dir.clone(), repository)).await?;
        scrubber.scrub_all().await?;
        let outcome = scrubber.outcome;
        let is_good = outcome.damaged.is_empty() && outcome.failures.is_empty();
        let mut lines = describe(&outcome);
        lines.extend(unsearched.into_iter().flatten().filter(|_| !outcome.damaged.is_empty()).map(str::to_owned));
        let mut value = serde_json::to_value(&outcome)?;
        value["good"] = is_good.into();
        answer(self.json, &value, &lines.join("\n"))?;
        Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

fn describe(Outcome { verified, repaired, damaged, failures }: &Outcome) -> Vec<String> {
    let mut lines = vec![format!("verified {} objects, {}", verified.objects, size(verified.bytes))];
    lines.extend(repaired.iter().map(|Repair { object, source }| match source {
        Source::Disk => format!("replaced {object} from the pageserver's disk"),
        Source::Backup => format!("replaced {object} from the backup repository"),
    }));
    lines.extend(damaged.iter().map(|(object, defect)| format!("not repaired: {object} {defect}")));
    lines.extend(failures.iter().cloned());
    lines
}
