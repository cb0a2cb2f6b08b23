//! `ogel backup` and `ogel store allow-writes`.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
};

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use ogel_api::{
    client::http::Http,
    platform::Drill,
    storage::restore::{TAKEN_OVER, Writes},
};
use ogel_object_store::{BEHIND_VARIABLE, encryption::KeySettings};
use ogel_recovery::report::Report;
use ogel_service::auth::TokenSource;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::process::Command;

use super::{
    confirm, print, say,
    text::{ago, size},
};
use crate::{
    client::{Client, stop_daemon},
    cluster::{Cluster, environment::Environment},
    install::Install,
    last_drill::LastDrill,
    layout::Layout,
    platform::Api,
    protocol::{Request, answers::Status},
    restore_test::{RestoreTest, TestedProject},
    service_settings::copier_settings,
};

/// What a drill's cluster sees of the shell's `OGEL_…`: how to read the second store, and where the programs are. All
/// else could lead it to the cluster that is in use.
const OF_A_DRILL: [&str; 7] = [
    "OGEL_SECOND_S3_",
    "OGEL_SECOND_GCS_",
    "OGEL_SECOND_AZURE_",
    "OGEL_PORT_RANGE",
    "OGEL_PG_MANIFEST",
    "OGEL_EXT_DIR",
    "OGEL_CACHE_DIR",
];

