//! `ogel import`. The cluster does the work; this command uploads the file and follows the progress.

pub(super) mod follow;
pub(super) mod report;
mod roles;
mod upload;

use std::{path::Path, process::ExitCode};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use ogel_api::branches::Reached;
use ogel_import_api::{Import, ImportAbort, ImportCutover, ImportOptions, ImportState, NewImport, source_url::is_url};
use reqwest::{Method, StatusCode, Url};
use serde::Serialize;
use serde_json::json;

use super::{confirm, import_csv, print, say};
use crate::{
    errors::Code,
    layout::Layout,
    platform::{Api, Refused, Unknown, responses::ImportList},
    received::{Received, parse},
    target::{self, Named},
};
use follow::Follower;

const PATH: &str = "/ogel/v1/imports";
const AFTER_HELP: &str = "\
A dump or a server is imported into a new project, or into a new branch if the project exists. \
A failed import deletes what it created. The exit status is 3 if some objects were left out.

  ogel import shop.dump -p shop                      import any output of pg_dump or pg_dumpall
  ogel import postgres://me@db.example/shop -p shop  copy and replicate a server; reads PGPASSWORD
  ogel import cutover -p shop                        verify the copy, and switch to it
  ogel import people.csv --table people              add the rows of a CSV file to a table";

/// Options of `ogel import`.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    named: Named,
    /// File, dump directory or postgres:// URL; - reads standard input
    #[arg(required = true)]
    source: Option<String>,
    /// Name of the new branch [default: import-N]; for CSV, an existing branch [default: the project's default branch]
    #[arg(long, short)]
    branch: Option<String>,
    /// Database to import into [default: the first database of the branch]
    #[arg(long)]
    database: Option<String>,
    #[command(flatten)]
    dump: DumpArgs,
    #[command(flatten)]
    csv: import_csv::CsvArgs,
}

#[derive(clap::Args)]
#[group(conflicts_with = "table")]
struct DumpArgs {
    /// Parent of the new branch [default: the project's default branch]
    #[arg(long, value_name = "BRANCH")]
    from: Option<String>,
    /// PostgreSQL major version of a new project [default: the cluster's default version]
    #[arg(long, value_name = "MAJOR")]
    pg_version: Option<u32>,
    /// Number of tables or indexes to process concurrently [default: 4]
    #[arg(long, short, value_name = "N")]
    jobs: Option<u32>,
    /// Check the server and report what would be left out, without importing it
    #[arg(long)]
    check: bool,
    /// Do not import this schema; can be repeated
    #[arg(long, value_name = "SCHEMA")]
    exclude_schema: Vec<String>,
    /// Locale of the imported databases, such as en_US.UTF-8 or sv-SE [default: the source's, if the dump names it]
    #[arg(long, value_name = "NAME")]
    locale: Option<String>,
    /// Fail, and drop the replication slot, if it retains more WAL than this on the server [default: 10240]
    #[arg(long, value_name = "MB")]
    max_retained_wal: Option<u64>,
}

#[derive(clap::Args)]
struct Chosen {
    /// ID of the import [default: the only open import, or else the most recent one]
    id: Option<String>,
}

