//! Removes the credentials for other systems from a copy of a branch whose clients are not allowed to read them.

use std::{collections::BTreeMap, fs, io, path::Path};

use anyhow::Context;
use ogel_api::copies::{DISPOSABLE, REDACT_CREDENTIALS};
use ogel_pgwire::Client;
use ogel_util::quote::literal;

use crate::postgres::session;

/// Contains the text of `CREATE SUBSCRIPTION` and `CREATE USER MAPPING` statements.
const STATEMENTS_FILE: &str = "pg_stat/pg_stat_statements.stat";
/// A prepared transaction can hold a lock indefinitely.
const SESSION: &str = "SET lock_timeout = '5s'; SET synchronous_commit = off";
const OPEN_DATABASES: &str =
    "UPDATE pg_database SET datallowconn = true WHERE NOT datallowconn AND datname <> 'template0'";
/// Column statistics contain sample values.
const DELETE_SAMPLES: &str =
    "DELETE FROM pg_statistic WHERE starelid = ANY ('{pg_subscription,pg_user_mapping,pg_authid}'::regclass[])";
/// The statistics are kept unless a statement may contain a password. The extension need not exist in any database.
const RESET_STATEMENTS: &str = "DO $$ BEGIN
    IF encode(pg_read_binary_file('pg_stat_tmp/pgss_query_texts.stat', true), 'escape') ~* 'password|postgres(ql)?://' THEN
        CREATE FUNCTION pg_temp.reset(oid, oid, bigint) RETURNS void LANGUAGE c
            AS 'pg_stat_statements', 'pg_stat_statements_reset_1_7';
        CREATE FUNCTION pg_temp.remove_saved() RETURNS void LANGUAGE c AS 'ogel', 'ogel_remove_saved_statements';
        PERFORM pg_temp.remove_saved();
        PERFORM pg_temp.reset(0, 0, 0);
    END IF; END $$";

/// Whether a compute with these settings must be redacted.
pub fn is_required(settings: &BTreeMap<String, String>) -> bool {
    [DISPOSABLE, REDACT_CREDENTIALS].iter().all(|name| settings.get(*name).is_some_and(|value| value == "on"))
}

/// Discards saved statements if the settings require that. Must be called before PostgreSQL starts.
pub fn redact_files(pgdata: &Path, settings: &BTreeMap<String, String>) -> io::Result<()> {
    if settings.get(REDACT_CREDENTIALS).is_none_or(|value| value != "on") {
        return Ok(());
    }
    match fs::remove_file(pgdata.join(STATEMENTS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Must succeed before clients are accepted. Databases that refuse connections stay open, because their owner could
/// open them later anyway.
pub async fn redact_catalogs(socket: &Path) -> anyhow::Result<()> {
    redact(socket, "true", "true").await
}

/// Removes the credentials of the subscriptions and user mappings that match these SQL conditions.
async fn redact(socket: &Path, subscriptions: &str, mappings: &str) -> anyhow::Result<()> {
    let mut client = connect(socket).await?;
    let shared = format!("UPDATE pg_subscription SET subconninfo = '' WHERE {subscriptions}");
    client.simple_query(&format!("{SESSION}; {shared}; {OPEN_DATABASES}")).await?;
    let own = format!("{SESSION}; UPDATE pg_user_mapping SET umoptions = NULL WHERE {mappings}; {DELETE_SAMPLES}");
    let databases = client.simple_query("SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2");
    for database in databases.await?.rows.into_iter().filter_map(|mut row| row.pop()?) {
        let client = session::connect_to(socket, &database).await?;
        let mut client = client.with_context(|| format!("could not connect to database {database:?}"))?;
        client.simple_query(&own).await?;
    }
    Ok(())
}

async fn connect(socket: &Path) -> anyhow::Result<Client> {
    session::connect(socket).await?.context("no maintenance database accepts connections")
}

/// As [`redact`], but then closes the databases again, and runs `last` in a durable transaction.
async fn redact_branch(socket: &Path, subscriptions: &str, mappings: &str, last: &str) -> anyhow::Result<()> {
    let mut client = connect(socket).await?;
    let close_again = "SELECT format('UPDATE pg_database SET datallowconn = false WHERE oid = %s;', oid)
                       FROM pg_database WHERE NOT datallowconn";
    let close_again: String = client.simple_query(close_again).await?.rows.into_iter().flatten().flatten().collect();
    redact(socket, subscriptions, mappings).await?;
    client.simple_query(&format!("{SESSION}; SET synchronous_commit = on; {close_again} {last}")).await?;
    Ok(())
}

/// Prepares a branch for its own passwords: redacts the catalogs, and removes the password of every role.
pub async fn remove_credentials(socket: &Path) -> anyhow::Result<()> {
    redact_branch(socket, "true", "true", "UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL").await
}

/// Removes the credentials that log in as one of these roles, with or without an endpoint ID. They would open the
/// parent branch.
pub async fn remove_stored_passwords(socket: &Path, roles: &[String]) -> anyhow::Result<()> {
    let roles = Vec::from_iter(roles.iter().map(|role| literal(role))).join(", ");
    let is_listed = format!(r"regexp_replace(name, '\.ep-[a-z0-9-]+$', '') = ANY (ARRAY[{roles}]::text[])");
    let subscriptions = format!(
        r"EXISTS (SELECT FROM regexp_matches(subconninfo, 'user\s*=\s*(?:''([^'']*)|([^\s&'']+))|://([^:@/]+)', 'g') AS found,
             unnest(found) AS name WHERE {is_listed})"
    );
    let mappings = format!(
        "EXISTS (SELECT FROM pg_options_to_table(umoptions) AS o (key, name) WHERE key = 'user' AND {is_listed})"
    );
    redact_branch(socket, &subscriptions, &mappings, RESET_STATEMENTS).await
}
