//! PostgreSQL's part in TLS between services.

use std::{fs::File, path::Path};

use anyhow::Context;
use ogel_tls::Mode;

use super::{listen::SqlListen, run_user::RunUser};

/// Settings for the command line, where the user cannot override them.
pub fn settings() -> anyhow::Result<Vec<(&'static str, String)>> {
    let Some(tls) = ogel_tls::cluster()? else { return Ok(Vec::new()) };
    let ca = (tls.mode >= Mode::Connect).then(|| ("ogel.page_server_ca", tls.ca_file.display().to_string()));
    Ok([("ssl", "on".to_owned())].into_iter().chain(ca).collect())
}

/// Writes a new certificate under PostgreSQL's default names. Returns the first lines of `pg_hba.conf`.
pub fn prepare(pgdata: &Path, owner: RunUser, listen: &SqlListen) -> anyhow::Result<&'static str> {
    let Some(tls) = ogel_tls::cluster()? else { return Ok("") };
    owner.with_its_rights(|| File::open(&tls.ca_file)).with_context(|| {
        format!("PostgreSQL cannot read {}; hint: make it and its directory readable by all", tls.ca_file.display())
    })?;
    let issued = ogel_tls::issue::self_signed()?;
    for (name, content) in [("server.crt", issued.certificate), ("server.key", issued.key)] {
        owner.write_file(&pgdata.join(name), content.as_bytes()).with_context(|| format!("could not write {name}"))?;
    }
    let is_remote = listen.addresses.iter().any(|address| ogel_tls::is_used_for(&address.to_string()));
    Ok(if tls.mode == Mode::Require && is_remote { "hostnossl all,replication all all reject\n" } else { "" })
}

/// Whether a setting could keep the proxies from connecting.
pub fn manages(name: &str) -> bool {
    (name == "ssl" || name.starts_with("ssl_")) && matches!(ogel_tls::cluster(), Ok(Some(_)))
}
