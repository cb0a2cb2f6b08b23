//! Gives a new database its locale, and the collation versions of this host instead of those of the template.

use std::path::Path;

use compute::postgres::session;
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;

use crate::sql::{literal, refused};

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

/// The operating system's names have a territory or an encoding, as in `en_US.UTF-8`.
fn is_icu(locale: &str) -> bool {
    !locale.contains(['_', '.']) && !["C", "POSIX"].contains(&locale)
}

/// The options of `CREATE DATABASE` for a locale. `compute-ext/restrictions/locales.c` chooses between the other
/// providers.
pub fn database_options(locale: &str) -> String {
    let option = if is_icu(locale) { "LOCALE_PROVIDER icu ICU_LOCALE" } else { "LOCALE" };
    format!(" TEMPLATE template0 {option} {}", literal(locale))
}

/// ICU would accept any name with a warning.
pub async fn check_locale(client: &mut Client, locale: &str) -> Result<(), ApiError> {
    let provider = if is_icu(locale) { "icu" } else { "libc" };
    let probe = format!(
        "BEGIN; SET LOCAL icu_validation_level = error; CREATE COLLATION pg_temp.probe (provider = {provider}, locale = {}); ROLLBACK",
        literal(locale)
    );
    let is_plain = !locale.is_empty() && locale.bytes().all(|byte| byte.is_ascii_graphic());
    match if is_plain { client.simple_query(&probe).await.err() } else { None } {
        None if is_plain => Ok(()),
        None | Some(WireError::Server(_)) => Err(ApiError::bad_request(
            format!("the host has no locale {locale:?}"),
            "use an ICU language tag such as en-US, or a name that `locale -a` prints on the host",
        )),
        Some(other) => Err(refused(other)),
    }
}
