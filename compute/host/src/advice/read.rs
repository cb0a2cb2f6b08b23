//! Reads the facts, in read-only sessions of the supervisor.
//!
//! The queries name only system catalogs and built-in functions. They neither print expressions nor read the values in
//! `pg_statistic`, so they run no code of a tenant (G8). They lock no table, so they do not queue behind a migration.

use std::{path::Path, time::Duration};

use compute::postgres::session::{self, NOT_SYSTEM_TEMPLATE};
use compute_http::sql::{all_rows, connect, refused};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::facts::{Database, Facts};

const TIME_LIMIT: Duration = Duration::from_secs(60);
const SETTINGS: &str =
    "SET default_transaction_read_only = on; SET statement_timeout = '30s'; SET lock_timeout = '2s'; SET jit = off";
/// The supervisor's sessions return the bytes of a database's encoding. With this setting, they convert them, and fail
/// if that is impossible. It must not apply to the names of databases and roles, which have no defined encoding.
pub const AS_UTF8: &str = "SET client_encoding = UTF8";

const SERVER: &str = "
    SELECT current_setting('ogel.disposable')::bool AS is_copy, pg_is_in_recovery() AS is_replica,
        extract(epoch FROM now() - pg_postmaster_start_time()) AS uptime_s,
        current_setting('autovacuum')::bool AND current_setting('track_counts')::bool AS autovacuum,
        pg_size_bytes(current_setting('shared_buffers')) + pg_size_bytes(current_setting('ogel.file_cache_size'))
            AS cache_bytes,
        (SELECT greatest(0, max(age(id))) FROM (
            SELECT backend_xmin FROM pg_stat_activity UNION ALL SELECT backend_xid FROM pg_stat_activity
            UNION ALL SELECT xmin FROM pg_replication_slots UNION ALL SELECT transaction FROM pg_prepared_xacts
        ) AS horizons (id)) AS oldest_xmin_age";

/// A database has no time of reset if the server lost all statistics, but the archiver has one.
const DATABASE: &str = "
    SELECT coalesce(CASE WHEN current_setting('track_counts')::bool THEN extract(epoch FROM now() - greatest(
            pg_stat_get_db_stat_reset_time(oid), (SELECT stats_reset FROM pg_stat_archiver))) END, 0) AS covered_s,
        (SELECT count(*) FROM pg_stat_get_backend_idset() AS number
         JOIN pg_stat_activity AS client ON pid = pg_stat_get_backend_pid(number)
         WHERE datid = db.oid AND state = 'idle' AND state_change < now() - interval '1 minute' AND (
            pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')
            OR 'pg_temp_' || number IN (SELECT nspname::text FROM pg_class
                JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE relpersistence = 't'))) AS pinned_sessions
    FROM pg_database AS db WHERE datname = current_database()";

/// With the supervisor's search path, `regclass` prints qualified names.
///
/// A crash, a new branch or a reset sets the counters back, but not `relpages` and `reltuples`. The counter of live
/// rows therefore only counts if it is higher.
const TABLES: &str = "
    SELECT oid::int8 AS id, oid::regclass::text AS name, relpages AS pages, rows,
        pg_stat_get_dead_tuples(oid) AS dead_rows, pg_stat_get_tuples_inserted(oid) AS inserted_rows,
        pg_stat_get_tuples_updated(oid) AS updated_rows, pg_stat_get_tuples_hot_updated(oid) AS hot_updated_rows,
        (SELECT sum(stawidth * (1 - stanullfrac)) + relnatts / 8 FROM pg_attribute
         LEFT JOIN pg_statistic ON starelid = attrelid AND staattnum = attnum AND NOT stainherit
         WHERE attrelid = class.oid AND attnum > 0 AND NOT attisdropped HAVING count(stawidth) = count(*)
            AND pg_stat_get_mod_since_analyze(oid) - pg_stat_get_tuples_deleted(oid) <= rows / 2) AS row_bytes,
        coalesce(options ->> 'fillfactor', '100')::float8 AS fillfactor,
        coalesce(options ->> 'autovacuum_enabled', 'on')::bool AS autovacuum,
        coalesce(options ->> 'autovacuum_vacuum_threshold', current_setting('autovacuum_vacuum_threshold'))::float8
            + greatest(reltuples, 0) * coalesce(options ->> 'autovacuum_vacuum_scale_factor',
                current_setting('autovacuum_vacuum_scale_factor'))::float8 AS vacuum_threshold,
        extract(epoch FROM now() - greatest(pg_stat_get_last_vacuum_time(oid), pg_stat_get_last_autovacuum_time(oid)))
            AS vacuumed_ago_s,
        pg_stat_get_numscans(oid) AS sequential_scans, pg_stat_get_tuples_returned(oid) AS sequential_rows,
        extract(epoch FROM now() - pg_stat_get_lastscan(oid)) AS sequential_scan_ago_s
    FROM pg_class AS class,
        LATERAL (SELECT json_object_agg(option_name, option_value) FROM pg_options_to_table(reloptions)) AS _ (options),
        LATERAL (SELECT greatest(pg_stat_get_live_tuples(oid),
            reltuples - least(pg_stat_get_dead_tuples(oid), pg_stat_get_tuples_deleted(oid)))::float8) AS live (rows)
    WHERE oid >= 16384 AND relkind IN ('r', 'm') AND relpersistence <> 't' ORDER BY oid";

