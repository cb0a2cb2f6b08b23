//! Guards a superuser's reads of pg_cron's tables. A user's relation of the same name could run code as the superuser.

use ogel_pgwire::{Client, WireError};

/// Returns whether `cron.job` is pg_cron's table. If so, the client is in a transaction that has locked it.
pub async fn lock(client: &mut Client) -> Result<bool, WireError> {
    lock_tables(client, &["cron.job"]).await
}

/// As [`lock`], for all of these tables.
pub async fn lock_tables(client: &mut Client, tables: &[&str]) -> Result<bool, WireError> {
    let (count, tables) = (tables.len(), tables.join(", "));
    let are_genuine = format!(
        "SELECT 1 FROM pg_class JOIN pg_roles ON pg_roles.oid = relowner WHERE rolsuper
            AND pg_class.oid IN (SELECT to_regclass(name) FROM unnest('{{{tables}}}'::text[]) name)
         HAVING count(*) = {count}"
    );
    // The lock keeps the tables from being replaced after the second check.
    for prelude in ["", &format!("BEGIN; SET LOCAL lock_timeout = '2s'; LOCK {tables} IN ACCESS SHARE MODE;")] {
        if client.simple_query(&format!("{prelude}{are_genuine}")).await?.rows.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
