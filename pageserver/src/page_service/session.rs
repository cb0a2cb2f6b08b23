//! One connection.

use ogel_ids::{Lsn, TenantId, Term, TimelineId};
use ogel_pgwire::{Accepted, Connection, FrontendMessage, ServerMessage, WireError, sqlstate};
use ogel_service::auth::{Access, Grant};
use ogel_storage_api::{
    continuity::{OUTDATED_WAL, PRIMARY_OPTION, RECOVERY_HINT},
    upgrade::Import,
};

use super::{
    ReadPool,
    answer::{Failure, send_tar, slru_segments, unavailable, wait_failed},
    command::{Command, CommandError},
    export, follow,
    listener::{Client, SHOW_LOCAL_SOCKET, show_local_socket},
    pagestream,
    rare_event::when_signaled,
    upgrade,
};
use crate::{basebackup, pageserver::Pageserver};

/// Said to clients as `server_version`.
const SERVER_VERSION: &str = "17.11 (OgelBase pageserver)";

/// Serves a client until it leaves or the server stops.
pub async fn run(client: Client, pageserver: &Pageserver, pool: &ReadPool) -> Result<(), WireError> {
    let (Accepted::Session(mut connection), local_socket) = client.start().await? else {
        return Ok(());
    };
    let judge = |token: &str| pageserver.verifier.verify_connection(token);
    let Some((grant, revoked)) = connection.admit(pageserver.verifier.is_on(), judge, SERVER_VERSION).await? else {
        return Ok(());
    };
    tokio::select! {
        result = serve(connection, pageserver, pool, grant, local_socket.as_deref()) => result,
        () = when_signaled(revoked) => Ok(()),
    }
}

async fn serve(
    mut connection: Connection,
    pageserver: &Pageserver,
    pool: &ReadPool,
    grant: Grant,
    local_socket: Option<&str>,
) -> Result<(), WireError> {
    loop {
        let message = tokio::select! {
            message = connection.read_message() => message?,
            () = pageserver.shutdown.wait() => {
                let error = ServerMessage::fatal(sqlstate::ADMIN_SHUTDOWN, "the pageserver is shutting down");
                return connection.refuse(&error).await;
            }
        };
        match message {
            None | Some(FrontendMessage::Terminate) => return Ok(()),
            Some(FrontendMessage::Query(text)) if text == SHOW_LOCAL_SOCKET => {
                show_local_socket(&mut connection, local_socket).await?;
            }
            Some(FrontendMessage::Query(text)) => query(&mut connection, pageserver, pool, &grant, &text).await?,
            Some(FrontendMessage::Other(_)) => {
                let error = ServerMessage::error(
                    sqlstate::FEATURE_NOT_SUPPORTED,
                    "only the simple query protocol is supported",
                );
                connection.refuse(&error).await?;
            }
            // What a client still sends after a copy has ended.
            Some(FrontendMessage::CopyData(_) | FrontendMessage::CopyDone | FrontendMessage::CopyFail(_)) => {}
        }
    }
}

