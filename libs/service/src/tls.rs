//! Includes certificates in the health of this process.

use std::{io, sync::OnceLock};

use crate::health::{
    Job,
    credentials::{Credential, CredentialKind, Watch},
};

const RELOAD: Job = Job::routine("cluster_certificates", "could not load the renewed files in OGEL_CLUSTER_TLS_DIR");

/// ACME clients renew a certificate when a third of its lifetime remains, so the notice must begin later.
const NOTICE_FRACTION: i64 = 4;
const MAX_NOTICE_S: i64 = 30 * 24 * 3600;

/// Describes a certificate with this validity if it expires soon or has expired.
pub fn expiry(name: &str, (from, until): (i64, i64)) -> Option<Credential> {
    Credential::if_due(name, CredentialKind::Certificate, until, MAX_NOTICE_S.min((until - from) / NOTICE_FRACTION))
}

/// Validates the configuration of TLS between services. From then on, each health check examines its files.
pub fn check() -> io::Result<()> {
    static WATCH: OnceLock<Watch> = OnceLock::new();
    if let Some(tls) = ogel_tls::cluster()? {
        WATCH.get_or_init(|| {
            Watch::new(|| {
                RELOAD.report("", &tls.reload().map_err(|error| format!("{error:#}")));
                expiry("the cluster's TLS certificate", tls.validity()?)
            })
        });
    }
    Ok(())
}
