//! Prepares a temporary compute as the source of a masked project.

use std::sync::Arc;

use axum::{
    Json,
    extract::{Path, State},
};
use compute::postgres::session::{self, NOT_SYSTEM_TEMPLATE};
use compute_http::sql::{identifier, literal, refused};
use ogel_import_api::masking_job::{PrepareMasking, READER, SourceDatabase, SourceDatabases};
use ogel_service::http::{
    ApiError, Sent,
    described::{Routes, post},
};

use crate::{comparison, computes::Host};

/// They also apply to `pg_dump`, and override what users have set for their databases.
const READER_SETTINGS: &str = "event_triggers = off, lo_compat_privileges = on, role = 'none', \
    log_statement = 'none', log_min_messages = panic, log_min_error_statement = panic, log_min_duration_statement = -1, \
    statement_timeout = 0, transaction_timeout = 0, idle_session_timeout = 0, pg_stat_statements.track = 'none'";
const HAS_TABLES: &str = "
    SELECT 1 FROM pg_class c WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e') LIMIT 1";
const FIRST_USER_OID: u32 = 16384;

pub fn routes() -> Routes<Arc<Host>> {
    let says = "Creates the role that reads a temporary compute for masking, and lists the databases.";
    Routes::default().at("/v1/computes/{id}/prepare_masking", post(says, prepare))
}

async fn prepare(
    State(host): State<Arc<Host>>,
    Path(id): Path<String>,
    body: Sent<PrepareMasking>,
) -> Result<Json<SourceDatabases>, ApiError> {
    let verifier = literal(&body.read(r#"send {"verifier": VERIFIER}"#)?.verifier);
    let socket = host.socket(&id)?;
    let closed = || ApiError::conflict("a database of the source accepts no connections", "allow them");
    let mut client = session::connect(&socket.path()).await.map_err(refused)?.ok_or_else(closed)?;
    comparison::prepare_database(&mut client, &id).await?;
    // M10: the role can read everything, and nothing else.
    let mut statements =
        vec![format!("CREATE ROLE {READER} LOGIN BYPASSRLS PASSWORD {verifier} IN ROLE pg_read_all_data")];
    statements.extend(READER_SETTINGS.split(", ").map(|setting| format!("ALTER ROLE {READER} SET {setting}")));
    client.simple_query(&statements.join("; ")).await.map_err(refused)?;
    let listed =
        format!("SELECT datname, oid FROM pg_database WHERE {NOT_SYSTEM_TEMPLATE} AND datconnlimit <> -2 ORDER BY oid");
    let rows = client.simple_query(&listed).await.map_err(refused)?.rows;
    let (is_alone, mut databases) = (rows.len() == 1, Vec::new());
    for row in rows {
        let [Some(name), Some(oid)] = row.as_slice() else { continue };
        let (quoted, oid) = (identifier(name), oid.parse().unwrap_or(0));
        let open = format!(
            "ALTER DATABASE {quoted} ALLOW_CONNECTIONS true CONNECTION LIMIT -1;
             GRANT CONNECT, TEMPORARY ON DATABASE {quoted} TO {READER}"
        );
        client.simple_query(&open).await.map_err(refused)?;
        let mut inside = session::connect_to(&socket.path(), name).await.map_err(refused)?.ok_or_else(closed)?;
        comparison::prepare_database(&mut inside, &id).await?;
        if oid >= FIRST_USER_OID || is_alone || !inside.simple_query(HAS_TABLES).await.map_err(refused)?.rows.is_empty()
        {
            databases.push(SourceDatabase { name: name.clone(), oid });
        }
    }
    Ok(Json(SourceDatabases { databases }))
}
