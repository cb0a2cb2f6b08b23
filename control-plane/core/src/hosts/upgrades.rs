//! What hosts are asked for a major upgrade (`ogel_api::upgrade`).

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    postgres::PgMajor,
    upgrade::{
        self, Aftercare, AftercareReport, Cancelled, Findings, Statements, TIME_LIMIT, Trial, TrialSpec, UpgradeSpec,
        Upgraded,
    },
};
use ogel_ids::TimelineId;
use ogel_service::auth::{Claims, Scope};

use super::{DUMP_TIMEOUT, Hosts};

/// No host works on an upgrade for longer, and its token is good for no longer.
pub const LONGEST_UPGRADE: Duration = TIME_LIMIT.saturating_add(Duration::from_secs(60));
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

impl Hosts {
    /// The host of a compute, and the compute's name there.
    pub fn host_and_name(&self, id: &str) -> Result<(String, String), Problem> {
        let (host, _) = self.place(id, "")?;
        Ok((host, self.door_name(id).unwrap_or_else(|| id.to_owned())))
    }

    /// What forbids the upgrade of a compute that runs, and what needs care after it.
    pub async fn findings(&self, id: &str, to: PgMajor) -> Result<Findings, Problem> {
        let (host, name) = self.host_and_name(id)?;
        let has = self.placement.lock().pg_versions(&host).to_vec();
        if !has.is_empty() && !has.contains(&to.0) {
            return Err(Problem::not_now(format!(
                "the branch's compute runs on host {host}, which does not have PostgreSQL {to}; hint: update that \
                 host"
            )));
        }
        self.answer(&host, self.http.get(&host, &upgrade::findings_path(&name, to.0))).await
    }

    pub fn choose_for_upgrade(&self, own: &str, from: PgMajor, to: PgMajor) -> String {
        self.placement.lock().choose_for_upgrade(own, [from.0, to.0]).to_owned()
    }

    /// Has a host make the timeline `new`. The host gives up when this is dropped.
    pub async fn upgrade(&self, host: &str, new: TimelineId, spec: UpgradeSpec) -> Result<Upgraded, Problem> {
        let exp = u64::try_from(Timestamp::now().as_second()).unwrap_or_default() + LONGEST_UPGRADE.as_secs();
        let claims =
            Claims { scope: Scope::Upgrade(new), tenant: Some(spec.tenant), timeline: Some(spec.ancestor), exp };
        let spec = UpgradeSpec { token: self.sign(claims)?, ..spec };
        self.answer(host, self.http.within(LONGEST_UPGRADE).put(host, &upgrade::path(new), &spec)).await
    }

    /// Has whichever host works on the timeline `new` end that.
    pub async fn cancel_upgrade(&self, new: TimelineId) {
        let hosts = self.placement.lock().hosts(self.now());
        let (http, path) = (self.http.within(CANCEL_TIMEOUT), upgrade::path(new));
        let _a_late_timeline_is_swept =
            join_all(hosts.iter().map(|(host, _)| http.delete::<Cancelled>(host, &path))).await;
    }

    /// Has a compute of the new version do a part of the aftercare. An index may take hours.
    pub async fn care(&self, id: &str, part: &Aftercare) -> Result<AftercareReport, Problem> {
        let (host, name) = self.host_and_name(id)?;
        self.answer(&host, self.http.within(DUMP_TIMEOUT).post(&host, &upgrade::aftercare_path(&name), part)).await
    }

    /// The statements that took a compute the most time.
    pub async fn statements(&self, id: &str, limit: u32) -> Result<Statements, Problem> {
        let (host, name) = self.host_and_name(id)?;
        self.answer(&host, self.http.get(&host, &upgrade::statements_path(&name, limit))).await
    }

    /// Runs a statement on a compute of a rehearsal.
    pub async fn try_statement(&self, id: &str, spec: &TrialSpec) -> Result<Trial, Problem> {
        let (host, name) = self.host_and_name(id)?;
        self.answer(&host, self.http.post(&host, &upgrade::trial_path(&name), spec)).await
    }
}
