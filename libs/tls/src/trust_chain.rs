//! Checks that OpenSSL will accept a certificate that rustls accepts.
//!
//! Services verify each other with rustls, which takes any certificate in `ca.crt` as a trust anchor, and ignores its
//! dates. Computes verify the pageserver with libpq, whose OpenSSL requires a chain to a self-signed root that is
//! valid.

use anyhow::{Context, ensure};
use rustls::{
    RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, UnixTime},
};

use crate::{cluster::service_name, x509};

/// Returns the validity of the root that `chain` leads to, or of the one that expires last if there are several.
pub(crate) fn root_validity(
    authorities: &[CertificateDer<'static>],
    chain: &[CertificateDer<'static>],
    now: UnixTime,
) -> anyhow::Result<(i64, i64)> {
    let (leaf, sent) = chain.split_first().context("the chain is empty")?;
    let (roots, others): (Vec<_>, Vec<_>) = authorities.iter().partition(|one| x509::is_self_issued(one));
    let intermediates: Vec<_> = sent.iter().chain(others).cloned().collect();
    let leads_to = |root: &CertificateDer<'static>| -> anyhow::Result<()> {
        let mut anchor = RootCertStore::empty();
        anchor.add(root.clone())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(anchor.into(), crate::provider().into()).build()?;
        verifier.verify_server_cert(leaf, &intermediates, &service_name(), &[], now)?;
        Ok(())
    };
    let periods: Vec<_> =
        roots.into_iter().filter(|root| leads_to(root).is_ok()).filter_map(|root| x509::validity(root)).collect();
    ensure!(
        !periods.is_empty(),
        "the certificate has no valid chain to a self-signed root CA, which computes require; hint: append the root \
         CA's certificate to ca.crt"
    );
    let now = i64::try_from(now.as_secs())?;
    let current = periods.into_iter().filter(|(from, until)| (*from..=*until).contains(&now));
    current.max_by_key(|(_, until)| *until).context(
        "the root CA's certificate has expired or is not valid yet; hint: renew it, or correct this machine's clock",
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;
    use crate::SERVICE_NAME;

    type Authority = Issuer<'static, KeyPair>;

    /// A CA, unless it has the services' name. It is valid from 2000 until the start of `last_year`.
    fn issue(name: &str, last_year: i32, issuer: Option<&Authority>) -> (CertificateDer<'static>, Authority) {
        let (mut parameters, key) =
            (CertificateParams::new([name.to_owned()]).expect("a name"), KeyPair::generate().expect("a key"));
        parameters.distinguished_name.push(DnType::CommonName, name);
        (parameters.not_before, parameters.not_after) = (date_time_ymd(2000, 1, 1), date_time_ymd(last_year, 1, 1));
        if name != SERVICE_NAME {
            parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let signed = issuer.map_or_else(|| parameters.self_signed(&key), |issuer| parameters.signed_by(&key, issuer));
        (signed.expect("a certificate").der().clone(), Issuer::new(parameters, key))
    }

    #[test]
    fn only_a_chain_to_a_current_root_is_accepted() {
        let (root, issuer) = issue("root", 2030, None);
        let (intermediate, issuer) = issue("intermediate", 2040, Some(&issuer));
        let (leaf, _) = issue(SERVICE_NAME, 2040, Some(&issuer));
        let (unrelated, _) = issue("unrelated", 2045, None);
        let check = |authorities: &[&CertificateDer<'static>], chain: &[&CertificateDer<'static>], year| {
            let [authorities, chain] = [authorities, chain].map(|all| Vec::from_iter(all.iter().copied().cloned()));
            let now = Duration::from_secs(date_time_ymd(year, 1, 1).unix_timestamp().unsigned_abs());
            root_validity(&authorities, &chain, UnixTime::since_unix_epoch(now)).ok()
        };
        let of_root = x509::validity(&root);
        assert!(of_root.is_some());
        assert_eq!(check(&[&unrelated, &root], &[&leaf, &intermediate], 2025), of_root);
        assert_eq!(check(&[&intermediate, &root], &[&leaf], 2025), of_root);
        assert_eq!(check(&[&intermediate], &[&leaf, &intermediate], 2025), None);
        assert_eq!(check(&[&intermediate, &unrelated], &[&leaf, &intermediate, &root], 2025), None);
        assert_eq!(check(&[&root, &unrelated], &[&leaf, &intermediate], 2035), None);
    }
}