#[derive(Subcommand)]
enum Verb {
    /// Show the progress or the result of an import
    Status(Chosen),
    /// Verify the copy, stop writes on the source server, transfer its last changes, and finish the import
    Cutover {
        #[command(flatten)]
        chosen: Chosen,
        /// Do not make the source read-only, because you have stopped everything that writes to it
        #[arg(long)]
        source_stopped: bool,
        /// Replicate later changes back to the source; enables logical replication for the project
        #[arg(long)]
        way_back: bool,
        /// Address at which the source reaches this cluster's proxy [default: the address in `ogel url`]
        #[arg(long, value_name = "HOST:PORT", requires = "way_back")]
        way_back_address: Option<String>,
        /// Do not compare the contents of the tables; the result lists them as not verified
        #[arg(long)]
        skip_checksums: bool,
        /// Maximum rate at which each server is read for the checksums, in MB per second [default: the source is read
        /// for half of the time]
        #[arg(long, value_name = "MB", conflicts_with = "skip_checksums")]
        checksum_rate: Option<u32>,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Retry an interrupted import now, and follow its progress
    Resume(Chosen),
    /// Cancel an import, delete its target, and remove its replication slot from the source
    Abort {
        #[command(flatten)]
        chosen: Chosen,
        /// End the import even if the source is unreachable
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let Some(verb) = &args.verb else { return start(layout, args, json).await };
    let api = Api::open(layout).await?;
    let (Verb::Status(chosen) | Verb::Resume(chosen) | Verb::Cutover { chosen, .. } | Verb::Abort { chosen, .. }) =
        verb;
    let import = find(&api, chosen.id.as_deref(), args.named.project.as_deref()).await?;
    let import = match verb {
        Verb::Status(_) => {
            print(json, &json!(import), |_| report::text(&import));
            return Ok(ExitCode::SUCCESS);
        }
        Verb::Resume(_) => post(&api, &import, "resume", &json!({})).await?,
        Verb::Abort { force, .. } => post(&api, &import, "abort", &ImportAbort { force: *force }).await?,
        Verb::Cutover { source_stopped, way_back, way_back_address, skip_checksums, checksum_rate, yes, .. } => {
            if !yes && !source_stopped {
                confirm_cutover(&import)?;
            }
            let way_back =
                if *way_back { Some(way_back_url(&api, &import, way_back_address.as_deref()).await?) } else { None };
            let wanted = ImportCutover {
                source_stopped: *source_stopped,
                way_back,
                skip_checksums: *skip_checksums,
                checksum_mb_per_s: *checksum_rate,
            };
            post(&api, &import, "cutover", &wanted).await?
        }
    };
    let mut follower = Follower::new(&api, json)?;
    (follower.wants_abort, follower.wants_cutover) =
        (matches!(verb, Verb::Abort { .. }), matches!(verb, Verb::Cutover { .. }));
    follower.follow(import).await
}

async fn start(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let source = args.source.as_deref().context("specify a file or a connection string")?;
    if args.csv.table.is_some() {
        ensure!(!is_url(source), "--table applies only to CSV files");
        let (project, branch) = (args.named.project.as_deref(), args.branch.as_deref());
        let into = import_csv::Destination { project, branch, database: args.database.as_deref() };
        return import_csv::run(layout, Path::new(source), into, &args.csv, json).await;
    }
    let name = source.to_lowercase();
    let is_csv = !is_url(source) && [".csv", ".tsv"].iter().any(|end| name.trim_end_matches(".gz").ends_with(end));
    ensure!(!is_csv, "a CSV file needs a target table; hint: specify --table");
    let (url, file) = match is_url(source) {
        true => (Some(with_password(source).await?), None),
        false => (None, Some(upload::Input::open(Path::new(source))?)),
    };
    let (api, project, new_project) = match target::project(layout, args.named.project.as_deref()).await {
        Ok(project) => (project.api, Some(project.id), None),
        Err(error) if error.is::<Unknown>() => {
            let name = args.named.project.clone().map_or_else(|| target::usual(layout).map(|usual| usual.0), Ok)?;
            (Api::open(layout).await?, None, Some(name))
        }
        Err(error) => return Err(error),
    };
    let (dump, defaults) = (&args.dump, ImportOptions::default());
    let options = ImportOptions {
        database: args.database.clone(),
        jobs: dump.jobs.unwrap_or(defaults.jobs),
        exclude_schemas: dump.exclude_schema.clone(),
        locale: dump.locale.clone(),
        max_retained_wal_mb: dump.max_retained_wal.unwrap_or(defaults.max_retained_wal_mb),
        check_only: dump.check,
    };
    let (parent, branch) = (dump.from.clone(), args.branch.clone());
    let wanted = NewImport { project, parent, new_project, pg_version: dump.pg_version, branch, source: url, options };
    // From here on, Ctrl-C waits until the import exists, so that it can be aborted.
    let mut follower = Follower::new(&api, json)?;
    let import: Received<Import> = parse(api.ask(Method::POST, PATH, Some(&json!(wanted))).await?)?;
    if !dump.check {
        say(&format!("import {}: importing into {}", import.id, report::target(&import)));
    }
    let import = match file {
        Some(file) => follower.upload(import, file).await?,
        None => import,
    };
    follower.follow(import).await
}

/// A password on the command line is visible to other users, so it can also come from the environment or a prompt.
async fn with_password(source: &str) -> anyhow::Result<String> {
    let Ok(mut url) = Url::parse(source) else { return Ok(source.to_owned()) };
    if url.password().is_some() || url.query_pairs().any(|(name, _)| name == "password") {
        return Ok(source.to_owned());
    }
    let password = match std::env::var("PGPASSWORD") {
        Ok(password) => password,
        Err(_) if confirm::can_ask() => {
            confirm::secret("Password of the source: ").await?.trim_end_matches('\n').into()
        }
        Err(_) => bail!("the connection string has no password; hint: set PGPASSWORD"),
    };
    let encoded = percent_encoding::utf8_percent_encode(&password, percent_encoding::NON_ALPHANUMERIC).to_string();
    url.set_password(Some(&encoded)).ok().context("the connection string has no host")?;
    Ok(url.into())
}

async fn find(api: &Api, id: Option<&str>, project: Option<&str>) -> anyhow::Result<Received<Import>> {
    let ImportList { mut imports } = match api.get(PATH).await {
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => bail!("the control plane is too old for imports"),
        answer => parse(answer?)?,
    };
    imports.retain(|import| {
        id.is_none_or(|id| import.id == id)
            && project.is_none_or(|name| import.project == name || import.project_name == name)
    });
    let open: Vec<_> = imports.iter().filter(|import| !import.progress.state.is_final()).collect();
    let listed: Vec<_> = open.iter().map(|import| format!("{} into {}", import.id, report::target(import))).collect();
    ensure!(open.len() <= 1, "several imports are open: {}; hint: specify the ID", listed.join(", "));
    open.first().copied().or(imports.first()).cloned().context(Code::NotFound.error("there is no such import"))
}

async fn post(api: &Api, import: &Import, action: &str, body: &impl Serialize) -> anyhow::Result<Received<Import>> {
    let path = format!("{PATH}/{}/{action}", import.id);
    parse(api.ask(Method::POST, &path, Some(&json!(body))).await?)
}

fn confirm_cutover(import: &Import) -> anyhow::Result<()> {
    let Some(source) = import.source.as_ref().filter(|_| import.progress.state == ImportState::Ready) else {
        let is_ready = import.progress.state.is_final() || import.source.is_none();
        ensure!(is_ready, "the import is not ready for the cutover; hint: see `ogel import status {}`", import.id);
        return Ok(());
    };
    let effect = format!("{source} read-only, terminates its sessions and refuses new ones");
    confirm::require_terminal(format!("the cutover makes {effect}; hint: confirm with --yes"))?;
    ensure!(confirm::is_agreed(&format!("The cutover makes {effect}. Continue?"))?, "nothing was changed");
    Ok(())
}

/// The connection string of the imported database.
async fn connection_string(api: &Api, import: &Import, pooled: bool) -> anyhow::Result<String> {
    let path = format!("/ogel/v1/projects/{}/branches/{}/reach", import.project, import.branch_id);
    let wanted = json!({ "database": import.progress.databases.first(), "pooled": pooled || api.sql.is_some() });
    Ok(parse::<Reached>(api.ask(Method::POST, &path, Some(&wanted)).await?)?.connection_string)
}

async fn way_back_url(api: &Api, import: &Import, address: Option<&str>) -> anyhow::Result<String> {
    let mut url = Url::parse(&connection_string(api, import, true).await?)?;
    if let Some(address) = address {
        let invalid = || format!("invalid address {address:?}; hint: use HOST:PORT");
        let (host, port) = address.rsplit_once(':').with_context(invalid)?;
        url.set_host(Some(host))
            .ok()
            .and(url.set_port(Some(port.parse().with_context(invalid)?)).ok())
            .with_context(invalid)?;
    }
    Ok(url.into())
}
