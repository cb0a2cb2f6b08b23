//! `ogel mask`. The cluster does the work; this command sends the rules and follows the progress.

mod follow;
mod report;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, ensure};
use clap::Subcommand;
use jiff::{Span, SpanRelativeTo};
use ogel_import_api::masking::{CheckMasking, MaskingCheck, MaskingSchedule, NewMasking, RefreshMasking, RefreshState};
use reqwest::Method;
use serde_json::json;

use super::{line, print, say};
use crate::{
    layout::Layout,
    platform::Api,
    received::{Received, parse},
    target::{self, Named},
};
use follow::{Masked, NEEDS_ATTENTION, path};

const AFTER_HELP: &str = r#"Rules for a column:
  "keep", "null", { constant = VALUE }
  "email", "uuid"         a generated value; unique values stay unique
  "name", "first_name", "last_name", "address"
  "text"                  words of about the same total length
  "scramble"              keeps length and character classes; unique values stay unique; also numbers and inet
  "shift", { shift = N }  moves the dates of a row together, by up to 30 or N days
  "shift_alone", { shift_alone = N }  the same, independently of the row's other dates
  { password = TEXT }     a hash of this test password, in the application's format
  { round = STEP }
  "json", { json = { "address.city" = "keep", "contacts.*" = "email" } }
                          keys and values without a rule are scrambled; keys at and below a path with a rule
                          are NOT masked; * matches all other keys
  { sql = "left(zip, 2)" }  an immutable expression over the original row

Further entries of a table:
  rows = "none"                        copies no rows
  omit_where = "CONDITION"             omits these rows, and the rows that reference them
  keep_where = "CONDITION"             copies these rows without masking
  references.COLUMN = "SCHEMA.TABLE.COLUMN"  a reference that has no foreign key
  domain.COLUMN = "NAME"               equal values stay equal in the columns of one domain"#;

#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Args)]
struct Source {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    #[arg(long, short)]
    branch: Option<String>,
}

#[derive(clap::Args)]
struct Target {
    /// Name or ID of the masked project
    project: Option<String>,
}

#[derive(clap::Args)]
struct Approvals {
    /// Approve the exposure of an object that a check or a refresh has named; can be repeated
    #[arg(long, value_name = "NAME")]
    approve: Vec<String>,
}

#[derive(clap::Args)]
struct Create {
    /// Name of the new project
    name: String,
    /// Source project
    #[arg(long, value_name = "PROJECT")]
    from: String,
    /// Source branch [default: the source's default branch]
    #[arg(long, short)]
    branch: Option<String>,
    /// Rules file; - reads standard input
    #[arg(long, value_name = "FILE", required_unless_present = "schema_only")]
    rules: Option<PathBuf>,
    /// Copy no rows
    #[arg(long, conflicts_with = "rules")]
    schema_only: bool,
    /// Interval of scheduled refreshes, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = interval)]
    every: Option<u32>,
    #[command(flatten)]
    approvals: Approvals,
}

#[derive(Subcommand)]
enum Verb {
    /// Print a rules file with a proposed rule for every column
    Init(Source),
    /// Check a rules file; exits with status 3 if a column has no rule, a rule cannot work, or an approval is missing
    Check {
        /// Rules file; - reads standard input
        file: PathBuf,
        #[command(flatten)]
        source: Source,
        /// Masked project that the rules are for [default: the masked projects of the branch]
        #[arg(long = "for", value_name = "PROJECT")]
        masked: Option<String>,
        /// The rules are for a masked project that does not exist yet
        #[arg(long, conflicts_with = "masked")]
        new: bool,
        #[command(flatten)]
        approvals: Approvals,
    },
    /// Create a project with masked data of another project
    Create(Create),
    /// Replace the default branch of a masked project with the source's current data
    Refresh {
        #[command(flatten)]
        target: Target,
        /// Replace the rules
        #[arg(long, value_name = "FILE")]
        rules: Option<PathBuf>,
        /// Copy everything, and not only the changes
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        approvals: Approvals,
    },
    /// Show the age of the data and the last refresh; exits with status 3 if that failed
    Status(Target),
    /// Set the interval of scheduled refreshes
    Schedule {
        #[command(flatten)]
        target: Target,
        /// A duration such as 1h, or never
        #[arg(long, value_name = "DURATION", value_parser = interval)]
        every: u32,
    },
    /// Cancel the running refresh; the project keeps its data
    Cancel(Target),
}

/// In seconds; 0 for `never`.
fn interval(text: &str) -> Result<u32, &'static str> {
    let duration = text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    let seconds =
        duration.ok().and_then(|duration| u32::try_from(duration.as_secs()).ok()).filter(|seconds| *seconds > 0);
    seconds.or((text == "never").then_some(0)).ok_or("use a duration such as 30m, 1h or 7d, or never")
}

/// Accepts a byte order mark, and the UTF-16 that a redirection in PowerShell writes.
fn read_rules(file: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(if file == Path::new("-") { Path::new("/dev/stdin") } else { file });
    let bytes = bytes.with_context(|| format!("could not read {}", file.display()))?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    ensure!(!is_malformed, "{} is not valid UTF-8", file.display());
    Ok(text.into_owned())
}

