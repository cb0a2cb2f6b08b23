//! Owners who publish get `REPLICATION`.

use std::{collections::BTreeMap, path::Path};

use ogel_api::slots::OWNERS_PUBLISH;
use ogel_pgwire::{Client, WireError};

use super::session;

/// A prepared transaction may hold the row of a role for ever, and a start must not wait for that.
const LOCK_TIMEOUT: &str = "SET lock_timeout = '1s'";

/// At a start, before clients are let in. The database serves also when this fails.
pub async fn prepare(socket: &Path, settings: &BTreeMap<String, String>) {
    if !settings.contains_key(OWNERS_PUBLISH) {
        return;
    }
    let given = async {
        let Some(mut client) = session::connect(socket).await? else { return Ok(()) };
        client.simple_query(LOCK_TIMEOUT).await?;
        let_owners_replicate(&mut client).await
    };
    if let Err(error) = given.await {
        tracing::warn!(%error, "could not grant REPLICATION to all owner roles; retrying at the next start");
    }
}

/// Gives `REPLICATION` to the roles that the API has made, if owners may publish.
///
/// A slot shows every table of its database, whatever the grants say (H70). So it goes to those only who read all
/// data anyway, by the supervisor's own grant: to own a database is not enough, since any role with `CREATEDB` can.
pub async fn let_owners_replicate(client: &mut Client) -> Result<(), WireError> {
    let query = format!(
        "SELECT DISTINCT format('ALTER ROLE %I REPLICATION', rolname) FROM pg_authid JOIN pg_auth_members ON member = pg_authid.oid
         WHERE current_setting('{OWNERS_PUBLISH}', true) = 'on' AND NOT (rolreplication OR rolsuper)
             AND rolcreaterole AND pg_has_role(pg_authid.oid, 'pg_checkpoint', 'USAGE')
             AND roleid = 'pg_read_all_data'::regrole AND admin_option AND grantor = 10"
    );
    for statement in client.simple_query(&query).await?.rows.into_iter().filter_map(|mut row| row.pop()?) {
        client.simple_query(&statement).await?;
    }
    Ok(())
}
