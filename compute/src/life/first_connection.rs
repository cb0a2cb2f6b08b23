//! The supervisor's first session in a new Postgres.

use std::{path::Path, time::Duration};

use anyhow::Context;
use ogel_pgwire::Client;
use ogel_service::auth::Password;
use ogel_util::quote;

use crate::{
    config::Auth,
    life::board::{Board, State},
    postgres::{
        SUPERUSER, log_parameters,
        session::{DATABASES, TIME_LIMIT, connect},
    },
};

/// Whoever has woken the compute comes before the supervisor's looks.
pub const DELAY: Duration = Duration::from_millis(500);

/// The same as [`first_connection`], but clients wait for it only if there is a password to set.
pub async fn if_needed(socket: &Path, auth: Auth, password: Option<&Password>, board: Board) -> anyhow::Result<()> {
    if password.is_some() {
        return first_connection(socket, auth, password).await;
    }
    let socket = socket.to_owned();
    ogel_service::task::spawn(async move {
        tokio::time::sleep(DELAY).await;
        if let Err(error) = first_connection(&socket, auth, None).await
            && board.shown().state == State::Running
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "the startup connection check failed, so client connections may fail too: see the PostgreSQL log"
            );
        }
    });
    Ok(())
}

/// Makes sure that clients can connect: a first query (it also fills Postgres' cache of catalogs, so that the first client does
/// not pay for it), and a password for the superuser if TCP clients need one and it has none.
pub async fn first_connection(socket: &Path, auth: Auth, password: Option<&Password>) -> anyhow::Result<()> {
    let session = async {
        let Some(mut client) = connect(socket).await.context("could not connect to PostgreSQL after startup")? else {
            tracing::warn!(
                "neither {} accepts connections: the first client will find cold caches",
                DATABASES.join(" nor ")
            );
            return Ok(());
        };
        let query = format!("SELECT 1 FROM pg_catalog.pg_authid WHERE rolname = '{SUPERUSER}' AND rolpassword IS NULL");
        let without_password =
            !client.simple_query(&query).await.context("the first query after startup failed")?.rows.is_empty();
        log_parameters::grant_to_owners(&mut client).await;
        // The clients of a project log in as its owner.
        let others = client.simple_query("SELECT 1 FROM pg_authid WHERE rolpassword IS NOT NULL LIMIT 1").await?;
        match password {
            Some(password) if without_password => set_password(&mut client, password).await,
            None if without_password && others.rows.is_empty() && auth == Auth::Scram => {
                tracing::warn!(
                    "the role {SUPERUSER} has no password: clients cannot log in over TCP; set OGEL_PASSWORD and start again"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    };
    tokio::time::timeout(TIME_LIMIT, session).await.context("the first query after startup timed out")?
}

async fn set_password(client: &mut Client, password: &Password) -> anyhow::Result<()> {
    // The text must not reach Postgres' log, whatever the user's settings are.
    client
        .simple_query(
            "SET log_statement = 'none'; SET log_min_duration_statement = -1; SET log_min_error_statement = 'panic'",
        )
        .await?;
    let literal = quote::literal(password.reveal());
    client
        .simple_query(&format!("ALTER ROLE {SUPERUSER} PASSWORD {literal}"))
        .await
        .context("could not set the superuser password")?;
    tracing::info!("set the password of role {SUPERUSER} from OGEL_PASSWORD");
    Ok(())
}
