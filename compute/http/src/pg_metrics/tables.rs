//! What is asked, and the names that it gets: those of postgres_exporter, so that dashboards made for it work.

/// How the numbers of a column behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It goes up and down.
    Gauge,
    /// It only grows, and its name ends with `_total`.
    Total,
    /// It only grows, but its name does not say so: OpenMetrics has no word for that.
    Plain,
}

/// A column.
pub struct Column {
    /// Behind the table's prefix.
    pub name: &'static str,
    /// How it behaves.
    pub kind: Kind,
    /// What it tells.
    pub help: &'static str,
}

/// A query whose first columns are labels, and whose others are metrics.
pub struct Table {
    /// How all names begin.
    pub prefix: &'static str,
    /// Names of the labels.
    pub labels: &'static [&'static str],
    /// What follows them.
    pub columns: &'static [Column],
    /// In the order of labels and columns.
    pub query: &'static str,
}

const fn gauge(name: &'static str, help: &'static str) -> Column {
    Column { name, kind: Kind::Gauge, help }
}

const fn total(name: &'static str, help: &'static str) -> Column {
    Column { name, kind: Kind::Total, help }
}

const fn plain(name: &'static str, help: &'static str) -> Column {
    Column { name, kind: Kind::Plain, help }
}

/// Read in this order, up to the first that fails: the last one needs the pageserver.
pub const TABLES: [Table; 10] =
    [DATABASES, ACTIVITY, MAINTENANCE, UNLOGGED, SUBSCRIPTIONS, SETTINGS, WRITER, REPLICATION, WRAPAROUND, SIZES];
/// Those that tell what goes on. They ask nothing of the storage, unlike the sizes of databases.
pub const OF_WORK: [Table; 4] = [ACTIVITY, MAINTENANCE, UNLOGGED, SUBSCRIPTIONS];

/// Those with most transactions, where there are many.
const DATABASES: Table = Table {
    prefix: "pg_stat_database",
    labels: &["datid", "datname"],
    columns: &[
        gauge("numbackends", "Sessions in the database"),
        plain("xact_commit", "Transactions committed"),
        plain("xact_rollback", "Transactions rolled back"),
        plain("blks_read", "Pages read that were not in shared buffers"),
        plain("blks_hit", "Pages found in shared buffers"),
        plain("tup_returned", "Rows read by scans"),
        plain("tup_fetched", "Rows fetched by index scans"),
        plain("tup_inserted", "Rows inserted"),
        plain("tup_updated", "Rows updated"),
        plain("tup_deleted", "Rows deleted"),
        plain("conflicts", "Queries cancelled by recovery conflicts"),
        plain("temp_files", "Temporary files written"),
        plain("temp_bytes", "Bytes written to temporary files"),
        plain("deadlocks", "Deadlocks"),
        plain("blk_read_time", "Milliseconds spent on reading pages, with track_io_timing"),
        plain("blk_write_time", "Milliseconds spent on writing pages, with track_io_timing"),
        plain("stats_reset", "Time of the last statistics reset, as a Unix timestamp"),
        total("active_time_seconds_total", "Time spent on statements"),
    ],
    query: "SELECT datid, datname, numbackends - (datname = current_database())::int, xact_commit, xact_rollback, blks_read, blks_hit,
                   tup_returned, tup_fetched, tup_inserted, tup_updated, tup_deleted, conflicts, temp_files, temp_bytes, deadlocks,
                   blk_read_time, blk_write_time, coalesce(extract(epoch FROM stats_reset), 0), active_time / 1000
            FROM pg_stat_database WHERE datid IN (SELECT oid FROM pg_database WHERE NOT datistemplate OR oid >= 16384)
            ORDER BY xact_commit DESC, datid LIMIT 20",
};

