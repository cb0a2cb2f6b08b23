//! `ogel keys tls`: a CA for one cluster, and the certificates that it issues.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, chown},
    path::PathBuf,
};

use anyhow::{Context, ensure};
use ogel_service::durable_file;
use ogel_tls::{SERVICE_NAME, issue};

/// Options of `ogel keys tls`.
#[derive(clap::Args)]
pub struct Args {
    /// Output directory
    pub folder: PathBuf,
    /// UID of the system user that the services run as
    #[arg(long, value_name = "UID")]
    owner: Option<u32>,
    /// Also issue a certificate for the proxies' clients, with these DNS names or addresses, in the directory proxy-tls
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    proxy_names: Vec<String>,
    /// Replace existing certificates with new ones from the same CA
    #[arg(long)]
    renew: bool,
}

impl Args {
    /// Returns the files that were written.
    pub fn create(&self) -> anyhow::Result<Vec<PathBuf>> {
        let (mut written, exists) = (Vec::new(), |file: &str| self.folder.join(file).exists());
        ensure!(
            !self.renew || !self.proxy_names.is_empty() || !exists("proxy-tls"),
            "--renew needs --proxy-names for the certificate in proxy-tls"
        );
        if !exists("ca/ca.key") {
            ensure!(
                !exists("tls/tls.crt"),
                "{} has a certificate, but not the key of its CA; hint: restore the directory ca, or use a new directory",
                self.folder.display()
            );
            let ca = issue::authority()?;
            written.push(self.write("ca", "ca.crt", &ca.certificate, None)?);
            written.push(self.write("ca", "ca.key", &ca.key, None)?);
        }
        let read = |file| fs::read_to_string(self.folder.join(file)).with_context(|| format!("could not read {file}"));
        let (ca, ca_key) = (read("ca/ca.crt")?, read("ca/ca.key")?);
        for (directory, names) in [("tls", &vec![SERVICE_NAME.to_owned()]), ("proxy-tls", &self.proxy_names)] {
            if !names.is_empty() && (self.renew || !exists(&format!("{directory}/tls.crt"))) {
                let issued = issue::server(&ca_key, names).context("could not issue a certificate")?;
                // During the replacement of a CA, `ca.crt` lists two.
                let trust = (!exists(&format!("{directory}/ca.crt"))).then_some(("ca.crt", &ca));
                for (name, text) in
                    trust.into_iter().chain([("tls.key", &issued.key), ("tls.crt", &issued.certificate)])
                {
                    written.push(self.write(directory, name, text, self.owner)?);
                }
            }
        }
        Ok(written)
    }

    /// Certificates are readable by all, because each project's PostgreSQL runs as another user.
    fn write(&self, directory: &str, name: &str, text: &str, owner: Option<u32>) -> anyhow::Result<PathBuf> {
        let directory = self.folder.join(directory);
        let path = directory.join(name);
        let write = || {
            fs::create_dir_all(&directory)?;
            fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
            let previous_owner = fs::metadata(&path).ok().map(|old| std::os::unix::fs::MetadataExt::uid(&old));
            durable_file::replace_secret(&path, text.as_bytes())?;
            fs::set_permissions(&path, Permissions::from_mode(if name.ends_with(".key") { 0o600 } else { 0o644 }))?;
            chown(&path, owner.or(previous_owner), None)
        };
        write().with_context(|| format!("could not write {}", path.display()))?;
        Ok(path)
    }
}
