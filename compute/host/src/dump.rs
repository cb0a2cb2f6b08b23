//! What PostgreSQL's own `pg_dump` makes of a database.

use std::{process::Stdio, time::Duration};

use anyhow::{Context, bail, ensure};
use compute::postgres::SUPERVISOR;
use ogel_api::storage::history::LEDGER_SCHEMA;
use ogel_util::quote;
use tokio::{
    io::{AsyncReadExt, copy, sink},
    process::Command,
    time::timeout,
};

use super::{
    installations::Installation,
    socket::{CLIENT_DIRECTORY, Socket},
};

/// For a schema.
pub const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Guards a schema that `psql` reads against commands in it. The same each time, so that equal schemas are equal texts.
pub const RESTRICT_KEY: &str = "--restrict-key=ogel";

/// `pg_dump` of a database of a compute that runs here. It is of the compute's own version: a newer one may write
/// what that cannot read back.
pub fn pg_dump(installation: &Installation, socket: &Socket, database: &str) -> Command {
    let mut dump = socket.command(&installation.program("pg_dump"));
    dump.args(["--no-password", "--host", CLIENT_DIRECTORY])
        .args(["--port", &socket.port.to_string(), "--username", SUPERVISOR, "--dbname"])
        .arg(format!("dbname={}", quote::conninfo(database)));
    dump
}

/// What would make the database again, without its rows. With the rights of its owner: functions of theirs must not run with others.
pub async fn schema(
    installation: &Installation,
    socket: &Socket,
    database: &str,
    owner: &str,
) -> anyhow::Result<String> {
    let mut dump = pg_dump(installation, socket, database);
    let dump = dump.args([RESTRICT_KEY, "--schema-only", "--exclude-schema", LEDGER_SCHEMA, "--role", owner]).output();
    let output = timeout(TIME_LIMIT, dump).await.context("pg_dump timed out")?.context("could not run pg_dump")?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    String::from_utf8(output.stdout).context("the schema dump is not valid UTF-8")
}

/// Reads the database to its end, and tells how long the dump was that came of it. It sees all rows, whoever owns them, so this is for computes that
/// nobody else can connect to.
pub async fn size(installation: &Installation, socket: &Socket, database: &str) -> anyhow::Result<u64> {
    let mut dump = pg_dump(installation, socket, database);
    let mut dump = dump
        .arg(RESTRICT_KEY)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("could not run pg_dump")?;
    let mut rows = dump.stdout.take().context("could not open the standard output of pg_dump")?;
    let mut said = dump.stderr.take().context("could not open the standard error of pg_dump")?;
    let (mut nowhere, mut complaint) = (sink(), Vec::new());
    let (bytes, _) = tokio::try_join!(copy(&mut rows, &mut nowhere), said.read_to_end(&mut complaint))?;
    ensure!(dump.wait().await?.success(), "{}", String::from_utf8_lossy(&complaint).trim());
    Ok(bytes)
}