const INDEXES: &str = r"
    SELECT indexrelid::int8 AS id, indrelid::int8 AS table, indexrelid::regclass::text AS name, amname AS method,
        relpages AS pages, indkey::int2[] AS columns,
        ARRAY(SELECT concat_ws(' ', indkey[key], indclass[key], indcollation[key], indoption[key])
              FROM generate_series(0, indnkeyatts - 1) AS key) AS keys,
        encode(sha256(textsend(indexprs::text)), 'hex') AS expressions,
        encode(sha256(textsend(indpred::text)), 'hex') AS predicate,
        substring(indpred::text FROM '^\{NULLTEST :arg \{VAR :varno 1 :varattno (\d+) [^{]*:nulltesttype 1')::int
            AS not_null_column,
        indisunique AS is_unique, indisvalid AS is_valid,
        indisreplident OR indisclustered OR relispartition OR indexrelid IN (SELECT conindid FROM pg_constraint)
            AS is_required,
        indrelid IN (SELECT relid FROM pg_stat_progress_create_index WHERE datname = current_database()) AS is_building,
        extract(epoch FROM now() - pg_stat_get_lastscan(indexrelid)) AS scanned_ago_s,
        abs(age(pg_index.xmin)::int8) AS age
    FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid JOIN pg_am ON pg_am.oid = relam
    WHERE indrelid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND relnamespace <> 'pg_toast'::regnamespace
    ORDER BY indexrelid";

/// A key that references a partitioned table has a further constraint for each of its partitions.
const FOREIGN_KEYS: &str = "
    SELECT DISTINCT ON (conrelid, conkey) conrelid::int8 AS table, quote_ident(conname) AS name, conkey AS columns,
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY array_position(conkey, attnum)) FROM pg_attribute
         WHERE attrelid = conrelid AND attnum = ANY (conkey)) AS column_names,
        confrelid::regclass::text AS referenced
    FROM pg_constraint WHERE contype = 'f' ORDER BY conrelid, conkey, oid";

/// A column receives the values of a sequence that it owns, or that its default or that of its domain uses. So do the
/// columns that reference it, also indirectly.
const SEQUENCES: &str = "
    WITH RECURSIVE filled (sequence, relation, number) AS (
        SELECT objid, refobjid, refobjsubid::int2 FROM pg_depend JOIN pg_sequence ON seqrelid = objid
        WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i') AND refobjsubid > 0
        UNION SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef ON pg_attrdef.oid = objid
        WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass AND deptype = 'n'
        UNION SELECT refobjid, attrelid, attnum FROM pg_depend JOIN pg_attribute ON atttypid = objid
        WHERE classid = 'pg_type'::regclass AND refclassid = 'pg_class'::regclass AND deptype = 'n' AND NOT atthasdef),
    receivers (sequence, relation, number) AS (
        SELECT * FROM filled UNION SELECT sequence, conrelid, conkey[array_position(confkey, number)]
        FROM receivers JOIN pg_constraint ON contype = 'f' AND confrelid = relation AND number = ANY (confkey)),
    types (type, domains, has_rules) AS (
        SELECT oid, '{}'::text[], false FROM pg_type WHERE oid IN ('int2'::regtype, 'int4'::regtype)
        UNION ALL SELECT oid, oid::regtype::text || domains,
            has_rules OR typdefaultbin IS NOT NULL OR oid IN (SELECT contypid FROM pg_constraint)
        FROM types JOIN pg_type ON typbasetype = type),
    narrow AS (
        SELECT sequence, json_agg(json_build_object(
            'table', attrelid::regclass::text, 'name', quote_ident(attname), 'bits', attlen * 8,
            'domain', CASE WHEN has_rules THEN json_build_object('names', domains,
                'wide_name', format('%s.%I', typnamespace::regnamespace, CASE WHEN octet_length(typname::text) <= 56
                    THEN typname::text ELSE 'domain_' || type::text END || '_bigint')) END,
            'obstacle', coalesce(
                (SELECT min(pg_describe_object(classid, objid, 0)) FROM pg_depend
                 WHERE (refclassid, refobjid, refobjsubid, deptype) = (pg_class.tableoid, attrelid, attnum, 'n')
                    AND classid = ANY (
                        '{pg_attrdef,pg_policy,pg_proc,pg_publication_rel,pg_rewrite,pg_trigger}'::regclass[])),
                (SELECT 'the partition key' FROM pg_partitioned_table
                 WHERE partrelid = attrelid AND attnum = ANY (partattrs))))
            ORDER BY attrelid, attnum) AS columns
        FROM receivers JOIN pg_attribute ON attrelid = relation AND attnum = number
        JOIN types ON type = atttypid JOIN pg_type ON pg_type.oid = type
        JOIN pg_class ON pg_class.oid = attrelid AND relkind IN ('r', 'p')
        WHERE attinhcount = 0 GROUP BY sequence)
    SELECT seqrelid::regclass::text AS name, coalesce(pg_sequence_last_value(seqrelid), seqstart) AS last,
        seqstart AS start, CASE WHEN seqincrement > 0 THEN seqmax ELSE seqmin END AS end, typlen * 8 AS bits,
        coalesce(columns, '[]') AS columns
    FROM pg_sequence JOIN pg_class ON pg_class.oid = seqrelid JOIN pg_type ON pg_type.oid = seqtypid
    LEFT JOIN narrow ON sequence = seqrelid
    WHERE NOT seqcycle AND relpersistence <> 't' AND NOT pg_is_in_recovery() ORDER BY seqrelid";

