//! How clients verify a server.

use std::{fmt::Debug, sync::Arc};

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme, SupportedProtocolVersion,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    version::TLS13,
};

use crate::{Peer, cluster};

/// Decides which servers a client trusts. The handshake then proves that the server has the certificate's key.
pub trait TrustPolicy: Debug + Send + Sync + 'static {
    /// As [`ServerCertVerifier::verify_server_cert`].
    fn check(&self, presented: &Presented<'_>) -> Result<ServerCertVerified, Error>;
}

/// What a server has sent in a handshake.
pub struct Presented<'a> {
    /// The server's own certificate.
    pub certificate: &'a CertificateDer<'a>,
    /// The rest of its chain.
    pub intermediates: &'a [CertificateDer<'a>],
    /// The name to which the client connects.
    pub name: &'a ServerName<'a>,
    /// The stapled OCSP response, if any.
    pub ocsp: &'a [u8],
    /// The time of the handshake.
    pub now: UnixTime,
}

impl TrustPolicy for Peer {
    fn check(&self, presented: &Presented<'_>) -> Result<ServerCertVerified, Error> {
        let Presented { certificate, intermediates, now, .. } = *presented;
        match (self, cluster().map_err(|error| Error::General(error.to_string()))?) {
            (Peer::Compute, _) => Ok(ServerCertVerified::assertion()),
            (Peer::Service, Some(tls)) => tls.credentials().verify(certificate, intermediates, now),
            (Peer::Service, None) => Err(Error::General("no cluster CA is configured".into())),
        }
    }
}

#[derive(Debug)]
struct Verifier(Arc<dyn TrustPolicy>, WebPkiSupportedAlgorithms);

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.check(&Presented { certificate, intermediates, name, ocsp, now })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.1)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.1)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.1.supported_schemes()
    }
}

/// A client configuration that trusts only the servers that `policy` accepts.
pub fn trusting(policy: Arc<dyn TrustPolicy>, versions: &[&'static SupportedProtocolVersion]) -> ClientConfig {
    let provider = Arc::new(crate::provider());
    let verifier = Arc::new(Verifier(policy, provider.signature_verification_algorithms));
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
    let builder = builder.expect("the provider supports all versions").dangerous();
    builder.with_custom_certificate_verifier(verifier).with_no_client_auth()
}

pub(crate) fn client_config(peer: Peer) -> ClientConfig {
    let mut config = trusting(Arc::new(peer), &[&TLS13]);
    config.resumption = Resumption::disabled();
    config
}

/// Trusts the services of this cluster at any address, and nothing else.
pub fn http_client_config() -> ClientConfig {
    client_config(Peer::Service)
}