/// Options of `ogel backup`.
#[derive(clap::Args)]
#[command(after_help = "To enable scheduled backups, set OGEL_SECOND_REMOTE to the backup repository, and run `ogel \
         restart`. `ogel logs copier` shows the log of the backup service. `ogel restore` restores a backup.")]
pub struct Args {
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Take a backup now
    Create(CreateArgs),
    /// List the backups in the backup repository, and warn if the latest one is incomplete
    #[command(visible_alias = "ls")]
    List,
    /// Delete old backups; the credentials in OGEL_SECOND_… must allow deleting objects
    Prune(PruneArgs),
    /// Run a restore test: restore all projects from the backup repository to a temporary cluster, and read all their
    /// data
    Test(TestArgs),
}

#[derive(Clone, Copy, clap::Args)]
pub struct CreateArgs {
    /// Read all objects of the newest backup again, and replace those that are corrupt
    #[arg(long)]
    verify: bool,
}

#[derive(Clone, Copy, clap::Args)]
pub struct PruneArgs {
    /// Keep all backups from this many days [default: OGEL_SECOND_KEEP_DAYS, or 35]
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<u32>,
    /// Report what would be deleted without deleting it
    #[arg(long)]
    dry_run: bool,
    /// Judge the age of backups by the system clock alone, even if no later backups confirm the time
    #[arg(long)]
    trust_clock: bool,
}

#[derive(Clone, clap::Args)]
pub struct TestArgs {
    /// Directory with enough free space for the restored data [default: the system's temporary directory]
    #[arg(long = "in", value_name = "DIR")]
    within: Option<PathBuf>,
}

/// Only a copy needs a cluster in the folder; without one the shell says where the second store is.
pub async fn run(layout: &Layout, verb: &Verb, json: bool) -> anyhow::Result<ExitCode> {
    let cluster =
        if matches!(verb, Verb::Create(_)) { Some(Cluster::load_existing(layout)?) } else { Cluster::load(layout)? };
    let kept = cluster.as_ref().map(Cluster::environment).unwrap_or_default();
    let environment = kept.with_second_store_of(&Environment::of_this_process()?);
    let Some(url) = environment.second_remote() else {
        bail!("no backup repository is configured; hint: set OGEL_SECOND_REMOTE and run `ogel restart`")
    };
    let mut command = Command::new(Install::find()?.program("pageserver")?);
    ogel_process::node::give(&mut command, &environment.for_copier());
    ogel_process::node::give(&mut command, &KeySettings::default().variables());
    command.env(BEHIND_VARIABLE, layout.behind());
    match verb {
        Verb::Test(TestArgs { within }) => {
            let outcome =
                drill(layout, (url, &environment), within.as_deref()).await.transpose().context("interrupted")?;
            if kept.second_remote() == Some(url) {
                LastDrill::record(layout, url, &outcome);
            }
            let report = outcome?;
            print(json, &json!(report), |_| told(&report));
            return Ok(if report.good { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Verb::Create(CreateArgs { verify }) => command
            .args(["store", "copy"])
            .args(verify.then_some("--verify"))
            .args(cluster.iter().flat_map(|cluster| copier_settings(layout, cluster))),
        Verb::List => command.args(["store", "copies"]),
        Verb::Prune(PruneArgs { keep_days, dry_run, trust_clock }) => command
            .args(["store", "prune"])
            .args(keep_days.map(|days| format!("--keep-days={days}")))
            .args(trust_clock.then_some("--trust-clock"))
            .args(dry_run.then_some("--dry-run")),
    };
    command.args(json.then_some("--json")).stdin(Stdio::null());
    super::check::exit_code_of(command).await
}

/// Ends the stop on all safekeepers. The copier would put it back while it finds the marker.
pub async fn allow_writes(layout: &Layout, yes: bool, json: bool) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::load_existing(layout)?;
    ensure!(
        cluster.follows.is_none(),
        "cannot allow writes on a follower cluster; hint: promote it with `ogel takeover`"
    );
    let status: Option<Status> = Client::ask_if_running(layout, &Request::Status, say).await?;
    let status = status.context(
        "the safekeepers are not running; hint: run `ogel up`, which starts them even though it then reports that \
         the cluster is fenced",
    )?;
    ensure!(
        status.backups().taken_over.is_none(),
        "the failover marker is still in the backup repository, and would fence this cluster again; hint: delete \
         {TAKEN_OVER} there or run `ogel restart` with another OGEL_SECOND_REMOTE, then repeat the command"
    );
    if !yes && status.writes_stopped.is_some() {
        let risk = "If the cluster that took over is still running, both clusters will accept writes and their data \
             will diverge.";
        confirm::require_terminal(format!("{risk} Confirm with --yes"))?;
        ensure!(confirm::is_agreed(&format!("{risk} Continue?"))?, "nothing was changed");
    }
    let http = Http::new(&layout.token("admin").map_or(TokenSource::None, TokenSource::File))?;
    for node in &cluster.safekeepers {
        let allowed = http.delete::<Writes>(&format!("127.0.0.1:{}", node.http_port), "/v1/writes").await;
        allowed.with_context(|| {
            format!("could not allow writes on safekeeper-{}; hint: start it, and repeat the command", node.id)
        })?;
    }
    print(json, &json!({ "writes_allowed": true }), |_| {
        "the safekeepers accept writes again; now run `ogel restart`".into()
    });
    Ok(ExitCode::SUCCESS)
}

/// A cluster that is thrown away.
struct Trial<'a> {
    layout: Layout,
    environment: &'a Environment,
    /// Only the current operator key, so that the test proves that a rotation is complete.
    key: Option<String>,
}

impl Trial<'_> {
    /// Runs `ogel --json` there. Returns its answer, also the one that comes with exit code 1.
    async fn ogel<T: DeserializeOwned>(&self, words: &[&std::ffi::OsStr]) -> anyhow::Result<T> {
        let mut command = Command::new(std::env::current_exe()?);
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        for name in
            names.filter(|name| name.starts_with("OGEL_") && !OF_A_DRILL.iter().any(|kept| name.starts_with(kept)))
        {
            command.env_remove(name);
        }
        let second = self
            .environment
            .for_copier()
            .into_iter()
            .filter(|(name, _)| ogel_object_store::Provider::of_second_variable(name).is_some());
        ogel_process::node::give(&mut command, &second.collect::<Vec<_>>());
        command.envs(self.key.iter().map(|key| ("OGEL_KEY", key)));
        command.arg("--dir").arg(self.layout.root()).arg("--json").args(words);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let output = crate::errors::run_child(&mut command).await?;
        serde_json::from_slice(&output.stdout)
            .and_then(serde_json::from_value)
            .ok()
            .context("the command failed; see its output above")
    }

    /// No compute that takes writes is started: jobs and subscriptions of the original do not run here.
    async fn hold(&self, url: &str, extensions: &Path) -> anyhow::Result<RestoreTest> {
        let mut words = ["restore", url, "--port=0", "--no-compute", "--auth"].map(AsRef::as_ref).to_vec();
        words.extend(["--extensions".as_ref(), extensions.as_os_str()].into_iter().filter(|_| extensions.is_dir()));
        let restored: Report = self.ogel(&words).await.context("could not restore from the backup repository")?;
        let mut projects = Vec::new();
        for project in Api::of_folder(&self.layout, &Request::ControlPlane).await?.projects().await? {
            let mut words = ["project", "test-restore", &project.id].map(AsRef::as_ref).to_vec();
            // One without a commit has no moment that a time could name, and is read as it is.
            let is_unwritten =
                restored.projects.iter().any(|one| one.name == project.name && one.last_commit.is_none());
            words.extend((!is_unwritten).then_some(std::ffi::OsStr::new("--at=now")));
            let (dumped_bytes, problem) = match self.ogel::<Drill>(&words).await {
                Ok(drill) => (Some(drill.dumped_bytes), drill.problem),
                Err(error) => (None, Some(format!("{error:#}"))),
            };
            projects.push(TestedProject { name: project.typed.name, dumped_bytes, problem });
        }
        let Report { copied_at, problems, .. } = restored;
        let good = problems.is_empty() && projects.iter().all(|project| project.problem.is_none());
        Ok(RestoreTest { store: url.to_owned(), copied_at, projects, problems, good })
    }
}

/// Returns the report, or `None` after an interruption.
async fn drill(
    layout: &Layout,
    (url, environment): (&str, &Environment),
    within: Option<&Path>,
) -> anyhow::Result<Option<RestoreTest>> {
    let within = within.map_or_else(std::env::temp_dir, Path::to_owned);
    ensure!(within.is_dir(), "directory {} does not exist; hint: check --in", within.display());
    let key = crate::encryption::of_shell(layout)?.key;
    let folder = within.join(format!("ogel-drill-{}", Timestamp::now().as_microsecond()));
    fs::create_dir(&folder).with_context(|| format!("could not create {}", folder.display()))?;
    // PostgreSQL's own user has to pass.
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o711))?;
    let trial = Trial { layout: Layout::beside(&folder)?, environment, key };
    let extensions = layout.extensions();
    let held = tokio::select! {
        held = trial.hold(url, &extensions) => held.map(Some),
        _ = tokio::signal::ctrl_c() => Ok(None),
    };
    say(&format!("deleting the temporary cluster in {}", folder.display()));
    stop_daemon(&trial.layout, true).await?;
    fs::remove_dir_all(&folder).with_context(|| format!("could not delete {}", folder.display()))?;
    held
}

fn told(test: &RestoreTest) -> String {
    let copied_at = test.copied_at.as_ref().and_then(|at| at.parse::<Timestamp>().ok());
    let copy = copied_at.map_or(String::new(), |at| {
        format!(", backup taken at {at:.0}, {}", ago(Timestamp::now().duration_since(at).as_secs()))
    });
    let mut lines = vec![format!("from {}{copy}:", test.store)];
    lines.extend(test.projects.iter().map(|TestedProject { name, dumped_bytes, problem }| match problem {
        Some(problem) => format!("restore test of {name} failed: {problem}"),
        None => format!("restore test of {name} passed: dumped {} of SQL", size(dumped_bytes.unwrap_or_default())),
    }));
    lines.extend(test.problems.iter().map(|problem| format!("incomplete: {problem}")));
    lines.join("\n")
}
