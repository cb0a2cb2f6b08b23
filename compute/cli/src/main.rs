//! `compute`: the library has the supervisor, and `compute run --help` says how it is run. [`http`] is its interface.
//!
//! [`host`] runs many supervisors, for branches that it is told. [`export`] writes a folder for stock PostgreSQL
//! instead. [`upgrade`] makes a timeline of the next major version.

use std::{ffi::OsString, io::Write, path::Path, process::ExitCode, sync::Arc};

use anyhow::Context;
use compute::{
    config::{Args, Config, branch_version_in},
    exit_code,
    follow::Position,
    life::{
        board::Board,
        data_dir::DataDir,
        gate::{ClientSocket, Gate},
        preflight,
        start::StartRefused,
        stop::Stop,
        supervisor::{Outcome, Supervisor},
        suspension::Suspension,
        switch::Switch,
    },
    limits::oom,
    postgres::{
        conf_file::ConfFile, processes, run_user::RunUser, stored_settings::StoredSettings, versioned_settings,
    },
    propose::Progress,
};
use compute_host::{self as host, control_group};
use compute_http::{self as http, access::Access, activity::Recording};
use compute_migrate::{export, upgrade};
use ogel_service::{Shutdown, config, freed_memory, listen, logging, metrics::registry::Registry, names, privacy};
use tokio::task::JoinHandle;

const HELP: &str = "\
Runs a stateless PostgreSQL server that stores its WAL on a quorum of safekeepers.

Usage: compute run [OPTIONS]
       compute host [OPTIONS]
       compute export [OPTIONS] DIR

Commands:
  run     Run the primary of a branch, or a read replica with --follow
  host    Run the computes of many branches, controlled through an HTTP API
  export  Export a branch as a data directory for stock PostgreSQL

Options:
  -h, --help     Print help; `compute run --help` lists all settings and exit codes
  -V, --version  Print the version
";

fn main() -> ExitCode {
    ogel_diagnostics::release::identify("compute", ogel_build_info::commit!());
    privacy::keep_private();
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let code = match arguments.first().and_then(|first| first.to_str()) {
        Some("run") => run(&arguments[1..]),
        Some("host") => run_host(&arguments[1..]),
        // Only a host runs these two, so the help does not name them.
        Some("upgrade") => run_upgrade(),
        Some("import") => run_import(),
        Some("export") => run_export(&arguments[1..]),
        None | Some("-h" | "--help" | "help") => {
            print!("{HELP}");
            exit_code::STOPPED
        }
        Some(_) => {
            eprintln!("error: {:?} is not a command of compute\n\n{HELP}", arguments[0]);
            exit_code::BAD_CONFIGURATION
        }
    };
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

fn run(arguments: &[OsString]) -> i32 {
    let arguments = std::iter::once(OsString::from("compute run")).chain(arguments.iter().cloned());
    let args: Args = config::parse_from(arguments).unwrap_or_else(|error| config::exit_with::<Args>(error));
    let (check_only, log_format) = (args.service.check_config, args.service.log_format);
    let stored = args.stored_settings.clone();
    let checked = Config::try_from(args).and_then(|mut config| {
        let socket = config.listen_fd.map(|number| ClientSocket::take(number, &config.sql_listen)).transpose()?;
        let (run_user, pg_version) = preflight::check_binaries(&config)?;
        config.pg_version = pg_version;
        Ok((run_user, config.add_stored_settings(&stored)?, config, socket))
    });
    let (run_user, stored_settings, mut config, socket) = match checked {
        Ok(checked) => checked,
        Err(error) => return report("invalid configuration", &error, exit_code::BAD_CONFIGURATION),
    };
    if check_only {
        println!("the configuration is valid");
        return exit_code::STOPPED;
    }
    freed_memory::Kept::FOR_WAL.bound();
    enter_bounds();
    logging::init(log_format);
    for sentence in versioned_settings::remove_unknown(config.pg_version, &mut config.pg_settings) {
        tracing::warn!("{sentence}");
    }
    // One thread: Postgres must be started by the main thread, which lives as long as the process.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report("starting", &error.into(), exit_code::FAILED),
    };
    match runtime.block_on(serve(config, stored_settings, run_user, socket)) {
        Ok(Outcome::Stopped) => exit_code::STOPPED,
        Ok(Outcome::Fenced { by_term }) => {
            tracing::error!(%by_term, "fenced: a newer compute of this branch has taken over; this compute will not \
                 restart automatically");
            exit_code::FENCED
        }
        Err(error) => {
            let text = format!("{error:#}");
            eprintln!("{}{text}", exit_code::LAST_WORDS);
            // Another start with the same PostgreSQL, or in the same cluster, would end the same way.
            let is_final = branch_version_in(&text).is_some() || error.is::<compute::propose::WritesDisabled>();
            match error.is::<StartRefused>() {
                true => exit_code::REFUSED,
                false if is_final => exit_code::BAD_CONFIGURATION,
                false => exit_code::FAILED,
            }
        }
    }
}

