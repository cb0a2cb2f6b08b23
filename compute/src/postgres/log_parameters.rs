//! Lets owners set parameters that PostgreSQL reserves for superusers: those of slow-statement logging and of
//! auto_explain, `track_io_timing`, and `session_replication_role`, which undo and merge need (R10). They may also name
//! the default tablespace.
//!
//! The privilege goes to the predefined role `pg_checkpoint`, of which every owner is a member. A grant to an owner
//! itself would make `DROP ROLE` fail.

use ogel_pgwire::{Client, WireError};

/// `log_statement` is omitted, because an operator may rely on it for auditing. PostgreSQL accepts a grant for
/// a parameter whose library is not loaded.
const GRANT: &str = "
    SET LOCAL lock_timeout = '1s';
    GRANT SET ON PARAMETER log_min_duration_statement, log_min_duration_sample, log_statement_sample_rate,
        log_lock_waits, log_temp_files, session_replication_role, track_io_timing,
        auto_explain.log_analyze, auto_explain.log_buffers, auto_explain.log_format, auto_explain.log_level,
        auto_explain.log_min_duration, auto_explain.log_nested_statements, auto_explain.log_parameter_max_length,
        auto_explain.log_settings, auto_explain.log_timing, auto_explain.log_triggers, auto_explain.log_verbose,
        auto_explain.log_wal, auto_explain.sample_rate TO pg_checkpoint;
    GRANT CREATE ON TABLESPACE pg_default TO pg_checkpoint";
/// Returns a row if the API has created an owner, and the privilege is missing.
const IS_MISSING: &str = "
    SELECT 1 FROM pg_auth_members WHERE roleid = 'pg_checkpoint'::regrole AND admin_option AND NOT pg_is_in_recovery()
    AND NOT (has_parameter_privilege('pg_checkpoint', 'session_replication_role', 'SET')
        AND has_parameter_privilege('pg_checkpoint', 'auto_explain.log_min_duration', 'SET')
        AND has_tablespace_privilege('pg_checkpoint', 'pg_default', 'CREATE'))";

/// Writes nothing if the privilege exists. After a failure, the next start tries again.
pub async fn grant_to_owners(client: &mut Client) {
    // The startup check and the creation of the first owner can grant concurrently, and then one of them fails.
    if grant_if_missing(client).await.is_err()
        && let Err(error) = grant_if_missing(client).await
    {
        tracing::warn!(%error, "could not allow owners to set the logging and replication parameters");
    }
}

async fn grant_if_missing(client: &mut Client) -> Result<(), WireError> {
    if !client.simple_query(IS_MISSING).await?.rows.is_empty() {
        client.simple_query(GRANT).await?;
    }
    Ok(())
}
