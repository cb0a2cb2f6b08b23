//! What a planned move of a compute asks of the hosts.

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use ogel_api::{
    compute_moves::{CACHED_PAGES_PATH, LoadedPages, PageList},
    postgres::PgMajor,
};

use super::Hosts;

const PAGES_TIMEOUT: Duration = Duration::from_secs(330);

impl Hosts {
    /// The host that runs a compute, if it responds.
    pub fn responsive_host(&self, id: &str) -> Option<String> {
        self.placement.lock().responsive_place(id).map(str::to_owned)
    }

    /// The host to which a compute on `from` can move.
    pub fn move_target(&self, from: &str, wanted: Option<&str>, pg_version: PgMajor) -> Result<String, Problem> {
        let targets = self.placement.lock().move_targets(from, pg_version.0);
        let found = targets.into_iter().find(|host| wanted.is_none_or(|wanted| wanted == host));
        let needs = format!(
            "a target must respond, and have free memory, PostgreSQL {pg_version} and the same CPU architecture"
        );
        let is_known = |address: &str| self.known().iter().any(|host| host.address == address);
        found.ok_or_else(|| {
            let reason = match wanted {
                Some(wanted) if wanted == from => return Problem::rule(format!("the compute already runs on {from}")),
                Some(wanted) if !is_known(wanted) => format!("no host has the address {wanted:?}"),
                Some(wanted) => format!("host {wanted} is not suitable: {needs}"),
                None => format!("the cluster has no other suitable host: {needs}"),
            };
            Problem::rule(format!("{reason}; hint: list the hosts with `ogel api /ogel/v1/hosts`"))
        })
    }

    /// Makes a host the preferred one for the next start of a compute.
    pub fn prefer_host(&self, id: &str, host: &str) {
        self.placement.lock().note_cache(id, host, self.now());
    }

    pub async fn cached_pages(&self, id: &str) -> Result<PageList, Problem> {
        let ((host, path), http) = (self.place(id, CACHED_PAGES_PATH)?, self.http.within(PAGES_TIMEOUT));
        let listed = self.answer(&host, http.get_if_found(&host, &path)).await?;
        listed.ok_or_else(|| {
            Problem::not_now(format!("compute {id} has stopped, or its host {host} is too old to list cached pages"))
        })
    }

    pub async fn load_pages(&self, id: &str, pages: &PageList) -> Result<LoadedPages, Problem> {
        let (host, path) = self.place(id, CACHED_PAGES_PATH)?;
        self.answer(&host, self.http.within(PAGES_TIMEOUT).post(&host, &path, pages)).await
    }
}
