//! The PostgreSQL parameters that a limited API key may set. A parameter of a new major version or of an extension is
//! refused until it is added here.

use Bound::{Count, Size};

/// Parameters of context `user`, which any session can set anyway. Developer options and libraries are omitted.
const SESSION: &str = "
    application_name array_nulls backend_flush_after backslash_quote bytea_output check_function_bodies
    client_connection_check_interval client_encoding client_min_messages commit_siblings constraint_exclusion
    cpu_index_tuple_cost cpu_operator_cost cpu_tuple_cost createrole_self_grant cursor_tuple_fraction datestyle
    default_statistics_target default_table_access_method default_tablespace default_text_search_config
    default_toast_compression default_transaction_deferrable default_transaction_isolation
    default_transaction_read_only effective_cache_size effective_io_concurrency enable_async_append
    enable_bitmapscan enable_distinct_reordering enable_gathermerge enable_group_by_reordering enable_hashagg
    enable_hashjoin enable_incremental_sort enable_indexonlyscan enable_indexscan enable_material enable_memoize
    enable_mergejoin enable_nestloop enable_parallel_append enable_parallel_hash enable_partition_pruning
    enable_partitionwise_aggregate enable_partitionwise_join enable_presorted_aggregate enable_self_join_elimination
    enable_seqscan enable_sort enable_tidscan escape_string_warning extra_float_digits from_collapse_limit geqo
    geqo_effort geqo_generations geqo_pool_size geqo_seed geqo_selection_bias geqo_threshold gin_fuzzy_search_limit
    gin_pending_list_limit hash_mem_multiplier icu_validation_level idle_in_transaction_session_timeout
    idle_session_timeout intervalstyle io_combine_limit jit jit_above_cost jit_inline_above_cost
    jit_optimize_above_cost join_collapse_limit lc_monetary lc_numeric lc_time lock_timeout
    log_parameter_max_length_on_error logical_decoding_work_mem maintenance_io_concurrency maintenance_work_mem
    max_parallel_maintenance_workers max_parallel_workers max_parallel_workers_per_gather md5_password_warnings
    min_parallel_index_scan_size min_parallel_table_scan_size parallel_leader_participation parallel_setup_cost
    parallel_tuple_cost password_encryption plan_cache_mode quote_all_identifiers random_page_cost
    recursive_worktable_factor restrict_nonsystem_relation_kind row_security scram_iterations search_path
    seq_page_cost standard_conforming_strings statement_timeout stats_fetch_consistency synchronize_seqscans
    tcp_keepalives_count tcp_keepalives_idle tcp_keepalives_interval tcp_user_timeout temp_buffers temp_tablespaces
    timezone timezone_abbreviations transaction_timeout transform_null_equals vacuum_buffer_usage_limit
    vacuum_cost_delay vacuum_cost_limit vacuum_cost_page_dirty vacuum_cost_page_hit vacuum_cost_page_miss
    vacuum_failsafe_age vacuum_freeze_min_age vacuum_freeze_table_age vacuum_max_eager_freeze_failure_rate
    vacuum_multixact_failsafe_age vacuum_multixact_freeze_min_age vacuum_multixact_freeze_table_age vacuum_truncate
    wal_sender_timeout wal_skip_threshold work_mem xmlbinary xmloption";

/// What the compute logs and counts, but not where it writes the log.
const MONITORING: &str = "
    compute_query_id log_autovacuum_min_duration log_checkpoints log_connections log_disconnections log_duration
    log_error_verbosity log_line_prefix log_lock_failures log_lock_waits log_min_duration_sample
    log_min_duration_statement log_min_error_statement log_min_messages log_parameter_max_length
    log_recovery_conflict_waits log_replication_commands log_statement log_statement_sample_rate log_temp_files
    log_timezone log_transaction_sample_rate track_commit_timestamp track_cost_delay_timing track_functions
    track_io_timing track_wal_io_timing";

/// Server parameters that affect only the project's own compute.
const TUNING: &str = "
    autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold autovacuum_freeze_max_age
    autovacuum_multixact_freeze_max_age autovacuum_naptime autovacuum_vacuum_cost_delay autovacuum_vacuum_cost_limit
    autovacuum_vacuum_insert_scale_factor autovacuum_vacuum_insert_threshold autovacuum_vacuum_max_threshold
    autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold autovacuum_work_mem bgwriter_delay
    bgwriter_lru_maxpages bgwriter_lru_multiplier checkpoint_completion_target checkpoint_timeout checkpoint_warning
    commit_delay deadlock_timeout hot_standby_feedback max_parallel_apply_workers_per_subscription
    max_pred_locks_per_page max_pred_locks_per_relation max_standby_archive_delay max_standby_streaming_delay
    max_sync_workers_per_subscription reserved_connections wal_compression wal_level wal_writer_delay";

