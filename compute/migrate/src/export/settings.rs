//! The configuration files of an export. Each setting that the copy needs to be safe stands there with its reason.

use std::collections::BTreeMap;

use compute::postgres::versioned_settings;
use ogel_api::postgres::PgMajor;
use ogel_util::quote;
use wal_decoder::{checkpoint_state::ServerSettings, control_file::ControlFile};

use super::Config;

/// Has the token of a follower, as libpq reads passwords.
pub const PASSWORD_FILE: &str = "ogel.pgpass";

/// Prevents the start of a follower whose machine has crashed.
pub const CRASH_CHECK_FILE: &str = "ogel_crash_check.sh";

const HEAD: &str = "\
# Written by `ogel export`. Other parameters have PostgreSQL's defaults. If a parameter is set twice, the last value applies.

# Only the owner of this directory can connect, through the Unix socket. Other clients need listen_addresses and a password (pg_hba.conf).
listen_addresses = ''
unix_socket_permissions = 0700

# The defaults of OgelBase branches.
datestyle = 'iso, mdy'
timezone = 'UTC'
log_timezone = 'UTC'
default_text_search_config = 'pg_catalog.english'
";

/// H49.
const NO_SUBSCRIPTIONS: &str = "
# Subscriptions of this copy would consume changes intended for the original, because both use the same replication slots.
# Remove this line when the original no longer subscribes.
max_logical_replication_workers = 0
";

const FOLLOWER: &str = "
# The branch's WAL has no full-page images, so recovery cannot repair a torn page. restore_command prevents a start after a power
# failure or an operating system crash. A promoted server is safe after its first CHECKPOINT.
# After SELECT pg_promote(), remove these lines.
restore_command = 'sh ogel_crash_check.sh'
wal_receiver_timeout = '15s'
wal_retrieve_retry_interval = '1s'
";

/// PostgreSQL first runs `restore_command` before it updates `pg_control`, whose state is at offset 16.
const CRASH_CHECK: &str = r#"# The restore_command of this standby. Status 1 reports that there is no archived WAL, and 126 aborts the start.
boot=$(cat /proc/sys/kernel/random/boot_id 2>/dev/null)
[ "$boot" = "$(cat ogel.boot_id 2>/dev/null)" ] && exit 1
# The state 2 is "shut down in recovery".
if [ "$(od -An -j16 -N4 -tu4 global/pg_control | tr -d ' ')" != 2 ]; then
    echo "this standby was running when its machine stopped, so it may have torn pages: export the branch again," \
        "or remove restore_command if the file system writes 8 kB atomically" >&2
    exit 126
fi
echo "$boot" >ogel.boot_id
exit 1
"#;

const HBA: &str = "\
# Only the owner of this directory can use the Unix socket (unix_socket_permissions).
local all         all     trust
local replication all     trust
host  all         all all scram-sha-256
";

/// Names and contents. `settings` are those of the branch that its version knows.
pub fn files(
    config: &Config,
    (version, mut settings): (PgMajor, BTreeMap<String, String>),
    control: &ControlFile,
) -> Vec<(&'static str, String)> {
    let limits = versioned_settings::split_limits(version, &config.pg_settings);
    settings.extend(limits.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut conf = [HEAD, &of_the_branch(&settings), &of_the_wal(&control.settings), NO_SUBSCRIPTIONS].concat();
    let mut files = vec![("pg_hba.conf", HBA.to_owned()), ("pg_ident.conf", String::new())];
    files.push(("postgresql.auto.conf", String::new()));
    if config.follow {
        conf += FOLLOWER;
        conf += &line("primary_conninfo", &primary_conninfo(config));
        files.extend([("standby.signal", String::new()), (CRASH_CHECK_FILE, CRASH_CHECK.to_owned())]);
        files.extend(config.follower_token.iter().map(|token| (PASSWORD_FILE, format!("*:*:*:*:{token}\n"))));
    }
    files.push(("postgresql.conf", conf));
    files
}

/// What names code or files is left to the owner. Stock may lack a library, and one that runs jobs would run them a second time (H49). Whoever
/// chose a project's settings must not get a command run on the machine of whoever exports it.
fn of_the_branch(settings: &BTreeMap<String, String>) -> String {
    let lines = settings.iter().filter(|(name, _)| !name.starts_with("ogel.")).map(|(name, value)| {
        let names_code =
            ["_libraries", "_library", "_command", "_provider", "_control_path"].iter().any(|end| name.ends_with(end));
        let reason =
            "# Enable this setting only if you trust the code, it is installed, and its jobs no longer run on the \
             original.\n#";
        format!("{}{}", if names_code || name.starts_with("include") { reason } else { "" }, line(name, value))
    });
    let lines: String = lines.collect();
    if lines.is_empty() { lines } else { format!("\n# The branch's own settings.\n{lines}") }
}

fn of_the_wal(settings: &ServerSettings) -> String {
    let ServerSettings { max_connections, max_worker_processes, max_wal_senders, .. } = settings;
    let ServerSettings { max_prepared_xacts, max_locks_per_xact, track_commit_timestamp, .. } = settings;
    let wal_level = if settings.wal_level >= 2 { "logical" } else { "replica" };
    format!(
        "
# As the branch ran. Prepared transactions and commit times need them, and a standby needs these numbers or higher ones.
wal_level = {wal_level}
max_connections = {max_connections}
max_worker_processes = {max_worker_processes}
max_wal_senders = {max_wal_senders}
max_prepared_transactions = {max_prepared_xacts}
max_locks_per_transaction = {max_locks_per_xact}
track_commit_timestamp = {track_commit_timestamp}
"
    )
}

/// Any safekeeper will do. In random order, so that one that takes connections and then fails is not asked for ever.
fn primary_conninfo(config: &Config) -> String {
    let addresses = config.safekeepers.iter().filter_map(|address| address.rsplit_once(':'));
    let (hosts, ports): (Vec<_>, Vec<_>) = addresses.map(|(host, port)| (host.trim_matches(['[', ']']), port)).unzip();
    let password = config.follower_token.as_ref().map_or(String::new(), |_| format!(" passfile={PASSWORD_FILE}"));
    format!(
        "host={} port={} load_balance_hosts=random user=follower{password} options='-c ogel.tenant={} -c ogel.timeline={}'",
        hosts.join(","),
        ports.join(","),
        config.tenant,
        config.timeline
    )
}

fn line(name: &str, value: &str) -> String {
    format!("{name} = {}\n", quote::setting(value))
}
