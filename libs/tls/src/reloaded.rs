//! Certificates and keys in PEM files that can be replaced at any time.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use parking_lot::{Mutex, RwLock};
use rustls::{
    CipherSuite, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

type Load<T, const N: usize> = fn(&[PathBuf; N]) -> anyhow::Result<T>;

/// A value that is derived from `N` files.
pub struct Reloaded<T, const N: usize> {
    files: [PathBuf; N],
    load: Load<T, N>,
    contents: Mutex<Vec<Vec<u8>>>,
    current: RwLock<Arc<T>>,
}

impl<T, const N: usize> Reloaded<T, N> {
    /// Fails unless the files are usable now.
    pub fn new(files: [PathBuf; N], load: Load<T, N>) -> anyhow::Result<Self> {
        // In this order, a file that is replaced in between is loaded again.
        let contents = Mutex::new(read_all(&files)?);
        Ok(Self { current: RwLock::new(Arc::new(load(&files)?)), files, load, contents })
    }

    /// The last usable value.
    pub fn current(&self) -> Arc<T> {
        self.current.read().clone()
    }

    /// Returns whether the files have changed. After a failure, the previous value stays in use.
    pub fn reload(&self) -> anyhow::Result<bool> {
        let mut contents = self.contents.lock();
        let found = read_all(&self.files)?;
        if *contents == found {
            return Ok(false);
        }
        *self.current.write() = Arc::new((self.load)(&self.files)?);
        *contents = found;
        Ok(true)
    }
}

fn read_all(files: &[PathBuf]) -> anyhow::Result<Vec<Vec<u8>>> {
    files.iter().map(|path| fs::read(path).with_context(|| format!("could not read {}", path.display()))).collect()
}

fn not_pem(path: &Path) -> String {
    format!("could not read {} as PEM", path.display())
}

/// Returns at least one certificate.
pub fn read_chain(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let chain: Vec<_> =
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect).with_context(|| not_pem(path))?;
    ensure!(!chain.is_empty(), "{} holds no certificate", path.display());
    Ok(chain)
}

/// For a port that speaks PostgreSQL's protocol or HTTP.
pub fn server_config(chain: Vec<CertificateDer<'static>>, key: &Path) -> anyhow::Result<ServerConfig> {
    // The order matters only with `ignore_client_order`. AES-128 is faster than AES-256, and as strong as the key
    // exchange.
    let mut provider = crate::provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).with_context(|| not_pem(key))?)
        .context("the TLS certificate and private key do not match")?;
    config.alpn_protocols = vec![crate::POSTGRESQL.to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
