//! The last valid copy of the cluster's TLS files. Each new compute reads them, so a failed renewal would otherwise
//! prevent all starts while the services keep running.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use ogel_service::{
    durable_file,
    health::Job,
    privacy::{self, Others},
};
use ogel_tls::ClusterTls;

pub const JOB: Job = Job::routine("compute_certificates", "could not give computes the files in OGEL_CLUSTER_TLS_DIR");

const INTERVAL: Duration = Duration::from_secs(2);
const FILES: [(&str, u32); 3] = [("ca.crt", 0o644), ("tls.crt", 0o644), ("tls.key", 0o600)];

fn link(data_dir: &Path) -> PathBuf {
    data_dir.join("tls-copy")
}

/// The variables with which a child process uses the copy.
pub fn environment(data_dir: &Path) -> Vec<(&'static str, String)> {
    let (Ok(Some(_)), Ok(copy)) = (ogel_tls::cluster(), std::path::absolute(link(data_dir))) else { return Vec::new() };
    let [directory, mode] = ogel_tls::VARIABLES;
    vec![(directory, copy.display().to_string()), (mode, std::env::var(mode).unwrap_or_default())]
}

/// Replaces all files at once, if they have changed and are valid.
pub fn copy(tls: &ClusterTls, data_dir: &Path) -> anyhow::Result<()> {
    let read =
        |directory: &Path| FILES.iter().map(|(name, _)| fs::read(directory.join(name))).collect::<io::Result<Vec<_>>>();
    let (source, link) = (tls.ca_file.with_file_name(""), link(data_dir));
    let contents = read(&source)?;
    tls.reload()?;
    if read(&link).is_ok_and(|copied| copied == contents) || read(&source)? != contents {
        return Ok(());
    }
    let name =
        if link.read_link().is_ok_and(|used| used.ends_with("tls-copy.0")) { "tls-copy.1" } else { "tls-copy.0" };
    privacy::create_folder(&data_dir.join(name), Others::MayPass)?;
    for ((file, mode), content) in FILES.into_iter().zip(contents) {
        let path = data_dir.join(name).join(file);
        durable_file::replace_secret(&path, &content)?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    let new_link = link.with_extension("new");
    let _it_is_usually_missing = fs::remove_file(&new_link);
    symlink(name, &new_link)?;
    Ok(fs::rename(new_link, link)?)
}

/// Never returns.
pub async fn keep_current(tls: &ClusterTls, data_dir: PathBuf) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        JOB.report("", &copy(tls, &data_dir).map_err(|error| format!("{error:#}")));
    }
}
