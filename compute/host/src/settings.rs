//! Whether PostgreSQL takes settings: whoever saves them is told, instead of everybody whom the next start keeps waiting.

use std::{collections::BTreeMap, ffi::OsString, path::Path, process::Stdio, time::Duration};

use anyhow::{Context, bail, ensure};
use compute::postgres::{not_started, run_user::RunUser, settings, versioned_settings};
use ogel_api::postgres::{DESCRIBE, PgMajor, meant_settings};
use ogel_service::memory;
use tokio::{process::Command, time::timeout};

use super::shared_memory;

/// For a program that reads its arguments and prints a line.
const LONGEST: Duration = Duration::from_secs(10);
const PRELOADED: &str = "shared_preload_libraries";
const SHARED_BUFFERS: &str = "shared_buffers";
/// PostgreSQL requires room for two WAL segments.
const MIN_WAL_MB: u64 = 32;

/// The PostgreSQL that is asked.
pub struct Postgres<'a> {
    /// Its major version.
    pub major: PgMajor,
    /// Where it is installed.
    pub prefix: &'a Path,
    /// The folders that have its libraries.
    pub libraries: Vec<&'a Path>,
    /// The system user that it runs as, if not as this program's.
    pub user: Option<u32>,
    /// What a compute may have, its shared buffers included.
    pub memory_bytes: u64,
    /// A directory for temporary files, which `user` can traverse.
    pub scratch: &'a Path,
}

/// Fails when a compute would not start with these.
pub async fn check(postgres: &Postgres<'_>, settings: &BTreeMap<String, String>) -> anyhow::Result<()> {
    for (name, value) in settings {
        check_text(name, value)?;
        if let Some(since) = versioned_settings::introduced_after(postgres.major, name) {
            bail!("parameter {name} requires PostgreSQL {since}, but this branch uses {}", postgres.major);
        }
    }
    let texts: Vec<String> = settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let settings = settings::parse_user_settings(&texts)?;
    let preloaded = settings.get(PRELOADED).map(String::as_str).unwrap_or_default();
    for library in preloaded.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty()) {
        let name = library.trim_start_matches("$libdir/");
        let is_there = |folder: &&Path| [name, &format!("{name}.so")].iter().any(|file| folder.join(file).is_file());
        ensure!(postgres.libraries.iter().any(is_there), "{PRELOADED} lists {library}, which is not installed");
    }
    let pages = ask(postgres, &settings, SHARED_BUFFERS).await?;
    check_minimums(postgres, &settings).await?;
    check_extension(postgres, &settings).await?;
    check_memory(postgres, &settings, pages).await
}

/// Checks the lower limits that PostgreSQL enforces at startup, but not with `-C`.
async fn check_minimums(postgres: &Postgres<'_>, settings: &BTreeMap<String, String>) -> anyhow::Result<()> {
    for name in ["min_wal_size", "max_wal_size"] {
        if settings.contains_key(name) {
            let size_mb = ask(postgres, settings, name).await?;
            ensure!(size_mb == 0 || size_mb >= MIN_WAL_MB, "{name} must be at least {MIN_WAL_MB}MB");
        }
    }
    let names = ["max_connections", "reserved_connections", "superuser_reserved_connections"];
    if names.iter().any(|name| settings.contains_key(*name)) {
        let [total, for_roles, for_superusers] = names;
        let limit = ask(postgres, settings, total).await?;
        let reserved = ask(postgres, settings, for_roles).await? + ask(postgres, settings, for_superusers).await?;
        ensure!(
            limit == 0 || limit > reserved,
            "{total} ({limit}) must be greater than {for_roles} plus {for_superusers} ({reserved})"
        );
    }
    Ok(())
}

/// Has the extension validate the `ogel.*` parameters. `postgres -C` loads libraries only for a parameter that it must
/// compute, and then requires a control file, which `pg_resetwal` creates.
async fn check_extension(postgres: &Postgres<'_>, settings: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let own = settings.iter().filter(|(name, _)| name.starts_with("ogel."));
    let own: Vec<String> = own.map(|(name, value)| format!("--{name}={value}")).collect();
    if own.is_empty() {
        return Ok(());
    }
    let directory = match empty_data_directory(postgres) {
        Ok(directory) => directory,
        // The start reports an invalid setting too.
        Err(error) => {
            tracing::warn!(error = format!("{error:#}"), "could not validate the ogel.* settings");
            return Ok(());
        }
    };
    let libraries: Vec<_> = postgres.libraries.iter().map(|path| path.display().to_string()).collect();
    let mut server = program(postgres, "postgres");
    server
        .args(["-C", "shared_memory_size", "--config_file=/dev/null", "--log_line_prefix=", "-D"])
        .arg(directory.path());
    server.arg(format!("--{PRELOADED}=ogel")).arg(format!("--dynamic_library_path={}", libraries.join(":"))).args(own);
    let run = async {
        program(postgres, "pg_resetwal").args(["--force", "--wal-segsize=1"]).arg(directory.path()).output().await?;
        server.output().await
    };
    let Ok(Ok(output)) = timeout(LONGEST, run).await else { return Ok(()) };
    let log = String::from_utf8_lossy(&output.stderr);
    let mut lines = log.lines().skip_while(|line| !line.starts_with("WARNING:") || !line.contains("\"ogel."));
    let Some(warning) = lines.next() else { return Ok(()) };
    let hints = lines.take_while(|line| !line.starts_with("WARNING:")).filter_map(|line| line.strip_prefix("HINT:  "));
    let cause = warning.trim_start_matches("WARNING:").trim().trim_end_matches(", removing it");
    bail!([cause].into_iter().chain(hints).collect::<Vec<_>>().join(": "))
}