fn run_host(arguments: &[OsString]) -> i32 {
    freed_memory::share_an_arena();
    let arguments = std::iter::once(OsString::from("compute host")).chain(arguments.iter().cloned());
    let args: host::config::Args =
        config::parse_from(arguments).unwrap_or_else(|error| config::exit_with::<host::config::Args>(error));
    let service = args.service.clone();
    let config = match host::config::Config::try_from(args) {
        Ok(config) => config,
        Err(error) => return report("invalid configuration", &error, exit_code::BAD_CONFIGURATION),
    };
    match ogel_service::try_run(service, host::run(config)) {
        Ok(()) => exit_code::STOPPED,
        Err(error) => report("the compute host failed", &error, exit_code::FAILED),
    }
}

fn run_export(arguments: &[OsString]) -> i32 {
    let arguments = std::iter::once(OsString::from("compute export")).chain(arguments.iter().cloned());
    let args = <export::Args as clap::Parser>::try_parse_from(arguments)
        .unwrap_or_else(|error| config::exit_with::<export::Args>(error.into()));
    let json = args.json;
    let config = match export::Config::try_from(args) {
        Ok(config) => config,
        Err(error) => return report("could not start the export", &error, exit_code::BAD_CONFIGURATION),
    };
    let answer = export::run(&config)
        .and_then(|done| Ok(if json { serde_json::to_string_pretty(&done)? } else { done.to_string() }));
    match answer {
        Ok(answer) => {
            let _nobody_may_listen = writeln!(std::io::stdout(), "{answer}");
            exit_code::STOPPED
        }
        Err(error) => report("the export failed", &error, exit_code::FAILED),
    }
}

fn run_upgrade() -> i32 {
    enter_bounds();
    let answer = upgrade::run();
    let _nobody_may_listen = serde_json::to_writer(std::io::stdout(), &answer).map(|()| writeln!(std::io::stdout()));
    if answer.is_ok() { exit_code::STOPPED } else { exit_code::FAILED }
}

fn run_import() -> i32 {
    enter_bounds();
    match compute_import::run() {
        Ok(()) => exit_code::STOPPED,
        Err(error) => report("could not start the import", &error, exit_code::FAILED),
    }
}

/// What a tenant makes this process do must not take the memory of the services.
fn enter_bounds() {
    oom::give_way();
    if let Some(group) = std::env::var_os(control_group::ENTERS)
        && let Err(error) = control_group::enter(Path::new(&group), std::process::id())
    {
        eprintln!("could not join control group {}: {error}", group.display());
    }
}

fn report(what: &str, error: &anyhow::Error, code: i32) -> i32 {
    eprintln!("error: {what}: {error:#}");
    code
}

async fn check_names(config: &Config) -> anyhow::Result<()> {
    let safekeepers: Vec<_> = config.safekeepers.iter().map(|safekeeper| safekeeper.address.as_str()).collect();
    names::check("OGEL_SAFEKEEPERS (--safekeepers)", &safekeepers, safekeepers.len() / 2 + 1).await?;
    // A name in the file may be that of a lost machine: this must get as far as to hear of the next one.
    if !config.pageserver.read_file()? {
        names::check("OGEL_PAGESERVER (--pageserver)", &[&config.pageserver.address()], 1).await?;
    }
    Ok(())
}

