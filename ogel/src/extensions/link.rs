//! The links through which a local cluster's computes run PostgreSQL; see [`ogel_extensions::server`].

use std::fs;

use anyhow::Context;
use ogel_api::postgres::PgMajor;
use ogel_extensions::server::Server;

use crate::{install::Install, layout::Layout};

/// Creates the links when a cluster starts, and changes `install` to use them.
pub fn create(layout: &Layout, install: &mut Install) -> anyhow::Result<()> {
    for postgres in install.all_mut() {
        let server = Server::new(layout.root(), postgres.major);
        server.point(&postgres.prefix)?;
        postgres.prefix = server.link();
    }
    Ok(())
}

/// Points the links to the cluster's own copies. Returns false if running computes need a restart to use them, because
/// they were started without a link or from another installation.
pub fn switch_to_own_servers(layout: &Layout, install: &Install) -> anyhow::Result<bool> {
    let mut is_switched = true;
    for postgres in install.all() {
        let server = Server::new(layout.root(), postgres.major);
        let (own, target) = (server.copy(), server.link().canonicalize().ok());
        if target.is_some() && [&postgres.prefix, &own].iter().any(|path| path.canonicalize().ok() == target) {
            server.point(&own)?;
        } else {
            is_switched = false;
        }
    }
    Ok(is_switched)
}

/// Removes the links and the directories beside them, and never what the links point to.
pub fn remove(layout: &Layout) -> anyhow::Result<()> {
    for server in PgMajor::ALL.map(|version| Server::new(layout.root(), version)) {
        let links = [server.link().with_extension("new"), server.link()].into_iter().filter(|link| link.is_symlink());
        for path in links.chain([server.libraries(), server.scratch()].into_iter().filter(|path| path.is_dir())) {
            fs::remove_dir_all(&path).with_context(|| format!("could not remove {}", path.display()))?;
        }
    }
    Ok(())
}
