//! Gives a new database the collation versions of this host, instead of those with which the template was built.

use std::path::Path;

use compute::postgres::session;
use ogel_pgwire::{Client, WireError};

/// Opening all collations takes long, so a sample is checked first.
const ANY_OUTDATED: &str = "
    SELECT 1 FROM pg_collation WHERE collname IN ('unicode', 'de-x-icu', 'en_US.utf8')
    AND collversion <> pg_collation_actual_version(oid)";
/// An object from the template database may depend on the old order, so its collation keeps the warning.
const REFRESH_UNUSED: &str = "
    UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
    WHERE oid < 16384 AND collversion <> pg_collation_actual_version(oid)
    AND NOT EXISTS (SELECT FROM pg_attribute WHERE attcollation = pg_collation.oid)
    AND NOT EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND refobjid = pg_collation.oid)";

/// `client` is connected to one of the initial databases.
pub async fn refresh_unused(client: &mut Client, socket: &Path, database: &str) -> Result<(), WireError> {
    if !client.simple_query(ANY_OUTDATED).await?.rows.is_empty()
        && let Some(mut client) = session::connect_to(socket, database).await?
    {
        client.simple_query(REFRESH_UNUSED).await?;
    }
    Ok(())
}
