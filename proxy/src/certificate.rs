//! The certificate that clients see, what they bind their login to, and how a renewed one takes its place.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use axum::Json;
use ogel_api::proxy::ProxyCertificate;
use ogel_service::{
    durable_file,
    health::{Job, credentials::Credential},
    http::described::{Routes, get},
};
pub use ogel_tls::POSTGRESQL;
use ogel_tls::{
    Reloaded,
    x509::{binding, is_self_issued, validity},
};
use ring::digest;
use tokio::{signal::unix::Signal, time::interval};
use tokio_rustls::TlsAcceptor;

/// Between two looks into the files.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

pub const RELOAD: Job = Job::routine("certificates", "could not load the renewed TLS certificate");

/// `GET /v1/certificate`, for `ogel doctor`.
pub fn route(current: impl Fn() -> Arc<Certificate> + Clone + Send + Sync + 'static) -> Routes {
    let show = move || std::future::ready(Json(ProxyCertificate { self_signed: current().is_self_signed }));
    Routes::default().at("/v1/certificate", get("Describe the TLS certificate that clients see.", show))
}

/// The certificate of two PEM files, also after they have been replaced.
pub struct Certificates {
    chain: PathBuf,
    files: Reloaded<Certificate, 2>,
}

impl Certificates {
    /// Those that are given.
    pub fn load(chain: &Path, key: &Path) -> anyhow::Result<Self> {
        Ok(Self { chain: chain.into(), files: Reloaded::new([chain.into(), key.into()], Certificate::load)? })
    }

    /// One of our own in `folder`, made when it is missing: clients that do not check it are encrypted all the same.
    pub fn own(folder: &Path) -> anyhow::Result<Self> {
        let (chain, key) = (folder.join("proxy.crt"), folder.join("proxy.key"));
        if !chain.exists() {
            make(&chain, &key).with_context(|| format!("could not create a certificate in {}", folder.display()))?;
        }
        Self::load(&chain, &key)
    }

    /// The key and the chain in `pem`, for a platform that has variables but no files. It is copied into `folder`.
    pub fn from_text(folder: &Path, pem: &str) -> anyhow::Result<Self> {
        let file = folder.join("configured.pem");
        durable_file::replace_secret(&file, pem.as_bytes())?;
        Self::load(&file, &file)
    }

    /// For a client that comes now.
    pub fn current(&self) -> Arc<Certificate> {
        self.files.current()
    }

    /// Looks into the files for ever: every few seconds, and when somebody says by SIGHUP that they have changed.
    pub async fn watch(&self, mut hangups: Signal) {
        let (mut told, mut looks) = (None, interval(LOOK_INTERVAL));
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = looks.tick() => {}
                _ = hangups.recv() => told = None,
            }
            let problem = match self.files.reload() {
                Ok(is_new) => {
                    if is_new {
                        tracing::info!(file = %self.chain.display(), "reloaded the TLS certificate for new connections");
                    }
                    None
                }
                Err(error) => Some(format!("{error:#}")),
            };
            RELOAD.report("", &problem.as_ref().map_or(Ok(()), Err));
            if problem.is_some() && problem != told {
                tracing::error!(problem, "could not load the renewed TLS certificate; continuing with the old one");
            }
            told = problem;
        }
    }
}

fn make(chain: &Path, key: &Path) -> anyhow::Result<()> {
    let issued = ogel_tls::issue::self_signed()?;
    durable_file::replace_secret(key, issued.key.as_bytes())?;
    Ok(fs::write(chain, issued.certificate)?)
}

/// Ready for use.
pub struct Certificate {
    /// Takes TLS connections.
    pub acceptor: TlsAcceptor,
    /// `tls-server-end-point` (RFC 5929); none for a signature whose hash the standard does not name.
    pub binding: Option<Vec<u8>>,
    /// From when until when it is valid, in seconds since 1970.
    validity: Option<(i64, i64)>,
    is_self_signed: bool,
}

impl Certificate {
    /// Describes the certificate if it expires soon or has expired.
    pub fn expiry(&self) -> Option<Credential> {
        ogel_service::tls::expiry("the TLS certificate", self.validity?)
    }

    /// Of PEM files.
    fn load([chain, key]: &[PathBuf; 2]) -> anyhow::Result<Self> {
        let certificates = ogel_tls::read_chain(chain)?;
        let first = &certificates[0];
        let (binding, validity, is_self_signed) = (binding(first), validity(first), is_self_issued(first));
        // `ogel login` shows the same to whoever has to tell it from another one.
        let hash = digest::digest(&digest::SHA256, first);
        let fingerprint: Vec<_> = hash.as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        let fingerprint = fingerprint.join(":");
        tracing::info!(file = %chain.display(), fingerprint, "loaded the TLS certificate");
        let config = ogel_tls::server_config(certificates, key)?;
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), binding, validity, is_self_signed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_certificate_is_kept_and_can_be_bound_to() {
        let folder = tempfile::tempdir().expect("folder");
        let binding_of = |certificates: Certificates| certificates.current().binding.clone();
        let first = binding_of(Certificates::own(folder.path()).expect("made"));
        let der = ogel_tls::read_chain(&folder.path().join("proxy.crt")).expect("a certificate").remove(0);
        assert_eq!(first.as_deref(), Some(digest::digest(&digest::SHA256, &der).as_ref()));
        assert_eq!(binding_of(Certificates::own(folder.path()).expect("read")), first);
        for length in 0..der.len().min(300) {
            assert_eq!(binding(&der[..length]), None, "cut at {length}");
        }
    }

    #[test]
    fn a_renewed_certificate_counts_and_a_broken_one_does_not() {
        let folder = tempfile::tempdir().expect("folder");
        let certificates = Certificates::own(folder.path()).expect("made");
        let first = certificates.current();
        assert!(matches!(certificates.files.reload(), Ok(false)));

        let (chain, key) = (folder.path().join("proxy.crt"), folder.path().join("proxy.key"));
        let old_key = fs::read(&key).expect("it is there");
        make(&chain, &key).expect("made anew");
        let new_key = fs::read(&key).expect("it is there");
        // Half-way through: the key of another certificate, none, no PEM.
        for half in [&old_key[..], b"", &new_key[..40]] {
            fs::write(&key, half).expect("written");
            assert!(certificates.files.reload().is_err());
        }
        fs::remove_file(&key).expect("removed");
        assert!(certificates.files.reload().is_err());
        assert!(Arc::ptr_eq(&certificates.current(), &first));

        fs::write(&key, &new_key).expect("written");
        assert!(matches!(certificates.files.reload(), Ok(true)));
        assert_ne!(certificates.current().binding, first.binding);
        assert!(matches!(certificates.files.reload(), Ok(false)));
    }
}