/// Applications choose their names: those beyond the 20 with most sessions share one.
const ACTIVITY: Table = Table {
    prefix: "pg_stat_activity",
    labels: &["datname", "state", "usename", "application_name", "backend_type", "wait_event_type", "wait_event"],
    columns: &[gauge("count", "Sessions"), gauge("max_tx_duration", "Age of the oldest open transaction, in seconds")],
    query: "WITH session AS (SELECT * FROM pg_stat_activity WHERE datid IS NOT NULL
                             AND (application_name <> 'ogel-supervisor' OR client_addr IS NOT NULL)),
                 named AS (SELECT application_name FROM session GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 20)
            SELECT datname, state, usename,
                   CASE WHEN application_name IN (SELECT * FROM named) THEN application_name ELSE 'other' END,
                   backend_type, wait_event_type, wait_event, count(*),
                   greatest(coalesce(extract(epoch FROM max(clock_timestamp() - xact_start)), 0), 0)
            FROM session GROUP BY 1, 2, 3, 4, 5, 6, 7 ORDER BY count(*) DESC, 1, 2, 3, 4, 5, 6, 7 LIMIT 200",
};

/// What a database does for itself, and nobody waits for: it would have to begin anew after a sleep. Autovacuum tells at which table it is.
const MAINTENANCE: Table = Table {
    prefix: "pg_maintenance",
    labels: &["datname", "work"],
    columns: &[gauge("seconds", "Duration of a running maintenance operation, such as a vacuum or an index build")],
    query: "WITH reported AS (SELECT pid, 'VACUUM' AS command FROM pg_stat_progress_vacuum
                              UNION ALL SELECT pid, 'ANALYZE' FROM pg_stat_progress_analyze
                              UNION ALL SELECT pid, command FROM pg_stat_progress_create_index
                              UNION ALL SELECT pid, command FROM pg_stat_progress_cluster),
                 own AS (SELECT pid, substr(query, 13) AS command FROM pg_stat_activity
                         WHERE backend_type = 'autovacuum worker' AND query LIKE 'autovacuum: %'
                         UNION ALL SELECT pid, worker_type || ' of subscription ' || subname
                         FROM pg_stat_subscription JOIN pg_stat_activity USING (pid)
                         WHERE relid IS NOT NULL OR xact_start IS NOT NULL OR state <> 'idle')
            SELECT datname, coalesce(own.command, reported.command),
                   greatest(coalesce(extract(epoch FROM max(clock_timestamp() - coalesce(query_start, xact_start))), 0), 0)
            FROM pg_stat_activity LEFT JOIN own USING (pid) LEFT JOIN reported USING (pid)
            WHERE coalesce(own.pid, reported.pid) IS NOT NULL GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT 20",
};

const UNLOGGED: Table = Table {
    prefix: "pg_unlogged",
    labels: &[],
    columns: &[
        gauge("bytes", "Size of unlogged tables and their indexes"),
        gauge("save_limit_bytes", "Largest size of unlogged tables with which an idle compute is suspended"),
    ],
    query: "SELECT current_setting('ogel.unlogged_bytes'),
                   CASE WHEN pg_is_in_recovery() THEN 0
                   ELSE pg_size_bytes(current_setting('ogel.unlogged_save_limit')) END",
};

/// Replicas and disposable copies have the subscriptions of their branch, but do not run them.
const SUBSCRIPTIONS: Table = Table {
    prefix: "pg_subscriptions",
    labels: &[],
    columns: &[gauge("enabled", "Enabled subscriptions that this compute runs")],
    query: "SELECT count(*) FROM pg_subscription
            WHERE subenabled AND NOT pg_is_in_recovery() AND current_setting('max_logical_replication_workers') <> '0'",
};

