//! Runs `CREATE EXTENSION` for `ogel extension enable`.

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
};
use compute::postgres::session;
use compute_http::sql::{identifier, literal, refused};
use ogel_api::{
    catalog::CatalogQuery,
    extensions::{CreateExtension, Needs},
};
use ogel_import_api::job::EXTENSION_GRANTS;
use ogel_pgwire::{Client, WireError};
use ogel_service::http::{ApiError, Sent, asked};

use super::Server;

pub async fn create(
    State(host): Server,
    Path(id): Path<String>,
    query: Result<Query<CatalogQuery>, QueryRejection>,
    body: Sent<CreateExtension>,
) -> Result<Json<Needs>, ApiError> {
    let CreateExtension { needs, database } = body.read(r#"send {"needs": …, "database": NAME}"#)?;
    let role = asked(query, "specify ?role=NAME")?.role;
    let socket = host.socket(&id)?;
    let closed =
        || ApiError::conflict(format!("database {database:?} accepts no connections"), "choose another database");
    let mut client = session::connect_to(&socket.path(), &database).await.map_err(refused)?.ok_or_else(closed)?;
    // A compute starts without a library that fails.
    let loaded =
        column(&mut client, "SELECT trim(string_to_table(current_setting('shared_preload_libraries'), ','))").await;
    let loaded = loaded.map_err(refused)?;
    if let Some(library) = needs.setup.libraries.iter().find(|library| !loaded.contains(library)) {
        return Err(ApiError::conflict(
            format!("PostgreSQL did not start with the library {library}"),
            "see `ogel server-log`",
        ));
    }
    if needs.has_objects {
        run_script(&mut client, (&socket.path(), &database), role, &needs).await.map_err(refused)?;
    }
    Ok(Json(needs))
}

async fn column(client: &mut Client, query: &str) -> Result<Vec<String>, WireError> {
    Ok(client.simple_query(query).await?.rows.into_iter().flatten().flatten().collect())
}

async fn run_script(
    client: &mut Client,
    (socket, database): (&std::path::Path, &str),
    role: Option<String>,
    needs: &Needs,
) -> Result<(), WireError> {
    let create = format!("CREATE EXTENSION IF NOT EXISTS {} CASCADE", identifier(&needs.name));
    if needs.is_reviewed {
        // The script's guard against the owner's functions applies only in an owner's session.
        let owner =
            column(client, "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()")
                .await?;
        let role = role.unwrap_or_else(|| owner.concat());
        return session::connect_as(socket, database, &role).await?.simple_query(&create).await.map(drop);
    }
    client
        .simple_query(&format!("BEGIN; SET LOCAL search_path = public; {create}; SET LOCAL search_path = pg_catalog"))
        .await?;
    let grants = column(client, &EXTENSION_GRANTS.replace("{name}", &literal(&needs.name))).await?;
    client.simple_query(&format!("{}; COMMIT", grants.join("; "))).await.map(drop)
}