fn new_conf_file(config: &Config, run_user: RunUser) -> ConfFile {
    let conf_file = ConfFile::new(
        config.pg_version,
        config.pg_settings.clone(),
        config.pageserver.clone(),
        run_user,
        config.limits,
        ogel_service::memory::total_bytes(),
    );
    if config.has_tier_cache {
        conf_file.use_tier_cache();
    }
    conf_file
}

async fn serve(
    config: Config,
    stored_settings: StoredSettings,
    run_user: RunUser,
    socket: Option<ClientSocket>,
) -> anyhow::Result<Outcome> {
    processes::adopt_orphans().context("could not become the subreaper of PostgreSQL's processes")?;
    let stop = Stop::on_signals()?;
    check_names(&config).await?;
    let data_dir = DataDir::take(&config.data_dir, run_user).await?;
    let sql_listen = match &socket {
        Some(_listens_already) => config.sql_listen.clone(),
        None => preflight::free_addresses(&config.sql_listen)?,
    };
    let (board, progress, shutdown) = (Board::default(), Progress::default(), Shutdown::new());
    let conf_file = new_conf_file(&config, run_user);
    let switch = Switch { pageserver: config.pageserver.clone(), conf_file: conf_file.clone(), board: board.clone() };
    switch.spawn();
    let gate = Gate::new(conf_file.clone(), board.clone(), sql_listen.port);
    let clients = socket.map(|socket| {
        conf_file.have_clients_wait();
        (socket, gate.clone())
    });
    let position = config.follows.then(Position::default);
    let record = |directory| Recording::start(config.timeline, board.clone(), directory);
    let activity = config.activity_dir.as_deref().map(record).transpose()?;
    let http_server = match &config.http_listen {
        None => None,
        Some(address) => {
            let listener = listen::bind(address).await.context("OGEL_HTTP_LISTEN (--http-listen)")?;
            tracing::info!(address = %listen::bound(&listener)?, "HTTP API is listening");
            let surface = http::Surface {
                board: board.clone(),
                progress: progress.clone(),
                position: position.clone(),
                stop: stop.clone(),
                conf_file: conf_file.clone(),
                switch,
                gate,
                suspension: Suspension {
                    board: board.clone(),
                    progress: progress.clone(),
                    conf_file: conf_file.clone(),
                    run_user,
                    is_replica: config.follows,
                },
                connection_string: sql_listen.connection_string(),
                activity: activity.clone(),
            };
            let routes = http::routes(surface, Arc::new(metrics(position.as_ref(), &progress)), access(&config));
            Some(ogel_service::task::spawn(http::serve(listener, routes, shutdown.clone())))
        }
    };
    let supervisor = Supervisor {
        config,
        stored_settings,
        sql_listen,
        run_user,
        conf_file,
        clients,
        data_dir,
        board,
        progress,
        position,
        stop,
    };
    let outcome = supervisor.run().await;
    finish(&shutdown, http_server, activity).await;
    outcome
}

async fn finish(
    shutdown: &Shutdown,
    http_server: Option<JoinHandle<std::io::Result<()>>>,
    activity: Option<Recording>,
) {
    shutdown.begin();
    if let Some(Err(error)) = activity.map(|activity| activity.save()) {
        tracing::warn!(error = format!("{error:#}"), "the last minutes of the activity history are lost");
    }
    if let Some(server) = http_server {
        // Whoever still reads a status gets it, but does not keep us.
        let _late = tokio::time::timeout(std::time::Duration::from_millis(500), server).await;
    }
}

fn access(config: &Config) -> Access {
    Access {
        verifier: config.verifier.clone(),
        allow_unauthenticated: config.allow_unauthenticated,
        timeline: (config.tenant, config.timeline),
    }
}

/// A replica has a position, and a primary has progress.
fn metrics(position: Option<&Position>, progress: &Progress) -> Registry {
    let mut registry = Registry::default();
    match position {
        Some(position) => registry.register_collector(Box::new(position.clone())),
        None => progress.register(&mut registry),
    }
    registry
}