async fn query(
    connection: &mut Connection,
    pageserver: &Pageserver,
    pool: &ReadPool,
    grant: &Grant,
    text: &str,
) -> Result<(), WireError> {
    let command = text.parse();
    if let Ok(command) = &command
        && let Err(denied) = grant.check(access(command))
    {
        let refusal = ServerMessage::error(sqlstate::INSUFFICIENT_PRIVILEGE, denied.to_string());
        return connection.refuse(&refusal.with_hint("Use a token for this tenant.")).await;
    }
    match command {
        Ok(Command::PageStream { tenant, timeline, term, mut dialect }) => {
            dialect.visible_marks = connection.startup().setting("visible_marks") == Some("on");
            dialect.optional_checksums = connection.startup().setting("optional_checksums") == Some("on");
            match pageserver.attached(tenant, timeline).await {
                Ok(timeline) => pagestream::run(connection, pageserver, pool, timeline, (term, dialect)).await,
                Err(error) => connection.refuse(&unavailable(&error)).await,
            }
        }
        Ok(Command::Basebackup { tenant, timeline, lsn, term }) => {
            let asked = BasebackupRequest { tenant, timeline, lsn, term };
            let outcome = send_basebackup(connection, pageserver, asked).await;
            tell_failure(connection, outcome).await
        }
        Ok(Command::Export { tenant, timeline, step }) => {
            let outcome = match pageserver.attached(tenant, timeline).await {
                Ok(timeline) => export::serve(connection, pageserver, pool, timeline, step).await,
                Err(error) => Err(unavailable(&error).into()),
            };
            tell_failure(connection, outcome).await
        }
        Ok(Command::Follow { tenant, timeline, lease, step }) => {
            let outcome = match pageserver.attached(tenant, timeline).await {
                Ok(timeline) => follow::serve(connection, pageserver, timeline, (lease, step)).await,
                Err(error) => Err(unavailable(&error).into()),
            };
            tell_failure(connection, outcome).await
        }
        Ok(Command::Upgrade(asked)) => {
            let outcome = upgrade::serve(connection, pageserver, asked).await;
            tell_failure(connection, outcome).await
        }
        Err(error) => {
            let code = match error {
                CommandError::Version(_) => sqlstate::FEATURE_NOT_SUPPORTED,
                CommandError::Syntax | CommandError::Field(_) => sqlstate::SYNTAX_ERROR,
            };
            connection.refuse(&ServerMessage::error(code, error.to_string())).await
        }
    }
}

fn access(command: &Command) -> Access {
    match *command {
        Command::PageStream { tenant, timeline, .. }
        | Command::Basebackup { tenant, timeline, .. }
        | Command::Follow { tenant, timeline, .. } => Access::Serve(tenant, timeline),
        Command::Export { tenant, timeline, .. } => Access::Export(tenant, timeline),
        Command::Upgrade(Import { tenant, ancestor, timeline, .. }) => Access::Upgrade { tenant, ancestor, timeline },
    }
}

async fn tell_failure(connection: &mut Connection, outcome: Result<(), Failure>) -> Result<(), WireError> {
    match outcome {
        Ok(()) => Ok(()),
        Err(Failure::Refused(error)) => connection.refuse(&error).await,
        Err(Failure::Wire(error)) => Err(error),
    }
}

struct BasebackupRequest {
    tenant: TenantId,
    timeline: TimelineId,
    lsn: Lsn,
    term: Term,
}

async fn send_basebackup(
    connection: &mut Connection,
    pageserver: &Pageserver,
    asked: BasebackupRequest,
) -> Result<(), Failure> {
    use Failure::Refused;
    let attached = pageserver.attached(asked.tenant, asked.timeline).await;
    let timeline = attached.map_err(|error| Refused(unavailable(&error)))?;
    let lsn = asked.lsn.record_end(u64::from(timeline.wal_segment_size));
    if connection.startup().setting(PRIMARY_OPTION) == Some("on")
        && let Err(outdated) = pageserver.check_primary(&timeline, lsn).await
    {
        return Err(Refused(ServerMessage::error(OUTDATED_WAL, outdated.to_string()).with_hint(RECOVERY_HINT)));
    }
    timeline
        .wait_for(lsn, asked.term, pageserver.wait_lsn_timeout, &pageserver.shutdown)
        .await
        .map_err(|error| Refused(wait_failed(&error)))?;
    // Asked for ahead of the copy, so that this refusal is a plain error.
    let refused = |error: anyhow::Error| {
        Refused(
            ServerMessage::error(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, format!("{error:#}"))
                .with_hint("Request the LSN at which the latest WAL record ends."),
        )
    };
    // The founder's ancestors may have another major version, also if it has only absorbed an upgrade.
    let (origin, start_lsn, is_upgrade) =
        timeline.with_founder(|founder| (founder.origin, founder.start_lsn, founder.is_upgrade()));
    if origin.is_some() && lsn < start_lsn {
        let what = if is_upgrade { "the upgrade" } else { "the start of the timeline" };
        let error =
            anyhow::anyhow!("{lsn} is before {what} at {start_lsn}: create a branch at the requested LSN instead");
        return Err(refused(error));
    }
    tokio::task::block_in_place(|| timeline.state_at(lsn)).map_err(refused)?;
    let restore = pageserver.restore_id.get().await;
    let slru = slru_segments(connection);
    send_tar(connection, move |out| basebackup::write(&timeline, lsn, restore, slru, out)).await
}