/// Of several hundred those that dashboards and alerts compare something with.
const SETTINGS: Table = Table {
    prefix: "pg_settings",
    labels: &[],
    columns: &[
        gauge("max_connections", "Maximum number of connections"),
        gauge("superuser_reserved_connections", "Connections reserved for superusers"),
        gauge("max_worker_processes", "Maximum number of background workers"),
        gauge("max_parallel_workers", "Maximum number of workers for parallel queries"),
        gauge("shared_buffers_bytes", "Size of shared buffers"),
        gauge("effective_cache_size_bytes", "Cache size assumed by the planner"),
        gauge("work_mem_bytes", "Memory limit of one sort or hash table"),
        gauge("maintenance_work_mem_bytes", "Memory limit of one VACUUM or CREATE INDEX"),
        gauge("max_wal_size_bytes", "WAL size that triggers a checkpoint"),
        gauge("random_page_cost", "Planner cost of a random page read"),
        gauge("seq_page_cost", "Planner cost of a sequential page read"),
    ],
    query: "SELECT current_setting('max_connections'), current_setting('superuser_reserved_connections'),
                   current_setting('max_worker_processes'), current_setting('max_parallel_workers'),
                   pg_size_bytes(current_setting('shared_buffers')), pg_size_bytes(current_setting('effective_cache_size')),
                   pg_size_bytes(current_setting('work_mem')), pg_size_bytes(current_setting('maintenance_work_mem')),
                   pg_size_bytes(current_setting('max_wal_size')), current_setting('random_page_cost'), current_setting('seq_page_cost')",
};

const WRITER: Table = Table {
    prefix: "pg_stat_bgwriter",
    labels: &[],
    columns: &[
        total("buffers_clean_total", "Pages written by the background writer"),
        total(
            "maxwritten_clean_total",
            "Times the background writer stopped a scan because it reached its write limit",
        ),
        total("buffers_alloc_total", "Buffers allocated"),
        total("stats_reset_total", "Time of the last statistics reset, as a Unix timestamp"),
    ],
    query: "SELECT buffers_clean, maxwritten_clean, buffers_alloc, coalesce(extract(epoch FROM stats_reset), 0) FROM pg_stat_bgwriter",
};

const REPLICATION: Table = Table {
    prefix: "pg_replication",
    labels: &[],
    columns: &[
        gauge("lag_seconds", "Age of the last transaction replayed, on a standby"),
        gauge("is_replica", "1 on a standby"),
    ],
    query: "SELECT coalesce(extract(epoch FROM now() - pg_last_xact_replay_timestamp()), 0), pg_is_in_recovery()::int",
};

/// The oldest databases, including templates. Despite postgres_exporter's names, the unit is IDs.
const WRAPAROUND: Table = Table {
    prefix: "pg_database_wraparound",
    labels: &["datname"],
    columns: &[
        gauge("age_datfrozenxid_seconds", "Age of the oldest unfrozen transaction ID, in transactions"),
        gauge("age_datminmxid_seconds", "Age of the oldest unfrozen multixact ID, in multixacts"),
    ],
    query: "SELECT datname, age(datfrozenxid), mxid_age(datminmxid) FROM pg_database
            ORDER BY greatest(age(datfrozenxid), mxid_age(datminmxid)) DESC, oid LIMIT 20",
};

const SIZES: Table = Table {
    prefix: "pg_database",
    labels: &["datname"],
    columns: &[gauge("size_bytes", "Size of the database")],
    query: "SELECT datname, pg_database_size(oid) FROM pg_database
            WHERE NOT datistemplate OR oid >= 16384 ORDER BY oid LIMIT 20",
};

/// The statements that took most time. `{}` is the function that tells of them.
pub const STATEMENTS: Table = Table {
    prefix: "pg_stat_statements",
    labels: &["user", "datname", "queryid"],
    columns: &[
        total("calls_total", "Executions"),
        total("seconds_total", "Total execution time"),
        total("rows_total", "Rows returned or changed"),
        total("block_read_seconds_total", "Time spent on reading pages, with track_io_timing"),
        total("block_write_seconds_total", "Time spent on writing pages, with track_io_timing"),
    ],
    query: "SELECT pg_get_userbyid(userid), datname, queryid, sum(calls), sum(total_exec_time) / 1000, sum(rows),
                   sum(shared_blk_read_time) / 1000, sum(shared_blk_write_time) / 1000
            FROM {}(false) JOIN pg_database ON pg_database.oid = dbid WHERE queryid IS NOT NULL
            GROUP BY 1, 2, 3 ORDER BY 5 DESC, 3 LIMIT 20",
};