/// Parameters that consume the processes, memory or disk space of a shared host.
const BOUNDED: &[(&str, Bound)] = &[
    ("autovacuum_max_workers", Count(32)),
    ("autovacuum_worker_slots", Count(32)),
    ("max_active_replication_origins", Count(100)),
    ("max_connections", Count(5000)),
    ("max_locks_per_transaction", Count(4096)),
    ("max_logical_replication_workers", Count(64)),
    ("max_pred_locks_per_transaction", Count(4096)),
    ("max_prepared_transactions", Count(5000)),
    ("max_replication_slots", Count(100)),
    ("max_wal_senders", Count(100)),
    ("max_worker_processes", Count(128)),
    ("max_slot_wal_keep_size", Size { unit_bytes: 1 << 20, max: "16GB" }),
    ("max_wal_size", Size { unit_bytes: 1 << 20, max: "4GB" }),
    ("min_wal_size", Size { unit_bytes: 1 << 20, max: "1GB" }),
    ("shared_buffers", Size { unit_bytes: 8192, max: "64GB" }),
    ("temp_file_limit", Size { unit_bytes: 1024, max: "16GB" }),
    ("track_activity_query_size", Size { unit_bytes: 1, max: "64kB" }),
    ("wal_buffers", Size { unit_bytes: 8192, max: "256MB" }),
    ("wal_keep_size", Size { unit_bytes: 1 << 20, max: "1GB" }),
];

#[derive(Clone, Copy)]
enum Bound {
    Count(u32),
    /// `unit_bytes` applies to a value without a unit.
    Size {
        unit_bytes: u32,
        max: &'static str,
    },
}

/// Whether a parameter, named in lower case, is on the list with any value.
pub fn affects_only_its_compute(name: &str) -> bool {
    is_unbounded(name) || BOUNDED.iter().any(|(allowed, _)| *allowed == name)
}

fn is_unbounded(name: &str) -> bool {
    [SESSION, MONITORING, TUNING].into_iter().flat_map(str::split_whitespace).any(|allowed| allowed == name)
}

/// Checks one setting, whose name is in lower case. The error is the reason for refusing it.
pub fn check(name: &str, value: &str) -> Result<(), String> {
    if is_unbounded(name) {
        return Ok(());
    }
    let (_, bound) = BOUNDED.iter().find(|(allowed, _)| *allowed == name).ok_or("it is not on the allow list")?;
    let (is_within, max) = match *bound {
        Count(max) => (value.parse().is_ok_and(|count: u32| count <= max), max.to_string()),
        Size { unit_bytes, max } => (
            size_bytes(value, unit_bytes).zip(size_bytes(max, 1)).is_some_and(|(size, max)| size <= max),
            max.to_owned(),
        ),
    };
    if is_within { Ok(()) } else { Err(format!("the value must be between 0 and {max}")) }
}

/// Parses a decimal size. Negative values, which mean "unlimited", and all other notations yield `None`.
pub fn size_bytes(value: &str, unit_bytes: u32) -> Option<f64> {
    let unit = value.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number: f64 = value.strip_suffix(unit)?.parse().ok()?;
    if unit.is_empty() {
        return Some(number * f64::from(unit_bytes));
    }
    let (_, power) = ["B", "kB", "MB", "GB", "TB"].into_iter().zip(0..).find(|(name, _)| *name == unit.trim())?;
    Some(number * 1024_f64.powi(power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_holds_in_every_notation() {
        for value in ["0", "4096", "4GB", "1.5 GB", "4194304kB"] {
            assert_eq!(check("max_wal_size", value), Ok(()), "{value}");
        }
        for value in ["4097", "4.1GB", "1TB", "-1", "1e9", "0xFFFFF", "inf", "", "GB", "99999999999999999999"] {
            assert!(check("max_wal_size", value).is_err(), "{value}");
        }
        let allowed = ["5000", "5001", "1e5", "-1"].map(|value| check("max_connections", value).is_ok());
        assert_eq!(allowed, [true, false, false, false]);
    }
}