fn empty_data_directory(postgres: &Postgres<'_>) -> anyhow::Result<tempfile::TempDir> {
    let owner = postgres.user.map_or(RunUser::Same, |uid| RunUser::Other { uid, gid: uid });
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let directory = tempfile::Builder::new().prefix("settings-").permissions(private).tempdir_in(postgres.scratch);
    let directory = directory.context("could not create a temporary directory")?;
    for name in ["global", "pg_wal", "pg_wal/archive_status", "pg_wal/summaries"] {
        owner.create_dir(&directory.path().join(name))?;
    }
    owner.write_file(&directory.path().join("PG_VERSION"), format!("{}\n", postgres.major.0).as_bytes())?;
    owner.write_file(&directory.path().join("global/pg_control"), &[])?;
    owner.own(directory.path())?;
    Ok(directory)
}

fn program(postgres: &Postgres<'_>, name: &str) -> Command {
    let mut command = Command::new(postgres.prefix.join("bin").join(name));
    if let Some(user) = postgres.user {
        command.uid(user).gid(user);
    }
    command.env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// `NAME=VALUE` as a command-line argument, which cannot contain NUL. The compute refuses a line break likewise.
pub fn argument(setting: &str) -> OsString {
    setting.replace('\0', "\n").into()
}

/// Fails on what `OGEL_PG_SETTING` cannot express.
fn check_text(name: &str, value: &str) -> anyhow::Result<()> {
    ensure!(!value.contains(';'), "the value of parameter {name} cannot contain a semicolon");
    Ok(())
}

/// Fails if the settings need more shared memory than a compute may have. `pages` is the value of `shared_buffers`.
async fn check_memory(postgres: &Postgres<'_>, settings: &BTreeMap<String, String>, pages: u64) -> anyhow::Result<()> {
    let mut values = BTreeMap::from([(SHARED_BUFFERS, pages)]);
    for name in settings.keys().filter(|name| *name != SHARED_BUFFERS && shared_memory::depends_on(name)) {
        values.insert(name.as_str(), ask(postgres, settings, name).await?);
    }
    let bytes = shared_memory::estimate_bytes(&values);
    let name = shared_memory::largest(&values).unwrap_or(SHARED_BUFFERS);
    ensure!(
        bytes < postgres.memory_bytes,
        "{}: the memory limit of a compute on this host is {} MB",
        not_started::too_large(name, settings.get(name).map(String::as_str)),
        postgres.memory_bytes >> 20
    );
    ensure!(
        !not_started::requires_huge_pages(settings) || bytes <= memory::huge_page_bytes(),
        not_started::NO_HUGE_PAGES
    );
    Ok(())
}

/// Has PostgreSQL validate all settings without starting. Returns the parameter `shown` in its base unit, or 0 if that
/// is negative or unknown.
async fn ask(postgres: &Postgres<'_>, settings: &BTreeMap<String, String>, shown: &str) -> anyhow::Result<u64> {
    let mut command = program(postgres, "postgres");
    command.args(["-C", shown, "-D", "/", "-c", "config_file=/dev/null", "-c", "log_line_prefix="]);
    for (name, value) in settings {
        command.arg("-c").arg(format!("{name}={value}"));
    }
    let asked = command.output();
    // If it cannot be asked, the start will tell.
    let Ok(Ok(said)) = timeout(LONGEST, asked).await else { return Ok(0) };
    let errors = String::from_utf8_lossy(&said.stderr);
    let part = |kind| errors.lines().find_map(|line| Some(line.split_once(kind)?.1.trim()));
    let Some(cause) = part("FATAL:") else {
        return Ok(String::from_utf8_lossy(&said.stdout).trim().parse().unwrap_or(0));
    };
    let described = Command::new(postgres.prefix.join("bin").join("postgres")).arg(DESCRIBE).output().await;
    let described = described.map(|all| String::from_utf8_lossy(&all.stdout).into_owned()).unwrap_or_default();
    let meant = meant_settings(cause, &described);
    let more: Vec<&str> = ["DETAIL:", "HINT:"].into_iter().filter_map(part).chain(meant.as_deref()).collect();
    if more.is_empty() { bail!("{cause}") } else { bail!("{cause}: {}", more.join(" ")) }
}
