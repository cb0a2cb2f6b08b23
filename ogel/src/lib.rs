//! `ogel`: the command line of OgelBase. It drives a cluster on this machine: three safekeepers, a pageserver, and a compute for each branch.
//!
//! `ogel up` starts a daemon (`ogel daemon`) that owns the processes; the other commands talk to it over a socket in the cluster's
//! folder. [`layout`] says what lies where in that folder.

// Used by `ogel up` and by restores, so it is not a part of `commands`.
#[path = "commands/claim.rs"]
mod claim;
mod client;
mod cluster;
mod cluster_ca;
mod command_line;
mod commands;
mod daemon;
mod encryption;
mod errors;
mod extensions;
mod hints;
mod install;
mod last_drill;
mod layout;
mod moment;
mod names;
mod personal;
mod platform;
mod platform_keys;
mod progress;
mod protocol;
mod received;
mod restore;
mod restore_test;
mod service_settings;
mod target;
mod tokens;
mod tools;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::{FromArgMatches, Parser, Subcommand, parser::ValueSource};
use ogel_diagnostics::release::{self, Release};

/// For the names of a cluster elsewhere.
const LONGEST_COMPLETION: Duration = Duration::from_secs(2);

/// Run and manage OgelBase: PostgreSQL with branches, point-in-time recovery and scale to zero.
#[derive(Parser)]
#[command(version = Release::current().to_string(), arg_required_else_help = true, max_term_width = 110)]
#[command(
    after_help = "Select a project with --project (-p), OGEL_PROJECT or `ogel use`, and a branch with --branch.\n\
    Run `ogel COMMAND --help` for the options of a command."
)]
struct Cli {
    /// Cluster directory, which contains data, logs and configuration
    #[arg(long, global = true, env = "OGEL_DIR", default_value = ".ogel", value_name = "DIR")]
    dir: PathBuf,
    /// Print JSON for scripts; an error is one line of JSON on standard error
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start the cluster, creating it if necessary, and print its connection string
    #[command(alias = "start")]
    Up(commands::up::Args),
    /// Stop the cluster and start it again
    Restart(commands::up::Args),
    /// Stop the cluster without deleting its data
    #[command(alias = "stop")]
    Down(commands::down::Args),
    /// Show the health of the cluster and its branches
    Status(commands::status::Args),
    /// Check the object store, backups, clocks, latencies and versions; exits with status 3 if a check fails
    Doctor,
    /// Open psql on a branch; arguments after -- are passed to psql
    #[command(alias = "connect")]
    Psql(commands::psql::Args),
    /// Run pg_dump, pgbench or another program on a branch
    Exec(commands::exec::Args),
    /// Import a dump, a running PostgreSQL server or a CSV file
    Import(Box<commands::import::Args>),
    /// Export a branch as a data directory or a standby for stock PostgreSQL
    Export(commands::export::Args),
    /// Open the web console in a browser, or print its URL
    Console(commands::console::Args),
    /// Print the connection string of a branch
    Url(commands::psql::UrlArgs),
    /// Create, list, reset, merge, rename and delete branches
    Branch(commands::branch::Args),
    /// The same as `ogel branch list`
    #[command(hide = true)]
    Ls(target::Named),
    /// The same as `ogel branch delete`
    #[command(hide = true)]
    Rm {
        /// Name of the branch
        name: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        named: target::Named,
    },
    /// List the transactions of a branch with the rows that each changed, or show one transaction
    History(commands::history::list::Args),
    /// Compare the rows and the schema of two branches or points in time
    Diff(commands::history::diff::Args),
    /// Reverse one committed transaction, and keep all later changes
    Undo(commands::history::apply::UndoArgs),
    /// Keep a copy of a project without its personal data, for developers and agents
    Mask(commands::mask::Args),
    /// Create, list, restore and delete named snapshots of branches
    Snapshot(commands::snapshot::Args),
    /// Create, list and delete read replicas
    Replica(commands::replica::Args),
    /// Upgrade a branch to a newer PostgreSQL major version; --try runs a trial upgrade on a copy
    Upgrade(commands::upgrade::Args),
    /// Show the logs of the OgelBase services
    Logs(commands::logs::Args),
    /// Show PostgreSQL's log for a branch, with errors and slow statements
    ServerLog(commands::server_log::Args),
    /// Show what sessions waited for in a period, and the likely cause
    Diagnose(commands::diagnose::Args),
    /// Find problems of tables and indexes, and measure which indexes would help
    Advise(commands::advise::Args),
    /// Explain why the compute of a branch is running, suspended or stopped
    Why(commands::why::Args),
    /// Start, stop, move or kill the compute of a branch
    Compute(commands::compute::Args),
    /// Create, list and delete projects, each with its own branches, databases and roles
    Project(commands::project::Args),
    /// Set the default project for later commands (initially `main`)
    Use(commands::use_project::Args),
    /// Log in to a remote cluster, and use it for later commands
    Login(commands::login::Args),
    /// Log out of the remote cluster, and use the local cluster again
    Logout,
    /// Show the resource usage and cost of projects
    Usage(commands::usage::Args),
    /// Show, set and explain compute tiers, which determine cache size and automatic suspension
    Tier(commands::tier::Args),
    /// Create, list and delete roles of a project
    Role(commands::catalog::RoleArgs),
    /// Create, list and delete databases of a project
    Database(commands::catalog::DatabaseArgs),
    /// List and drop the replication slots of a project
    Slot(commands::slot::Args),
    /// List the sessions of a branch with their lock waits, and cancel or terminate them
    Session(commands::session::Args),
    /// Create, list and revoke API keys
    Key(commands::key::Args),
    /// Send the cluster's failures and warnings to a webhook, a chat or e-mail, and request a heartbeat URL
    Notify(commands::notify::Args),
    /// Show the audit log: changes, password reads and refused requests
    Audit(commands::audit::Args),
    /// Print environment variables that point Neon API clients to this cluster: eval "$(ogel env)"
    Env,
    /// Send a request to the control plane API, and print the response
    Api(commands::api::Args),
    /// The same as `ogel store check`
    #[command(hide = true)]
    Check(commands::check::Args),
    /// Show the object store's usage and cost by project, and check or repair its data
    Store(commands::store::Args),
    /// Create, list, test and prune backups
    Backup(commands::backup::Args),
    /// Enable encryption at rest, show what is not encrypted, and rotate or erase keys
    Encryption(commands::encryption::Args),
    /// Restore a lost cluster from a backup; for point-in-time recovery, use `ogel branch reset`
    Restore(restore::Args),
    /// Fail over to this cluster from the backups of another; reports the possible data loss first
    #[command(visible_alias = "failover")]
    Takeover(restore::takeover::Args),
    /// Continue the branches whose safekeepers were rolled back to a snapshot, or have lost two disks
    Recover(commands::recover::Args),
    /// Add pgvector, PostGIS or other extensions to PostgreSQL
    Extension(commands::extension::Args),
    /// List pageservers, move projects between them, or drain one for maintenance
    Pageserver(commands::pageserver::Args),
    /// Replace a safekeeper that lost its data
    Safekeeper(commands::safekeeper::Args),
    /// Inject faults for testing: kill, freeze or wipe a process
    #[command(hide = true)]
    Chaos(commands::node::ChaosArgs),
    /// Download PostgreSQL and the services for a standalone ogel binary
    Install(commands::install::Args),
    /// Manage a systemd service that starts the cluster at boot
    Service(commands::service::Args),
    /// Print a shell completion script: source <(ogel completion bash)
    Completion {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Print object names for shell completion
    #[command(hide = true)]
    Names {
        /// Kind of object to list
        what: commands::generate::Names,
        #[command(flatten)]
        named: target::Named,
    },
    /// Write the manual pages
    #[command(hide = true)]
    Manual {
        /// Output directory
        folder: PathBuf,
    },
    /// Stop the cluster and delete its directory
    Destroy(commands::destroy::Args),
    /// Create a timeline on separately managed storage nodes, such as containers; safe to repeat
    #[command(hide = true)]
    CreateTimeline(commands::create_timeline::Args),
    /// Create the keys that sign the services' tokens; for API keys, see `ogel key`
    Keys(commands::token::KeysArgs),
    /// Create or revoke a token for the storage nodes
    Token(commands::token::TokenArgs),
    /// Supervise the cluster's processes (started by `ogel up`)
    #[command(hide = true)]
    Daemon,
}

impl Command {
    /// Whether only a cluster in a folder can do it, wherever one is logged in.
    fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Up(_)
                | Self::Restart(_)
                | Self::Down(_)
                | Self::Check(_)
                | Self::Restore(_)
                | Self::Takeover(_)
                | Self::Store(_)
                | Self::Backup(_)
                | Self::Encryption(_)
                | Self::Safekeeper(_)
                | Self::Service(_)
                | Self::Chaos(_)
                | Self::Destroy(_)
        )
    }
}

