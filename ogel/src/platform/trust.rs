//! Which servers are believed to be who they say they are: those that the system trusts, and one whose certificate somebody has compared.

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use ogel_tls::{Presented, TrustPolicy};
use parking_lot::Mutex;
use reqwest::{Client, ClientBuilder};
use ring::digest::{SHA256, digest};
use rustls::{
    CertificateError, DEFAULT_VERSIONS, Error,
    client::danger::{ServerCertVerified, ServerCertVerifier},
};
use rustls_platform_verifier::Verifier;

/// SHA-256 of a certificate, as OpenSSL writes it.
pub fn fingerprint(certificate: &[u8]) -> String {
    let bytes = digest(&SHA256, certificate);
    bytes.as_ref().iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":")
}

/// The same of what somebody has typed.
pub fn read_fingerprint(typed: &str) -> String {
    let digits: Vec<char> = typed.to_uppercase().chars().filter(char::is_ascii_hexdigit).collect();
    digits.chunks(2).map(|pair| pair.iter().collect::<String>()).collect::<Vec<_>>().join(":")
}

/// Looks at the certificates that servers show.
#[derive(Debug)]
pub struct Trust {
    /// Fingerprint of the only one that counts, whoever has signed it.
    known: Option<String>,
    /// Reading the system's takes milliseconds: only for who needs it.
    system: OnceLock<Option<Verifier>>,
    refused: Mutex<Option<String>>,
}

impl Trust {
    /// In the certificate with the fingerprint `known`; without one, in what the system trusts.
    pub fn new(known: Option<String>) -> Arc<Self> {
        let (system, refused) = (OnceLock::new(), Mutex::new(None));
        Arc::new(Self { known, system, refused })
    }

    /// Whether it believes in one certificate only.
    pub fn knows_one(&self) -> bool {
        self.known.is_some()
    }

    /// Fingerprint of a certificate that was shown and is not believed.
    pub fn refused(&self) -> Option<String> {
        self.refused.lock().clone()
    }

    /// Has requests go to such servers only.
    pub fn client(self: &Arc<Self>, builder: ClientBuilder) -> anyhow::Result<Client> {
        let config = ogel_tls::trusting(self.clone(), DEFAULT_VERSIONS);
        builder.tls_backend_preconfigured(config).build().context("could not create the HTTP client")
    }
}

impl TrustPolicy for Trust {
    fn check(&self, presented: &Presented<'_>) -> Result<ServerCertVerified, Error> {
        let Presented { certificate, intermediates: others, name, ocsp, now } = *presented;
        let shown = fingerprint(certificate);
        let system = || {
            let system = self.system.get_or_init(|| Verifier::new(Arc::new(ogel_tls::provider())).ok());
            system.as_ref().is_some_and(|all| all.verify_server_cert(certificate, others, name, ocsp, now).is_ok())
        };
        let is_believed = match &self.known {
            Some(known) => *known == shown,
            None => system(),
        };
        if is_believed {
            return Ok(ServerCertVerified::assertion());
        }
        *self.refused.lock() = Some(shown);
        Err(CertificateError::ApplicationVerificationFailure.into())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn fingerprints_are_written_as_openssl_does() {
        let text = super::fingerprint(b"");
        assert!(text.starts_with("E3:B0:C4:42:98:FC") && text.len() == 95, "{text}");
        assert_eq!(super::read_fingerprint(&format!(" {} ", text.replace(':', "").to_lowercase())), text);
    }
}
