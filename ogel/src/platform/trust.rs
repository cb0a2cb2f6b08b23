//! Which servers are believed to be who they say they are: those that the system trusts, and one whose certificate somebody has compared.

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use parking_lot::Mutex;
use reqwest::{Client, ClientBuilder};
use ring::digest::{SHA256, digest};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, ring::default_provider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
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
    provider: Arc<CryptoProvider>,
    /// Reading the system's takes milliseconds: only for who needs it.
    system: OnceLock<Option<Verifier>>,
    refused: Mutex<Option<String>>,
}

impl Trust {
    /// In the certificate with the fingerprint `known`; without one, in what the system trusts.
    pub fn new(known: Option<String>) -> Arc<Self> {
        let (system, refused) = (OnceLock::new(), Mutex::new(None));
        Arc::new(Self { known, provider: Arc::new(default_provider()), system, refused })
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
        let config =
            ClientConfig::builder_with_provider(self.provider.clone()).with_safe_default_protocol_versions()?;
        let config = config.dangerous().with_custom_certificate_verifier(self.clone()).with_no_client_auth();
        builder.tls_backend_preconfigured(config).build().context("could not create the HTTP client")
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let shown = fingerprint(certificate);
        let system = || {
            let system = self.system.get_or_init(|| Verifier::new(self.provider.clone()).ok());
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

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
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