/// The rows of a query, each as a structure with the names of its columns.
pub async fn select<T: DeserializeOwned>(client: &mut Client, query: &str) -> Result<Vec<T>, WireError> {
    let rows = all_rows(client, &format!("SELECT to_json(fact) FROM ({query}) AS fact")).await?;
    let parsed: Result<_, _> = rows.into_iter().flatten().flatten().map(|row| serde_json::from_str(&row)).collect();
    parsed.map_err(|_| WireError::Malformed("a catalog query returned an unexpected value"))
}

pub async fn facts(socket: &Path) -> Result<Facts, ApiError> {
    let deadline = Instant::now() + TIME_LIMIT;
    let mut client = connect(Some(socket)).await?;
    client.simple_query(SETTINGS).await.map_err(refused)?;
    let server = select(&mut client, SERVER).await.map_err(refused)?.pop().unwrap_or_default();
    let names = format!(
        "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND {NOT_SYSTEM_TEMPLATE}
         ORDER BY oid"
    );
    let names = all_rows(&mut client, &names).await.map_err(refused)?;
    drop(client);
    let mut facts = Facts { server, ..Facts::default() };
    for name in names.into_iter().flatten().flatten() {
        match timeout_at(deadline, add_database(socket, &name, &mut facts)).await {
            Ok(Ok(())) => {}
            Ok(Err(error @ WireError::Server(_))) if !is_shutdown(&error) => {
                facts.incomplete.push(format!("could not read database {name:?}: {error}"));
            }
            Ok(Err(lost)) => {
                return Err(ApiError::unavailable(format!("could not query PostgreSQL: {lost}"), "try again"));
            }
            Err(_elapsed) => {
                let limit = TIME_LIMIT.as_secs();
                facts.incomplete.push(format!("database {name:?} and those after it were not read within {limit} s"));
                break;
            }
        }
    }
    Ok(facts)
}

fn is_shutdown(error: &WireError) -> bool {
    matches!(error, WireError::Server(said) if ["57P01", "57P03"].contains(&said.sqlstate.as_str()))
}

async fn add_database(socket: &Path, name: &str, facts: &mut Facts) -> Result<(), WireError> {
    let Some(mut client) = session::connect_to(socket, name).await? else {
        if name.contains(char::REPLACEMENT_CHARACTER) {
            facts.incomplete.push(format!("could not read database {name:?}, because its name is not valid UTF-8"));
        }
        return Ok(());
    };
    client.simple_query(&format!("{SETTINGS}; {AS_UTF8}")).await?;
    let mut database: Database = select(&mut client, DATABASE).await?.pop().unwrap_or_default();
    database.name = name.to_owned();
    database.tables = select(&mut client, TABLES).await?;
    database.indexes = select(&mut client, INDEXES).await?;
    database.foreign_keys = select(&mut client, FOREIGN_KEYS).await?;
    // This query locks each sequence, so it can fail alone.
    let read = select(&mut client, SEQUENCES).await.map(|sequences| database.sequences = sequences);
    facts.databases.push(database);
    read
}
