//! A resource limit cancels only the transaction that was measured.

use std::time::{Duration, SystemTime};

use anyhow::Context;
use compute::{
    limits::{refusal::Refusal, sessions::Sessions},
    postgres::{SUPERVISOR, run_user::RunUser, session},
};
use ogel_pgwire::WireError;

use crate::start_from_checkpoint::run_as;

/// When the limit was found exceeded, relative to the statement.
enum Measurement {
    BeforeItsTransaction,
    EarlierInItsTransaction,
    DuringIt,
}

/// Runs a statement that waits for a lock, and applies the limit during the wait. Returns the statement's SQLSTATE.
async fn outcome(
    socket: &std::path::Path,
    sessions: &mut Sessions,
    measurement: Measurement,
) -> anyhow::Result<Option<String>> {
    let mut holder = session::connect(socket).await?.context("no database")?;
    let mut client = session::connect(socket).await?.context("no database")?;
    holder.simple_query("SELECT pg_advisory_lock(1)").await?;
    let pid = client.simple_query("SELECT pg_backend_pid()").await?.rows.pop().and_then(|mut row| row.pop()?);
    let (pid, before) = (pid.context("no process ID")?.parse()?, SystemTime::now());
    client.simple_query("BEGIN").await?;
    let within = SystemTime::now();
    let limit = async {
        while holder.simple_query("SELECT FROM pg_locks WHERE NOT granted").await?.rows.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let measured = match measurement {
            Measurement::BeforeItsTransaction => before,
            Measurement::EarlierInItsTransaction => within,
            Measurement::DuringIt => SystemTime::now(),
        };
        sessions.end_statement(socket, &[pid], measured, &Refusal::memory(2, 1)).await?;
        holder.simple_query("SELECT pg_advisory_unlock(1)").await
    };
    let (statement, limited) = tokio::join!(client.simple_query("SELECT pg_advisory_xact_lock(1)"), limit);
    limited?;
    match statement {
        Ok(_) => Ok(None),
        Err(WireError::Server(error)) => Ok(Some(error.sqlstate.clone())),
        Err(error) => Err(error.into()),
    }
}

#[tokio::test]
async fn a_transaction_that_began_after_the_measurement_is_not_canceled() -> anyhow::Result<()> {
    let Some(prefix) = ogel_test_postgres::stock() else { return Ok(()) };
    let owner = RunUser::find("ogel")?;
    let directory = tempfile::tempdir_in("/tmp")?;
    owner.own(directory.path())?;
    let pgdata = directory.path().join("pgdata");
    let (data, pg_ctl) = (format!("--pgdata={}", pgdata.display()), prefix.join("bin/pg_ctl"));
    run_as(owner, &prefix.join("bin/initdb"), &[&data, "--username", SUPERVISOR, "--no-sync", "--no-locale"])?;
    let options = format!("--options=-p 5432 -h '' -k {}", pgdata.display());
    run_as(owner, &pg_ctl, &["start", &data, &options, "--log=/dev/null"])?;

    let (socket, mut outcomes) = (pgdata.join(".s.PGSQL.5432"), Vec::new());
    for measurement in [Measurement::BeforeItsTransaction, Measurement::EarlierInItsTransaction, Measurement::DuringIt]
    {
        outcomes.push(outcome(&socket, &mut Sessions::new(&pgdata, owner), measurement).await);
    }
    run_as(owner, &pg_ctl, &["stop", &data, "--mode=immediate"])?;
    let canceled = Some("57014".to_owned());
    assert_eq!(outcomes.into_iter().collect::<anyhow::Result<Vec<_>>>()?, [None, canceled.clone(), canceled]);
    Ok(())
}