impl Cli {
    /// What was typed, and whether it names the folder of a cluster.
    fn read() -> Result<(Self, bool), clap::Error> {
        let matches = command_line::parse(std::env::args_os())?;
        let names_folder = matches.value_source("dir").is_some_and(|source| source != ValueSource::DefaultValue);
        Ok((Self::from_arg_matches(&matches)?, names_folder))
    }
}

/// Runs the command line. `commit` and `repository` identify the source of this build.
pub fn main(commit: Option<&'static str>, repository: Option<&str>) -> ExitCode {
    release::set_commit(commit);
    let (cli, names_folder) = Cli::read().unwrap_or_else(|error| command_line::exit_with(error));
    errors::print_as_json(cli.json);
    if names_folder {
        platform::name_folder();
    }
    match run(cli, repository) {
        Ok(code) => code,
        Err(error) => {
            errors::print(&error);
            ExitCode::FAILURE
        }
    }
}

/// Finds the cluster directory, and tells a user who is logged in elsewhere that the command applies to it.
fn local_layout(cli: &Cli) -> anyhow::Result<layout::Layout> {
    let layout = layout::Layout::new(&cli.dir)?;
    if (cli.command.is_local() || matches!(&cli.command, Command::Extension(args) if args.is_local(&layout)))
        && let Ok(Some(login)) = platform::Login::current()
    {
        layout.name_in_advice();
        progress::say(&format!(
            "this command applies to the local cluster in {}, not to {}",
            layout.root().display(),
            login.address
        ));
    }
    if target::usual(&layout).is_ok_and(|(name, _)| name != target::MAIN) {
        layout::name_local_database();
    }
    Ok(layout)
}

