//! PostgreSQL on one of the two folders: its settings, which `pg_upgrade`'s servers read too, and our own sessions.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use compute::postgres::{
    postmaster::{self, Postmaster, PostmasterSpec},
    session, settings,
};
use ogel_pgwire::Client;
use ogel_util::quote;

use super::{
    folder::Folder,
    job::{Job, Postgres, Refusal},
    report,
};

/// The port in the name of the socket. Nothing listens on it.
pub const PORT: u16 = 50432;
/// The database for what concerns all: users can neither drop it nor put anything into it.
pub const TEMPLATE0: &str = "template0";
const START_LIMIT: Duration = Duration::from_secs(120);
const PRELOADED: &str = "shared_preload_libraries";
const OUTPUT_PLUGINS: &str = "output_plugin_libraries";
const MAX_CONNECTIONS: usize = 20;
/// The folder's file of replication origins must fit, and `pg_upgrade` wants one for each subscription.
const REPLICATION_ORIGINS: &str = "1024";

const FIXED: [(&str, &str); 17] = [
    ("ogel.upgrade", "on"),
    ("listen_addresses", ""),
    ("unix_socket_permissions", "0700"),
    // The folder is thrown away after any failure.
    ("fsync", "off"),
    ("full_page_writes", "off"),
    ("wal_init_zero", "off"),
    // Segments that are kept for later would be sent to the pageserver.
    ("wal_recycle", "off"),
    ("restart_after_crash", "off"),
    // The jobs of a preloaded library must not run on a database without tables (H84).
    ("max_worker_processes", "0"),
    ("max_logical_replication_workers", "0"),
    ("max_replication_slots", REPLICATION_ORIGINS),
    // A server that is killed leaves nothing outside of its folder.
    ("dynamic_shared_memory_type", "mmap"),
    ("shared_buffers", "64MB"),
    ("jit", "off"),
    ("timezone", "UTC"),
    ("log_timezone", "UTC"),
    ("lc_messages", "C"),
];

/// Writes the configuration of the data folder `name`, whose databases have so many relations.
pub fn configure(job: &Job, folder: &Folder, name: &str, postgres: &Postgres, relations: usize) -> anyhow::Result<()> {
    let texts: Vec<String> = job.spec.settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let user = settings::parse_user_settings(&texts).map_err(|error| Refusal(format!("{error:#}")))?;
    let conf = postgresql_conf(&user, postgres, &folder.socket_dir(), relations);
    folder.write(&format!("{name}/postgresql.conf"), &conf)?;
    folder.write(&format!("{name}/pg_hba.conf"), "local all all trust\n")?;
    folder.write(&format!("{name}/pg_ident.conf"), "")
}

/// Of the user's settings only those of libraries count: an extension may refuse to be restored without them.
fn postgresql_conf(user: &BTreeMap<String, String>, postgres: &Postgres, socket_dir: &str, relations: usize) -> String {
    let of_libraries =
        user.iter().filter(|(name, _)| *name == OUTPUT_PLUGINS || name.contains('.') && !name.starts_with("ogel."));
    let mut all: BTreeMap<&str, String> = of_libraries.map(|(name, value)| (name.as_str(), value.clone())).collect();
    all.extend(FIXED.map(|(name, value)| (name, value.to_owned())));
    let preloaded = user.get(PRELOADED).filter(|libraries| !libraries.is_empty());
    all.insert(PRELOADED, preloaded.map_or("ogel".into(), |libraries| format!("ogel,{libraries}")));
    all.insert("unix_socket_directories", socket_dir.to_owned());
    all.insert("port", PORT.to_string());
    all.insert("max_connections", MAX_CONNECTIONS.to_string());
    // `pg_dump` locks all tables of a database at once, and `pg_restore` makes a thousand objects in a transaction.
    all.insert("max_locks_per_transaction", (512 + relations / MAX_CONNECTIONS).to_string());
    if let Some(folder) = &postgres.ext_dir {
        all.insert("dynamic_library_path", format!("{}:$libdir", folder.display()));
    }
    if postgres.major >= 18 {
        all.insert("max_active_replication_origins", REPLICATION_ORIGINS.into());
        all.insert("io_method", "sync".into());
    }
    let line = |(name, value): (&str, String)| format!("{name} = {}\n", quote::setting(&value));
    all.into_iter().map(line).collect()
}

