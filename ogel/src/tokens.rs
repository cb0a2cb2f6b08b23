//! Keys and tokens as files, and those that a local cluster has for itself.

use std::{
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, ensure};
use ogel_ids::TenantId;
use ogel_service::{
    auth::{Claims, Scope, SigningKey, sign},
    durable_file,
};

const DAY_S: u64 = 24 * 60 * 60;
/// How long tokens are good for that a cluster makes for itself.
pub const CLUSTER_DAYS: u64 = 3650;
/// The lifetime of read-only tokens, which are given to programs outside the cluster.
pub const READER_DAYS: u64 = 365;

/// Makes `file` and `file.pub`; returns the latter.
pub fn new_key(file: &Path) -> anyhow::Result<PathBuf> {
    let (private, public) = SigningKey::generate();
    let mut public_path = file.to_owned().into_os_string();
    public_path.push(".pub");
    let public_path = PathBuf::from(public_path);
    for path in [file, &public_path] {
        ensure!(!path.exists(), "cannot overwrite existing key file {}", path.display());
    }
    write_secret(file, &private)?;
    std::fs::write(&public_path, public).with_context(|| format!("could not write {}", public_path.display()))?;
    Ok(public_path)
}

/// Makes the keys and tokens of a local cluster in `folder`, unless they are there.
pub fn make_cluster_tokens(folder: &Path, tenant: TenantId) -> anyhow::Result<()> {
    if folder.join("key").exists() {
        return Ok(());
    }
    std::fs::create_dir_all(folder).with_context(|| format!("could not create {}", folder.display()))?;
    new_key(&folder.join("key"))?;
    let key = SigningKey::load(&folder.join("key"))?;
    let exp = in_days(CLUSTER_DAYS)?;
    let whom = [
        ("admin", Scope::Admin, None),
        ("compute", Scope::Tenant, Some(tenant)),
        ("pageserver", Scope::Pageserver, None),
        ("safekeeper", Scope::SafekeeperPeer, None),
    ];
    for (name, scope, tenant) in whom {
        let token = sign(&key, &Claims { scope, tenant, timeline: None, exp });
        write_secret(&folder.join(format!("{name}.token")), &token)?;
    }
    Ok(())
}

/// The end of a token that is good for so long.
pub fn in_days(days: u64) -> anyhow::Result<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).context("the system clock is set to a time before 1970")?;
    Ok(now.as_secs() + days * DAY_S)
}

/// Writes what only its owner may read.
pub fn write_secret(path: &Path, secret: &(impl AsRef<[u8]> + ?Sized)) -> anyhow::Result<()> {
    durable_file::replace_secret(path, secret.as_ref()).with_context(|| format!("could not write {}", path.display()))
}