/// The steps of a takeover run in other directories and processes, and need a follower's saved key.
fn export_operator_key(layout: &layout::Layout) -> anyhow::Result<()> {
    for (name, value) in encryption::of_shell(layout)?.variables() {
        // SAFETY: no other thread has been started yet.
        value.into_iter().for_each(|value| unsafe { std::env::set_var(name, value) });
    }
    Ok(())
}

fn run(mut cli: Cli, repository: Option<&str>) -> anyhow::Result<ExitCode> {
    let layout = local_layout(&cli)?;
    if matches!(cli.command, Command::Up(_) | Command::Restart(_)) {
        // SAFETY: no other thread has been started yet.
        unsafe { cluster::variables::load(&layout) }?;
        // Some options have variables too.
        cli = Cli::read().unwrap_or_else(|error| command_line::exit_with(error)).0;
    }
    if matches!(cli.command, Command::Takeover(_)) {
        export_operator_key(&layout)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(dispatch(cli.command, layout, repository, cli.json))
}

async fn dispatch(
    command: Command,
    layout: layout::Layout,
    repository: Option<&str>,
    json: bool,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::Up(args) => commands::up::run(&layout, &args, json).await,
        Command::Restart(args) => commands::up::restart(&layout, &args, json).await,
        Command::Down(args) => commands::down::run(&layout, &args, json).await,
        Command::Status(args) => commands::status::run(&layout, &args, json).await,
        Command::Doctor => commands::doctor::run(&layout, json).await,
        Command::Psql(args) => commands::psql::run(&layout, &args).await,
        Command::Branch(args) => commands::branch::run(&layout, &args, json).await,
        Command::Ls(named) => commands::branch::run(&layout, &commands::branch::Args::list(named), json).await,
        Command::Rm { name, yes, named } => {
            commands::branch::run(&layout, &commands::branch::Args::delete(named, name, yes), json).await
        }
        Command::History(args) => commands::history::list::run(&layout, &args, json).await,
        Command::Diff(args) => commands::history::diff::run(&layout, &args, json).await,
        Command::Undo(args) => commands::history::apply::undo(&layout, &args, json).await,
        Command::Console(args) => commands::console::run(&layout, &args, json).await,
        Command::Exec(args) => commands::exec::run(&layout, &args).await,
        Command::Snapshot(args) => commands::snapshot::run(&layout, &args, json).await,
        Command::Replica(args) => commands::replica::run(&layout, &args, json).await,
        Command::Upgrade(args) => commands::upgrade::run(&layout, &args, json).await,
        Command::Import(args) => commands::import::run(&layout, &args, json).await,
        Command::Mask(args) => commands::mask::run(&layout, &args, json).await,
        Command::Export(args) => commands::export::run(&layout, &args, json).await,
        Command::Project(args) => commands::project::run(&layout, &args, json).await,
        Command::Use(args) => commands::use_project::run(&layout, &args, json).await,
        Command::Login(args) => commands::login::login(&layout, &args, json).await,
        Command::Logout => commands::login::logout(&layout, json),
        Command::Usage(args) => commands::usage::run(&layout, &args, json).await,
        Command::Tier(args) => commands::tier::run(&layout, &args, json).await,
        Command::Role(args) => commands::catalog::role(&layout, &args, json).await,
        Command::Database(args) => commands::catalog::database(&layout, &args, json).await,
        Command::Pageserver(args) => commands::pageserver::run(&layout, &args, json).await,
        Command::Recover(args) => commands::recover::run(&layout, &args, json).await,
        Command::Slot(args) => commands::slot::run(&layout, &args, json).await,
        Command::Session(args) => commands::session::run(&layout, &args, json).await,
        Command::Key(args) => commands::key::run(&layout, &args, json).await,
        Command::Notify(args) => commands::notify::run(&layout, &args, json).await,
        Command::Audit(args) => commands::audit::run(&layout, &args, json).await,
        Command::Env => commands::api::env(&layout, json).await,
        Command::Api(args) => commands::api::run(&layout, &args).await,
        Command::Check(args) => commands::check::run(&layout, &args, json).await,
        Command::Store(args) => commands::store::run(&layout, &args, json).await,
        Command::Backup(args) => commands::backup::run(&layout, &args.verb, json).await,
        Command::Encryption(args) => commands::encryption::run(&layout, &args, json).await,
        Command::Restore(args) => commands::restore::run(&layout, &args, json).await,
        Command::Takeover(args) => commands::takeover::run(&layout, &args, json).await,
        Command::Url(args) => commands::psql::url(&layout, &args, json).await,
        Command::ServerLog(args) => commands::server_log::run(&layout, &args, json).await,
        Command::Logs(args) => commands::logs::run(&layout, &args, json).await,
        Command::Compute(args) => commands::compute::run(&layout, &args, json).await,
        Command::Diagnose(args) => commands::diagnose::run(&layout, &args, json).await,
        Command::Advise(args) => commands::advise::run(&layout, &args, json).await,
        Command::Why(args) => commands::why::run(&layout, &args, json).await,
        Command::Extension(args) => commands::extension::run(&layout, &args, json).await,
        Command::Install(args) => commands::install::run(&args, repository, json),
        Command::Safekeeper(args) => commands::safekeeper::run(&layout, &args, json).await,
        Command::Service(args) => commands::service::run(&layout, &args, json).await,
        Command::Completion { shell } => commands::generate::completion(command_line::command(), shell),
        Command::Names { what, named } => complete(&layout, what, &named).await,
        Command::Manual { folder } => commands::generate::manual(command_line::command(), &folder),
        Command::Chaos(args) => commands::node::chaos(&layout, &args, json).await,
        Command::Destroy(args) => commands::destroy::run(&layout, &args, json).await,
        Command::CreateTimeline(args) => commands::create_timeline::run(&args, json).await,
        Command::Keys(args) => commands::token::keys(&args, json),
        Command::Token(args) => commands::token::token(&layout, &args, json),
        Command::Daemon => daemon::run(layout).await,
    }
}

