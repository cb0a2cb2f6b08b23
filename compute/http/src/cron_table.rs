//! Guards a superuser's reads of `cron.job`. A user's relation of that name could run code as the superuser.

use ogel_pgwire::{Client, WireError};

const IS_GENUINE: &str = "SELECT 1 FROM pg_class JOIN pg_roles ON pg_roles.oid = relowner
    WHERE pg_class.oid = to_regclass('cron.job') AND rolsuper";

/// Returns whether `cron.job` is pg_cron's table. If so, the client is in a transaction that has locked it.
pub async fn lock(client: &mut Client) -> Result<bool, WireError> {
    // The lock keeps the table from being replaced after the second check.
    for prelude in ["", "BEGIN; SET LOCAL lock_timeout = '2s'; LOCK cron.job IN ACCESS SHARE MODE;"] {
        if client.simple_query(&format!("{prelude}{IS_GENUINE}")).await?.rows.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}