/// A server that runs as `pg_upgrade`'s do: without autovacuum, which would look for the tables.
pub struct Server {
    postmaster: Postmaster,
    socket: PathBuf,
}

impl Server {
    /// Must be called on the main thread.
    pub async fn start(
        job: &Job,
        folder: &Folder,
        name: &str,
        postgres: &Postgres,
        wal_level: &str,
    ) -> anyhow::Result<Self> {
        let (log, log_path) = folder.create_log(name)?;
        let mut postmaster = Postmaster::spawn(PostmasterSpec {
            pg_prefix: &postgres.prefix,
            pgdata: &folder.work().join(name),
            arguments: &["-b".to_owned(), format!("--wal_level={wal_level}")],
            run_user: folder.user,
            token: None,
            ticket_secret: None,
            memory_bytes: Some(job.memory_bytes),
            clients: None,
            start_pipe: None,
            log,
        })?;
        if let Err(error) = postmaster.wait_ready(START_LIMIT).await {
            bail!("{error:#}: {}", report::end_of(&log_path).unwrap_or_default().trim());
        }
        Ok(Self { postmaster, socket: Path::new(&folder.socket_dir()).join(format!(".s.PGSQL.{PORT}")) })
    }

    /// A session of the bootstrap superuser, also in a database that takes no connections.
    pub async fn connect(&self, database: &str) -> anyhow::Result<Client> {
        let client = session::connect_to(&self.socket, database).await;
        let client = client.with_context(|| format!("could not connect to database {database}"))?;
        client.ok_or_else(|| {
            Refusal(format!("could not connect to database {database}, which the upgrade requires")).into()
        })
    }

    /// Ends with a shutdown checkpoint.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.postmaster.request_fast_shutdown();
        let status = self.postmaster.wait().await?;
        ensure!(status.success(), "PostgreSQL {} during shutdown", postmaster::describe(status));
        Ok(())
    }
}

/// The rows of a query with `N` columns. NULL is an empty text.
pub async fn rows<const N: usize>(
    client: &mut Client,
    query: &str,
) -> Result<Vec<[String; N]>, ogel_pgwire::WireError> {
    let rows = client.simple_query(query).await?.rows.into_iter();
    let texts = |row: Vec<Option<String>>| {
        let mut values = row.into_iter();
        std::array::from_fn(|_| values.next().flatten().unwrap_or_default())
    };
    Ok(rows.map(texts).collect())
}

/// A number that PostgreSQL has printed.
pub fn number<T: FromStr>(text: &str) -> anyhow::Result<T> {
    text.parse().ok().with_context(|| format!("PostgreSQL returned {text:?} where a number was expected"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_chooses_its_libraries_and_nothing_else() {
        let user = [
            ("shared_preload_libraries", "pg_cron"),
            ("cron.database_name", "it's"),
            ("max_worker_processes", "8"),
            ("archive_command", "true"),
            ("ogel.upgrade", "off"),
        ];
        let user = user.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let postgres = Postgres { major: 18, prefix: "/pg".into(), ext_dir: None };
        let conf = postgresql_conf(&user, &postgres, "/s", 0);
        for line in [
            "shared_preload_libraries = 'ogel,pg_cron'",
            "cron.database_name = 'it''s'",
            "max_worker_processes = '0'",
            "ogel.upgrade = 'on'",
        ] {
            assert!(conf.lines().any(|found| found == line), "{line} in {conf}");
        }
        assert!(!conf.contains("archive_command"), "{conf}");
    }
}