/// Prints names for a shell's completion.
async fn complete(
    layout: &layout::Layout,
    what: commands::generate::Names,
    named: &target::Named,
) -> anyhow::Result<ExitCode> {
    let names = commands::generate::names(layout, what, named);
    match platform::elsewhere() {
        // Nobody who presses a key waits for a network.
        Ok(Some(_)) => tokio::time::timeout(LONGEST_COMPLETION, names).await.unwrap_or(Ok(ExitCode::FAILURE)),
        _ => names.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::from_arg_matches(&command_line::parse(line.split(' '))?)
    }

    #[test]
    fn what_other_programs_call_it_is_understood() {
        command_line::command().debug_assert();
        assert!(matches!(parse("ogel start").map(|cli| cli.command), Ok(Command::Up(_))));
        assert!(matches!(parse("ogel stop").map(|cli| cli.command), Ok(Command::Down(_))));
        assert!(matches!(parse("ogel connect dev").map(|cli| cli.command), Ok(Command::Psql(_))));
        for line in ["ogel restart", "ogel ls", "ogel rm dev", "ogel branch ls", "ogel branch rm dev"] {
            assert!(parse(line).is_ok(), "{line}");
        }
        for line in
            ["ogel url -p shop dev", "ogel compute stop -p shop", "ogel why dev -p shop", "ogel logs -p shop dev -n 5"]
        {
            assert!(parse(line).is_ok(), "{line}");
        }
        for line in ["ogel branch create x --to -5m", "ogel branch reset x --at -5m --from y"] {
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn nobody_is_led_to_destroy() {
        for line in ["ogel restroy", "ogel destory", "ogel restory", "ogel destro"] {
            let error = parse(line).err().expect("no such command").to_string();
            assert!(!error.contains("destroy"), "{error}");
        }
        assert!(parse("ogel brnch").err().expect("no such command").to_string().contains("'branch'"));
    }
}
