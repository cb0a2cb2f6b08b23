//! The pageserver's commands for an export, and the lease that keeps its moment (H50).

use std::{
    convert::Infallible,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::anyhow;
use compute::{
    basebackup::{self, Manifest},
    postgres::run_user::RunUser,
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_pgwire::{Client, CopyOut, WireError, sqlstate};

use super::{config::Moment, pageservers::Pageservers, say};

const LEASE: Duration = Duration::from_secs(15 * 60);
/// Several renewals in a row may fail before the lease ends.
const RENEW_EVERY: Duration = Duration::from_secs(2 * 60);
/// For a word about the lease. One that is not given back ends by itself.
const LEASE_PATIENCE: Duration = Duration::from_secs(5);

/// A timeline on its pageserver.
pub struct Source {
    pageservers: Pageservers,
    tenant: TenantId,
    timeline: TimelineId,
    lease: String,
    may_be_leased: AtomicBool,
}

impl Source {
    /// Nothing is asked yet.
    pub fn new(pageservers: Pageservers, tenant: TenantId, timeline: TimelineId) -> anyhow::Result<Self> {
        let random = getrandom::u64().map_err(|error| anyhow!("could not generate random bytes: {error:#}"))?;
        Ok(Self {
            pageservers,
            tenant,
            timeline,
            lease: format!("{random:016x}"),
            may_be_leased: AtomicBool::new(false),
        })
    }

    /// Leases the moment, and unpacks its basebackup into `folder`.
    pub async fn begin(&self, at: Option<Moment>, folder: &Path) -> anyhow::Result<Manifest> {
        let moment = at.map_or("head".to_owned(), |at| at.to_string());
        self.may_be_leased.store(true, Ordering::Relaxed);
        let copy = self.copy_out(&self.command("export", &format!("{} {moment}", self.lease))).await;
        if let Some(WireError::Server(error)) = copy.as_ref().err().and_then(|error| error.downcast_ref())
            && error.sqlstate == sqlstate::SYNTAX_ERROR
            && error.message.contains("pagestream")
        {
            anyhow::bail!("the pageserver is too old to support exports; hint: update it")
        }
        let manifest = basebackup::receive(copy?, folder, RunUser::Same).await?;
        manifest.check((self.tenant, self.timeline, manifest.lsn))?;
        Ok(manifest)
    }

    /// Asks for the pages of these runs, as the protocol writes them.
    pub async fn pages(&self, lsn: Lsn, runs: &str) -> anyhow::Result<CopyOut> {
        self.copy_out(&self.command("export_pages", &format!("{lsn} {runs}"))).await
    }

    /// Keeps the moment until it is dropped. Where a lease ends all the same, the pageserver refuses pages: it never sends wrong ones.
    pub async fn renew_lease(&self) -> Infallible {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            if let Err(error) = self.lease_for(LEASE).await {
                say(&format!(
                    "could not renew the lease that protects the exported LSN from garbage collection: {error:#}"
                ));
            }
        }
    }

    /// Has the lease end after so long.
    pub async fn leave(&self, after: Duration) {
        if self.may_be_leased.load(Ordering::Relaxed)
            && let Err(error) = self.lease_for(after).await
            && !after.is_zero()
        {
            say(&format!(
                "could not renew the lease that retains WAL for the standby: {error:#}; hint: start the standby soon"
            ));
        }
    }

    async fn lease_for(&self, length: Duration) -> anyhow::Result<()> {
        let command = &self.command("export_lease", &format!("{} {}", self.lease, length.as_secs()));
        let told =
            self.pageservers.request(|mut client: Client| async move { client.simple_query(command).await.map(drop) });
        tokio::time::timeout(LEASE_PATIENCE, told).await.map_err(|_elapsed| WireError::TimedOut("renewing a lease"))?
    }

    async fn copy_out(&self, command: &str) -> anyhow::Result<CopyOut> {
        self.pageservers.request(|client| client.copy_out(command)).await
    }

    fn command(&self, name: &str, rest: &str) -> String {
        format!("{name} 1 {} {} {rest}", self.tenant, self.timeline)
    }
}
