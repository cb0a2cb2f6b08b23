//! The TLS configuration of this process.

use std::{
    env, io,
    path::{self, PathBuf},
    sync::{Arc, LazyLock},
};

use anyhow::{Context, bail};
use rustls::{
    RootCertStore, ServerConfig,
    client::{
        WebPkiServerVerifier,
        danger::{ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::{Reloaded, read_chain, server_config, trust_chain, x509};

/// Also in `compute-ext/page_client/page_connection.c`.
pub const SERVICE_NAME: &str = "services.ogelbase.internal";

const DIRECTORY: &str = "OGEL_CLUSTER_TLS_DIR";
const MODE: &str = "OGEL_CLUSTER_TLS";

/// What a child process needs to reach other services.
pub const VARIABLES: [&str; 2] = [DIRECTORY, MODE];

/// The stages in which a running cluster enables TLS. Services in adjacent stages work together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Accepts TLS and plaintext, and connects in plaintext.
    Accept,
    /// Accepts both, and connects with TLS.
    Connect,
    /// Also refuses plaintext.
    Require,
}

/// The cluster's CA, and this service's certificate.
pub struct ClusterTls {
    /// The stage of this process.
    pub mode: Mode,
    /// An absolute path.
    pub ca_file: PathBuf,
    files: Reloaded<Credentials, 3>,
}

pub(crate) struct Credentials {
    pub server: Arc<ServerConfig>,
    verifier: Arc<WebPkiServerVerifier>,
    validity: Option<(i64, i64)>,
}

impl Credentials {
    fn load([ca, certificate, key]: &[PathBuf; 3]) -> anyhow::Result<Self> {
        let (authorities, chain, mut roots) = (read_chain(ca)?, read_chain(certificate)?, RootCertStore::empty());
        authorities.iter().try_for_each(|authority| roots.add(authority.clone()))?;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), crate::provider().into()).build()?;
        let mut server = server_config(chain.clone(), key)?;
        server.send_tls13_tickets = 0;
        server.ignore_client_order = true;
        let invalid =
            || format!("{} is not a valid certificate for {SERVICE_NAME} from {}", certificate.display(), ca.display());
        let now = UnixTime::now();
        verifier.verify_server_cert(&chain[0], &chain[1..], &service_name(), &[], now).with_context(invalid)?;
        let of_root = trust_chain::root_validity(&authorities, &chain, now).with_context(invalid)?;
        // The chain has just been verified, so it does not need a certificate that has expired.
        let periods = chain.iter().filter_map(|one| x509::validity(one)).chain([of_root]);
        let validity =
            periods.filter(|(_, until)| *until >= now.as_secs().cast_signed()).min_by_key(|(_, until)| *until);
        Ok(Self { server: server.into(), verifier, validity })
    }

    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verifier.verify_server_cert(certificate, intermediates, &service_name(), &[], now)
    }
}

pub(crate) fn service_name() -> ServerName<'static> {
    SERVICE_NAME.try_into().expect("it is a DNS name")
}

impl ClusterTls {
    fn from_environment() -> anyhow::Result<Option<Self>> {
        let [directory, mode] = VARIABLES.map(|name| env::var_os(name).filter(|value| !value.is_empty()));
        let mode = match mode.as_ref().map(|mode| mode.to_string_lossy()).as_deref() {
            Some("off") => return Ok(None),
            None if directory.is_none() => return Ok(None),
            Some("accept") => Mode::Accept,
            Some("connect") => Mode::Connect,
            Some("require") | None => Mode::Require,
            Some(other) => bail!("invalid value for {MODE}: {other:?}; expected off, accept, connect or require"),
        };
        let missing = || format!("{MODE} requires {DIRECTORY}; hint: create the files with `ogel keys tls`");
        let directory = path::absolute(directory.with_context(missing)?)?;
        let files = ["ca.crt", "tls.crt", "tls.key"].map(|name| directory.join(name));
        let ca_file = files[0].clone();
        Ok(Some(Self { mode, ca_file, files: Reloaded::new(files, Credentials::load).context(DIRECTORY)? }))
    }

    /// Fails if the files have been replaced by unusable ones.
    pub fn reload(&self) -> anyhow::Result<bool> {
        self.files.reload()
    }

    /// Of the certificate or its CA, whichever expires first.
    pub fn validity(&self) -> Option<(i64, i64)> {
        self.files.current().validity
    }

    /// For one handshake, which costs much more than reading the files.
    pub(crate) fn credentials(&self) -> Arc<Credentials> {
        let _the_health_check_reports_it = self.reload();
        self.files.current()
    }
}

/// `None` if TLS is off. With an invalid configuration, all connections fail.
pub fn cluster() -> io::Result<Option<&'static ClusterTls>> {
    static LOADED: LazyLock<anyhow::Result<Option<ClusterTls>>> = LazyLock::new(ClusterTls::from_environment);
    LOADED.as_ref().map(Option::as_ref).map_err(|error| io::Error::other(format!("{error:#}")))
}

/// Whether connections to this `HOST:PORT` use TLS.
pub fn is_used_for(address: &str) -> bool {
    let is_local = ["127.0.0.1:", "[::1]:"].iter().any(|host| address.starts_with(host));
    !is_local && cluster().map_or(true, |tls| tls.is_some_and(|tls| tls.mode >= Mode::Connect))
}