async fn check(api: &Api, project: &str, wanted: CheckMasking) -> anyhow::Result<Received<MaskingCheck>> {
    Ok(api.stream(&path(project, "/check"), &json!(wanted)).await?.json().await?)
}

/// Prints the problems of rules that are about to be used, and returns whether there are any.
fn is_refused(check: &Received<MaskingCheck>, json: bool) -> bool {
    if !check.problems.is_empty() {
        print(json, &json!(check), |_| report::check(check) + " Nothing was changed.");
    }
    !check.problems.is_empty()
}

async fn open(layout: &Layout, target: &Target) -> anyhow::Result<Masked> {
    let project = target::project(layout, target.project.as_deref()).await?;
    Ok(Masked { api: project.api, id: project.id, name: project.name })
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let needs_attention = match &args.verb {
        Verb::Init(source) => {
            let project = target::project(layout, source.named.project.as_deref()).await?;
            let wanted = CheckMasking { branch: source.branch.clone(), ..CheckMasking::default() };
            let found = check(&project.api, &project.id, wanted).await?;
            line(&if json {
                format!("{:#}", json!(found))
            } else {
                found.rules.as_deref().unwrap_or_default().trim_end().into()
            });
            if !found.problems.is_empty() {
                say(&format!("the proposed rules need your changes\n{}", report::check(&found)));
            }
            false
        }
        Verb::Check { file, source, masked, new, approvals } => {
            let (rules, project) = (read_rules(file)?, target::project(layout, source.named.project.as_deref()).await?);
            let masked_project = match masked {
                Some(name) => Some(target::project(layout, Some(name)).await?.id),
                None => None,
            };
            let (branch, approve) = (source.branch.clone(), approvals.approve.clone());
            let wanted = CheckMasking { branch, rules: Some(rules), masked_project, is_new: *new, approve };
            let found = check(&project.api, &project.id, wanted).await?;
            print(json, &json!(found), |_| report::check(&found));
            !found.problems.is_empty()
        }
        Verb::Create(wanted) => return create(layout, wanted, json).await,
        Verb::Refresh { target, rules, full, approvals } => {
            let rules = rules.as_deref().map(read_rules).transpose()?;
            let wanted = RefreshMasking { rules, full: *full, approve: approvals.approve.clone() };
            return refresh(open(layout, target).await?, wanted, json).await;
        }
        Verb::Status(target) => {
            let masking = open(layout, target).await?.status().await?;
            print(json, &json!(masking), |_| report::status(&masking));
            masking.refresh.state == RefreshState::Failed
        }
        Verb::Schedule { target, every } => {
            let wanted = json!(MaskingSchedule { every_s: *every });
            let masking = open(layout, target).await?.send(Method::PUT, "/schedule", &wanted).await?;
            print(json, &json!(masking), |_| report::schedule(&masking));
            false
        }
        Verb::Cancel(target) => {
            let masked = open(layout, target).await?;
            let masking = masked.wait(masked.send(Method::POST, "/cancel", &json!({})).await?).await?;
            ensure!(
                masking.refresh.state == RefreshState::Failed,
                "the refresh completed before it could be cancelled"
            );
            print(json, &json!(masking), |_| format!("cancelled the refresh of {}", masked.name));
            false
        }
    };
    Ok(if needs_attention { NEEDS_ATTENTION.into() } else { ExitCode::SUCCESS })
}

async fn refresh(masked: Masked, wanted: RefreshMasking, json: bool) -> anyhow::Result<ExitCode> {
    if let Some(source) = masked.status().await?.typed.source.filter(|_| wanted.rules.is_some()) {
        let (rules, approve, masked_project) = (wanted.rules.clone(), wanted.approve.clone(), Some(masked.id.clone()));
        let trial = CheckMasking { branch: source.branch, rules, masked_project, is_new: false, approve };
        if is_refused(&check(&masked.api, &source.project, trial).await?, json) {
            return Ok(NEEDS_ATTENTION.into());
        }
    }
    masked.follow(masked.start(&wanted).await?, json).await
}

async fn create(layout: &Layout, args: &Create, json: bool) -> anyhow::Result<ExitCode> {
    let (rules, branch) = (args.rules.as_deref().map(read_rules).transpose()?, args.branch.clone());
    let source = target::project(layout, Some(&args.from)).await?;
    let approve = args.approvals.approve.clone();
    let trial = CheckMasking {
        branch: branch.clone(),
        rules: rules.clone(),
        masked_project: None,
        is_new: true,
        approve: approve.clone(),
    };
    if rules.is_some() && is_refused(&check(&source.api, &source.id, trial).await?, json) {
        return Ok(NEEDS_ATTENTION.into());
    }
    let wanted = NewMasking {
        name: args.name.clone(),
        branch,
        rules,
        schema_only: args.schema_only,
        every_s: args.every,
        approve,
    };
    say(&format!("creating {}; the copy continues if you interrupt this command", args.name));
    let created = source.api.ask(Method::POST, &path(&source.id, "/copies"), Some(&json!(wanted))).await?;
    let created: Received<ogel_import_api::masking::Masking> = parse(created)?;
    let masked = Masked { api: source.api, id: created.project.clone(), name: created.project_name.clone() };
    masked.follow(created, json).await
}
