//! TLS with the semantics of libpq's `sslmode`.

use std::{io, net::TcpStream, sync::Arc};

use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

pub fn wrap(stream: TcpStream, host: &str, verifies: bool) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connect = || {
        let provider = Arc::new(ogel_tls::provider());
        let verifier: Arc<dyn ServerCertVerifier> = match verifies {
            true => Arc::new(rustls_platform_verifier::Verifier::new(provider.clone())?),
            false => Arc::new(AnyServer(provider.signature_verification_algorithms.supported_schemes())),
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
        ClientConnection::new(Arc::new(config), name)
    };
    Ok(StreamOwned::new(connect().map_err(io::Error::other)?, stream))
}

/// Encrypts without authenticating the server, as `sslmode=require` does. Signatures are not checked either: they prove
/// nothing for an unverified certificate, and rustls cannot parse the X.509 version 1 certificates of many servers.
#[derive(Debug)]
struct AnyServer(Vec<SignatureScheme>);

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
