//! Connects to the source server.

use std::{
    io::BufRead,
    net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs},
    process::Command,
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context, ensure};
use ipnet::IpNet;
use ogel_import_api::{
    job::Job,
    source_url::{SourceUrl, SslMode},
};
use ogel_util::quote;

use crate::{
    programs,
    sql::{array, identifier},
    target::object_name,
    wire::{Connection, Endpoint, Transport, Unavailable},
};

/// With `row_security = off`, a policy that would hide rows raises an error instead (H117). Parallel workers can
/// count against the connection limit of a closed source.
const SETTINGS: &str = "
    SET row_security = off; SET search_path = pg_catalog; SET default_transaction_read_only = off;
    SET default_transaction_isolation = 'read committed'; SET DateStyle = ISO; SET IntervalStyle = postgres;
    SET standard_conforming_strings = on; SET extra_float_digits = 3; SET client_min_messages = error;
    SET lc_monetary = 'C'; SET max_parallel_workers_per_gather = 0;
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('statement_timeout', 'lock_timeout',
        'transaction_timeout', 'idle_session_timeout', 'idle_in_transaction_session_timeout')";
/// Makes both servers print equal values as equal text, until the end of the transaction.
pub const UNIFORM_OUTPUT: &str = "
    SET LOCAL search_path = pg_catalog; SET LOCAL row_security = off; SET LOCAL DateStyle = ISO;
    SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 3;
    SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C'; SET LOCAL quote_all_identifiers = off";
const FIRST_MAJOR_WITH_TRANSACTION_TIMEOUT: u32 = 17;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Source<'a> {
    pub job: &'a Job,
    pub url: SourceUrl,
    /// All connections use this address, so that the name cannot later resolve to a forbidden one (H118).
    address: IpAddr,
    pub endpoint: Endpoint,
    /// Known after the first connection.
    is_sql_ascii: OnceLock<bool>,
}

pub fn connect(job: &Job, endpoint: &Endpoint, database: &str) -> anyhow::Result<Connection> {
    let name = object_name(job);
    let mut connection = endpoint.connect(database, &[("application_name", &name), ("client_encoding", "UTF8")])?;
    connection.execute(SETTINGS)?;
    Ok(connection)
}

impl<'a> Source<'a> {
    pub fn resolve(job: &'a Job, url: &str) -> anyhow::Result<Self> {
        let url = SourceUrl::parse(url).map_err(anyhow::Error::msg)?;
        let found = (url.host.as_str(), url.port).to_socket_addrs();
        let found = found.map_err(|error| Unavailable(format!("could not resolve {}: {error}", url.host)))?;
        let networks: Vec<IpNet> = job.order.networks.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
        let is_allowed = |address: &SocketAddr| {
            networks.is_empty() || networks.iter().any(|network| network.contains(&address.ip().to_canonical()))
        };
        let allowed: Vec<_> = found.filter(is_allowed).collect();
        ensure!(!allowed.is_empty(), "this cluster does not allow imports from {} (OGEL_IMPORT_NETWORKS)", url.host);
        let is_reachable = |address: &&SocketAddr| TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok();
        let address =
            *allowed.iter().find(|address| allowed.len() == 1 || is_reachable(address)).unwrap_or(&allowed[0]);
        let endpoint = Endpoint {
            side: "source",
            transport: Transport::Tcp { address, host: url.host.clone(), ssl: url.ssl },
            user: url.user.clone(),
            password: url.password.clone(),
            requires_password: true,
        };
        Ok(Self { job, url, address: address.ip(), endpoint, is_sql_ascii: OnceLock::new() })
    }

    pub fn connect(&self) -> anyhow::Result<Connection> {
        let connection = connect(self.job, &self.endpoint, &self.url.database)?;
        self.is_sql_ascii.get_or_init(|| connection.parameter("server_encoding") == "SQL_ASCII");
        Ok(connection)
    }

    /// Older servers parse only simple statements on such a connection.
    pub fn connect_for_replication(&self) -> anyhow::Result<Connection> {
        let name = object_name(self.job);
        let mut connection =
            self.endpoint.connect(&self.url.database, &[("application_name", &name), ("replication", "database")])?;
        let newer = (connection.major() >= FIRST_MAJOR_WITH_TRANSACTION_TIMEOUT).then_some("transaction_timeout");
        for timeout in
            ["statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout"].into_iter().chain(newer)
        {
            connection.execute(format!("SET {timeout} TO 0"))?;
        }
        Ok(connection)
    }

    /// A libpq connection string, without the password.
    pub fn conninfo(&self) -> String {
        let ssl = match self.url.ssl {
            SslMode::Disable => "disable",
            SslMode::Prefer => "prefer",
            SslMode::Require => "require",
            SslMode::VerifyFull => "verify-full sslrootcert=system",
        };
        let SourceUrl { host, port, user, database, .. } = &self.url;
        let [host, user, database] = [host, user, database].map(|text| quote::conninfo(text));
        format!(
            "host={host} hostaddr={} port={port} user={user} dbname={database} sslmode={ssl} sslcertmode=disable \
             require_auth=!none connect_timeout=20 keepalives_idle=20 keepalives_interval=5 \
             options='-c statement_timeout=0 -c lc_monetary=C' application_name={}",
            self.address,
            object_name(self.job)
        )
    }

    /// An SQL condition that matches the names of the imported schemas.
    pub fn is_imported(&self, schema: &str) -> String {
        let excluded = array(&self.job.order.options.exclude_schemas);
        format!("({schema} !~ '^pg_' AND {schema} <> 'information_schema' AND {schema} <> ALL ({excluded}))")
    }

    fn command(&self, program: &str) -> anyhow::Result<Command> {
        let directory = &self.job.target.as_ref().context("the job has no target")?.programs;
        let mut command = programs::command(&directory.join(program));
        command.env("PGPASSWORD", &self.url.password).args(["--no-password", "--encoding=UTF8", "--no-tablespaces"]);
        command.arg(format!("--dbname={}", self.conninfo()));
        Ok(command)
    }

    pub fn dump(&self, arguments: &[&str]) -> anyhow::Result<impl BufRead + use<>> {
        let excluded = self.job.order.options.exclude_schemas.iter();
        let excluded = excluded.map(|schema| format!("--exclude-schema={}", identifier(schema)));
        // The text of such a database need not be valid in any encoding. The last of two options applies.
        let encoding = (self.is_sql_ascii.get() == Some(&true)).then_some("--encoding=SQL_ASCII");
        programs::output(self.command("pg_dump")?.args(encoding).args(excluded).args(arguments))
    }

    pub fn roles(&self, with_passwords: bool) -> anyhow::Result<impl BufRead + use<>> {
        let mut command = self.command("pg_dumpall")?;
        // Given as a plain name, the database could be interpreted as a connection string.
        command.arg("--roles-only").arg(format!("--database=dbname={}", quote::conninfo(&self.url.database)));
        programs::output(command.args((!with_passwords).then_some("--no-role-passwords")))
    }
}
